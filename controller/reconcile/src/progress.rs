//! Progress of tasks. It is only stored if it is news.

use dunlin_model::HostId;
use dunlin_model::task::{Task, TaskPhase};
use dunlin_state::{Command, State};

/// Progress of less than this is not worth a write, percent.
const PROGRESS_STEP_PERCENT: u32 = 10;

/// The command that stores progress. None if nearly the same is stored already.
pub(super) fn progress(
    task: &Task,
    phase: TaskPhase,
    progress_percent: u32,
    message: impl Into<String>,
) -> Option<Command> {
    let message = message.into();
    let status = &task.status;
    let far = progress_percent.abs_diff(status.progress_percent) >= PROGRESS_STEP_PERCENT;
    if phase == status.phase && message == status.message && !far {
        return None;
    }
    Some(Command::Progress { task: task.metadata.uid, phase, progress_percent, message, drain: None })
}

/// Why a task has failed whose host will not report on it.
pub(super) fn host_lost(state: &State, host: HostId) -> &'static str {
    if state.host(host).is_some() { "its host was fenced" } else { "its host was removed" }
}
