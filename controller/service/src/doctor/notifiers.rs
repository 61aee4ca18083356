//! Checks that notifiers deliver their events.

use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn notifiers(state: &State, found: &mut Vec<Finding>) {
    for notifier in state.notifiers().filter(|notifier| !notifier.status.problem.is_empty()) {
        let (about, problem) = (format!("notifier {}", notifier.metadata.name), &notifier.status.problem);
        let advice = "check its destination from the leader's machine; it retries automatically, at least every five minutes";
        say(
            found,
            Grade::Warning,
            "notifier",
            &about,
            format!("its events are not being delivered: {problem}"),
            advice,
        );
    }
}
