//! Reports the timed actions that have lost their author, or whose last run has left something undone.

use dunlin_model::numbers::listed;
use dunlin_model::timed_action::{TimedAction, TimedPhase};
use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn timed_actions(state: &State, found: &mut Vec<Finding>) {
    let is_orphan = |action: &&TimedAction| action.status.author.is_none() && action.next_run().is_some();
    if let Some(names) = listed(state.timed_actions().filter(is_orphan).map(|action| &action.metadata.name)) {
        let problem = format!("these skip their VMs, because the admin who wrote them was revoked: {names}");
        let advice = "delete them, or take them over with `dunlin timed-action resume NAME`";
        say(found, Grade::Warning, "timed", "cluster", problem, advice);
    }
    let has_problem = |action: &&TimedAction| {
        let last = action.status.runs.iter().rfind(|run| run.phase != TimedPhase::Running);
        !action.spec.paused && last.is_some_and(|run| run.problem().is_some())
    };
    if let Some(names) = listed(state.timed_actions().filter(has_problem).map(|action| &action.metadata.name))
    {
        let problem = format!("the last run was missed or has skipped VMs: {names}");
        say(
            found,
            Grade::Warning,
            "timed",
            "cluster",
            problem,
            "see why with `dunlin timed-action list`; remove an expiry that is over with `dunlin vm expire NAME --never`",
        );
    }
}
