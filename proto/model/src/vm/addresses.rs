//! The address of each device of a QEMU guest. Guests name their NICs and disks after it, so a device keeps it for life.
//!
//! A VM without a record has its devices in the order of its spec, as in every release. The record begins with the first change after
//! which that order would move a device. It is a part of the spec, so snapshots, backups, clones and storage pools all have it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cloud_init::SEED_DISK;
use super::slots::Q35_PORTS_MAX;
use super::spec::DISKS_MAX;
use super::{Cdrom, Disk, DiskBus, MachineType, NicModel, VmSpec};
use crate::Name;
use crate::capabilities::DriverName;

/// Free ports after a start. Without KVM each one makes the boot 25 ms longer, and with KVM it costs next to nothing.
pub const SPARE_PORTS: u32 = 4;
/// Root ports that share a PCI slot of q35.
pub const PORTS_PER_SLOT: u32 = 8;
/// The last slot of a PCI bus. The ports of pc are its slots from there downwards; on q35 the board has it, and the ports come below.
pub const LAST_SLOT: u32 = 0x1f;
/// The key of the SCSI controller that CD-ROM drives have to themselves on a board without SATA and IDE.
pub const DRIVE_CONTROLLER: &str = "drives";
/// Most ports of pc. The lower slots are for devices that cannot be removed.
const PC_PORTS_MAX: u32 = 20;

/// Where the devices of a VM are. The keys are `disk:NAME`, `nic:INDEX`, controllers such as `scsi0`, and devices such as `rng`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceAddresses {
    /// Number of ports on the root bus of q35. Further ones are behind a switch.
    pub root_ports: u32,
    /// The port of each device that can be hot-plugged.
    pub ports: BTreeMap<String, u32>,
    /// The PCI slot of each other device.
    pub slots: BTreeMap<String, u32>,
    /// The position of each disk and drive on SCSI, SATA or IDE, counted over all controllers of its bus.
    pub targets: BTreeMap<String, u32>,
    /// On pc, devices get the lowest free slot instead of the highest, so that Linux numbers them in the order of the spec.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ascending: bool,
}

/// The key of a disk or CD-ROM drive.
pub fn disk_key(name: impl std::fmt::Display) -> String {
    format!("disk:{name}")
}

/// The key of a NIC.
#[must_use]
pub fn nic_key(index: usize) -> String {
    format!("nic:{index}")
}

impl MachineType {
    /// How many devices that can be hot-plugged it has room for.
    #[must_use]
    pub const fn ports_max(self) -> u32 {
        match self {
            Self::Q35 | Self::Virt => Q35_PORTS_MAX,
            Self::Pc => PC_PORTS_MAX,
            Self::Microvm | Self::Pseries => 0,
        }
    }
}

impl DeviceAddresses {
    /// Is nothing recorded?
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Has any device a recorded address?
    #[must_use]
    pub fn has_devices(&self) -> bool {
        *self != self.without_devices()
    }

    fn without_devices(&self) -> Self {
        Self { ascending: self.ascending, ..Self::default() }
    }

    /// Gives a disk another name, under which it has the same address.
    pub fn rename_disk(&mut self, disk: &mut Disk, name: Name) {
        for numbers in [&mut self.ports, &mut self.slots, &mut self.targets] {
            let number = numbers.remove(&disk_key(&disk.name));
            numbers.extend(number.map(|number| (disk_key(&name), number)));
        }
        disk.name = name;
    }

    /// How many ports the machine gets at a start.
    #[must_use]
    pub fn port_count(&self, machine: MachineType) -> u32 {
        if self.ascending && machine == MachineType::Pc {
            return PC_PORTS_MAX;
        }
        let wanted = u32::try_from(self.ports.len()).unwrap_or_default() + SPARE_PORTS;
        self.ports
            .values()
            .map(|port| port + 1)
            .fold(wanted.max(self.root_ports), u32::max)
            .min(machine.ports_max())
    }

    /// How many controllers a bus needs for these disks.
    pub fn controllers(&self, bus: DiskBus, disks: impl IntoIterator<Item = String>) -> usize {
        let last = disks.into_iter().filter_map(|key| self.targets.get(&key).copied()).max();
        last.map_or(0, |target| target as usize / bus.disks_per_controller() + 1)
    }
}

/// Gives each key its recorded number if that is free, and then the others the first ones, as far as they last.
fn assign(
    keys: &[String],
    recorded: &BTreeMap<String, u32>,
    free: impl Iterator<Item = u32>,
) -> BTreeMap<String, u32> {
    let order: Vec<u32> = free.collect();
    let mut free: BTreeSet<u32> = order.iter().copied().collect();
    let kept: BTreeMap<String, u32> =
        keys.iter().filter_map(|key| Some((key.clone(), free.take(recorded.get(key)?)?))).collect();
    let left = order.into_iter().filter(|number| free.contains(number));
    keys.iter().filter(|key| !kept.contains_key(*key)).cloned().zip(left).chain(kept.clone()).collect()
}

impl VmSpec {
    /// The addresses of all devices: the recorded ones as far as they are possible, and the first free ones for the rest.
    #[must_use]
    pub fn device_addresses(&self) -> DeviceAddresses {
        self.addresses_with(&self.addresses)
    }

    /// Records the addresses that the devices have in `before`, unless they have them anyway.
    pub fn keep_addresses(&mut self, before: &Self) {
        self.addresses = before.addresses.without_devices();
        let is_same_board = (self.driver, self.machine) == (before.driver, before.machine);
        if !is_same_board || self.driver != DriverName::Qemu || self.machine == MachineType::Microvm {
            self.addresses.ascending = false;
            return;
        }
        let had = before.device_addresses();
        let mut kept = DeviceAddresses {
            ports: self.renumbered(before, &had.ports),
            slots: self.renumbered(before, &had.slots),
            ..had
        };
        let buses: BTreeSet<_> = self.disk_keys().collect();
        for (key, _) in before.disk_keys().filter(|disk| !buses.contains(disk)) {
            kept.targets.remove(&key);
        }
        let addresses = self.addresses_with(&kept);
        if addresses != self.device_addresses() {
            self.addresses = addresses;
        }
    }

    /// The same for the spec of a backup, whose disks a restore may have renamed.
    pub fn keep_addresses_of_backup(&mut self, then: &Self) {
        let mut renamed = then.clone();
        for had in renamed.disks.iter_mut().filter(|had| self.disks.iter().all(|disk| disk.name != had.name))
        {
            let is_copy = |disk: &&Disk| disk.backup().is_some_and(|from| from.disk == had.name);
            let Some(copy) = self.disks.iter().find(is_copy) else { continue };
            renamed.addresses.rename_disk(had, copy.name.clone());
        }
        self.keep_addresses(&renamed);
    }

    /// The same entries, with the indexes that the NICs have now. One with a new MAC address takes the place of the one that it replaces.
    fn renumbered(&self, before: &Self, had: &BTreeMap<String, u32>) -> BTreeMap<String, u32> {
        let find = |spec: &Self, mac| spec.nics.iter().position(|nic| nic.mac.is_some() && nic.mac == mac);
        let nics = self.nics.iter().enumerate().filter_map(|(index, nic)| {
            let is_replaced = before.nics.get(index).is_some_and(|old| find(self, old.mac).is_none());
            let old = find(before, nic.mac).or(is_replaced.then_some(index))?;
            Some((nic_key(index), *had.get(&nic_key(old))?))
        });
        had.clone().into_iter().filter(|(key, _)| !key.starts_with("nic:")).chain(nics).collect()
    }

    fn addresses_with(&self, recorded: &DeviceAddresses) -> DeviceAddresses {
        let (mut all, is_pc) = (recorded.without_devices(), self.machine == MachineType::Pc);
        for bus in DiskBus::SCSI.into_iter().chain([DiskBus::Sata, DiskBus::Ide]) {
            let keys = self.keys_on(bus);
            let most = if bus == DiskBus::Ide { bus.disks_per_controller() } else { DISKS_MAX };
            all.targets.extend(assign(&keys, &recorded.targets, (0..).take(most.max(keys.len()))));
        }
        let nics = self.nics.iter().enumerate().filter(|(_, nic)| is_pc || nic.model == NicModel::Virtio);
        let pluggable =
            self.keys_on(DiskBus::Virtio).into_iter().chain(nics.map(|(index, _)| nic_key(index)));
        let pluggable: Vec<_> = pluggable.filter(|key| !recorded.slots.contains_key(key)).collect();
        // On pc a port is a slot too.
        let is_free = |number: u32, others: &BTreeMap<String, u32>| {
            !is_pc || others.values().all(|other| *other != LAST_SLOT - number)
        };
        let ports = (0..self.machine.ports_max())
            .map(|port| if is_pc && recorded.ascending { PC_PORTS_MAX - 1 - port } else { port });
        all.ports = assign(&pluggable, &recorded.ports, ports.filter(|port| is_free(*port, &recorded.slots)));
        all.root_ports = match recorded.root_ports {
            _ if !self.machine.is_pcie() => 0,
            0 => all.port_count(self.machine),
            // The firmware numbers the buses of lower slots first, so a port in another slot would rename the devices in all others.
            had => had.min(Q35_PORTS_MAX).max(all.port_count(self.machine).min(PORTS_PER_SLOT)),
        };
        let slots: Range<u32> = match self.machine {
            MachineType::Pc => 2..LAST_SLOT + 1,
            MachineType::Pseries => 0..LAST_SLOT + 1,
            _ => 1..LAST_SLOT - all.root_ports.div_ceil(PORTS_PER_SLOT),
        };
        all.slots = assign(
            &self.fixed_devices(&all),
            &recorded.slots,
            slots.filter(|slot| is_free(*slot, &all.ports)),
        );
        all
    }

    /// The PCI devices that are in no port, in the order of QEMU's command line.
    fn fixed_devices(&self, all: &DeviceAddresses) -> Vec<String> {
        let mut keys = vec!["panic".to_owned()];
        for bus in DiskBus::SCSI {
            keys.extend((0..all.controllers(bus, self.keys_on(bus))).map(|index| format!("{bus}{index}")));
        }
        for (key, bus) in self.disk_keys() {
            let device = match (bus, all.controllers(bus, [key.clone()])) {
                (DiskBus::Virtio, _) => key,
                // The board has the first one.
                (DiskBus::Sata, count @ 2..) => format!("ahci{}", count - 1),
                _ => continue,
            };
            if !keys.contains(&device) {
                keys.push(device);
            }
        }
        keys.extend((!self.cdroms.is_empty() && !self.machine.is_pc()).then(|| DRIVE_CONTROLLER.to_owned()));
        keys.extend((0..self.nics.len()).map(nic_key));
        let others = [
            ("display", self.vnc.is_some()),
            ("agent", self.guest_agent.is_some()),
            ("rng", self.rng),
            ("watchdog", self.watchdog),
            ("usb", self.vnc.is_some()),
            ("balloon", self.has_spare_slot()),
        ];
        keys.extend(others.into_iter().filter(|(_, has)| *has).map(|(key, _)| key.to_owned()));
        keys.retain(|key| !all.ports.contains_key(key));
        keys
    }

    /// The disks, the one with the data for cloud-init, and the drives of a PC.
    fn disk_keys(&self) -> impl Iterator<Item = (String, DiskBus)> {
        let seed = self.cloud_init.iter().map(|_| (disk_key(SEED_DISK), DiskBus::Virtio));
        let drives = self.cdroms.iter().filter_map(|drive| {
            Some((disk_key(&drive.name), Cdrom::bus(self.machine).filter(|bus| !bus.is_scsi())?))
        });
        self.disks.iter().map(|disk| (disk_key(&disk.name), disk.bus)).chain(seed).chain(drives)
    }

    /// The keys of the disks and drives on a bus.
    #[must_use]
    pub fn keys_on(&self, bus: DiskBus) -> Vec<String> {
        self.disk_keys().filter(|(_, on)| *on == bus).map(|(key, _)| key).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::vm::{BackupDisk, DiskSource, Mac, Nic};

    /// The address of each device, with NICs by their MAC addresses. Checks that each has one of its own.
    fn listed(spec: &VmSpec) -> BTreeMap<String, String> {
        let all = spec.device_addresses();
        let port = |port: u32| {
            if spec.machine == MachineType::Pc {
                format!("slot {}", LAST_SLOT - port)
            } else {
                format!("port {port}")
            }
        };
        let mut listed: BTreeMap<_, _> = all.ports.iter().map(|(key, at)| (key.clone(), port(*at))).collect();
        listed.extend(
            spec.fixed_devices(&all)
                .into_iter()
                .map(|key| (key.clone(), format!("slot {}", all.slots[&key]))),
        );
        let on_buses = spec.disk_keys().filter(|(_, bus)| *bus != DiskBus::Virtio);
        listed.extend(on_buses.map(|(key, bus)| (key.clone(), format!("{bus} {}", all.targets[&key]))));
        for (index, nic) in spec.nics.iter().enumerate() {
            let address = listed.remove(&nic_key(index)).unwrap();
            listed.insert(nic.mac.unwrap().to_string(), address);
        }
        assert_eq!(listed.values().collect::<BTreeSet<_>>().len(), listed.len(), "{listed:?}");
        listed
    }

    fn change(spec: &mut VmSpec, serial: u8, (kind, pick): (u8, usize)) {
        let disk =
            |bus| Disk { bus, ..Disk::new(format!("d{serial}").parse().unwrap(), DiskSource::EmptyMib(1)) };
        let nic = |model| Nic { model, mac: Some(Mac([2, 0, 0, 0, 0, serial])), ..Nic::default() };
        match kind {
            0 | 1 => spec.disks.insert(0, disk(DiskBus::Virtio)),
            2 | 3 => {
                spec.disks
                    .push(disk([DiskBus::Scsi, DiskBus::Mptsas, DiskBus::Sata, DiskBus::Ide][pick % 4]));
            }
            4 | 5 => spec.nics.insert(0, nic([NicModel::Virtio, NicModel::E1000][pick % 2])),
            6 if !spec.disks.is_empty() => drop(spec.disks.remove(pick % spec.disks.len())),
            7 if !spec.nics.is_empty() => drop(spec.nics.remove(pick % spec.nics.len())),
            8 => spec.rng ^= true,
            _ => spec.watchdog ^= true,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn no_remaining_device_moves(is_pc: bool, ascending: bool, changes in prop::collection::vec((0..10_u8, 0..99_usize), 1..90)) {
            let mut spec = VmSpec { machine: if is_pc { MachineType::Pc } else { MachineType::Q35 }, ..VmSpec::new(64) };
            spec.addresses.ascending = ascending;
            for (serial, step) in (0..).zip(changes) {
                let mut next = spec.clone();
                change(&mut next, serial, step);
                if next.validate().is_ok() && next.has_spare_slot() && next.keys_on(DiskBus::Ide).len() <= 4 {
                    next.keep_addresses(&spec);
                    let (before, after) = (listed(&spec), listed(&next));
                    prop_assert!(after.iter().all(|(key, at)| before.get(key).is_none_or(|was| was == at)), "{before:?} {after:?}");
                    prop_assert!(next.device_addresses().root_ports <= PORTS_PER_SLOT);
                    spec = next;
                }
            }
        }
    }

    #[test]
    fn restored_disks_are_where_they_were() {
        let mut first = VmSpec::new(64);
        change(&mut first, 0, (0, 0));
        let mut then = first.clone();
        change(&mut then, 1, (0, 0));
        then.keep_addresses(&first);
        let mut restored = then.clone();
        for disk in &mut restored.disks {
            let from = BackupDisk { name: "nightly".parse().unwrap(), disk: disk.name.clone(), uid: None };
            *disk = Disk::new(format!("{}-0123abcd", disk.name).parse().unwrap(), DiskSource::Backup(from));
        }
        restored.keep_addresses_of_backup(&then);
        assert!(listed(&restored).values().eq(listed(&then).values()));
    }

    #[test]
    fn an_impossible_record_is_repaired() {
        let mut spec = VmSpec::new(64);
        (0..3).for_each(|serial| change(&mut spec, serial, (0, 0)));
        let ports = |numbers: [u32; 3]| ["d2", "d1", "d0"].map(disk_key).into_iter().zip(numbers).collect();
        spec.addresses = DeviceAddresses {
            root_ports: u32::MAX,
            ports: ports([7, 7, u32::MAX]),
            ..DeviceAddresses::default()
        };
        assert_eq!(spec.device_addresses().ports, ports([7, 0, 1]));
    }
}
