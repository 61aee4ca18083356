//! The two halves of a cold reboot: the host of the VM shuts its guest down, and the VM starts like any other.

use dunlin_model::VmId;
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::VmPhase;
use dunlin_state::{Command, State};

use super::progress::progress;

/// The progress of a cold reboot whose guest has powered off, percent.
const POWERED_OFF_PERCENT: u32 = 50;

/// What the host has to do for a task.
pub(super) fn act_for_host(task: &Task) -> Act {
    match task.spec.act {
        Act::Reboot { timeout_s } if task.status.cold => Act::Shutdown { timeout_s },
        ref act => act.clone(),
    }
}

/// The next step of a cold reboot whose guest has powered off. None for other tasks.
pub(super) fn await_start(state: &State, task: &Task) -> Option<Command> {
    if !task.status.cold {
        return None;
    }
    let Some(vm) = state.vm(VmId(task.spec.uid)) else {
        return progress(task, TaskPhase::Failed, 0, "the VM was deleted");
    };
    let status = &vm.status;
    let why = if status.reason.is_empty() { String::new() } else { format!(": {}", status.message) };
    let (phase, percent, message) = match status.phase {
        VmPhase::Running | VmPhase::Paused => {
            (TaskPhase::Succeeded, 100, "the guest powered off and was started as a new process".to_owned())
        }
        VmPhase::Pending | VmPhase::Starting if task.status.cancel => {
            (TaskPhase::Cancelled, 0, "cancelled; the guest has powered off, and is still started".to_owned())
        }
        VmPhase::Pending | VmPhase::Starting => (
            TaskPhase::Running,
            POWERED_OFF_PERCENT,
            format!("the guest powered off; the VM is being started{why}"),
        ),
        other => (TaskPhase::Failed, 0, format!("the guest powered off, and the VM became {other}{why}")),
    };
    progress(task, phase, percent, message)
}
