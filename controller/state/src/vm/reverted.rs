//! The spec that a VM gets from a snapshot or a backup of its own.

use dunlin_model::Level;
use dunlin_model::vm::VmSpec;

use crate::State;

impl State {
    /// Like [`VmSpec::reverted_to`], but old data does not bring back old safeguards: high availability, the VNC password and the
    /// permission to run programs in the guest stay as they are now.
    #[must_use]
    pub fn reverted_spec(&self, now: &VmSpec, then: &VmSpec) -> VmSpec {
        let mut spec = now.reverted_to(then);
        if self.level() < Level::ISOLATION {
            return spec;
        }
        spec.ha.clone_from(&now.ha);
        if let (Some(vnc), Some(current)) = (&mut spec.vnc, &now.vnc) {
            vnc.password = current.password.clone().or(vnc.password.take());
        }
        if let Some(agent) = &mut spec.guest_agent {
            agent.exec = now.guest_agent.as_ref().is_some_and(|current| current.exec);
        }
        spec
    }
}
