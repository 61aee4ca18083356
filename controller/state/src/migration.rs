//! Live migrations: the table of phases. `steps` has what each step changes.

mod limits;
mod offline;
mod steps;
mod write;

pub(crate) use steps::{note_effect, step};
pub(crate) use write::{call_off_drain, cancel, create, host_removed};

use dunlin_model::capabilities::DriverName;
use dunlin_model::migration::{Migration, MigrationPhase, WhenStuck};
use dunlin_model::vm::Vm;
use thiserror::Error;

use crate::command::MigrationEvent;

/// A step that the table does not allow.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("a migration that is {phase} cannot take the step {event}")]
pub struct Illegal {
    /// The current phase.
    pub phase: MigrationPhase,
    /// Name of the refused step.
    pub event: &'static str,
}

/// The table of phases: where a step leads from a phase.
pub const fn next(phase: MigrationPhase, event: &MigrationEvent) -> Result<MigrationPhase, Illegal> {
    use MigrationEvent as E;
    use MigrationPhase as P;
    match (phase, event) {
        (P::Planned, E::Wait { .. }) => Ok(P::Planned),
        (P::Switching, E::Wait { .. }) => Ok(P::Switching),
        (P::Planned, E::Reserve { .. }) => Ok(P::Reserved),
        (P::Reserved, E::Ready { .. }) => Ok(P::Prepared),
        (P::Prepared, E::Started) => Ok(P::Copying),
        (P::Copying, E::HandOver { .. }) => Ok(P::Switching),
        (P::Switching, E::HandBack { .. }) => Ok(P::Aborting),
        (P::Switching, E::Arrived { .. }) | (P::Copying, E::FilesArrived { .. }) => Ok(P::Done),
        (P::Planned | P::Reserved | P::Prepared | P::Copying, E::Abort { .. }) => Ok(P::Aborting),
        (P::Aborting, E::Cleaned { .. }) => Ok(P::Aborted),
        _ => Err(Illegal { phase, event: name(event) }),
    }
}

/// Name of a step.
#[must_use]
pub const fn name(event: &MigrationEvent) -> &'static str {
    match event {
        MigrationEvent::Reserve { .. } => "reserve",
        MigrationEvent::Wait { .. } => "wait",
        MigrationEvent::Ready { .. } => "ready",
        MigrationEvent::Started => "started",
        MigrationEvent::HandOver { .. } => "hand-over",
        MigrationEvent::HandBack { .. } => "hand-back",
        MigrationEvent::Arrived { .. } => "arrived",
        MigrationEvent::FilesArrived { .. } => "files-arrived",
        MigrationEvent::Abort { .. } => "abort",
        MigrationEvent::Cleaned { .. } => "cleaned",
    }
}

/// May the guest run at the destination although the source reports that it could not send everything? With post-copy the guest continues
/// there before everything has arrived; libvirt has sent everything by then, and only the answer may be lost.
#[must_use]
pub fn may_have_gone_on(migration: &Migration, vm: &Vm) -> bool {
    migration.spec.limits.when_stuck == WhenStuck::PostCopy || vm.spec.driver == DriverName::Libvirt
}

/// Did the migration ever reach the hand-over?
#[must_use]
pub fn handed_over(migration: &Migration) -> bool {
    migration.status.history.iter().any(|(phase, _)| *phase == MigrationPhase::Switching)
}
