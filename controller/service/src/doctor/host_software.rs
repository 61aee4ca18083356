//! Checks the QEMU of each host: what it lacks that VMs need, and the guests that still run an older one.

use dunlin_model::VmId;
use dunlin_model::capabilities::DriverName;
use dunlin_model::host_gap::Gap;
use dunlin_model::vm::Vm;
use dunlin_state::State;

use super::{Finding, Grade, say};

/// Most VMs that a finding names.
const NAMED_MAX: usize = 10;

pub(super) fn check(state: &State, found: &mut Vec<Finding>) {
    let affected = |gap: Gap| {
        names(state.vms().filter(|vm| vm.spec.driver == DriverName::Qemu && gap.affects(&vm.spec)))
    };
    let affected = Gap::ALL.map(|gap| (gap, affected(gap)));
    for host in state.hosts() {
        let (has, about) = (&host.status.capabilities, format!("host {}", host.metadata.name));
        let lacks =
            |gap: Gap| has.driver(DriverName::Qemu).is_some_and(|qemu| qemu.gaps.contains(gap.as_str()));
        for (gap, vms) in affected.iter().filter(|(gap, vms)| lacks(*gap) && !vms.is_empty()) {
            let (what, advice) = describe(*gap);
            say(found, Grade::Warning, "driver", &about, format!("{what} ({vms})"), advice);
        }
        let outdated = has.outdated_guests.iter().filter_map(|uid| state.vm(VmId(*uid)));
        let outdated = names(outdated.filter(|vm| vm.status.host == Some(host.metadata.uid)));
        if !outdated.is_empty() {
            let what = format!("its QEMU has been updated, but these VMs still run the old one: {outdated}");
            say(found, Grade::Warning, "driver", &about, what, "migrate them, or stop and start them");
        }
    }
}

fn describe(gap: Gap) -> (&'static str, &'static str) {
    match gap {
        Gap::CopyBeforeWrite => (
            "its QEMU lacks the block driver copy-before-write, so raw disks outside Ceph have no backups while their VMs run there",
            "use qcow2 disks, or stop those VMs for their backups",
        ),
        Gap::WritableVmdk => (
            "its QEMU cannot write vmdk, so VMs with such disks do not start there",
            "import those disks as qcow2",
        ),
        Gap::SecureBoot2023 => (
            "its keys for secure boot lack Microsoft's authorities of 2023, so VMs that get their keys there cannot boot newer loaders",
            "install the package python3-virt-firmware there, then restart the agent; see \"Secure boot\" in docs/vm-settings.md",
        ),
    }
}

fn names<'a>(mut vms: impl Iterator<Item = &'a Vm>) -> String {
    let named: Vec<_> = vms.by_ref().take(NAMED_MAX).map(|vm| vm.metadata.name.as_str()).collect();
    match vms.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
