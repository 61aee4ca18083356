//! The PCI ports of devices that can be added to a running guest and removed from it. Pure.
//!
//! The root bus of the board q35 cannot change while a guest runs, so each device gets a PCIe port of its own there. That of the board
//! pc can, so there a port is one of its slots, counted from the last. A new guest has a port for each disk and NIC that can be in
//! one, and [`SPARE_PORTS`] free ones. The number of ports is a part of the machine, so it stays the same in a migration and in a restore.

use std::collections::BTreeMap;
use std::ops::Range;

use dunlin_model::Level;
use dunlin_model::capabilities::Accel;
use dunlin_model::vm::addresses::{LAST_SLOT, PORTS_PER_SLOT, SPARE_PORTS, disk_key, nic_key};
use dunlin_model::vm::built::LAYOUT_MAX;
use dunlin_model::vm::{DiskBus, MachineType, Nic, NicModel, VmSpec};
use serde::{Deserialize, Serialize};

use super::cpu::RecordedCpu;
use super::scsi::{Controllers, Place};
use super::sockets::{Memory, Vcpus};
use super::tuning::Tuning;
use crate::hypervisor::{DeviceName, Launch, LaunchMode};

/// A PCIe switch for further ports. It is in a free function of the last slot, so that the buses of all root ports keep their numbers.
fn switch(machine: MachineType) -> [String; 2] {
    // Only q35 has a first function there, without which guests do not look for others.
    let function = if machine == MachineType::Q35 { 4 } else { 0 };
    [
        format!("pcie-root-port,id=uplink,bus=pcie.0,addr=0x1f.{function},chassis=255,io-reserve=0"),
        "x3130-upstream,id=switch,bus=uplink".to_owned(),
    ]
}

/// The device by which a guest's kernel reports a panic.
pub(super) const PCI_PANIC: &str = "pvpanic-pci";
/// The same on the ISA bus, for builds of QEMU that have only this one.
pub(super) const ISA_PANIC: &str = "pvpanic";

/// The ports of a machine and the devices in them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PciPorts {
    /// Number of ports of the machine.
    pub(super) ports: u32,
    /// The devices in ports and on SCSI controllers, by [`key`].
    pub(super) taken: BTreeMap<String, PciDevice>,
    /// Whether devices are in other ports than after a fresh start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) moved: bool,
    /// Name of the board, if it is another one than a fresh start would take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) board: Option<String>,
    /// The machine has [`ISA_PANIC`] in place of [`PCI_PANIC`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) isa_panic: bool,
    /// The machine has a USB controller with a tablet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) tablet: bool,
    /// The machine has a balloon, by which its guest reports free pages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) balloon: bool,
    /// The SCSI controllers of the machine.
    #[serde(default, skip_serializing_if = "Controllers::is_empty")]
    pub(super) scsi: Controllers,
    /// The slot of pvscsi, if that has several functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) pvscsi_slot: Option<u32>,
    /// How many of the ports are on the root bus of q35. `None`: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) root_ports: Option<u32>,
    /// The slots of devices that are in no port. Empty: QEMU gives them the first free ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) slots: BTreeMap<String, u32>,
    /// The positions of disks and drives on SATA or IDE. Empty: they are in their order.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) ata: BTreeMap<String, u32>,
    /// `None`: the guest was started below feature level 5, and its CPU follows from its spec and its present host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cpu: Option<RecordedCpu>,
    /// `None`: the guest was started below feature level 5, with QEMU's defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tuning: Option<Tuning>,
    /// `None`: the machine has the vCPUs of its spec, and no room for more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) vcpus: Option<Vcpus>,
    /// The same for memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) memory: Option<Memory>,
}

/// A device in a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PciDevice {
    /// Index of the port.
    pub(super) port: u32,
    /// The block node, if the device is a disk of a running process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<String>,
}

/// The key of a device in [`PciPorts::taken`].
pub(super) fn key(device: &DeviceName) -> String {
    match device {
        DeviceName::Disk(name) => disk_key(name),
        DeviceName::Nic(index) => nic_key(*index),
    }
}

/// Whether a NIC of this model can be in a port of this machine.
#[must_use]
pub fn takes_nic(machine: MachineType, model: NicModel) -> bool {
    match machine {
        // Ports of q35 are PCI Express, and the other models are not.
        MachineType::Q35 | MachineType::Virt => model == NicModel::Virtio,
        MachineType::Pc => true,
        MachineType::Microvm | MachineType::Pseries => false,
    }
}

/// Whether a disk on this bus can be in a port of this machine.
pub(super) fn takes_disk(machine: MachineType, bus: DiskBus) -> bool {
    bus == DiskBus::Virtio && machine.has_ports()
}

impl PciPorts {
    /// The ports for a launch: by its layout if it has one, otherwise those of a fresh start.
    pub(super) fn of(launch: &Launch) -> Result<Self, String> {
        let mut pci = match &launch.layout {
            Some(layout) => parse(layout)?,
            None if launch.mode == LaunchMode::Boot && !launch.spec.addresses.is_default() => {
                Self::fresh(launch).with_addresses_of(&launch.spec)
            }
            None => Self::fresh(launch),
        };
        pci.ports = pci.ports.min(launch.spec.machine.ports_max());
        for (index, disk) in launch.disks.iter().enumerate() {
            if let Some(device) = pci.taken.get_mut(&key(&DeviceName::Disk(disk.name.clone()))) {
                device.node = Some(super::command::node(index));
            }
        }
        Ok(pci)
    }

    fn fresh(launch: &Launch) -> Self {
        let machine = launch.spec.machine;
        let disks = launch.disks.iter().filter(|disk| takes_disk(machine, disk.bus));
        let disks = disks.map(|disk| DeviceName::Disk(disk.name.clone()));
        let model = |index: usize| launch.spec.nics.get(index).map(|nic: &Nic| nic.model).unwrap_or_default();
        let nics = (0..launch.nics.len()).filter(|index| takes_nic(machine, model(*index)));
        let keys: Vec<_> = disks.chain(nics.map(DeviceName::Nic)).map(|device| key(&device)).collect();
        let wanted = u32::try_from(keys.len()).unwrap_or(u32::MAX).saturating_add(SPARE_PORTS);
        let ports = wanted.min(machine.ports_max());
        let scsi = Controllers::of(&launch.disks);
        let on_scsi = DiskBus::SCSI.into_iter().flat_map(|bus| {
            let disks = launch.disks.iter().filter(move |disk| disk.bus == bus);
            disks.map(|disk| key(&DeviceName::Disk(disk.name.clone()))).zip(scsi.ports(bus))
        });
        let taken = keys
            .into_iter()
            .zip(0..ports)
            .chain(on_scsi)
            .map(|(key, port)| (key, PciDevice { port, node: None }));
        // Memory that comes without a layout is that of a machine without these devices.
        let has_extras = launch.level >= Level::DISPLAYS
            && launch.mode == LaunchMode::Boot
            && machine != MachineType::Microvm;
        let (tablet, balloon) =
            (has_extras && launch.spec.vnc.is_some(), has_extras && launch.spec.has_spare_slot());
        // Memory that is locked for DMA cannot be given back.
        let balloon = balloon && launch.spec.devices.is_empty();
        // A huge page that the guest has given back may be gone when it needs it again.
        let balloon = balloon && launch.spec.huge_pages.is_none();
        Self { ports, taken: taken.collect(), tablet, balloon, scsi, ..Self::default() }
    }

    fn with_addresses_of(self, spec: &VmSpec) -> Self {
        let mut all = spec.device_addresses();
        let (ports, scsi) = (
            all.port_count(spec.machine),
            Controllers::counted(|bus| all.controllers(bus, spec.keys_on(bus))),
        );
        for (bus, key) in
            DiskBus::SCSI.into_iter().flat_map(|bus| std::iter::repeat(bus).zip(spec.keys_on(bus)))
        {
            all.ports.extend(all.targets.remove(&key).map(|target| (key, scsi.ports(bus).start + target)));
        }
        let taken = all.ports.into_iter().map(|(key, port)| (key, PciDevice { port, node: None })).collect();
        Self {
            ports,
            taken,
            scsi,
            moved: true,
            root_ports: Some(all.root_ports),
            slots: all.slots,
            ata: all.targets,
            ..self
        }
    }

    /// Where the disk with this port number is attached. `None` for a PCI port.
    pub(super) fn scsi_place(&self, port: u32) -> Option<Place> {
        self.scsi
            .place(port)
            .map(|place| if self.pvscsi_slot.is_some() { place.on_function() } else { place })
    }

    pub(super) fn is_beyond_scan(&self, port: u32) -> bool {
        self.scsi_place(port).is_some_and(|place| place.is_beyond_scan())
    }

    pub(super) fn nic_queues(&self, index: usize) -> u32 {
        self.tuning.as_ref().map_or(1, |tuning| tuning.nic_queues(index))
    }

    pub(super) fn is_on_kvm(&self) -> bool {
        self.cpu.as_ref().is_some_and(|cpu| cpu.accel == Accel::Kvm)
    }

    /// The option of a device that gives its slot, if that is recorded.
    pub(super) fn slot(&self, key: &str) -> String {
        self.slots.get(key).map(|slot| format!(",addr={slot:#x}")).unwrap_or_default()
    }

    /// A free one of these ports: that with the index `wanted`, if possible.
    pub(super) fn free_among(&self, ports: Range<u32>, wanted: Option<u32>) -> Option<u32> {
        let wanted = wanted.and_then(|index| ports.clone().nth(index as usize));
        wanted.into_iter().chain(ports).find(|port| self.taken.values().all(|device| device.port != *port))
    }

    /// The layout that a process on another host needs to have the same devices in the same ports. `None` if a fresh start gives that.
    pub(super) fn layout(&self) -> Option<String> {
        let taken = self.taken.iter();
        let taken = taken.map(|(key, device)| (key.clone(), PciDevice { node: None, ..device.clone() }));
        let told = Self { taken: taken.collect(), ..self.clone() };
        (self.moved
            || self.board.is_some()
            || self.isa_panic
            || self.tablet
            || self.balloon
            || self.cpu.is_some())
        .then(|| serde_json::to_string(&told).expect("strings and numbers"))
    }
}

/// Reads a layout from [`PciPorts::layout`], perhaps of another host.
fn parse(layout: &str) -> Result<PciPorts, String> {
    let refuse = |why: String| Err(format!("the layout of its devices cannot be read: {why}"));
    if layout.len() > LAYOUT_MAX {
        return refuse(format!("{} bytes", layout.len()));
    }
    let pci: PciPorts = match serde_json::from_str(layout) {
        Ok(pci) => pci,
        Err(e) => return refuse(e.to_string()),
    };
    let mut ports: Vec<u32> = pci.taken.values().map(|device| device.port).collect();
    ports.sort_unstable();
    let exists = |port: &u32| *port < pci.ports || pci.scsi.place(*port).is_some();
    if ports.windows(2).any(|two| two[0] == two[1]) || !ports.iter().all(exists) {
        return refuse("two devices share a port, or a port does not exist".to_owned());
    }
    Ok(pci)
}

/// The ports as options of `-device`, in their order.
pub(super) fn ports(machine: MachineType, pci: &PciPorts) -> Vec<String> {
    if !machine.is_pcie() {
        return Vec::new();
    }
    let on_root = pci.root_ports.map_or(pci.ports, |count| count.min(pci.ports));
    let port = |port: u32| {
        let (slot, function) = (LAST_SLOT - 1 - port / PORTS_PER_SLOT, port % PORTS_PER_SLOT);
        let first = if function == 0 { ",multifunction=on" } else { "" };
        // No I/O ports are reserved: there are too few for so many PCIe ports, and no device in them needs any.
        let chassis = port + 1;
        format!(
            "pcie-root-port,id=port{port},bus=pcie.0,addr={slot:#x}.{function},chassis={chassis},io-reserve=0{first}"
        )
    };
    let switch = switch(machine).into_iter().filter(|_| on_root < pci.ports);
    let on_switch = |port: u32| {
        format!("xio3130-downstream,id=port{port},bus=switch,addr={:#x},chassis={}", port - on_root, port + 1)
    };
    (0..on_root).map(port).chain(switch).chain((on_root..pci.ports).map(on_switch)).collect()
}

/// The bus and address of the device in this port.
pub(super) fn address(machine: MachineType, port: u32) -> (String, String) {
    match machine {
        MachineType::Q35 | MachineType::Virt => (format!("port{port}"), "0x0".to_owned()),
        MachineType::Pc | MachineType::Microvm | MachineType::Pseries => {
            ("pci.0".to_owned(), format!("{:#x}", LAST_SLOT - port))
        }
    }
}

/// The device id in this port. Running guests use this name, so it must not change.
pub(super) fn id(port: u32) -> String {
    format!("seat{port}")
}

/// The block node of a disk that was added while the guest ran.
pub(super) fn plugged_node(port: u32) -> String {
    format!("plug{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A layout is read as it was written. One that puts two devices into a port, or uses a port that does not exist, is refused.
    #[test]
    fn a_layout_is_read_back_or_refused() {
        let device = |port| PciDevice { port, node: Some("disk0".into()) };
        let taken = BTreeMap::from([("disk:vda".to_owned(), device(0)), ("nic:0".to_owned(), device(3))]);
        let pci = PciPorts { ports: 5, taken, moved: true, ..PciPorts::default() };
        let told = pci.layout().expect("moved");
        let back = parse(&told).expect("read");
        assert_eq!((back.ports, back.free_among(0..5, Some(3)), back.taken["nic:0"].port), (5, Some(1), 3));
        assert!(back.taken["disk:vda"].node.is_none(), "a node is a process's own");
        assert_eq!(PciPorts { moved: false, ..pci.clone() }.layout(), None);
        let board = Some("pc-q35-10.0".to_owned());
        let other = PciPorts { moved: false, board: board.clone(), ..pci }.layout().expect("another board");
        assert_eq!(parse(&other).expect("read").board, board);
        for bad in ["", "{}", "[]", r#"{"ports":1,"taken":{"a":{"port":1}}}"#, &"x".repeat(LAYOUT_MAX + 1)] {
            parse(bad).unwrap_err();
        }
        let twice = r#"{"ports":4,"taken":{"a":{"port":1},"b":{"port":1}}}"#;
        parse(twice).unwrap_err();
    }

    /// Each port has its own address.
    #[test]
    fn ports_do_not_collide() {
        let all = ports(MachineType::Q35, &PciPorts { ports: 40, ..PciPorts::default() });
        let address =
            |word: &String| word.split(',').find(|part| part.starts_with("addr=")).unwrap().to_owned();
        let distinct: std::collections::BTreeSet<_> = all.iter().map(address).collect();
        assert_eq!(distinct.len(), 40);
        assert!(distinct.contains("addr=0x1e.0") && distinct.contains("addr=0x1a.7"));
    }
}
