//! Repeats backups that were interrupted, and begins those that have waited for another one.
//!
//! The backup of a VM that is off has its snapshot in the disks, and deleting that would stall a running guest. So a start interrupts such a
//! backup, and waits until the snapshot is gone.

use dunlin_model::backup::Backup;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::{Task, TaskPhase};
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Level, TaskId, Timestamp, VmId};
use dunlin_state::{Command, Stamp, State, apply};

use super::observed::{Observed, Sight};
use super::progress::progress;

/// Age from which a backup fails instead of waiting, ms: the next daily one is due by then.
const WAIT_MAX_MS: u64 = 24 * 3_600_000;
/// How long a start waits for the removal of a snapshot, ms: enough for some TiB. A removal that hangs must not keep the VM off.
const REMOVAL_MAX_MS: u64 = 60_000;

/// The next step of a backup that waits for its snapshot to be taken.
pub(super) fn resume(state: &State, now: Timestamp, task: &Task, backup: &Backup) -> Option<Command> {
    if task.status.cancel {
        return progress(task, TaskPhase::Cancelled, 0, "cancelled: no backup was made");
    }
    let command = Command::ResumeBackup { backup: backup.metadata.uid };
    let Err(refused) = apply(&mut state.clone(), &Stamp { index: 0, time: now }, &command) else {
        return Some(command);
    };
    if refused.code == ErrorCode::WrongState && now.millis_since(backup.metadata.created) < WAIT_MAX_MS {
        return progress(task, TaskPhase::Running, 0, format!("waits: {}", refused.message));
    }
    progress(task, TaskPhase::Failed, 0, refused.message)
}

/// The next step of a backup whose host has lost the data of its snapshot.
pub(super) fn interrupted(state: &State, task: &Task, why: &str) -> Option<Command> {
    if state.vm(VmId(task.spec.uid)).is_some_and(|vm| state.migration_of(vm).is_some()) {
        // Until then it is not known which host has to delete the snapshot.
        return progress(task, TaskPhase::Running, 0, "waits: the VM is being migrated");
    }
    state.backup_made_by(task).map(|backup| interrupt(backup, why))
}

fn interrupt(backup: &Backup, why: &str) -> Command {
    Command::InterruptBackup {
        backup: backup.metadata.uid,
        attempt: backup.status.attempt,
        why: why.to_owned(),
    }
}

/// Snapshots for backups that are in the disks of the VM, and that their host could remove now.
fn in_disks<'a>(state: &'a State, observed: &'a Observed, vm: VmId) -> impl Iterator<Item = &'a Snapshot> {
    let is_seen = |host| matches!(observed.sight(state, host), Sight::Seen(_));
    state.snapshots_of(vm).filter(move |snapshot| {
        snapshot.status.backup.is_some()
            && !snapshot.spec.copy_before_write
            && state.snapshot_host(snapshot).is_some_and(is_seen)
    })
}

/// The interruption of a backup that has to precede this command. It is not proposed earlier, so that a VM for which no host has room
/// is still backed up.
pub(super) fn before_start(state: &State, observed: &Observed, command: &Command) -> Option<Command> {
    let Command::BindVm { vm, .. } = *command else { return None };
    let mut backups = in_disks(state, observed, vm).filter_map(|snapshot| state.backup_made_from(snapshot));
    let is_read = |backup: &Backup| state.order_of(TaskId(backup.metadata.uid.0)).is_some();
    let backup = backups.find(|backup| state.can_repeat(backup) && is_read(backup))?;
    Some(interrupt(backup, "the VM is started"))
}

/// Reason and message if the start of a VM waits for the removal of a backup's snapshot.
pub(super) fn objection(
    state: &State,
    observed: &Observed,
    vm: &Vm,
    now: Timestamp,
) -> Option<(String, String)> {
    let is_removing =
        in_disks(state, observed, vm.metadata.uid).any(|one| one.status.phase == SnapshotPhase::Deleting);
    let waits = is_removing
        && state.level() >= Level::COPY_BEFORE_WRITE
        && now.millis_since(vm.status.since) < REMOVAL_MAX_MS;
    waits.then(|| {
        ("DisksRead".to_owned(), "the snapshot of a backup is being removed from its disks".to_owned())
    })
}
