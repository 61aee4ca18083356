//! What VMs use of their hosts only with a grant of their project, or for somebody who may operate hosts.

use core::net::IpAddr;
use std::collections::BTreeSet;

use dunlin_model::capabilities::DriverName;
use dunlin_model::project::HostGrants;
use dunlin_model::vm::{VmSpec, VncPort};
use dunlin_model::{Name, VmId};

use crate::State;

impl State {
    /// What the display of this spec uses of its host without a grant, each as the end of an error message.
    #[must_use]
    pub fn ungranted_display(&self, spec: &VmSpec) -> BTreeSet<String> {
        let Some(vnc) = spec.vnc.as_ref().filter(|_| !self.host_grants(spec).displays) else {
            return BTreeSet::new();
        };
        let address = vnc.listen.parse::<IpAddr>().ok().filter(|address| !address.is_loopback());
        let port = match vnc.port {
            VncPort::Auto => None,
            VncPort::Fixed(port) => Some(format!("on port {port}")),
        };
        let places = address.map(|address| format!("on the address {address}")).into_iter().chain(port);
        places.map(|place| needs_grant(&format!("for a display {place} of the host"), "displays")).collect()
    }

    /// The same for its display and its driver.
    pub(super) fn ungranted(&self, spec: &VmSpec) -> BTreeSet<String> {
        let driver = unisolated_driver(spec).filter(|_| !self.host_grants(spec).drivers);
        let mut all = self.ungranted_display(spec);
        all.extend(driver.map(|driver| needs_grant(&driver, "drivers")));
        all
    }

    /// The first such thing that a VM does not have now, and would get back from this snapshot.
    pub(super) fn ungranted_by_revert(&self, vm: VmId, snapshot: &Name) -> Option<String> {
        let now = &self.vm(vm)?.spec;
        let snapshot = self.snapshot_of_vm(vm, snapshot).or_else(|| self.snapshot_named(snapshot));
        let then = snapshot.filter(|snapshot| snapshot.spec.vm == vm)?.status.vm_spec.as_ref()?;
        self.ungranted(&self.reverted_spec(now, then)).difference(&self.ungranted(now)).next().cloned()
    }

    fn host_grants(&self, spec: &VmSpec) -> HostGrants {
        if !self.cluster().is_some_and(|cluster| cluster.spec.isolation.host_grants) {
            return HostGrants { drivers: true, displays: true };
        }
        self.project_named(&spec.project).map(|project| project.spec.grants).unwrap_or_default()
    }
}

fn unisolated_driver(spec: &VmSpec) -> Option<String> {
    match spec.driver {
        DriverName::Lxc | DriverName::Uml => {
            Some(format!("for the driver {}, which does not isolate a guest from its host", spec.driver))
        }
        // Also if no daemon runs containers today: one may join before the VM starts.
        DriverName::Libvirt if spec.suits_libvirt_container() => {
            Some("for a VM that libvirt could run as a container".to_owned())
        }
        DriverName::Libvirt | DriverName::Qemu | DriverName::Test => None,
    }
}

/// The project is not named: these texts are compared, and a VM keeps what it has when it moves to another project.
fn needs_grant(what: &str, grant: &str) -> String {
    format!("{what}, unless an admin allows that with `dunlin project set PROJECT --grant {grant}`")
}
