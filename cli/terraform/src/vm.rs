//! What is special about VMs: their addresses, and changes that a running guest cannot follow.

use std::net::IpAddr;

use dunlin_model::Invalid;
use dunlin_model::vm::fields::{FieldClass, Fields as _};
use dunlin_model::vm::{DiskSource, MachineType, Nic, Vm, VmPhase, VmSpec};

pub(crate) fn validate(spec: &VmSpec) -> Result<(), Invalid> {
    let mut spec = spec.clone();
    if let Some(arch) = spec.arch.filter(|_| spec.machine == MachineType::default()) {
        spec.set_arch(arch);
    }
    spec.validate()
}

/// The guest's agent counts only for NICs to which the cluster gives no IPv4 address: guests add interfaces and addresses at any time.
pub(crate) fn addresses(vm: &Vm) -> Vec<IpAddr> {
    let of_nic = |nic: &Nic| {
        let mut all = assigned(vm, nic);
        if let Some(guest) = vm.status.guest.as_ref().filter(|_| !all.iter().any(IpAddr::is_ipv4)) {
            let own = || guest.interfaces.iter().filter(|interface| interface.mac == nic.mac);
            let is_new =
                |address: &IpAddr| !all.contains(address) && own().any(|own| own.addresses.contains(address));
            all.extend(guest.addresses().filter(is_new).collect::<Vec<_>>());
            all.sort_by_key(IpAddr::is_ipv6);
        }
        all
    };
    vm.spec.nics.iter().flat_map(of_nic).collect()
}

fn assigned(vm: &Vm, nic: &Nic) -> Vec<IpAddr> {
    let Some(port) = vm.status.ports.iter().find(|port| nic.has_port(port)) else { return Vec::new() };
    let all = [port.ip.or(nic.ip).map(IpAddr::V4), port.ip6.map(IpAddr::V6), port.floating.map(IpAddr::V4)];
    all.into_iter().flatten().collect()
}

/// Are addresses missing only because the guest's agent is silent, as after a failover?
pub(crate) fn awaits_report(vm: &Vm) -> bool {
    vm.spec.guest_agent.is_some()
        && vm.status.guest.iter().all(|guest| guest.addresses().next().is_none())
        && vm.spec.nics.iter().any(|nic| !assigned(vm, nic).iter().any(IpAddr::is_ipv4))
}

/// Does the cluster refuse changes of its hardware for the moment?
pub(crate) fn is_busy(vm: &Vm) -> bool {
    vm.status.migration.is_some() || vm.status.task.is_some() || vm.status.phase == VmPhase::Starting
}

/// The spec as a configuration describes it: that of the next start, without the suffixes that a restore gives to disks.
pub(crate) fn as_configured(spec: &VmSpec) -> VmSpec {
    let mut spec = spec.at_next_start();
    for index in 0..spec.disks.len() {
        let disk = &spec.disks[index];
        let is_free = spec.disks.iter().all(|other| other.name.as_str() != disk.stem());
        if let Some(stem) = disk.stem().parse().ok().filter(|_| is_free && disk.backup().is_some()) {
            spec.disks[index].name = stem;
        }
    }
    spec
}

/// The reverse: restored disks keep their names and their data, whatever they were first made from.
pub(crate) fn keep_restored(had: &VmSpec, wanted: &mut VmSpec) {
    let pairs = had.at_next_start().disks.into_iter().zip(as_configured(had).disks);
    for (restored, shown) in pairs.filter(|(disk, _)| disk.backup().is_some()) {
        let Some(disk) = wanted.disks.iter_mut().find(|disk| disk.name == shown.name) else { continue };
        disk.name = restored.name;
        if matches!(disk.source, DiskSource::EmptyMib(_) | DiskSource::Image(_)) {
            (disk.size_mib, disk.source, disk.linked) =
                (disk.asked_mib().max(restored.size_mib), restored.source, false);
        }
    }
}

/// The spec that changes now what a running VM can follow, and the rest at its next start.
pub(crate) fn deferred(running: &VmSpec, wanted: &VmSpec) -> VmSpec {
    let live = with_live_changes(running, wanted);
    let mut least = running.clone().with_policy_of(wanted);
    least.copy_fields(&live, |field| field.class == FieldClass::Live);
    let mut most = least.clone();
    most.copy_fields(&live, |field| field.class == FieldClass::HotPlug);
    // Not `set_next`, to which two different secrets look the same once they are redacted.
    VmSpec { next: Some(Box::new(wanted.clone())), ..if most.validate().is_ok() { most } else { least } }
}

/// Adds what only the running VM has, as after `virsh attach-disk --live`. A plan does not show that, so its apply must not undo it.
fn with_live_changes(running: &VmSpec, wanted: &VmSpec) -> VmSpec {
    if running.next.is_none() {
        return wanted.clone();
    }
    let shown = running.at_next_start();
    let mut merged = wanted.clone();
    merged.copy_fields(running, |field| !field.class.is_single() && !(field.differs)(&shown, wanted));
    VmSpec {
        disks: merge_devices([&running.disks, &shown.disks, &wanted.disks], |a, b| a.name == b.name),
        nics: merge_devices([&running.nics, &shown.nics, &wanted.nics], |a, b| a.mac == b.mac),
        ..merged
    }
}

/// The running devices, except for those that the plan changes.
fn merge_devices<T: Clone + PartialEq>(
    [running, shown, wanted]: [&[T]; 3],
    is_same: fn(&T, &T) -> bool,
) -> Vec<T> {
    let find = |all: &[T], device: &T| all.iter().find(|other| is_same(other, device)).cloned();
    let added = wanted.iter().filter(|device| find(running, device).is_none());
    let merge =
        |device| find(if find(shown, device) == find(wanted, device) { running } else { wanted }, device);
    running.iter().chain(added).filter_map(merge).collect()
}
