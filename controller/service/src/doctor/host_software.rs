//! Checks the QEMU of each host: what it lacks that VMs need, and the guests that still run an older one.

use dunlin_model::VmId;
use dunlin_model::capabilities::DriverName;
use dunlin_model::host::Host;
use dunlin_model::host_gap::Gap;
use dunlin_model::vm::Vm;
use dunlin_state::State;

use super::{Finding, Grade, say};

/// Most VMs that a finding names.
const NAMED_MAX: usize = 10;
const MODULES: &str =
    "install all modules of QEMU there (on Enterprise Linux the package qemu-kvm), then restart the agent";

pub(super) fn check(state: &State, found: &mut Vec<Finding>) {
    let affected = |gap: Gap| {
        names(state.vms().filter(|vm| vm.spec.driver == DriverName::Qemu && gap.affects(&vm.spec)))
    };
    let affected = Gap::ALL.map(|gap| (gap, affected(gap)));
    let release = |host: &Host| {
        let version = &host.status.capabilities.driver(DriverName::Qemu)?.version;
        version.split('.').take(2).map(|part| part.parse::<u32>().ok()).collect::<Option<Vec<_>>>()
    };
    let oldest = state.hosts().filter_map(release).min();
    for host in state.hosts() {
        let (has, about) = (&host.status.capabilities, format!("host {}", host.metadata.name));
        let lacks =
            |gap: Gap| has.driver(DriverName::Qemu).is_some_and(|qemu| qemu.gaps.contains(gap.as_str()));
        let matters = |gap: Gap| lacks(gap) && (gap != Gap::FixedBoard || release(host) > oldest);
        for (gap, vms) in affected.iter().filter(|(gap, vms)| matters(*gap) && !vms.is_empty()) {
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
        Gap::Watchdog => (
            "its QEMU lacks the device i6300esb, so VMs with a watchdog do not start there",
            "remove their watchdogs",
        ),
        Gap::Display => {
            ("its QEMU lacks the graphics card, so VMs with a display do not start there", MODULES)
        }
        Gap::UsbHost => ("its QEMU lacks the device usb-host, so VMs cannot get its USB devices", MODULES),
        Gap::FixedBoard => (
            "its QEMU is newer than that of other hosts and has only boards of its own, so VMs that start there cannot migrate to those",
            "update the other hosts",
        ),
        Gap::Swtpm => (
            "its swtpm is installed but does not work, so VMs with a TPM do not start there",
            "the agent's log says why. If AppArmor denies it, see `dunlin manual distributions`; then restart the agent",
        ),
        Gap::SecureBoot2023 => (
            "its keys for secure boot lack Microsoft's authorities of 2023, so VMs that get their keys there cannot boot newer loaders",
            "install the package python3-virt-firmware there, then restart the agent; see \"Secure boot\" in `dunlin manual vm-settings`",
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
