//! Lists the devices of the host from sysfs (the kernel's Documentation/ABI/testing/sysfs-bus-pci and sysfs-bus-usb).

use std::collections::BTreeMap;
use std::path::Path;

use dunlin_model::passthrough::{HOST_DEVICES_MAX, HostBus, HostDevice};

use super::sysfs::{BRIDGE, Sysfs, entries, number, read, target};
use super::usage::Usage;
use super::vgpu_memory::has_vgpu;

/// How the UUIDs of the mediated devices begin that are created here.
pub(super) const MDEV_PREFIX: &str = "d07117";
/// PCI classes of which a server has hundreds, and that are of no use to a guest: bridges, system peripherals, performance counters and
/// instrumentation.
const CHIPSET: [&str; 4] = [BRIDGE, "0x08", "0x1101", "0x13"];
const ETHERNET: &str = "0x0200";
const USB_HUB: &str = "09";
const NO_IOMMU: &str = "its IOMMU is off; enable VT-d, AMD-Vi or the SMMU in its firmware, \
    on Intel add intel_iommu=on to the kernel command line, and reboot";

/// What a host reports about its devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// PCI devices and then USB devices, by their addresses.
    pub devices: Vec<HostDevice>,
    /// Why no PCI device can be passed through. Empty: they can.
    pub problem: String,
}

pub(super) fn scan(sysfs: &Sysfs) -> Inventory {
    let usage = Usage::find(sysfs);
    let pci = entries(sysfs.pci("")).into_iter().filter_map(|address| pci(sysfs, &usage, address));
    let usb = entries(sysfs.usb("")).into_iter().filter_map(|port| usb(sysfs, &usage, port));
    let problem = if entries(sysfs.path("sys/kernel/iommu_groups")).is_empty() {
        NO_IOMMU
    } else if rustix::fs::access(sysfs.path("sys/bus/pci/drivers_probe"), rustix::fs::Access::WRITE_OK)
        .is_err()
    {
        "its agent may not bind drivers; run it as root, with a writable /sys"
    } else {
        ""
    };
    let mut devices: Vec<_> = pci.chain(usb).take(HOST_DEVICES_MAX).collect();
    if let Some((cause, _remedy)) = problem.split_once(';') {
        for device in devices.iter_mut().filter(|device| device.bus == HostBus::Pci) {
            device.problem = cause.replacen("its", "the host's", 1);
        }
    }
    Inventory { devices, problem: problem.to_owned() }
}

fn pci(sysfs: &Sysfs, usage: &Usage, address: String) -> Option<HostDevice> {
    let folder = sysfs.pci(&address);
    let text = |name: &str| read(folder.join(name));
    let class = text("class");
    if class.is_empty() || CHIPSET.iter().any(|part| class.starts_with(part)) {
        return None;
    }
    // Kernels before 5.15 do not name the method.
    let is_unnamed = !folder.join("reset_method").exists() && folder.join("reset").exists();
    Some(HostDevice {
        bus: HostBus::Pci,
        id: format!("{}:{}", text("vendor"), text("device")).replace("0x", ""),
        driver: target(folder.join("driver")),
        iommu_group: target(folder.join("iommu_group")).parse().ok(),
        numa_node: number(folder.join("numa_node")),
        reset: if is_unnamed { "yes".to_owned() } else { text("reset_method").replace(' ', ",") },
        parent: target(folder.join("physfn")),
        functions_max: number(folder.join("sriov_totalvfs")).filter(|count| *count > 0),
        is_ethernet: class.starts_with(ETHERNET),
        vgpu_types: vgpu_types(&folder),
        problem: group_problem(sysfs, usage, &address).unwrap_or_default(),
        address,
        ..HostDevice::default()
    })
}

/// Why the host cannot spare the IOMMU group of a device.
fn group_problem(sysfs: &Sysfs, usage: &Usage, address: &str) -> Option<String> {
    let group = sysfs.group(address);
    if group.is_empty() {
        return Some("it is in no IOMMU group".to_owned());
    }
    let of_other = |other: &String| {
        Some(format!("it shares its IOMMU group with {other}, which {}", duty(sysfs, usage, other)?))
    };
    duty(sysfs, usage, address).map(|duty| format!("it {duty}")).or_else(|| group.iter().find_map(of_other))
}

/// What the host needs a PCI function for, as the end of a sentence.
fn duty(sysfs: &Sysfs, usage: &Usage, address: &str) -> Option<String> {
    let folder = sysfs.pci(address);
    let is_set = |name: &str| number(folder.join(name)).is_some_and(|value| value > 0);
    let duties = [
        (is_set("sriov_numvfs"), "has SR-IOV functions"),
        (has_vgpu(&folder), "has vGPUs"),
        (read(folder.join("class")).starts_with(BRIDGE), "is part of the chipset"),
    ];
    usage
        .below(&folder)
        .or_else(|| duties.into_iter().find(|(holds, _)| *holds).map(|(_, duty)| duty.to_owned()))
}

/// Mediated devices, or the one vGPU that a function of a newer NVIDIA card can be. Its driver lists those as `558 : NVIDIA A40-2Q`.
fn vgpu_types(folder: &Path) -> BTreeMap<String, u32> {
    let types = folder.join("mdev_supported_types");
    let mediated = entries(&types).into_iter().map(|name| {
        let own = entries(types.join(&name).join("devices"))
            .into_iter()
            .map(|uuid| u32::from(uuid.starts_with(MDEV_PREFIX)));
        let count =
            number(types.join(&name).join("available_instances")).unwrap_or(0).saturating_add(own.sum());
        (name, count)
    });
    let listed = read(folder.join("nvidia/creatable_vgpu_types"));
    let creatable = listed.lines().filter_map(|line| line.split(':').next()?.trim().parse::<u32>().ok());
    let current = number(folder.join("nvidia/current_vgpu_type")).filter(|id| *id > 0);
    mediated.chain(creatable.chain(current).map(|id| (format!("nvidia-{id}"), 1))).collect()
}

fn usb(sysfs: &Sysfs, usage: &Usage, port: String) -> Option<HostDevice> {
    let folder = sysfs.usb(&port);
    // The device chooses these texts.
    let text = |name: &str| read(folder.join(name)).replace(char::is_control, " ");
    if text("idVendor").is_empty() || text("bDeviceClass") == USB_HUB {
        return None;
    }
    let mut drivers =
        sysfs.usb_interfaces(&port).into_iter().map(|name| target(folder.join(name).join("driver")));
    Some(HostDevice {
        bus: HostBus::Usb,
        id: format!("{}:{}", text("idVendor"), text("idProduct")),
        description: format!("{} {}", text("manufacturer"), text("product")).trim().to_owned(),
        serial: text("serial"),
        driver: drivers.find(|driver| !driver.is_empty()).unwrap_or_default(),
        reset: "port".to_owned(),
        problem: usage.below(&folder).map(|duty| format!("it {duty}")).unwrap_or_default(),
        address: port,
        ..HostDevice::default()
    })
}
