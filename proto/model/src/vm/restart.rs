//! Which changes of a running VM take effect only with a restart.
//!
//! The host has the last word: it tries each change. The rules here let the answer to a write say beforehand what cannot work.

use super::fields::{FieldClass, Fields};
use super::hotplug::MEMORY_STEP_MIB;
use super::{Built, Disk, MachineType, Nic, NicModel, Vm, VmSpec};
use crate::capabilities::{DriverCapabilities, DriverName, DriverPower};

impl Vm {
    /// The fields in `status.pending` that wait for a new process. `driver` is that of the VM's host, if it is known.
    #[must_use]
    pub fn needs_restart(&self, driver: Option<&DriverCapabilities>) -> Vec<String> {
        let Some(built) = &self.status.built else { return Vec::new() };
        let live = Comparison { built, spec: &self.spec, driver }.live_fields();
        let waits = |field: &&String| built.has_given_up(field) || !live.contains(field);
        self.status.pending.iter().filter(waits).cloned().collect()
    }
}

impl Built {
    /// Has the host reported that it cannot change this field in the running process?
    pub(super) fn has_given_up(&self, field: &str) -> bool {
        self.note.contains(&format!("{field}: "))
    }
}

fn waits_for_start<T: Fields>(has: &T, wants: &T) -> bool {
    has.changed_fields(wants).any(|field| field.class == FieldClass::NextStart)
}

/// A running process beside its spec.
struct Comparison<'a> {
    built: &'a Built,
    spec: &'a VmSpec,
    driver: Option<&'a DriverCapabilities>,
}

impl Comparison<'_> {
    /// The devices that the driver can bring to the spec while the guest runs, by their paths below `spec`.
    fn live_fields(&self) -> Vec<String> {
        let Self { built, spec, .. } = self;
        let disks = built.disks.iter().chain(&spec.disks).filter(|disk| self.changes_disk(disk));
        let drives = spec.cdroms.iter().filter(|drive| {
            self.can(DriverPower::ChangeMedium) && built.cdroms.iter().any(|has| !waits_for_start(has, drive))
        });
        let nics = (0..built.nics.len().max(spec.nics.len())).filter(|index| self.changes_nic(*index));
        let disks = disks.map(|disk| format!("disks[{}]", disk.name));
        let drives = drives.map(|drive| format!("cdroms[{}]", drive.name));
        let is_in_steps = built.mem_mib.abs_diff(spec.mem_mib).is_multiple_of(MEMORY_STEP_MIB);
        let sizes = [
            ("cpu_tune", true),
            ("cpus", built.may_plug_cpus(spec.cpus)),
            ("mem_mib", built.may_plug_memory(spec.mem_mib) && is_in_steps),
        ];
        let sizes = sizes.into_iter().filter(|(_, is_live)| *is_live).map(|(field, _)| field.to_owned());
        sizes.chain(disks).chain(drives).chain(nics.map(|index| format!("nics[{index}]"))).collect()
    }

    fn can(&self, power: DriverPower) -> bool {
        self.driver.is_none_or(|driver| !driver.lacks(power))
    }

    /// Can a device be added and removed? `has_port`: a board of QEMU has a port for it.
    fn plugs(&self, has_port: bool) -> bool {
        let fits = has_port && self.spec.machine.has_ports();
        self.can(DriverPower::HotPlug) && (fits || self.spec.driver != DriverName::Qemu)
    }

    fn changes_disk(&self, disk: &Disk) -> bool {
        let is_it = |other: &&Disk| other.name == disk.name;
        match (self.built.disks.iter().find(is_it), self.spec.disks.iter().find(is_it)) {
            (Some(has), Some(wants)) => {
                has.becomes(wants)
                    && !waits_for_start(has, wants)
                    && (!has.grows_to(wants) || self.can(DriverPower::GrowDisk))
                    && (has.limits == wants.limits || self.can(DriverPower::LimitDisk))
            }
            _ => {
                // No SCSI controller is added to a running guest.
                let has_bus = !disk.bus.is_scsi() || self.built.disks.iter().any(|has| has.bus == disk.bus);
                self.plugs(disk.bus.is_hot_pluggable() && has_bus)
            }
        }
    }

    fn changes_nic(&self, index: usize) -> bool {
        let (has, wants) = (self.built.nics.get(index), self.spec.nics.get(index));
        if has.zip(wants).is_some_and(|(has, wants)| has.is_same_device(wants) && waits_for_start(has, wants))
        {
            return false;
        }
        let is_same = |(has, wants): (&Nic, &Nic)| has.is_same_device(wants);
        let has_port = |nic: &Nic| nic.model == NicModel::Virtio || self.spec.machine == MachineType::Pc;
        has.zip(wants).is_some_and(is_same) || self.plugs(has.into_iter().chain(wants).all(has_port))
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::vm::{DiskBus, DiskSource, NicNetwork, VmStatus};
    use crate::{Generation, Labels, Metadata, Revision, Timestamp, VmId};

    fn disk(name: &str, bus: DiskBus, size_mib: u64) -> Disk {
        Disk { bus, ..Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(size_mib)) }
    }

    fn nic(model: NicModel) -> Nic {
        Nic { model, network: NicNetwork::User, ..Nic::default() }
    }

    /// What needs a restart after `change`, if the driver has these powers and the host has reported `note`.
    fn waiting(powers: &[DriverPower], note: &str, change: impl Fn(&mut VmSpec)) -> Vec<String> {
        let mut spec = VmSpec { disks: vec![disk("vda", DiskBus::Virtio, 8)], ..VmSpec::new(64) };
        let built = Built { note: note.to_owned(), ..Built::of(&spec) };
        change(&mut spec);
        let metadata = Metadata {
            name: "web".parse().unwrap(),
            uid: VmId(Uuid::nil()),
            labels: Labels::new(),
            generation: Generation(1),
            revision: Revision(1),
            created: Timestamp(0),
        };
        let status =
            VmStatus { pending: built.pending(&spec), built: Some(built.into()), ..VmStatus::default() };
        let driver = DriverCapabilities { powers: powers.iter().copied().collect(), ..Default::default() };
        Vm { metadata, spec: spec.into(), status }.needs_restart(Some(&driver))
    }

    /// vCPUs and memory without maxima wait. Devices wait if driver or board cannot change them, or if the host has given up.
    #[test]
    fn what_cannot_change_live_needs_a_restart() {
        let all = [DriverPower::HotPlug, DriverPower::GrowDisk];
        assert_eq!(waiting(&all, "", |spec| (spec.cpus, spec.mem_mib) = (2, 128)), ["cpus", "mem_mib"]);
        let devices = |spec: &mut VmSpec| {
            let new = [disk("vdb", DiskBus::Virtio, 8), disk("sda", DiskBus::Sata, 8)];
            spec.disks = [disk("vda", DiskBus::Virtio, 16)].into_iter().chain(new).collect();
            spec.nics = vec![nic(NicModel::Virtio), nic(NicModel::E1000)];
        };
        assert_eq!(waiting(&all, "", devices), ["disks[sda]", "nics[1]"]);
        assert_eq!(waiting(&all, "disks[vdb]: no port", devices), ["disks[sda]", "disks[vdb]", "nics[1]"]);
        assert_eq!(waiting(&[], "", devices).len(), 5);
        assert_eq!(waiting(&all, "", |spec| spec.disks[0].read_only = true), ["disks[vda]"]);
    }
}
