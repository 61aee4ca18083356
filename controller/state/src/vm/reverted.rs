//! The spec that a VM gets from a snapshot or a backup of its own.

use dunlin_model::Level;
use dunlin_model::vm::{Nic, Vm, VmSpec};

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
        if self.level() >= Level::ADMISSION {
            spec.uuid = now.uuid;
        }
        spec.nics.iter_mut().for_each(|nic| self.keep_port_settings(nic, now));
        if let (Some(vnc), Some(current)) = (&mut spec.vnc, &now.vnc) {
            vnc.password = current.password.clone().or(vnc.password.take());
        }
        if let Some(agent) = &mut spec.guest_agent {
            agent.exec = now.guest_agent.as_ref().is_some_and(|current| current.exec);
        }
        spec
    }

    /// The VM before a revert or restore, without the requests for its next start, and a sentence if it had any.
    #[must_use]
    pub fn without_boot_requests(vm: &Vm) -> (Vm, Option<String>) {
        let had_any = vm.spec.at_next_start().has_boot_requests();
        let mut spec = VmSpec::clone(&vm.spec).without_boot_requests();
        spec.set_next(vm.spec.at_next_start().without_boot_requests());
        let note = "the request to reset its firmware, or to boot once from a CD, is cancelled";
        if had_any {
            (Vm { spec: spec.into(), ..vm.clone() }, Some(note.to_owned()))
        } else {
            (vm.clone(), None)
        }
    }

    /// A NIC that goes back to another network keeps its groups and its ways in, as far as that network has them.
    fn keep_port_settings(&self, nic: &mut Nic, now: &VmSpec) {
        let current = now.nics.iter().find(|current| current.mac == nic.mac);
        let Some((current, network)) =
            current.zip(nic.network_name().and_then(|name| self.network_named(name)))
        else {
            return;
        };
        if (network.spec.has_gateway() || network.spec.is_lan())
            && nic.trunk.is_empty()
            && !current.groups.is_empty()
        {
            nic.groups.clone_from(&current.groups);
        }
        if network.spec.has_nat() && (network.spec.has_dhcp() || nic.ip.is_some()) {
            (nic.publish, nic.floating) = (current.publish.clone(), current.floating);
        }
    }
}
