//! Chooses the next step for one VM, by its assignment, its guest and its journal record.
//!
//! Pure: it knows no driver and no clock. [`plan`] is asked again after every step, with the newest state, so a step may be repeated, fail,
//! or be interrupted anywhere without harm.
//!
//! ```text
//!   role \ guest | none        | lower inc. | Running/Paused | Incoming | Arrived  | Outgoing       | Ended
//!   Run          | start       | destroy    | match power    | destroy  | destroy  | call off       | rest
//!   Run received | note end    | destroy    | match power    | rest     | let run  | call off       | rest
//!   Run continues| note end    | continue   | match power    |          |          | let run        | rest
//!   Adopt        | adopt       | continue   | match power    |          |          | rest           | rest
//!   Release      | tombstone   | release    | release        | release  | release  | release        | release
//!   Hold         | note end    | destroy    | destroy        | destroy  | destroy  | destroy        | note end, forget
//!   Receive      | start       | destroy    | rest           | rest     | rest     | rest           | rest
//!   Send Copy    | note end    | destroy    | begin to send  | rest     | rest     | rest           | rest
//!   Send Switch  | note end    | destroy    | pause          | rest     | rest     | switch         | rest
//!   Send Cancel  | note end    | destroy    | call off, power| rest     | rest     | call off       | rest
//!   ...Files     | transfer    | destroy    | destroy        | destroy  | destroy  | destroy        | forget
//!   Discard      | drop files  | destroy    | destroy        | destroy  | destroy  | destroy        | forget
//!   (not named)  | rest        | rest       | rest           | rest     | rest     | rest           | rest
//! ```
//! A guest that was sent away in a migration which a restored cluster does not know is destroyed.

use dunlin_drivers::hypervisor::{Guest, Run, Send};
use dunlin_model::desired::{Assignment, Role, SendStep};
use dunlin_model::observed::EndCause;
use dunlin_model::task::Act;
use dunlin_model::vm::{Power, VmSpec};
use dunlin_model::{Incarnation, MigrationId, Revision};

use super::halted::{self, Retry};
use crate::device_change::{self, Change};
use crate::journal::{Ended, Record, Started, Transfer};

/// One step for a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing: the VM is as assigned, or something else has to change first.
    Rest,
    /// Make disks and start a process.
    Start(Start),
    /// Adopt the process that somebody else started.
    Adopt,
    /// Release the process, which keeps running.
    Release,
    /// Forget everything about the VM but its incarnation, and leave its files alone.
    MakeTombstone,
    /// Kill the process.
    Destroy,
    /// Let the driver forget an ended guest.
    Forget,
    /// Stop the vCPUs.
    Pause,
    /// Let the vCPUs run.
    Resume,
    /// Let the vCPUs of a guest run that was halted by a disk error, once it is time for that.
    Retry(Retry),
    /// Continue the process under a higher incarnation.
    Continue(Incarnation),
    /// Begin to send the guest to another host.
    MigrateOut(MigrationId),
    /// Send or receive the files of a VM that is off.
    TransferFiles(MigrationId),
    /// Let the migration pass the switch-over.
    Switch,
    /// Cancel the migration on its source.
    CallOff,
    /// Journal the end of a process of which the driver knows nothing.
    NoteEnd(Ended),
    /// The saved memory has been used, or is out of date: remove it.
    DropSaved,
    /// Change a device of its process.
    ChangeDevice(Change),
    /// Remove everything made for the VM here.
    DropAll,
}

impl Step {
    /// May one-shot acts be done while this step has to wait after a failure?
    pub(crate) const fn lets_acts_pass(&self) -> bool {
        matches!(self, Self::Start(_) | Self::Pause | Self::Resume | Self::ChangeDevice(_) | Self::DropSaved)
    }
}

/// How a process gets its memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// It boots.
    Boot,
    /// It is restored from this file with saved memory.
    Restore(String),
    /// It is received from another host in this migration.
    Receive(MigrationId),
}

/// Must the assignment be refused because a newer incarnation is known here?
///
/// `Discard` and `Release` are refused only if a guest has run under a newer incarnation: an aborted migration discards the process that
/// was to run under a higher one.
pub(crate) fn is_stale(record: &Record, desired: &Assignment, guest: Option<&Guest>) -> bool {
    let newer = guest.filter(|guest| guest.incarnation > desired.incarnation);
    match desired.role {
        Role::Discard { .. } | Role::Release => newer.is_some_and(|guest| guest.ever_ran),
        _ => desired.incarnation < record.incarnation || newer.is_some(),
    }
}

/// The next step towards `desired`. The record must have it already, unless it is Discard.
pub(crate) fn plan(record: &Record, desired: Option<&Assignment>, guest: Option<&Guest>) -> Step {
    let Some(desired) = desired else { return Step::Rest };
    if is_stale(record, desired, guest) {
        return Step::Rest;
    }
    match &desired.role {
        Role::Hold => hold(record, desired, guest),
        Role::ReceiveFiles { migration } | Role::SendFiles { migration, .. } => match record.transfer() {
            Some(Transfer::Received | Transfer::Sent(_) | Transfer::Failed(_)) => Step::Rest,
            _ => empty(guest, Step::TransferFiles(*migration)),
        },
        Role::Discard { .. } if record.is_tombstone() => empty(guest, Step::Rest),
        Role::Discard { .. } => empty(guest, Step::DropAll),
        Role::Release => match guest {
            Some(_) => Step::Release,
            None if record.is_tombstone() => Step::Rest,
            None => Step::MakeTombstone,
        },
        Role::Run { .. } | Role::Adopt { .. } | Role::Receive { .. } | Role::Send { .. } => {
            live(record, desired, guest)
        }
    }
}

/// The next step for `Hold`. It leaves no process, and notes that this incarnation has ended, so that it can never start any more: the
/// leader starts the VM elsewhere once it hears of the end, and a late order to run it here may still come.
fn hold(record: &Record, desired: &Assignment, guest: Option<&Guest>) -> Step {
    let Some(guest) = guest else {
        let unwanted = desired.drop_saved && record.saved.is_some();
        return if unwanted { Step::DropSaved } else { no_process(record, desired) };
    };
    let Run::Ended(cause, message) = &guest.run else { return Step::Destroy };
    if guest.incarnation != desired.incarnation || ended_at(record, desired.incarnation).is_some() {
        return Step::Forget;
    }
    let receiving = started_at(record, desired.incarnation).and_then(|started| started.receiving);
    note_end(desired, *cause, message, guest.ever_ran, receiving)
}

/// Destroys any process and has the driver forget it; then `after`.
fn empty(guest: Option<&Guest>, after: Step) -> Step {
    match guest {
        None => after,
        Some(guest) if guest.has_ended() => Step::Forget,
        Some(_) => Step::Destroy,
    }
}

fn live(record: &Record, desired: &Assignment, guest: Option<&Guest>) -> Step {
    match guest {
        Some(guest) if guest.incarnation < desired.incarnation => lower(record, desired, guest),
        Some(guest) if is_sent_before_restore(record, desired, guest) => Step::Destroy,
        Some(guest) => match &desired.role {
            Role::Run { power, received, .. } => run(record, desired, guest, *power, *received),
            Role::Receive { migration, .. } => receive(record, guest, *migration),
            Role::Send { migration, step, power, .. } => {
                send(record, desired, guest, (*migration, *step, *power))
            }
            // An adopted process is not ours to end, whatever it looks like.
            Role::Adopt { .. } if matches!(guest.run, Run::Incoming | Run::Arrived) => Step::Rest,
            Role::Adopt { power } => run(record, desired, guest, *power, false),
            Role::Hold
            | Role::Discard { .. }
            | Role::Release
            | Role::ReceiveFiles { .. }
            | Role::SendFiles { .. } => Step::Rest,
        },
        None => no_process(record, desired),
    }
}

/// Was the guest sent away in a migration that the restored cluster does not know? It may have run at its destination and changed its
/// disks, so it must never resume here, and no order would ever end it.
fn is_sent_before_restore(record: &Record, desired: &Assignment, guest: &Guest) -> bool {
    let is_sent = guest.run == Run::Outgoing && matches!(guest.send, Some(Send::Sent(_) | Send::Holding(_)));
    // A restore skips as many incarnations as revisions.
    let is_from_backup = Revision(desired.incarnation.0).is_restored_before(record.generation);
    let is_unknown = match desired.role {
        // A hand-back in the backup is over if the process has its incarnation.
        Role::Run { .. } => desired.continues.is_none() || record.ran == Some(desired.incarnation),
        Role::Send { migration, .. } => {
            !record.sending.as_ref().is_some_and(|sending| sending.migration == migration && sending.begun)
        }
        _ => false,
    };
    is_sent && is_from_backup && is_unknown
}

/// The next step for a process of a lower incarnation: it continues if the assignment says so, and is destroyed otherwise.
fn lower(record: &Record, desired: &Assignment, guest: &Guest) -> Step {
    let continues = desired.continues == Some(guest.incarnation) && !is_receive(desired);
    if matches!(desired.role, Role::Adopt { .. }) && !guest.has_ended() {
        return Step::Continue(desired.incarnation);
    }
    match (&guest.run, continues) {
        (Run::Ended(cause, message), true) if ended_at(record, desired.incarnation).is_none() => {
            note_end(desired, *cause, message, true, None)
        }
        (Run::Ended(..), _) => Step::Forget,
        (_, true) => Step::Continue(desired.incarnation),
        (_, false) => Step::Destroy,
    }
}

fn no_process(record: &Record, desired: &Assignment) -> Step {
    let has_ended = ended_at(record, desired.incarnation).is_some();
    let has_vanished = started_at(record, desired.incarnation).is_some_and(|started| started.up);
    let ran = record.ran == Some(desired.incarnation);
    let died = |ever_ran| note_end(desired, EndCause::Died, "its process is gone", ever_ran, None);
    match &desired.role {
        Role::Run { restore_from, received, .. } => {
            run_without_process(record, desired, restore_from.as_deref(), *received)
        }
        Role::Receive { migration, .. } => receive_without_process(record, desired, *migration),
        Role::Discard { .. } | Role::Release | Role::ReceiveFiles { .. } | Role::SendFiles { .. } => {
            Step::Rest
        }
        Role::Adopt { .. } | Role::Send { .. } | Role::Hold if has_ended => Step::Rest,
        Role::Adopt { .. } | Role::Hold if has_vanished => died(ran),
        Role::Adopt { .. } => Step::Adopt,
        Role::Send { .. } => died(true),
        Role::Hold => note_end(desired, EndCause::Told, "the VM had no process on its host", false, None),
    }
}

/// Starts the process, unless this incarnation has had one.
fn run_without_process(
    record: &Record,
    desired: &Assignment,
    restore_from: Option<&str>,
    received: bool,
) -> Step {
    let ran = record.ran == Some(desired.incarnation);
    // The end of an abandoned attempt to receive this incarnation does not count for a fresh start.
    let counts = |receiving: Option<MigrationId>| receiving.is_none() || received || ran;
    if ended_at(record, desired.incarnation).is_some_and(|ended| counts(ended.receiving)) {
        return Step::Rest;
    }
    let started = started_at(record, desired.incarnation);
    if let Some(vanished) = started.filter(|started| started.up && counts(started.receiving)) {
        // Its saved memory is removed before it may run. So if that is still there, it has not run.
        let ever_ran = ran && !(restore_from.is_some() && has_old_save(record, desired.incarnation));
        return note_end(desired, EndCause::Died, "its process is gone", ever_ran, vanished.receiving);
    }
    if received {
        let receiving = started.and_then(|started| started.receiving);
        return note_end(desired, EndCause::Refused, "the VM did not arrive on this host", false, receiving);
    }
    let last = record.started.map(|started| started.incarnation);
    if desired.continues.is_some() && desired.continues == last {
        return note_end(desired, EndCause::Died, "the process to be resumed is gone", true, None);
    }
    Step::Start(restore_from.map_or(Start::Boot, |file| Start::Restore(file.to_owned())))
}

/// Starts a process for this migration, unless it has had one.
fn receive_without_process(record: &Record, desired: &Assignment, migration: MigrationId) -> Step {
    let is_same = |receiving: Option<MigrationId>| receiving == Some(migration);
    if ended_at(record, desired.incarnation).is_some_and(|ended| is_same(ended.receiving)) {
        return Step::Rest;
    }
    let started = started_at(record, desired.incarnation);
    if started.is_some_and(|started| started.up && is_same(started.receiving)) {
        let ran = record.ran == Some(desired.incarnation);
        return note_end(desired, EndCause::Died, "the receiving process is gone", ran, Some(migration));
    }
    Step::Start(Start::Receive(migration))
}

fn run(record: &Record, desired: &Assignment, guest: &Guest, power: Power, received: bool) -> Step {
    let abandoned = record.started.is_some_and(|started| started.receiving.is_some()) && !guest.ever_ran;
    match (&guest.run, &guest.send) {
        (Run::Ended(..), _) if abandoned && !received => Step::Forget,
        (Run::Ended(..), _) => Step::Rest,
        (Run::Incoming | Run::Arrived, _) if !received => Step::Destroy,
        (Run::Incoming, _) => Step::Rest,
        (Run::Arrived, _) => let_be(power),
        (_, Some(Send::Copying(_) | Send::AtSwitchover(_))) => Step::CallOff,
        (Run::Outgoing, Some(Send::Sent(_) | Send::Holding(_))) if desired.continues.is_some() => {
            let_be(power)
        }
        (Run::Outgoing, _) => Step::Rest,
        // Before the guest may run, so that its memory is never restored twice.
        (Run::Running | Run::Paused, _) if has_old_save(record, desired.incarnation) => Step::DropSaved,
        (Run::Running | Run::Paused, _) => match match_power(desired, guest, power) {
            Step::Rest => {
                let first = device_changes(record, &desired.spec, guest).into_iter().next();
                first.map_or(Step::Rest, Step::ChangeDevice)
            }
            step => step,
        },
    }
}

/// The changes towards the spec that the process can follow now, in their order.
pub(super) fn device_changes(record: &Record, spec: &VmSpec, guest: &Guest) -> Vec<Change> {
    // The spec may name the new place of a disk before its process has it there, or the old one after that.
    let moves_disk = record.acts.values().any(|act| matches!(act.act, Act::MoveDisk { .. }));
    let built = record.built_beside(spec, guest).filter(|_| !moves_disk && guest.halted.is_none());
    let mut changes = built.map(|built| device_change::all(&built, spec, &record.stuck)).unwrap_or_default();
    changes.retain(|change| guest.run == Run::Running || !change.needs_guest());
    changes
}

fn receive(record: &Record, guest: &Guest, migration: MigrationId) -> Step {
    let ours = record.started.is_some_and(|started| started.receiving == Some(migration));
    match guest.run {
        _ if ours => Step::Rest,
        // It was waiting for a migration that was given up since.
        Run::Ended(..) => Step::Forget,
        Run::Incoming | Run::Arrived => Step::Destroy,
        Run::Running | Run::Paused | Run::Outgoing => Step::Rest,
    }
}

fn send(
    record: &Record,
    desired: &Assignment,
    guest: &Guest,
    (migration, step, power): (MigrationId, SendStep, Power),
) -> Step {
    let sending = record.sending.as_ref().filter(|sending| sending.migration == migration);
    match (step, &guest.run, &guest.send) {
        (_, Run::Ended(..) | Run::Incoming | Run::Arrived, _) => Step::Rest,
        (SendStep::Copy, ..) if sending.is_some_and(|s| s.begun || s.failed.is_some()) => Step::Rest,
        (SendStep::Copy, ..) => Step::MigrateOut(migration),
        (SendStep::Switch, _, Some(Send::AtSwitchover(_))) => Step::Switch,
        // The sending failed on its own just before the hand-over was committed. The destination lacks some data, but this host may run the
        // guest only after it was handed back.
        (SendStep::Switch, Run::Running, None | Some(Send::Cancelled(_) | Send::Holding(_))) => Step::Pause,
        (SendStep::Switch, ..) => Step::Rest,
        (SendStep::Cancel, _, Some(Send::Copying(_) | Send::AtSwitchover(_))) => Step::CallOff,
        (SendStep::Cancel, ..) => match_power(desired, guest, power),
    }
}

/// The step for a guest that stands still at the end of a migration: `power` says whether it runs.
fn let_be(power: Power) -> Step {
    match power {
        Power::Running => Step::Resume,
        Power::Paused => Step::Pause,
        Power::Stopped => Step::Rest,
    }
}

fn match_power(desired: &Assignment, guest: &Guest, power: Power) -> Step {
    match (&guest.run, power) {
        (Run::Running, Power::Paused) => Step::Pause,
        (Run::Paused, Power::Running) => {
            guest.halted.as_ref().map_or(Step::Resume, |halted| halted::step(halted, desired))
        }
        _ => Step::Rest,
    }
}

fn is_receive(desired: &Assignment) -> bool {
    matches!(desired.role, Role::Receive { .. })
}

fn ended_at(record: &Record, incarnation: Incarnation) -> Option<&Ended> {
    record.ended.as_ref().filter(|ended| ended.incarnation == incarnation)
}

fn started_at(record: &Record, incarnation: Incarnation) -> Option<Started> {
    record.started.filter(|started| started.incarnation == incarnation)
}

/// The step that journals how the assigned incarnation has ended.
fn note_end(
    desired: &Assignment,
    cause: EndCause,
    message: &str,
    ever_ran: bool,
    receiving: Option<MigrationId>,
) -> Step {
    let (incarnation, message) = (desired.incarnation, message.to_owned());
    Step::NoteEnd(Ended { incarnation, cause, message, ever_ran, receiving })
}

fn has_old_save(record: &Record, incarnation: Incarnation) -> bool {
    record.saved.as_ref().is_some_and(|saved| saved.incarnation < incarnation)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
