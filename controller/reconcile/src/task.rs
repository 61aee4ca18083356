//! The next step of each task: acts follow what agents report, drains what is left on the host.

use dunlin_model::host::HostPhase;
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{HostId, Timestamp};
use dunlin_state::{Command, State};

use super::progress::progress;
use super::{Observed, backup, disk_move, drain, pool_drain, reboot, snapshot};

/// How long a host may be Down before its tasks are given up, ms. An agent that was only restarted, or has to find a new
/// leader, is back by then. Whoever waits should know after minutes, not days.
pub(super) const HOST_DOWN_MAX_MS: u64 = 120_000;

pub(super) fn step(
    state: &State,
    observed: &Observed,
    now: Timestamp,
    kept: drain::Kept<'_>,
    commands: &mut Vec<Command>,
) {
    let mut drains = Vec::new();
    // BMCs, maintenance and workflows have loops of their own.
    let is_for_hosts = |task: &&Task| {
        !matches!(task.spec.act, Act::Power { .. } | Act::Maintain(_) | Act::MaintenanceProgram)
            && !task.spec.act.is_workflow()
    };
    for task in state.active_tasks().filter(is_for_hosts) {
        if task.spec.act.is_of_backups() {
            commands.extend(backup::act(state, observed, now, task));
            continue;
        }
        if task.spec.act.is_of_moves() {
            let command = match task.spec.act {
                Act::DrainPool { .. } => pool_drain::step(state, observed, now, task),
                _ => disk_move::act(state, observed, task),
            };
            commands.extend(command);
            continue;
        }
        if task.spec.act.is_of_disks() {
            commands.extend(snapshot::act(state, observed, task));
            continue;
        }
        if let Some(given_up) = host_down(state, task, now) {
            commands.extend(given_up);
            continue;
        }
        match task.spec.act {
            Act::Drain => drains.push(task),
            _ => commands.extend(act(state, observed, task)),
        }
    }
    drain::step(state, observed, now, &drains, kept, commands);
}

/// What a task reports while its host is Down: that it waits, and in the end that it has failed. None if the host is not Down.
fn host_down(state: &State, task: &Task, now: Timestamp) -> Option<Option<Command>> {
    let drains = matches!(task.spec.act, Act::Drain);
    // High availability may have emptied the host.
    if drains && (task.status.cancel || state.host_vms(HostId(task.spec.uid)).next().is_none()) {
        return None;
    }
    let id = if drains {
        HostId(task.spec.uid)
    } else {
        let order = state.order_of(task.metadata.uid)?;
        // A VM that has left the host does not wait for it.
        state.vm(order.vm).filter(|vm| vm.status.host == Some(order.host))?;
        order.host
    };
    let host = state.host(id).filter(|host| host.status.phase == HostPhase::Down)?;
    let (name, since) = (&host.metadata.name, host.status.since);
    if now.millis_since(since) <= HOST_DOWN_MAX_MS {
        let message = format!("host {name} is down since {since}");
        return Some(progress(task, TaskPhase::Running, task.status.progress_percent, message));
    }
    let late = match task.spec.act {
        Act::Drain => "its VMs may still run there and cannot be moved",
        _ => "its agent may still finish what it has started",
    };
    let message = format!(
        "host {name} is down since {since}, longer than the {} s a task waits for it; {late}",
        HOST_DOWN_MAX_MS / 1_000
    );
    Some(progress(task, TaskPhase::Failed, task.status.progress_percent, message))
}

fn act(state: &State, observed: &Observed, task: &Task) -> Option<Command> {
    let Some(order) = state.order_of(task.metadata.uid) else { return reboot::await_start(state, task) };
    let view = observed.sight(state, order.host);
    let report = match view {
        super::observed::Sight::Seen(view) => view.acts.get(&task.metadata.uid),
        _ => None,
    };
    // For a cold reboot the host only shuts the guest down.
    let report = report.filter(|report| !task.status.cold || report.phase != TaskPhase::Succeeded);
    if let Some(report) = report.filter(|report| report.phase.is_terminal()) {
        return progress(task, report.phase, report.progress_percent, &report.message);
    }
    let vm = state.vm(order.vm);
    let same = vm.is_some_and(|vm| {
        vm.status.incarnation == order.incarnation
            && vm.status.host == Some(order.host)
            && matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused)
    });
    if !same {
        return outlived(task, vm, order.incarnation);
    }
    let report = report.filter(|report| report.phase == TaskPhase::Running)?;
    progress(task, TaskPhase::Running, report.progress_percent, &report.message)
}

/// Ends a task whose process is gone: either that was its purpose, or it has failed.
fn outlived(task: &Task, vm: Option<&Vm>, ordered: dunlin_model::Incarnation) -> Option<Command> {
    let unmoved = vm.filter(|vm| vm.status.incarnation == ordered).map(|vm| vm.status.phase);
    match (&task.spec.act, unmoved) {
        (Act::Shutdown { .. }, Some(VmPhase::Stopped)) => {
            progress(task, TaskPhase::Succeeded, 100, "the guest powered off")
        }
        (Act::Shutdown { .. }, Some(VmPhase::Deleting))
            if vm.is_some_and(|vm| vm.spec.transient && vm.status.host.is_none()) =>
        {
            progress(
                task,
                TaskPhase::Succeeded,
                100,
                "the guest powered off, and the transient VM is deleted",
            )
        }
        (Act::Save, Some(VmPhase::Saved)) => progress(task, TaskPhase::Succeeded, 100, "saved"),
        (_, Some(phase)) => {
            progress(task, TaskPhase::Failed, 0, format!("the VM became {phase} before the task ended"))
        }
        (_, None) => {
            let why = if vm.is_some() {
                "the VM moved to another host or was restarted"
            } else {
                "the VM was deleted"
            };
            progress(task, TaskPhase::Failed, 0, why)
        }
    }
}
