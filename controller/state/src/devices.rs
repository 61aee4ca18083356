//! Host devices: which classes a VM may request, and which devices it holds.
//!
//! A VM holds its devices for as long as its [reservation](crate::reserve). The slots of a host follow from those, its inventory and the
//! classes.

use dunlin_model::device_slots;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::passthrough::{
    self, AssignedDevice, DeviceClass, DeviceClassStatus, DeviceRequest, DeviceSlot, HostDevice,
};
use dunlin_model::vm::{Mac, Power, Vm, VmSpec};
use dunlin_model::{ErrorCode, Invalid, Kind, Name, Object, VmId};

use crate::reserve::{held, vm_holds};
use crate::{Rejected, State, pinning};

impl State {
    /// The class, if VMs of this project may request it.
    pub fn device_class_for(&self, project: &Name, name: &Name) -> Result<&DeviceClass, Rejected> {
        let Some(class) = self.device_class_named(name) else {
            let message = format!(
                "there is no device class {name}; see `dunlin device-class list`, or have an admin run `dunlin device-class create {name}`"
            );
            return Err(Rejected::new(ErrorCode::NotFound, message).about(Kind::DeviceClass, name.as_str()));
        };
        if class.spec.is_open_to(project) {
            return Ok(class);
        }
        let message = format!(
            "project {project} may not use device class {name}; an admin can allow it with `dunlin device-class set {name} --project {project}`"
        );
        Err(Rejected::new(ErrorCode::Forbidden, message).about(Kind::DeviceClass, name.as_str()))
    }

    /// Refuses to start a VM that requests a class which is missing, or closed to its project.
    pub fn check_device_classes(&self, spec: &VmSpec) -> Result<(), Rejected> {
        spec.devices
            .iter()
            .try_for_each(|request| self.device_class_for(&spec.project, &request.class).map(drop))
    }

    /// How many devices a class has, and how many of them VMs can get now.
    #[must_use]
    pub fn device_class_status(&self, class: &Name) -> DeviceClassStatus {
        let mut status = DeviceClassStatus::default();
        for host in self.hosts() {
            let takes_vms = host.status.phase == HostPhase::Up && !host.spec.cordoned;
            for slot in host.status.devices.iter().filter(|slot| slot.class == *class) {
                status.total += 1;
                status.free += u64::from(takes_vms && slot.vm.is_none());
            }
        }
        status
    }
}

/// Refuses classes that are new in a spec, and that its project may not use. `before`: the spec that it replaces.
pub(crate) fn admit(state: &State, before: Option<&VmSpec>, spec: &VmSpec) -> Result<(), Rejected> {
    let had: Vec<DeviceRequest> = before.into_iter().flat_map(all_requests).cloned().collect();
    let is_same_project = before.is_some_and(|before| before.project == spec.project);
    for request in &spec.devices {
        let is_known = is_same_project && had.iter().any(|old| old.class == request.class);
        // A start is checked by itself, unless it comes with the creation.
        let can_wait = request.is_imported() && (before.is_some() || spec.power == Power::Stopped);
        if !is_known && !can_wait {
            state.device_class_for(&spec.project, &request.class)?;
        }
    }
    Ok(check_macs(state, &had, &spec.devices)?)
}

/// What a VM requests now, and for its next start.
fn all_requests(spec: &VmSpec) -> impl Iterator<Item = &DeviceRequest> {
    spec.devices.iter().chain(spec.next.iter().flat_map(|next| &next.devices))
}

/// Refuses a MAC address that another device has, or that no device of its class could take. The other VM may be in another project, so
/// it is not named.
fn check_macs(state: &State, had: &[DeviceRequest], requests: &[DeviceRequest]) -> Result<(), Invalid> {
    for (index, request) in requests.iter().enumerate() {
        let Some(mac) = request.mac else { continue };
        let field = format!("spec.devices[{index}].mac");
        let has_it = |other: &DeviceRequest| other.mac == Some(mac);
        let mut all = state.vms().flat_map(|vm| all_requests(&vm.spec));
        if requests[..index].iter().any(has_it) || !had.iter().any(has_it) && all.any(has_it) {
            return Err(Invalid::new(
                field,
                format!("another device has {mac}"),
                "an unused address, or none",
            ));
        }
        let mut offered = state
            .hosts()
            .flat_map(|host| {
                let slots = host.status.devices.iter().filter(|slot| slot.class == request.class);
                slots.filter_map(|slot| device_of(host, slot))
            })
            .peekable();
        if !had.contains(request) && offered.peek().is_some() && !offered.any(takes_mac) {
            return Err(Invalid::new(
                field,
                format!("class {} has no SR-IOV functions of network cards", request.class),
                "none",
            ));
        }
    }
    Ok(())
}

fn device_of<'a>(host: &'a Host, slot: &DeviceSlot) -> Option<&'a HostDevice> {
    host.status.capabilities.devices.iter().find(|device| device.address == slot.address)
}

fn takes_mac(device: &HostDevice) -> bool {
    device.is_ethernet && !device.parent.is_empty()
}

/// Reserves the devices of a VM that is being bound to this host.
pub(crate) fn assign(state: &State, vm: &mut Vm, host: &Host) -> Result<(), Rejected> {
    state.check_device_classes(&vm.spec)?;
    check_locked_memory(state, vm, host, vm.spec.mem_mib)?;
    let requests = &vm.spec.devices;
    let describe = |(index, (slot, request)): (u8, (&DeviceSlot, &DeviceRequest))| {
        let device = device_of(host, slot)?;
        Some(AssignedDevice {
            class: slot.class.clone(),
            bus: device.bus,
            address: device.address.clone(),
            id: device.id.clone(),
            serial: device.serial.clone(),
            vgpu_type: slot.vgpu_type.clone(),
            numa_node: device.numa_node,
            mac: takes_mac(device)
                .then(|| request.mac.unwrap_or_else(|| function_mac(vm.metadata.uid, index))),
            vlan: state.device_class_named(&slot.class)?.spec.vlan,
        })
    };
    let local = pinning::local_slots(state, host, vm);
    let chosen =
        [&local, &host.status.devices].into_iter().find_map(|slots| passthrough::choose(slots, requests));
    let assigned =
        chosen.and_then(|slots| (0..).zip(slots.into_iter().zip(requests)).map(describe).collect());
    vm.status.devices = assigned.ok_or_else(|| {
        let classes: Vec<_> = vm.spec.device_counts().into_keys().map(Name::as_str).collect();
        let message =
            format!("host {}: not enough free devices of class {}", host.metadata.name, classes.join(", "));
        Rejected::new(ErrorCode::NoCapacity, message)
    })?;
    Ok(())
}

/// A locally administered address that is the same at each start, and outside the range of emulated cards.
fn function_mac(vm: VmId, index: u8) -> Mac {
    let [.., a, b, c, d] = *vm.0.as_bytes();
    Mac([0x56, a, b, c, d, index])
}

/// Refuses to overcommit the memory of VMs with devices, all of which the kernel locks for DMA.
pub(crate) fn check_locked_memory(
    state: &State,
    vm: &Vm,
    host: &Host,
    need_mib: u64,
) -> Result<(), Rejected> {
    if vm.spec.devices.is_empty() {
        return Ok(());
    }
    let policy = state.cluster().map(|cluster| cluster.spec.clone()).unwrap_or_default();
    let usable_mib = policy.headroom.usable_mib(host.status.capabilities.mem_mib, policy.host_reserve_mib);
    let others = holders(state, host).filter(|other| other.metadata.uid != vm.metadata.uid);
    let free_mib = usable_mib.saturating_sub(others.map(|other| held(other).mem_mib).sum());
    if need_mib <= free_mib {
        return Ok(());
    }
    let name = &host.metadata.name;
    let message = format!(
        "host {name}: not enough physical memory for a VM with devices (need {need_mib} MiB, free {free_mib} MiB)"
    );
    Err(Rejected::new(ErrorCode::NoCapacity, message))
}

/// The VMs that hold devices of a host.
pub(crate) fn holders<'a>(state: &'a State, host: &Host) -> impl Iterator<Item = &'a Vm> + use<'a> {
    let uid = host.metadata.uid;
    state.host_vms(uid).filter(move |vm| vm.status.host == Some(uid) && !vm.status.devices.is_empty())
}

/// Releases the devices of a VM that has no reservation.
pub(crate) fn follow(vm: &mut Vm) {
    if vm_holds(vm).is_none() {
        vm.status.devices.clear();
    }
}

/// The slots that a host has now.
pub(crate) fn slots(state: &State, host: &Host) -> Vec<DeviceSlot> {
    let classes: Vec<_> = state.device_classes().collect();
    // A class cannot be deleted while a VM requests it.
    if classes.is_empty() {
        return Vec::new();
    }
    let held =
        holders(state, host).flat_map(|vm| vm.status.devices.iter().map(|device| (vm.metadata.uid, device)));
    device_slots::slots(host, &classes, &held.collect::<Vec<_>>())
}

/// The host with its slots brought up to date. None if they are.
pub(crate) fn refreshed(state: &State, host: &Host) -> Option<Host> {
    let slots = Some(slots(state, host)).filter(|slots| *slots != host.status.devices)?;
    let mut host = host.clone();
    host.status.devices = slots;
    Some(host)
}

/// The host of which an object holds devices.
pub(crate) fn host_of<'a>(state: &'a State, object: &Object) -> Option<&'a Host> {
    match object {
        Object::Vm(vm) if !vm.status.devices.is_empty() => state.host(vm.status.host?),
        _ => None,
    }
}
