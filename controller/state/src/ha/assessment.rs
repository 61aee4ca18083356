//! Stores what the leader's forecast has found about VMs, so that conditions, `doctor` and alerts say the same.

use dunlin_model::VmId;
use dunlin_model::event::EventLevel;

use crate::draft::Draft;

/// A VM that has stopped since, or is no longer highly available, is skipped.
pub(super) fn store(draft: &mut Draft, vms: &[(VmId, Option<String>)]) {
    for (uid, why) in vms {
        let vm = draft.state.vm(*uid).filter(|vm| vm.spec.ha.is_some() && vm.status.host.is_some());
        let Some(mut vm) = vm.cloned() else { continue };
        match (std::mem::replace(&mut vm.status.unprotected, why.clone()), why) {
            (None, Some(why)) => {
                let message = format!("it would not be restarted if its host failed: {why}");
                draft.event(EventLevel::Warning, "VmUnprotected", &vm, message);
            }
            (Some(_), None) => {
                draft.event(
                    EventLevel::Normal,
                    "VmProtected",
                    &vm,
                    "it is restarted again if its host fails",
                );
            }
            _ => {}
        }
        draft.put(vm);
    }
}
