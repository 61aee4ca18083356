//! High availability: leases of hosts and guests, fencing, and the VMs that are taken from a failed host.
//!
//! ```text
//!   renewed --Revoke--> revoked --Expire or PoweredOff--> fenced
//!      ^------------- the host opens a session: new epoch ---+
//! ```
//! The leader measures all waits with its own clock. What is checked here is that the host has not come back meanwhile.

mod admit;
mod assessment;
mod fence;
mod lease;
mod outage;
pub(crate) mod power;
mod preemption;

pub(crate) use admit::refuse;
pub(crate) use lease::change_length;

use crate::command::{Command, HaChange, MigrationEvent};
use crate::draft::Draft;
use crate::{Rejected, quorum};

pub(crate) fn change(draft: &mut Draft, change: &HaChange) -> Result<(), Rejected> {
    match change {
        HaChange::ConfirmLease { host, session, epoch, daemon } => {
            lease::confirm(draft, *host, *session, *epoch, *daemon)
        }
        HaChange::ConfirmGuest { host, epoch, generation, guest } => {
            lease::confirm_guest(draft, *host, *epoch, *generation, guest)
        }
        HaChange::Revoke { host, session, epoch, pool, silent_ms } => {
            fence::revoke(draft, *host, (*session, *epoch), pool, *silent_ms)
        }
        HaChange::Expire { host, epoch, pool, watchdog, barred } => {
            fence::expire(draft, *host, *epoch, pool, *watchdog, barred)
        }
        HaChange::PoweredOff { host, session } => power::seen_off(draft, *host, *session),
        HaChange::PowerCycle { host, session, task } => power::cycle(draft, *host, *session, *task),
        HaChange::Heartbeat { host, session, goes_on } => {
            lease::set_heartbeat(draft, *host, *session, *goes_on)
        }
        HaChange::ControllerDown { id, is_down } => quorum::set_down(draft, *id, *is_down),
        HaChange::Elected { id, term, reason } => quorum::note_election(draft, *id, *term, *reason),
        HaChange::Assessed { vms } => {
            assessment::store(draft, vms);
            Ok(())
        }
        HaChange::Evict { vm, incarnation, lost_ms } => outage::evict(draft, *vm, *incarnation, *lost_ms),
        HaChange::Preempt { host, epoch, pools } => preemption::begin(draft, *host, *epoch, pools),
        HaChange::Preempted { host, epoch, barred, evictions } => {
            preemption::end(draft, *host, *epoch, barred, evictions)
        }
        HaChange::BmcChecked { host, generation, problem, detail } => {
            power::checked(draft, *host, *generation, *problem, detail)
        }
    }
}

/// Updates leases and outages after another command.
pub(crate) fn follow(draft: &mut Draft, command: &Command) -> Result<(), Rejected> {
    match command {
        Command::OpenSession { host, .. } => lease::host_is_back(draft, *host),
        Command::BindVm { vm, .. } => lease::require(draft, *vm),
        Command::Observe { vm, .. } => outage::follow(draft, *vm),
        Command::Migrate { migration, event } => {
            let Some(migration) = draft.state.migration(*migration) else { return Ok(()) };
            let (vm, source) = (migration.spec.vm, migration.status.from);
            match event {
                MigrationEvent::HandOver { .. } => lease::carry_over(draft, vm),
                MigrationEvent::HandBack { .. } | MigrationEvent::Arrived { .. } => {
                    fence::after_hand_over(draft, vm, source)?;
                }
                _ => {}
            }
        }
        _ => {}
    }
    Ok(())
}
