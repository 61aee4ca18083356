//! Backups of VMs: when one can be made, and the steps of making it.
//!
//! ```text
//!  created --> a snapshot is taken --its host: taken--> its disks are read --its host: made--> Ready, the snapshot goes
//!                    \--it could not-----------------------\--it could not--> Failed, the snapshot goes
//! ```
//! A backup has two tasks. Their uids, and that of the snapshot, are derived from the uid of the backup. The first task takes the snapshot
//! and has the VM to itself for that moment. The second one reads the disks; meanwhile the VM goes on, but cannot leave its disks. Only a
//! VM that is off, with disks that keep no snapshots, has to stay off until they are read.
//!
//! The snapshot of a running VM is kept by its process, and is lost with that. The backup then waits until the VM has settled, and
//! begins its next [`attempt`].

mod attempt;
pub(crate) mod check;
mod copy;
mod of_vm;
pub(crate) mod plan;

use std::collections::BTreeMap;

use dunlin_model::backup::{Backup, BackupFigures, BackupPhase, BackupStatus};
use dunlin_model::capabilities::unsupported;
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::snapshot::{SNAPSHOTS_MAX, SnapshotPhase, SnapshotSpec};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{BackupId, ErrorCode, Invalid, Kind, Labels, Level, Name, SnapshotId, TaskId, VmId};

pub use self::attempt::snapshot_of;
use crate::command::Command;
use crate::draft::Draft;
use crate::plain::Plain;
use crate::site_records::Bar;
use crate::state::OrderFor;
use crate::{Rejected, State, act, disks, pool, task, vm};

/// Most backups of one VM that are being made or wait: as many as it can have snapshots.
const UNFINISHED_MAX: usize = SNAPSHOTS_MAX;
/// Room beyond the limit for scheduled backups that replace older ones: two at a time on each of a thousand hosts, and those that failed.
const ROTATING_MAX: usize = 10_000;

/// The limit of release 0.4, which holds until all controllers have the higher one.
const EARLIER_LIMIT: usize = 50_000;

impl State {
    /// The most backups that the cluster holds at its feature level.
    #[must_use]
    pub fn backups_max(&self) -> usize {
        if self.level() >= Level::MANY_BACKUPS { Backup::COUNT_MAX } else { EARLIER_LIMIT }
    }
}

impl Plain for Backup {
    /// Forty for each of 50,000 VMs. Each is in the memory of every controller.
    const COUNT_MAX: usize = 2_000_000;

    /// Old backups expire only when a new one is complete, so there has to be room for that one.
    fn count_max(&self, state: &State) -> usize {
        let rotates = state.level() >= Level::BACKUP_ROTATION && plan::replaces_another(state, self);
        state.backups_max() + if rotates { ROTATING_MAX } else { 0 }
    }

    fn check(&self, state: &State) -> Result<(), Rejected> {
        self.spec.validate()?;
        let pool = state.find::<Pool>(&self.spec.pool)?;
        let vm = state
            .vm_named(&self.spec.vm_name)
            .filter(|_| self.spec.copy_of.is_none())
            .map(|vm| vm.metadata.uid);
        refuse_taken(state, self, vm, ErrorCode::WrongState)?;
        if state.sites_in(pool.metadata.uid).zip(vm).is_none_or(|(sites, vm)| sites.held(vm) == 0) {
            pool.spec.refuse_without(PoolVerb::Backups, "spec.pool", &self.spec.pool)?;
        }
        match &self.spec.copy_of {
            Some(original) => state.find::<Self>(original).map(drop),
            None => state.find::<Vm>(&self.spec.vm_name).map(drop),
        }
    }

    fn created(&self, draft: &mut Draft<'_>, _: &Name) -> Result<(), Rejected> {
        match &self.spec.copy_of {
            Some(original) => copy::begin(draft, self, original),
            None => begin(draft, self),
        }
    }

    fn may_go(&self, state: &State) -> Result<(), Rejected> {
        if is_followed(state, &self.spec.pool) && !is_own(state, self) {
            let (name, pool) = (&self.metadata.name, &self.spec.pool);
            let message = format!(
                "backup {name} is in the followed pool {pool}: only the cluster that owns that can delete it"
            );
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
        refuse_needed(state, self)
    }

    fn gone(&self, draft: &mut Draft<'_>) {
        pool::discard(draft, self.metadata.uid.0, &[self.spec.pool.clone()].into());
    }
}

/// Refuses a backup of a VM that another site has taken over through that pool.
fn refuse_taken(state: &State, backup: &Backup, vm: Option<VmId>, code: ErrorCode) -> Result<(), Rejected> {
    let bar = state
        .pool_named(&backup.spec.pool)
        .zip(vm)
        .and_then(|(pool, vm)| state.sites_in(pool.metadata.uid)?.bar(pool, vm));
    let Some(Bar::Held(site)) = bar else { return Ok(()) };
    let message = format!(
        "VM {} belongs to cluster {}, which backs it up to this pool",
        backup.spec.vm_name, site.name
    );
    Err(Rejected::new(code, message))
}

/// Has this cluster made it, as a follower of its pool?
fn is_own(state: &State, backup: &Backup) -> bool {
    backup.status.site.is_some() && backup.status.site == state.cluster().map(|cluster| cluster.metadata.uid)
}

/// Can another cluster have made or deleted it?
fn is_foreign(state: &State, backup: &Backup) -> bool {
    is_followed(state, &backup.spec.pool) || backup.status.site.is_some()
}

fn is_followed(state: &State, pool: &Name) -> bool {
    state.pool_named(pool).is_some_and(|pool| pool.spec.follow)
}

/// Refuses to remove a backup that is being made, copied or restored.
pub(crate) fn refuse_needed(state: &State, backup: &Backup) -> Result<(), Rejected> {
    let name = &backup.metadata.name;
    let task = state.task(TaskId(backup.metadata.uid.0)).map(|task| &task.metadata.name);
    if let (BackupPhase::Creating, Some(task)) = (backup.status.phase, task) {
        let message = format!("backup {name} is being made; to end that, run `dunlin task cancel {task}`");
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    if let Some(copy) = state.unfinished_copy_of(name) {
        let message = format!("backup {name} is being copied to pool {}", copy.spec.pool);
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    if let Some(site) = state.site_relying_on(backup) {
        let message = format!(
            "backup {name} is needed until cluster {site}, which has taken the VM over, has backed it up, or the VM is failed back"
        );
        return Err(Rejected::new(ErrorCode::InUse, message));
    }
    let Some(vm) = disks::backup_disk::awaiting(state, name) else { return Ok(()) };
    let until = if vm.status.fills.is_empty() { "that runs" } else { "its disks are filled" };
    let message = match backup.status.project.as_ref().is_none_or(|project| *project == vm.spec.project) {
        true => format!("backup {name} is needed by VM {} until {until}", vm.metadata.name),
        false => format!("backup {name} is needed by a VM of another project until {until}"),
    };
    Err(Rejected::new(ErrorCode::InUse, message))
}

/// Creates the task of a new backup, and begins its snapshot unless it has to wait for another backup.
fn begin(draft: &mut Draft<'_>, backup: &Backup) -> Result<(), Rejected> {
    let (uid, name) = (backup.metadata.uid, &backup.metadata.name);
    let vm = draft.state.find::<Vm>(&backup.spec.vm_name)?.clone();
    let (vm, mut status) = describe(draft.state, vm)?;
    refuse_second(draft.state, &vm)?;
    status.site = draft
        .state
        .cluster()
        .filter(|_| is_followed(draft.state, &backup.spec.pool))
        .map(|cluster| cluster.metadata.uid);
    status.host_name = match ahead(draft.state, &vm) {
        Some(_) => admit_waiting(draft.state, backup, &vm)?,
        None => take_snapshot(draft, backup, &vm)?,
    };
    draft.put(Backup { status, ..backup.clone() });
    let act = Act::Backup { backup: name.clone() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm.metadata.uid.0, name: vm.metadata.name };
    task::begin(draft, TaskId(uid.0), &named(name, "backup", uid), spec, None)?;
    draft.answer(Kind::Backup, uid.0);
    Ok(())
}

/// The backup that another one of this VM has to wait for: a process serves one at a time.
fn ahead<'a>(state: &'a State, vm: &Vm) -> Option<&'a Backup> {
    let host = vm
        .status
        .host_name
        .as_ref()
        .filter(|_| has_process(vm) && state.level() >= Level::COPY_BEFORE_WRITE)?;
    state
        .snapshots_of(vm.metadata.uid)
        .filter_map(|snapshot| state.backup_made_from(snapshot))
        .find(|other| other.status.host_name.as_ref() == Some(host))
}

fn has_process(vm: &Vm) -> bool {
    matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused)
}

/// Checks a backup that has to wait. Returns the name of the host that is likely to make it.
fn admit_waiting(state: &State, backup: &Backup, vm: &Vm) -> Result<Option<Name>, Rejected> {
    let tasks = state.active_tasks().filter(|task| task.spec.uid == vm.metadata.uid.0);
    if tasks.filter_map(|task| state.backup_made_by(task)).count() >= UNFINISHED_MAX {
        let message =
            format!("VM {} has {UNFINISHED_MAX} unfinished backups, the most allowed", vm.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    if let Some(host) = vm.status.host.and_then(|host| state.host(host)) {
        pool::refuse_away(state, &backup.spec.pool, host)?;
    }
    Ok(vm.status.host_name.clone())
}

/// Begins the snapshot of a backup that waits. The backup is of the VM as it is now.
pub(crate) fn resume(draft: &mut Draft<'_>, uid: BackupId) -> Result<(), Rejected> {
    let not_now = |why: String| Rejected::new(ErrorCode::WrongState, why);
    let backup = draft.state.unfinished_backup(uid.0).filter(|backup| draft.state.is_waiting(backup));
    let backup = backup.cloned().ok_or_else(|| not_now(format!("backup {uid} does not wait")))?;
    let vm =
        backup.status.vm.and_then(|vm| draft.state.vm(vm)).filter(|vm| vm.status.phase != VmPhase::Deleting);
    let vm = vm.cloned().ok_or_else(|| Rejected::new(ErrorCode::NotFound, "the VM was deleted"))?;
    // With another code it would go on waiting.
    refuse_taken(draft.state, &backup, backup.status.vm, ErrorCode::InUse)?;
    if let Some(other) = ahead(draft.state, &vm) {
        return Err(not_now(format!("backup {} is being made", other.metadata.name)));
    }
    let (vm, status) = describe(draft.state, vm)?;
    if !vm::snapshot::refuse_unsettled(draft.state, &vm)? && vm.spec.needs_asides() {
        // Nobody who stops a VM expects that it cannot start for hours.
        let why = "the VM has stopped, and would have to stay off while its disks other than qcow2 are read";
        return Err(Rejected::new(ErrorCode::Unsupported, why));
    }
    let host_name = take_snapshot(draft, &backup, &vm)?;
    let status =
        BackupStatus { attempt: backup.status.attempt, site: backup.status.site, host_name, ..status };
    draft.put(Backup { status, ..backup });
    Ok(())
}

/// Gives up an attempt whose disks are being read.
pub(crate) fn interrupt(
    draft: &mut Draft<'_>,
    uid: BackupId,
    attempt: u32,
    why: &str,
) -> Result<(), Rejected> {
    let is_read = draft.state.order_of(TaskId(uid.0)).is_some();
    let is_meant =
        |backup: &&Backup| is_read && backup.status.attempt == attempt && draft.state.can_repeat(backup);
    let Some(backup) = draft.state.unfinished_backup(uid.0).filter(is_meant).cloned() else {
        let message = format!("attempt {attempt} of backup {uid} cannot be interrupted");
        return Err(Rejected::new(ErrorCode::WrongState, message));
    };
    await_attempt(draft, backup, attempt + 1, why)
}

/// Ends the present attempt of a backup, which then waits for the one with this number.
fn await_attempt(draft: &mut Draft<'_>, mut backup: Backup, attempt: u32, why: &str) -> Result<(), Rejected> {
    let (task, snapshot) = (TaskId(backup.metadata.uid.0), snapshot_of(&backup));
    (backup.status.attempt, backup.status.taken) = (attempt, None);
    let message = format!("the backup is repeated: {why}");
    draft.event(
        EventLevel::Normal,
        "BackupInterrupted",
        &backup,
        format!("VM {}: {message}", backup.spec.vm_name),
    );
    draft.put(backup);
    draft.state.orders.remove(&task);
    drop_snapshot(draft, snapshot)?;
    act::progress(draft, task, TaskPhase::Running, 0, &message, None)
}

/// The VM with the disks that its guest has, and what a backup stores about it.
fn describe(state: &State, vm: Vm) -> Result<(Vm, BackupStatus), Rejected> {
    if state.level() >= Level::RECORDED_SETTINGS {
        state.refuse_disk_access(&vm)?;
    }
    disks::filling::refuse_reading(&vm)?;
    let (vm, unattached) = disks::in_process::as_it_runs(state, vm);
    let mut left_out = left_out(state, &vm)?;
    left_out
        .extend(unattached.into_iter().map(|disk| (disk, "not attached to the running VM yet".to_owned())));
    let mut then = vm.spec.clone().with_addresses_of(&vm.status.ports, state.level());
    (then.transient, then.next) = (false, None);
    if !has_process(&vm) {
        // The VM may be meant to run nevertheless: see `BackupStatus::was_off`.
        then.power = Power::Stopped;
    }
    let mut status = BackupStatus {
        vm: Some(vm.metadata.uid),
        project: Some(vm.spec.project.clone()),
        project_identity: state.project_identity(&vm.spec.project),
        vm_name_in_project: vm.status.name_in_project.clone(),
        vm_spec: Some(then),
        vm_labels: vm.metadata.labels.clone(),
        left_out,
        ..BackupStatus::default()
    };
    state.share_spec(&mut status);
    Ok((vm, status))
}

/// The disks that a backup will not have, each with the reason. Refuses a VM of which it would have none.
fn left_out(state: &State, vm: &Vm) -> Result<BTreeMap<Name, String>, Rejected> {
    if !state.can_protect(vm.spec.driver) {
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
    let (uid, name) = (BackupId(attempt::uid(backup)), &backup.metadata.name);
    let runs = vm.status.phase == VmPhase::Running;
    let spec = SnapshotSpec {
        vm: vm.metadata.uid,
        vm_name: vm.metadata.name.clone(),
        memory: false,
        // Only if a guest agent answers: a channel for one says little.
        quiesce: runs
            && vm.spec.guest_agent.is_some()
            && vm.status.guest.is_some()
            && !plan::is_frequent(draft.state, &backup.spec),
        copy_before_write: draft.state.can_repeat(backup),
        description: String::new(),
    };
    let task = attempt::snapshot_task(backup);
    let (snapshot, task_name) = (named(name, "backup", uid), named(name, "snapshot", uid));
    let of_snapshot = (snapshot_of(backup), &snapshot, &Labels::new());
    vm::snapshot::create(draft, of_snapshot, (task, &task_name), &spec, Some(name))?;
    let host = draft.state.order_of(task).and_then(|order| draft.state.host(order.host));
    let Some(host) = host else { return Ok(None) };
    pool::refuse_away(draft.state, &backup.spec.pool, host)?;
    Ok(Some(host.metadata.name.clone()))
}

/// Refuses a second backup at the same time if the VM has disks without snapshots: their old data can only be kept for one backup.
fn refuse_second(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let being_made = |snapshot| Some(&state.backup_made_from(snapshot)?.metadata.name);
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
    match command {
        Command::SnapshotTaken { task, .. } => match draft.state.backup_awaiting(*task).cloned() {
            Some(backup) => read(draft, backup),
            None => Ok(()),
        },
        Command::Progress { task, phase, message, .. } if phase.is_terminal() => {
            if let Some(backup) = draft.state.unfinished_backup(task.0).cloned() {
                return fail(draft, backup, message);
            }
            let Some(backup) = draft.state.backup_awaiting(*task).cloned() else { return Ok(()) };
            let snapshot = draft.state.snapshot(snapshot_of(&backup));
            if *phase == TaskPhase::Failed && snapshot.is_some_and(|snapshot| snapshot.spec.copy_before_write)
            {
                // The host may be unable to keep the copies, for instance of a disk that is larger than its files can be.
                return await_attempt(draft, backup, attempt::LAST, message);
            }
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
    let task = TaskId(backup.metadata.uid.0);
    if draft.state.task(task).is_some_and(|task| task.status.cancel) {
        let message = "cancelled: no backup was made";
        fail(draft, backup, message)?;
        return act::progress(draft, task, TaskPhase::Cancelled, 0, message, None);
    }
    let snapshot = draft.state.snapshot(snapshot_of(&backup));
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
        let damage = std::mem::take(&mut backup.status.message);
        draft.put(backup.clone());
        if !damage.is_empty() {
            // A check of the pool had found this damage before the host reported the backup.
            check::damage(draft, backup.clone(), &damage);
        }
        drop_snapshot(draft, snapshot_of(&backup))?;
        plan::prune(draft, &backup);
    }
    act::progress(draft, task, TaskPhase::Succeeded, 100, &message, None)
}

/// Makes a backup Failed. What its host has stored of it has no name yet, and is removed without a command.
fn fail(draft: &mut Draft<'_>, mut backup: Backup, why: &str) -> Result<(), Rejected> {
    let snapshot = snapshot_of(&backup);
    backup.status.phase = BackupPhase::Failed;
    why.clone_into(&mut backup.status.message);
    let message = format!("VM {}: {why}", backup.spec.vm_name);
    draft.event(EventLevel::Warning, "BackupFailed", &backup, message);
    draft.put(backup);
    drop_snapshot(draft, snapshot)
}

/// Removes the snapshot of an attempt that has ended. One that could not be taken has left nothing on its host.
fn drop_snapshot(draft: &mut Draft<'_>, snapshot: SnapshotId) -> Result<(), Rejected> {
    match draft.state.snapshot(snapshot).map(|snapshot| snapshot.status.phase) {
        Some(SnapshotPhase::Failed) => draft.remove(Kind::Snapshot, snapshot.0),
        Some(SnapshotPhase::Creating | SnapshotPhase::Ready) => vm::snapshot::delete(draft, snapshot)?,
        Some(SnapshotPhase::Deleting) | None => {}
    }
    Ok(())
}
