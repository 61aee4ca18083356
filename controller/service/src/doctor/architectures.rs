//! Checks that hosts have what the architectures of the VMs need, and that no VM is emulated without a reason.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::capabilities::{DriverName, DriverPower};
use dunlin_model::distribution::Distribution;
use dunlin_model::host::Host;
use dunlin_model::vm::{AccelChoice, Arch, Vm};
use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn check(state: &State, found: &mut Vec<Finding>) {
    let hosts = || state.hosts().filter(|host| host.status.capabilities.driver(DriverName::Qemu).is_some());
    let native: BTreeSet<Arch> = hosts().map(|host| host.status.capabilities.native_arch()).collect();
    // The architectures that have to be emulated, and whether with UEFI.
    let mut emulated = BTreeMap::<Arch, bool>::new();
    for vm in state.vms().filter(|vm| vm.spec.driver == DriverName::Qemu) {
        match vm.spec.arch().family() {
            arch if native.contains(&arch) => needless_emulation(state, vm, found),
            arch => *emulated.entry(arch).or_default() |= vm.spec.uefi.is_some(),
        }
    }
    for (arch, needs_uefi) in emulated {
        hosts().for_each(|host| missing_emulator(host, arch, needs_uefi, found));
    }
}

fn needless_emulation(state: &State, vm: &Vm, found: &mut Vec<Finding>) {
    let (arch, is_wanted) = (vm.spec.arch(), vm.spec.accel == AccelChoice::Tcg);
    let host = vm.status.host.and_then(|host| state.host(host));
    if let Some(host) = host.filter(|host| !is_wanted && !host.status.capabilities.is_native(arch)) {
        let what = format!(
            "is emulated on host {}, although the cluster has {} hosts",
            host.metadata.name,
            arch.family()
        );
        let advice =
            "stop it, migrate it to one of those and start it; or accept it with `dunlin vm set --accel tcg`";
        say(found, Grade::Warning, "vm", &format!("vm {}", vm.metadata.name), what, advice);
    }
}

fn missing_emulator(host: &Host, arch: Arch, needs_uefi: bool, found: &mut Vec<Finding>) {
    let Some(qemu) = host.status.capabilities.driver(DriverName::Qemu).filter(|qemu| qemu.away.is_empty())
    else {
        return;
    };
    let (program, firmware) = (Some(arch.facts().package), arch.facts().uefi_package.filter(|_| needs_uefi));
    let (why, packages) = match qemu.emulators.iter().find(|emulator| emulator.arch == arch) {
        None => ("it has no emulator", [program, firmware]),
        Some(emulator) if !emulator.problem.is_empty() => (emulator.problem.as_str(), [program, firmware]),
        Some(emulator) if needs_uefi && !emulator.powers.contains(&DriverPower::Uefi) => {
            ("it has no UEFI firmware for them", [None, firmware])
        }
        Some(_) => return,
    };
    let packages: Vec<_> = packages.into_iter().flatten().collect();
    let install = Distribution(host.status.capabilities.distribution.clone()).install(&packages);
    let advice = format!("run `{install}` there, then restart the agent");
    let what = format!("cannot run the cluster's {arch} VMs: {why}");
    say(found, Grade::Warning, "driver", &format!("host {}", host.metadata.name), what, &advice);
}
