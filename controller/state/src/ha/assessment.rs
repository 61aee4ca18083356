//! Stores what the leader's forecast has found about VMs, so that conditions, `doctor` and alerts say the same.

use dunlin_model::VmId;
use dunlin_model::event::EventLevel;

use crate::draft::Draft;
use crate::protection::DURING_MAINTENANCE;

/// A VM that has stopped since, or is no longer highly available, is skipped.
pub(super) fn store(draft: &mut Draft, vms: &[(VmId, Option<String>)]) {
    for (uid, why) in vms {
        let vm = draft.state.vm(*uid).filter(|vm| vm.spec.ha.is_some() && vm.status.host.is_some());
        let Some(mut vm) = vm.cloned() else { continue };
        let before = std::mem::replace(&mut vm.status.unprotected, why.clone());
        if let Some((level, reason)) = event_for(before.as_deref(), why.as_deref()) {
            let message = why.as_ref().map_or_else(
                || "it is restarted again if its host fails".to_owned(),
                |why| format!("it would not be restarted if its host failed: {why}"),
            );
            draft.event(level, reason, &vm, message);
        }
        draft.put(vm);
    }
}

/// Level and reason of the event for a change of the stored text. A maintenance raises no alarm, so it needs no all-clear.
fn event_for(before: Option<&str>, after: Option<&str>) -> Option<(EventLevel, &'static str)> {
    match [before, after].map(|why| why.map(|why| why.starts_with(DURING_MAINTENANCE))) {
        [None | Some(true), Some(false)] => Some((EventLevel::Warning, "VmUnprotected")),
        [Some(false), None] => Some((EventLevel::Normal, "VmProtected")),
        [None, Some(true)] => Some((EventLevel::Normal, "VmProtectionPaused")),
        [Some(true), None] => Some((EventLevel::Normal, "VmProtectionResumed")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_that_outlasts_the_maintenance_is_a_warning() {
        let planned = format!("{DURING_MAINTENANCE}no room");
        assert_eq!(event_for(None, Some(&planned)), Some((EventLevel::Normal, "VmProtectionPaused")));
        assert_eq!(event_for(Some(&planned), None), Some((EventLevel::Normal, "VmProtectionResumed")));
        assert_eq!(event_for(Some(&planned), Some("no room")), Some((EventLevel::Warning, "VmUnprotected")));
        assert_eq!(event_for(Some("no room"), Some("no quorum")), None);
    }
}
