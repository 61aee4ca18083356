//! Backups of VMs: when one can be made, and the steps of making it.
//!
//! ```text
//!  created --> a snapshot is taken --its host: taken--> its disks are read --its host: made--> Ready, the snapshot goes
//!                    \--it could not-----------------------\--it could not--> Failed, the snapshot goes
//! ```
//! A backup has two tasks. Their uids, and that of the snapshot, are derived from the uid of the backup. The first task takes the snapshot
//! and has the VM to itself for that moment. The second one reads the disks; meanwhile the VM goes on, but cannot leave its disks. Only a
//! VM that is off, with disks that keep no snapshots, has to stay off until they are read.

pub(crate) mod check;
pub(crate) mod plan;

use std::collections::BTreeMap;

use dunlin_model::backup::{Backup, BackupFigures, BackupPhase, BackupStatus};
use dunlin_model::capabilities::{DriverName, unsupported};
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase, SnapshotSpec};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{BackupId, ErrorCode, Invalid, Kind, Labels, Name, SnapshotId, TaskId};
use uuid::Uuid;

use crate::command::Command;
use crate::draft::Draft;
use crate::plain::Plain;
use crate::state::OrderFor;
use crate::{Rejected, State, act, disks, pool, task, vm};

/// Distinguishes the uid of the snapshot from that of the backup.
const SNAPSHOT: u128 = 1;
/// Distinguishes the uid of the task that takes the snapshot. The task that makes the backup has the uid of the backup.
const SNAPSHOT_TASK: u128 = 2;

/// Derives one uid from another. The same call on the result gives the first uid again.
fn related(uid: Uuid, part: u128) -> Uuid {
    Uuid::from_u128(uid.as_u128() ^ part)
}

/// Uid of the snapshot from which a backup is made.
#[must_use]
pub fn snapshot_of(backup: BackupId) -> SnapshotId {
    SnapshotId(related(backup.0, SNAPSHOT))
}

impl Plain for Backup {
    /// Some two dozen for each VM of a large cluster. Only their number is counted one by one.
    const COUNT_MAX: usize = 50_000;

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        let pool = state.find::<Pool>(&self.spec.pool)?;
        pool.spec.refuse_without(PoolVerb::Backups, "spec.pool", &self.spec.pool)?;
        state.find::<Vm>(&self.spec.vm_name).map(drop)
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        begin(draft, self)
    }

    fn may_go(&self, state: &State) -> Result<(), Rejected> {
        let name = &self.metadata.name;
        let task = state.task(TaskId(self.metadata.uid.0)).map(|task| &task.metadata.name);
        if let (BackupPhase::Creating, Some(task)) = (self.status.phase, task) {
            let message =
                format!("backup {name} is being made; to end that, run `dunlin task cancel {task}`");
            return Err(Rejected::new(ErrorCode::InUse, message));
        }
        let Some(vm) = disks::backup_disk::awaiting(state, name) else { return Ok(()) };
        let message = format!("backup {name} is needed by VM {} until that runs", vm.metadata.name);
        Err(Rejected::new(ErrorCode::InUse, message))
    }

    fn gone(&self, draft: &mut Draft<'_>) {
        pool::discard(draft, self.metadata.uid.0, &[self.spec.pool.clone()].into());
    }
}

/// Begins the snapshot, and stores what the VM is like in the backup.
fn begin(draft: &mut Draft<'_>, backup: &Backup) -> Result<(), Rejected> {
    let (uid, name) = (backup.metadata.uid, &backup.metadata.name);
    let vm = draft.state.find::<Vm>(&backup.spec.vm_name)?.clone();
    let (vm, unattached) = disks::in_process::as_it_runs(draft.state, vm);
    let mut left_out = left_out(&vm)?;
    left_out
        .extend(unattached.into_iter().map(|disk| (disk, "not attached to the running VM yet".to_owned())));
    refuse_second(draft.state, &vm)?;
    let host_name = take_snapshot(draft, backup, &vm)?;
    let mut then = vm.spec.clone();
    (then.transient, then.next) = (false, None);
    if !matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused) {
        // The VM may be meant to run nevertheless: see `BackupStatus::was_off`.
        then.power = Power::Stopped;
    }
    let status = BackupStatus {
        vm: Some(vm.metadata.uid),
        project: Some(vm.spec.project.clone()),
        host_name,
        vm_spec: Some(then),
        vm_labels: vm.metadata.labels.clone(),
        left_out,
        ..BackupStatus::default()
    };
    draft.put(Backup { status, ..backup.clone() });
    let act = Act::Backup { backup: name.clone() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm.metadata.uid.0, name: vm.metadata.name };
    task::begin(draft, TaskId(uid.0), &named(name, "backup", uid), spec, None)?;
    draft.answer(Kind::Backup, uid.0);
    Ok(())
}

/// The disks that a backup will not have, each with the reason. Refuses a VM of which it would have none.
fn left_out(vm: &Vm) -> Result<BTreeMap<Name, String>, Rejected> {
    if vm.spec.driver != DriverName::Qemu {
        return Err(Rejected::new(ErrorCode::Unsupported, unsupported(vm.spec.driver, "backup")));
    }
    let left_out = vm.spec.left_out();
    if left_out.len() == vm.spec.disks.len() {
        let why: Vec<String> = left_out.iter().map(|(disk, why)| format!("; {disk} is {why}")).collect();
        let problem = format!("VM {} has no disk that can be backed up{}", vm.metadata.name, why.concat());
        return Err(Invalid::new("spec.vm_name", problem, "a VM with a writable disk").into());
    }
    Ok(left_out)
}

/// Begins the snapshot from which the backup is made. Returns the name of the host that takes it. That host must reach the pool.
fn take_snapshot(draft: &mut Draft<'_>, backup: &Backup, vm: &Vm) -> Result<Option<Name>, Rejected> {
    let (uid, name) = (backup.metadata.uid, &backup.metadata.name);
    let runs = vm.status.phase == VmPhase::Running;
    let spec = SnapshotSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name.clone(),
        memory: false,
        // Only if a guest agent answers: a channel for one says little.
        quiesce: runs && vm.spec.guest_agent.is_some() && vm.status.guest.is_some(),
        description: String::new(),
    };
    let task = TaskId(related(uid.0, SNAPSHOT_TASK));
    let (snapshot, task_name) = (named(name, "backup", uid), named(name, "snapshot", uid));
    let of_snapshot = (snapshot_of(uid), &snapshot, &Labels::new());
    vm::snapshot::create(draft, of_snapshot, (task, &task_name), &spec, Some(name))?;
    let host = draft.state.order_of(task).and_then(|order| draft.state.host(order.host));
    let Some(host) = host else { return Ok(None) };
    pool::refuse_away(draft.state, &backup.spec.pool, host)?;
    Ok(Some(host.metadata.name.clone()))
}

/// Refuses a second backup at the same time if the VM has disks without snapshots: their old data can only be kept for one backup.
fn refuse_second(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let being_made = |snapshot: &Snapshot| {
        let backup = state.backup_named(snapshot.status.backup.as_ref()?)?;
        (backup.status.phase == BackupPhase::Creating).then_some(&backup.metadata.name)
    };
    let other = state.snapshots_of(vm.metadata.uid).find_map(being_made);
    let Some(other) = other.filter(|_| vm.spec.needs_asides()) else { return Ok(()) };
    let message = format!(
        "VM {} is being backed up already (backup {other}), and has disks other than qcow2, which are read for one backup at a time",
        vm.metadata.name
    );
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// A unique name, from that of the backup and the end of its uid.
fn named(backup: &Name, what: &str, uid: BackupId) -> Name {
    let tail = format!("{what}-{}", &uid.0.simple().to_string()[24..]);
    Name::with_tail(backup.as_str(), &tail).expect("letters, digits and dashes can end a name")
}

/// Continues a backup whose snapshot was just taken, and fails one whose tasks have ended without it.
pub(crate) fn follow(draft: &mut Draft<'_>, command: &Command) -> Result<(), Rejected> {
    let being_made = |state: &State, uid: Uuid| {
        let backup = state.backup(BackupId(uid));
        backup.filter(|backup| backup.status.phase == BackupPhase::Creating).cloned()
    };
    let made_from = |state: &State, task: TaskId| being_made(state, related(task.0, SNAPSHOT_TASK));
    match command {
        Command::SnapshotTaken { task, .. } => match made_from(draft.state, *task) {
            Some(backup) => read(draft, backup),
            None => Ok(()),
        },
        Command::Progress { task, phase, message, .. } if phase.is_terminal() => {
            if let Some(backup) = being_made(draft.state, task.0) {
                return fail(draft, backup, message);
            }
            let Some(backup) = made_from(draft.state, *task) else { return Ok(()) };
            let own = TaskId(backup.metadata.uid.0);
            fail(draft, backup, message)?;
            let is_cancelled = *phase == TaskPhase::Cancelled;
            let phase = if is_cancelled { TaskPhase::Cancelled } else { TaskPhase::Failed };
            act::progress(draft, own, phase, 0, message, None)
        }
        _ => Ok(()),
    }
}

/// Has the disks read by the host that has them.
fn read(draft: &mut Draft<'_>, mut backup: Backup) -> Result<(), Rejected> {
    let (uid, task) = (backup.metadata.uid, TaskId(backup.metadata.uid.0));
    if draft.state.task(task).is_some_and(|task| task.status.cancel) {
        let message = "cancelled: no backup was made";
        fail(draft, backup, message)?;
        return act::progress(draft, task, TaskPhase::Cancelled, 0, message, None);
    }
    let snapshot = draft.state.snapshot(snapshot_of(uid));
    backup.status.taken = snapshot.and_then(|snapshot| snapshot.status.taken);
    let vm = snapshot.and_then(|snapshot| draft.state.vm(snapshot.spec.vm)).cloned();
    let host = snapshot.and_then(|snapshot| draft.state.snapshot_host(snapshot));
    if let (Some(mut vm), Some(host)) = (vm, host) {
        let order = OrderFor { vm: vm.metadata.uid, host, incarnation: vm.status.incarnation };
        draft.state.orders.insert(task, order);
        let needs_asides = backup.status.vm_spec.as_ref().is_some_and(|then| then.needs_asides());
        if needs_asides && backup.status.was_off() {
            // There is no process that would keep their old data, so the VM must not start before they are read.
            vm.status.task = Some(task);
            draft.put(vm);
        }
    }
    draft.put(backup);
    act::progress(draft, task, TaskPhase::Running, 0, "the snapshot is taken", None)
}

/// Makes a backup Ready after its host has stored all of it.
pub(crate) fn made(draft: &mut Draft<'_>, task: TaskId, figures: &BackupFigures) -> Result<(), Rejected> {
    let mut backup = draft.take::<Backup>(BackupId(task.0))?;
    let BackupFigures { disks, data_bytes, stored_bytes, read_bytes, read_whole } = figures.clone();
    let message = format!(
        "{data_bytes} bytes of data, {stored_bytes} bytes of them new in the pool; {read_bytes} bytes of the disks were read"
    );
    if backup.status.phase == BackupPhase::Creating {
        backup.status.phase = BackupPhase::Ready;
        let status = &mut backup.status;
        (status.disks, status.read_whole) = (disks, read_whole);
        (status.data_bytes, status.stored_bytes, status.read_bytes) = (data_bytes, stored_bytes, read_bytes);
        draft.event(
            EventLevel::Normal,
            "BackupMade",
            &backup,
            format!("VM {}: {message}", backup.spec.vm_name),
        );
        let uid = backup.metadata.uid;
        let damage = std::mem::take(&mut backup.status.message);
        draft.put(backup.clone());
        if !damage.is_empty() {
            // A check of the pool had found this damage before the host reported the backup.
            check::damage(draft, backup.clone(), &damage);
        }
        drop_snapshot(draft, uid)?;
        plan::prune(draft, &backup);
    }
    act::progress(draft, task, TaskPhase::Succeeded, 100, &message, None)
}

/// Makes a backup Failed. What its host has stored of it has no name yet, and is removed without a command.
fn fail(draft: &mut Draft<'_>, mut backup: Backup, why: &str) -> Result<(), Rejected> {
    let uid = backup.metadata.uid;
    backup.status.phase = BackupPhase::Failed;
    why.clone_into(&mut backup.status.message);
    let message = format!("VM {}: {why}", backup.spec.vm_name);
    draft.event(EventLevel::Warning, "BackupFailed", &backup, message);
    draft.put(backup);
    drop_snapshot(draft, uid)
}

/// Removes the snapshot of a backup that has ended. One that could not be taken has left nothing on its host.
fn drop_snapshot(draft: &mut Draft<'_>, backup: BackupId) -> Result<(), Rejected> {
    let snapshot = snapshot_of(backup);
    match draft.state.snapshot(snapshot).map(|snapshot| snapshot.status.phase) {
        Some(SnapshotPhase::Failed) => draft.remove(Kind::Snapshot, snapshot.0),
        Some(SnapshotPhase::Creating | SnapshotPhase::Ready) => vm::snapshot::delete(draft, snapshot)?,
        Some(SnapshotPhase::Deleting) | None => {}
    }
    Ok(())
}
