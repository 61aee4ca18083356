//! Tasks about snapshots: what a host is told to do, and what follows from its reports.
//!
//! Only the host that was told ends such a task, or removes a snapshot, because nobody else can say what is on its disks.
//! While it is away they wait. When an admin has removed it, they are over.

use std::collections::BTreeMap;

use dunlin_model::desired::{ActOrder, SnapshotOrder};
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::SavedState;
use dunlin_model::{HostId, Name, TaskId, VmId};
use dunlin_state::{Command, Lookup, State};

use super::backup;
use super::observed::{HostView, Observed, Sight};
use super::progress::{host_lost, progress};

/// Task id under which a host removes a snapshot. The host does each task only once.
const fn removal(snapshot: &Snapshot) -> TaskId {
    TaskId(snapshot.metadata.uid.0)
}

/// What a host has to know of the snapshot that an act is about.
pub(super) fn order(state: &State, act: &Act) -> Option<SnapshotOrder> {
    let snapshot = state.snapshot_named(act.snapshot()?)?;
    let backup = snapshot.status.backup.as_ref().and_then(|backup| state.backup_named(backup));
    // A stopped VM can be corrected before it starts, also one that has memory to continue from.
    let starts =
        state.vm(snapshot.spec.vm).is_some_and(|vm| vm.spec.power != dunlin_model::vm::Power::Stopped);
    let then = snapshot.status.vm_spec.iter().filter(|_| starts && matches!(act, Act::Revert { .. }));
    let boot_files = then.flat_map(|then| then.boot_paths()).map(str::to_owned).collect();
    Some(SnapshotOrder { backup: backup.map(backup::place), boot_files, ..SnapshotOrder::of(snapshot) })
}

/// The storage pool from which the task discards a disk. None if it does something else, or the disk is on a host.
pub(super) fn discard_pool<'a>(state: &'a State, task: &Task) -> Option<&'a Name> {
    let Act::DiscardDisk { disk } = &task.spec.act else { return None };
    Some(&state.vm(VmId(task.spec.uid))?.status.kept_in_pools.get(disk)?.pool)
}

/// The storage pool to which the task saves the memory of its VM. None if it does something else, or the host keeps the memory.
pub(super) fn save_pool<'a>(state: &'a State, task: &Task) -> Option<&'a Name> {
    let vm = state.vm(VmId(task.spec.uid)).filter(|_| task.spec.act == Act::Save)?;
    state.memory_disk(&vm.spec)?.pool.as_ref()
}

/// The snapshots that a host is to remove.
pub(super) fn removals(state: &State, host: HostId) -> impl Iterator<Item = ActOrder> {
    doomed_on(state, host).into_values().filter_map(|snapshot| {
        let vm = state.vm(snapshot.spec.vm)?;
        Some(ActOrder {
            task: removal(snapshot),
            vm: snapshot.spec.vm,
            incarnation: vm.status.incarnation,
            act: Act::DropSnapshot { snapshot: snapshot.metadata.name.clone() },
            cancel: false,
            snapshot: Some(SnapshotOrder::of(snapshot)),
            backup: None,
            disk_move: None,
            pool: None,
        })
    })
}

/// A snapshot is on the host that it names, or else on that of its VM. Any host may stand in for a VM that is off.
fn doomed_on(state: &State, host: HostId) -> BTreeMap<TaskId, &Snapshot> {
    if state.doomed_snapshots().next().is_none() {
        return BTreeMap::new();
    }
    let vms = state.host_vms(host).chain(state.lookup(Lookup::OffWithSnapshots));
    vms.flat_map(|vm| state.snapshots_of(vm.metadata.uid))
        .chain(state.lookup(Lookup::DoomedOn(host)))
        .filter(|one| one.status.phase == SnapshotPhase::Deleting && state.snapshot_host(one) == Some(host))
        .map(|one| (removal(one), one))
        .collect()
}

/// Removes snapshots from the state of which no host has anything left.
pub(super) fn step(state: &State, observed: &Observed, commands: &mut Vec<Command>) {
    for snapshot in state.doomed_snapshots().filter(|snapshot| snapshot.status.task.is_none()) {
        let gone = match state.snapshot_host(snapshot).map(|host| observed.sight(state, host)) {
            None | Some(Sight::Removed) => true,
            Some(Sight::Unseen) => false,
            Some(Sight::Seen(view)) => {
                let report = view.acts.get(&removal(snapshot));
                report.is_some_and(|report| report.phase == TaskPhase::Succeeded)
            }
        };
        if gone {
            commands.push(Command::ForgetSnapshot { snapshot: snapshot.metadata.uid });
        }
    }
}

/// The next step of a task that takes a snapshot, reverts to one, or does something else to disks.
pub(super) fn act(state: &State, observed: &Observed, task: &Task) -> Option<Command> {
    let order = state.order_of(task.metadata.uid)?;
    let percent = task.status.progress_percent;
    if let Act::DiscardDisk { disk } = &task.spec.act {
        let kept = state.vm(order.vm).and_then(|vm| vm.status.kept_disks.get(disk));
        if kept.is_none_or(|kept| kept.host != order.host) && discard_pool(state, task).is_none() {
            return progress(task, TaskPhase::Failed, percent, "the disk is no longer kept there");
        }
    }
    let view = match observed.sight_of(state, order.host, order.vm) {
        Sight::Removed => return progress(task, TaskPhase::Failed, 0, host_lost(state, order.host)),
        Sight::Unseen => {
            let host = state.host(order.host).map_or_else(String::new, |host| host.metadata.name.to_string());
            let message = format!("waits for host {host}, which has the disks");
            return progress(task, TaskPhase::Running, percent, message);
        }
        Sight::Seen(view) => view,
    };
    let report = view.acts.get(&task.metadata.uid)?;
    let uid = task.metadata.uid;
    match (&task.spec.act, report.phase) {
        (Act::Snapshot { .. }, TaskPhase::Succeeded) => {
            let mut boot_entries = report.boot_entries.clone();
            boot_entries.retain(|_, _| state.level() >= dunlin_model::Level::PINNED_COPIES);
            Some(Command::SnapshotTaken { task: uid, size: report.size.unwrap_or_default(), boot_entries })
        }
        (Act::Revert { snapshot }, TaskPhase::Succeeded) => reverted(state, view, task, snapshot),
        (_, phase) => progress(task, phase, report.progress_percent, &report.message),
    }
}

/// The host has reverted the VM to this snapshot. If the snapshot has memory, its file must be reported too, which may come a moment later.
fn reverted(state: &State, view: &HostView, task: &Task, snapshot: &Name) -> Option<Command> {
    let uid = task.metadata.uid;
    let order = state.order_of(uid)?;
    let Some(kept) = state.snapshot_named(snapshot).filter(|kept| kept.spec.vm == order.vm) else {
        let message = "the VM was deleted, and its snapshots with it";
        return progress(task, TaskPhase::Failed, task.status.progress_percent, message);
    };
    let memory = kept.spec.memory;
    let file = view.vms.get(&order.vm).and_then(|vm| vm.saved.as_ref());
    let saved = file.filter(|_| memory).map(|file| SavedState {
        host: order.host,
        path: file.path.clone(),
        size_bytes: file.size_bytes,
    });
    (saved.is_some() == memory).then_some(Command::Reverted { task: uid, saved })
}
