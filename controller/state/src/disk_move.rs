//! Moves disks from one storage to another, and empties whole storage pools that way.
//!
//! ```text
//!  Queued --its VM is free--> a host copies it --host: copied--> handed over: the copy is the disk --host: done--> Succeeded
//!                                  \--host: it could not--> Failed    \--host: it could not--> Failed, and handed back
//! ```
//! While its task is running, the VM belongs to it: moves of its other disks wait, and so does its next start. Only the
//! host that makes the copy ends such a task: nobody else knows which file is complete.

mod place;
mod plan;

use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::task::{Act, DiskMove, Task, TaskPhase, TaskSpec};
use dunlin_model::vm::{Disk, VmPhase};
use dunlin_model::{ErrorCode, Invalid, Kind, Level, Name, PoolId, TaskId, VolumeId, bandwidth};

use self::place::{Place, Shift};
use self::plan::{Moved, Way};
use crate::draft::Draft;
use crate::state::OrderFor;
use crate::{Rejected, State, act, admission, pool, quota, task, volume};
use dunlin_model::holders::SpecPlace;
use dunlin_model::local_pool::is_local;

impl State {
    /// Refuses a move of a disk that is not possible now. The error says why.
    pub fn check_disk_move(&self, spec: &TaskSpec) -> Result<(), Rejected> {
        let about = plan::about(self, spec);
        plan::plan(self, &about, None)?;
        quota::admit_move(self, &about)
    }

    /// The disk that a task moves, as it was when the move began. None if its VM or volume is gone.
    #[must_use]
    pub fn moving_disk(&self, task: &Task) -> Option<Disk> {
        let was = task.status.disk_move.as_ref()?;
        let moved = Moved::of(self, &task.spec).ok()?;
        Some(Disk { pool: was.from.clone(), linked: was.linked, ..moved.disk })
    }
}

pub(crate) fn create(draft: &mut Draft, uid: TaskId, name: &Name, spec: &TaskSpec) -> Result<(), Rejected> {
    bandwidth::validate("spec.act.bandwidth_mib_s", spec.act.bandwidth_mib_s())?;
    if let Act::DrainPool { to, .. } = &spec.act {
        let spec = drain(draft, uid, spec, to)?;
        return task::begin(draft, uid, name, spec, None);
    }
    let spec = plan::about(draft.state, spec);
    let (subject, way) = plan::plan(draft.state, &spec, Some(uid))?;
    quota::admit_move(draft.state, &spec)?;
    refuse_replaced(draft.state, &spec)?;
    let of_vm = warnings(draft.state, &spec).into_iter().flatten().flatten();
    of_vm.chain(awaiting_warning(draft.state, &spec)).for_each(|warning| draft.warn(warning));
    task::begin(draft, uid, name, TaskSpec { name: subject, ..spec }, None)?;
    start(draft, uid, way)
}

/// Refuses to move a disk whose name a pending change gives to another one. That one has to be in the same pool, and would not follow.
fn refuse_replaced(state: &State, spec: &TaskSpec) -> Result<(), Rejected> {
    let Moved { disk, vm, .. } = Moved::of(state, spec)?;
    let Some(vm) = vm.filter(|_| state.level() >= Level::MERGED_FIELDS) else { return Ok(()) };
    let replaces = |other: &Disk| {
        other.name == disk.name && !(other.has_source_of(&disk) || other.is_own() && disk.is_own())
    };
    if !crate::disks::completed_next(state, vm).disks.iter().any(replaces) {
        return Ok(());
    }
    let (vm, disk) = (vm.short_name(), &disk.name);
    let message = format!("a pending change of VM {vm} replaces its disk {disk}; restart the VM first");
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// For a volume that moves to a host's own storage while a VM is to get it at its next start.
fn awaiting_warning(state: &State, spec: &TaskSpec) -> Option<String> {
    let moved = Moved::of(state, spec)
        .ok()
        .filter(|moved| moved.vm.is_none() && plan::target(spec).is_none_or(|pool| is_local(&pool)))?;
    let volume = state.object(Kind::Volume, moved.volume?.metadata.uid.0)?;
    let vm = state.holders_of(volume).find(|holder| holder.place == SpecPlace::Next)?.object;
    Some(format!(
        "VM {} gets this volume at its next start, which then has to be on the host of the volume",
        vm.short_name()
    ))
}

/// For a move after which its VM is not highly available any more, or is tied to a host that it must not run on.
fn warnings(state: &State, spec: &TaskSpec) -> Option<[Option<String>; 2]> {
    let Moved { disk, vm, .. } = Moved::of(state, spec).ok()?;
    let (vm, mut after) = (vm?, vm?.clone());
    after
        .spec
        .disks
        .iter_mut()
        .filter(|one| one.name == disk.name)
        .for_each(|one| one.pool = plan::target(spec));
    let asked =
        if let Act::MoveDisk { host: Some(host), .. } = &spec.act { state.host_named(host) } else { None };
    after.status.volumes_on = asked.map(|host| host.metadata.uid).or_else(|| vm.status.place());
    let (name, gap) = (
        vm.short_name(),
        admission::gap(state, &after.spec)
            .map(|gap| gap.to_string())
            .filter(|gap| admission::gap(state, &vm.spec).is_none_or(|had| had.to_string() != *gap)),
    );
    Some([
        gap.map(|gap| format!("VM {name} will not be highly available, because {gap}")),
        admission::misplaced(state, &after).map(|problem| format!("VM {name} cannot start: {problem}")),
    ])
}

fn drain(draft: &mut Draft, uid: TaskId, spec: &TaskSpec, to: &Name) -> Result<TaskSpec, Rejected> {
    if spec.kind != Kind::Pool {
        let problem = format!("{} is not possible for a {}", spec.act.as_str(), spec.kind);
        return Err(Invalid::new("spec.kind", problem, Kind::Pool.to_string()).into());
    }
    let from = draft.take::<Pool>(PoolId(spec.uid))?;
    refuse_undrainable("name", &from)?;
    let name = from.metadata.name;
    let target = draft.state.find::<Pool>(to)?;
    if target.metadata.name == name {
        let problem = format!("pool {name} cannot be emptied into itself");
        return Err(Invalid::new("spec.act.to", problem, "another storage pool").into());
    }
    refuse_undrainable("spec.act.to", target)?;
    let is_other = |task: &&Task| {
        task.metadata.uid != uid
            && task.spec.uid == spec.uid
            && matches!(task.spec.act, Act::DrainPool { .. })
    };
    if let Some(other) = draft.state.active_tasks().find(is_other) {
        let message = format!("pool {name} is already being drained (task {})", other.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    Ok(TaskSpec { name, ..spec.clone() })
}

/// Refuses pools that cannot be drained: LUNs stay where they are, and for disks in the hosts' own storage, somebody has to
/// choose the host of each.
fn refuse_undrainable(field: &str, pool: &Pool) -> Result<(), Invalid> {
    let refused = pool.spec.refuse_without(PoolVerb::Drain, field, &pool.metadata.name);
    refused.map_err(|e| match pool.spec.local {
        true => {
            let more = "; `dunlin vm migrate --pool` and `dunlin volume move` move single disks";
            Invalid { allowed: e.allowed + more, ..e }
        }
        false => e,
    })
}

/// Starts a move, or makes it wait for its turn.
fn start(draft: &mut Draft, uid: TaskId, way: Way) -> Result<(), Rejected> {
    let mut task = draft.take::<Task>(uid)?;
    let Disk { pool: from, linked, .. } = Moved::of(draft.state, &task.spec)?.disk;
    match way {
        Way::After(other) => {
            task.status.message = format!("waits for task {other}, which moves another disk of the VM");
            draft.put(task);
        }
        Way::Unmade => {
            let (spec, to) = (task.spec.clone(), Place::of_copy(plan::target(&task.spec)));
            task.status.disk_move = Some(DiskMove { from: from.clone(), handed_over: true, linked });
            draft.put(task);
            place::shift(draft, &spec, &Shift { from: Place { pool: from, linked }, to, host: None })?;
            let message = "there was nothing to copy: the disk is made when the VM starts";
            act::progress(draft, uid, TaskPhase::Succeeded, 100, message, None)?;
        }
        Way::By(order) => {
            draft.state.orders.insert(uid, order);
            task.status.disk_move = Some(DiskMove { from, handed_over: false, linked });
            task.status.message.clear();
            draft.put(task);
            if let Some(mut vm) = draft.state.vm(order.vm).cloned() {
                vm.status.task = Some(uid);
                draft.put(vm);
            }
        }
    }
    draft.answer(Kind::Task, uid.0);
    Ok(())
}

/// The hand-over: a host has copied the disk, and nothing writes to the old one. From now on the copy is the disk.
pub(crate) fn hand_over(draft: &mut Draft, uid: TaskId) -> Result<(), Rejected> {
    let mut task = draft.take::<Task>(uid)?;
    let name = task.metadata.name.clone();
    let wrong = |why: &str| Err(Rejected::new(ErrorCode::WrongState, format!("task {name} {why}")));
    let (Some(order), Some(moving)) = (draft.state.order_of(uid), task.status.disk_move.clone()) else {
        return wrong("moves no disk");
    };
    if moving.handed_over || task.status.cancel {
        return wrong(if task.status.cancel { "was cancelled" } else { "has handed its disk over already" });
    }
    if draft.state.vm(order.vm).is_some_and(|vm| vm.status.phase == VmPhase::Deleting) {
        return wrong("moves a disk of a VM that is being deleted");
    }
    let (from, to) = places(&task, &moving);
    place::shift(draft, &task.spec, &Shift { from, to, host: Some(order.host) })?;
    task.status.disk_move = Some(DiskMove { handed_over: true, ..moving });
    // Otherwise this would take another write, for which the end of the move would have to wait.
    task.status.progress_percent = 100;
    draft.put(task);
    draft.answer(Kind::Task, uid.0);
    Ok(())
}

/// After the end of a move, settles where the disk is, and starts moves that have waited for it. `order` has the host that made the copy.
pub(crate) fn ended(draft: &mut Draft, uid: TaskId, order: Option<OrderFor>) -> Result<(), Rejected> {
    let task = draft.state.task(uid).filter(|task| task.status.phase.is_terminal()).cloned();
    let Some(task) = task.filter(|task| matches!(task.spec.act, Act::MoveDisk { .. })) else {
        return Ok(());
    };
    // The VM or volume may be gone by now. Then there is no place to store.
    let moving = task.status.disk_move.clone().filter(|_| Moved::of(draft.state, &task.spec).is_ok());
    if let (Some(moving), Some(order)) = (moving, order) {
        settle(draft, &task, &moving, order)?;
    }
    start_next(draft)?;
    draft.answer(Kind::Task, uid.0);
    Ok(())
}

/// Where the disk was before the move, and where its copy is.
fn places(task: &Task, moving: &DiskMove) -> (Place, Place) {
    let from = Place { pool: moving.from.clone(), linked: moving.linked };
    (from, Place::of_copy(plan::target(&task.spec)))
}

/// Settles where the disk is, depending on how the task has ended. If the host that made the copy was removed or fenced, it
/// also notes the file that was left in a pool.
fn settle(draft: &mut Draft, task: &Task, moving: &DiskMove, order: OrderFor) -> Result<(), Rejected> {
    let ((from, to), host) = (places(task, moving), order.host);
    let is_there = draft.state.host(host).is_some() && !draft.state.is_fenced(host, order.vm);
    let stays = from.pool == to.pool;
    match (task.status.phase, moving.handed_over) {
        (TaskPhase::Succeeded, is_handed_over) => {
            let message = match stays {
                true => {
                    format!("disk {} has all of its data now, and no longer builds on an image", disk(task))
                }
                false => {
                    let (from, to) = (storage(from.pool.clone()), storage(to.pool.clone()));
                    format!("disk {} was moved from {from} to {to}", disk(task))
                }
            };
            if !is_handed_over {
                // The cluster was restored from a backup that was made before the hand-over.
                place::shift(draft, &task.spec, &Shift { from, to, host: Some(host) })?;
            }
            draft.event(EventLevel::Normal, "DiskMoved", task, message);
            if task.spec.kind == Kind::Volume && !stays {
                volume::names::moved(draft, VolumeId(task.spec.uid));
            }
        }
        // The host goes on with the old file and has removed the new one, or the new one was lost with the host.
        (_, true) if is_there || is_on_host(to.pool.as_ref()) => {
            let host = is_there.then_some(host);
            place::shift(draft, &task.spec, &Shift { from: to, to: from, host })?;
        }
        (_, true) => keep_old(draft, task, from.pool, to.pool),
        // The host was removed, and with it everybody who could remove its copy. One in the disk's own pool is removed with the disk.
        (_, false) if !is_there && !stays => leave(draft, task, to.pool),
        (_, false) => {}
    }
    Ok(())
}

/// Is this the storage of a host? Disks of VMs are in no pool there.
fn is_on_host(pool: Option<&Name>) -> bool {
    pool.is_none_or(is_local)
}

/// The storage in words.
fn storage(pool: Option<Name>) -> String {
    pool.map_or_else(|| "the host of its VM".to_owned(), |pool| format!("pool {pool}"))
}

/// Keeps the old file after the host was removed: if it had not heard of the hand-over, the newest data are in there.
fn keep_old(draft: &mut Draft, task: &Task, from: Option<Name>, to: Option<Name>) {
    let Some(from) = from.filter(|from| !is_local(from)) else { return };
    let (disk, to, owner) = (disk(task), storage(to), task.spec.uid);
    let gone = if draft.state.level() >= Level::HIGH_AVAILABILITY { "removed or fenced" } else { "removed" };
    let message = format!(
        "disk {disk} is in {to}, but its host was {gone} before it confirmed that. If the newest data are missing there, they are in volumes/{owner} of pool {from}, which is kept"
    );
    draft.event(EventLevel::Warning, "DiskMoveUnconfirmed", task, message);
    if task.spec.kind == Kind::Vm {
        leave(draft, task, Some(from));
    }
}

/// Name of the disk that a task moves.
fn disk(task: &Task) -> &str {
    if let Act::MoveDisk { disk, .. } = &task.spec.act { disk.as_str() } else { "" }
}

/// Has a file removed that is no disk any more: at once if it was a volume, otherwise together with its VM.
fn leave(draft: &mut Draft, task: &Task, left_in: Option<Name>) {
    let left_in = left_in.filter(|pool| !is_local(pool));
    let (Some(left_in), Ok(moved)) = (left_in, Moved::of(draft.state, &task.spec)) else { return };
    let (volume, vm) = (moved.volume.map(|volume| volume.metadata.uid), moved.vm.cloned());
    if let Some(volume) = volume {
        pool::discard(draft, volume.0, &[left_in].into());
    } else if let Some(mut vm) = vm {
        vm.status.left_in.insert(left_in);
        draft.put(vm);
    }
}

/// Starts moves that have waited for other disks of the same VM. One that is no longer possible fails.
fn start_next(draft: &mut Draft) -> Result<(), Rejected> {
    let waits = |task: &&Task| {
        let is_move = matches!(task.spec.act, Act::MoveDisk { .. });
        is_move && task.status.disk_move.is_none() && !task.status.cancel
    };
    let mut waiting: Vec<Task> = draft.state.active_tasks().filter(waits).cloned().collect();
    waiting.sort_by_key(|task| (task.metadata.created, task.metadata.uid));
    for next in waiting {
        let vm = Moved::of(draft.state, &next.spec).ok().and_then(|moved| moved.vm);
        if vm.is_some_and(|vm| vm.status.task.is_some()) {
            continue;
        }
        let uid = next.metadata.uid;
        match plan::plan(draft.state, &next.spec, Some(uid)) {
            Ok((_, way)) => start(draft, uid, way)?,
            Err(refused) => act::progress(draft, uid, TaskPhase::Failed, 0, &refused.message, None)?,
        }
    }
    Ok(())
}
