//! Disks that move to other storage: what a host is told to do, and what follows from its reports.
//!
//! As with snapshots, only the host that was told ends such a task. When it has copied the disk, and nothing writes to the
//! old one, the leader commits that the copy is the disk.

use dunlin_model::desired::DiskMoveOrder;
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::{Disk, VmPhase};
use dunlin_state::{Command, State};

use super::observed::{Observed, Sight};
use super::progress::progress;

/// What a host has to know of the disk. None if the task moves none, or if its VM or volume is gone.
pub(super) fn order(state: &State, task: &Task) -> Option<DiskMoveOrder> {
    let Act::MoveDisk { pool, .. } = &task.spec.act else { return None };
    let disk = state.moving_disk(task)?;
    let is_it = |other: &Disk| {
        other.volume() == disk.volume() && (disk.volume().is_some() || other.name == disk.name)
    };
    let snapshots =
        state.order_of(task.metadata.uid).into_iter().flat_map(|order| state.snapshots_of(order.vm));
    let snapshots = snapshots.filter(|one| one.status.disk_with_memory().is_some_and(is_it));
    let memory = snapshots.map(|one| one.metadata.uid).collect();
    let vm = state.order_of(task.metadata.uid).and_then(|order| state.vm(order.vm));
    let made = vm.is_some_and(|vm| {
        state.made_in_pools(vm).contains(&disk.name) || vm.status.restored_disks.contains(&disk.name)
    });
    Some(DiskMoveOrder { disk, to: pool.clone(), handed_over: is_handed_over(task), memory, made })
}

fn is_handed_over(task: &Task) -> bool {
    task.status.disk_move.as_ref().is_some_and(|moving| moving.handed_over)
}

/// Has the move become useless, because its disk is gone or about to be?
pub(super) fn is_lost(state: &State, task: &Task) -> bool {
    if !matches!(task.spec.act, Act::MoveDisk { .. }) {
        return false;
    }
    let vm = state.order_of(task.metadata.uid).and_then(|order| state.vm(order.vm));
    let goes = vm.is_some_and(|vm| vm.status.phase == VmPhase::Deleting) && !is_handed_over(task);
    goes || state.moving_disk(task).is_none()
}

/// The next step of a task that moves a disk. One that waits for its turn has no host yet.
pub(super) fn act(state: &State, observed: &Observed, task: &Task) -> Option<Command> {
    let (uid, percent) = (task.metadata.uid, task.status.progress_percent);
    let Some(order) = state.order_of(uid) else {
        if !task.status.cancel {
            return None;
        }
        return progress(task, TaskPhase::Cancelled, 0, "cancelled before it began");
    };
    let view = match observed.sight(state, order.host) {
        Sight::Removed => return progress(task, TaskPhase::Failed, percent, "its host was removed"),
        Sight::Unseen => {
            let host = state.host(order.host).map_or_else(String::new, |host| host.metadata.name.to_string());
            let message = format!("waits for host {host}, which copies the disk");
            return progress(task, TaskPhase::Running, percent, message);
        }
        Sight::Seen(view) => view,
    };
    let report = view.acts.get(&uid)?;
    let may_go_on = !task.status.cancel && !is_handed_over(task) && !is_lost(state, task);
    if report.awaits_hand_over() && may_go_on {
        return Some(Command::DiskHandedOver { task: uid });
    }
    progress(task, report.phase, report.progress_percent, &report.message)
}
