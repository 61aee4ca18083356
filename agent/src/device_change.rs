//! Compares the devices of a running VM with its spec, and names the changes that make them match. Pure.

use std::collections::BTreeMap;

use dunlin_drivers::qemu::takes_nic;
use dunlin_model::Name;
use dunlin_model::capabilities::DriverName;
use dunlin_model::desired::Assignment;
use dunlin_model::vm::{Built, Cdrom, Disk, Nic, VmSpec};

/// One change of a running VM's devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Add this disk of the spec.
    PlugDisk(Name),
    /// Remove this disk.
    UnplugDisk(Name),
    /// Add the NIC with this index in the spec.
    PlugNic(usize),
    /// Remove the last NIC, which has this index.
    UnplugNic(usize),
    /// Grow this disk to the size in the spec.
    GrowDisk(Name),
    /// Put the medium of the spec into this CD drive, or empty it.
    SwapMedium(Name),
    /// Give this disk the speed limits of the spec.
    LimitDisk(Name),
    /// Give this NIC the speed limits of the spec.
    LimitNic(usize),
    /// Bring the link of this NIC up or down.
    SetLink(usize),
    /// Add or remove vCPUs.
    Cpus,
    /// Add or remove memory.
    Memory,
    /// Set the CPU shares and limit of the spec.
    CpuTune,
}

impl Change {
    /// Does the guest have to run for it, because its kernel takes part?
    pub(crate) const fn needs_guest(&self) -> bool {
        !matches!(
            self,
            Self::GrowDisk(_) | Self::LimitDisk(_) | Self::LimitNic(_) | Self::SetLink(_) | Self::CpuTune
        )
    }

    /// Can it be made while `first`, which comes before it, has to wait? A new disk may need the port or the data of one that is removed.
    pub(crate) fn may_pass(&self, first: &Self) -> bool {
        self != first && !matches!((first, self), (Self::UnplugDisk(_), Self::PlugDisk(_)))
    }

    /// Do both specs ask the same of the device that this change is about?
    pub(crate) fn is_same_in(&self, one: &VmSpec, other: &VmSpec) -> bool {
        let specs = [one, other];
        match self {
            Self::PlugDisk(name) | Self::UnplugDisk(name) | Self::GrowDisk(name) | Self::LimitDisk(name) => {
                let [one, other] = specs.map(|spec| spec.disks.iter().find(|disk| disk.name == *name));
                one == other
            }
            Self::SwapMedium(name) => {
                let [one, other] = specs.map(|spec| spec.cdroms.iter().find(|drive| drive.name == *name));
                one == other
            }
            Self::PlugNic(index) | Self::UnplugNic(index) | Self::LimitNic(index) | Self::SetLink(index) => {
                one.nics.get(*index) == other.nics.get(*index)
            }
            Self::CpuTune => one.cpu_tune == other.cpu_tune,
            Self::Cpus => one.cpus == other.cpus,
            Self::Memory => one.mem_mib == other.mem_mib,
        }
    }

    /// The field of the spec that the change is about, as [`Built::pending`] names it.
    pub(crate) fn field(&self) -> String {
        match self {
            Self::PlugDisk(name) | Self::UnplugDisk(name) | Self::GrowDisk(name) | Self::LimitDisk(name) => {
                format!("disks[{name}]")
            }
            Self::CpuTune => "cpu_tune".to_owned(),
            Self::Cpus => "cpus".to_owned(),
            Self::Memory => "mem_mib".to_owned(),
            Self::SwapMedium(name) => format!("cdroms[{name}]"),
            Self::PlugNic(index) | Self::UnplugNic(index) | Self::LimitNic(index) | Self::SetLink(index) => {
                format!("nics[{index}]")
            }
        }
    }
}

/// Do the results of changes that were tried for one assignment hold for the other?
pub(crate) fn asks_the_same(one: &Assignment, other: &Assignment) -> bool {
    one.spec == other.spec && one.repeated_changes == other.repeated_changes
}

/// Can the NICs from this index on be removed, and those of the spec be added? If not, the guest keeps them all until its next start.
fn can_replace_nics(built: &Built, spec: &VmSpec, first: usize) -> bool {
    let mut nics = built.nics[first..].iter().chain(&spec.nics[first..]);
    spec.driver != DriverName::Qemu || nics.all(|nic| takes_nic(spec.machine, nic.model))
}

/// The next changes towards `spec`, except for fields in `stuck`, which are known not to work. A disk that differs in more than its size and
/// limits waits for the next start: its data may be the same, and nobody pulls a disk from under a guest to put it back.
pub(crate) fn all(built: &Built, spec: &VmSpec, stuck: &BTreeMap<String, String>) -> Vec<Change> {
    let has = |name: &Name| built.disks.iter().any(|disk| disk.name == *name);
    let wants = |name: &Name| spec.disks.iter().any(|disk| disk.name == *name);
    let names = |disks: &[Disk]| disks.iter().map(|disk| disk.name.clone()).collect::<Vec<_>>();
    let gone = names(&built.disks).into_iter().filter(|name| !wants(name)).map(Change::UnplugDisk);
    let fresh = names(&spec.disks).into_iter().filter(|name| !has(name)).map(Change::PlugDisk);
    let limited = built.disks.iter().filter(|has| {
        let wants = spec.disks.iter().find(|wants| wants.name == has.name);
        wants.is_some_and(|wants| has.limits != wants.limits && has.becomes(wants))
    });
    let limited = limited.map(|disk| Change::LimitDisk(disk.name.clone()));
    let is_same = |(has, wants): &(&Nic, &Nic)| has.is_same_device(wants);
    let same = built.nics.iter().zip(&spec.nics).take_while(is_same).count();
    let limits = |index: &usize| built.nics[*index].limits != spec.nics[*index].limits;
    let limited_nic = (0..same).find(limits).map(Change::LimitNic);
    let links = (0..same)
        .filter(|index| built.nics[*index].link_down != spec.nics[*index].link_down)
        .map(Change::SetLink);
    // NICs are known by their index: to change one, those behind it are removed first and added again.
    let last = built.nics.len().checked_sub(1);
    let mut nic = match last.filter(|_| built.nics.len() > same) {
        Some(last) => can_replace_nics(built, spec, same).then_some(Change::UnplugNic(last)),
        None => (same < spec.nics.len()).then_some(Change::PlugNic(same)),
    };
    let grown = built.disks.iter().filter(|has| spec.disks.iter().any(|wants| has.grows_to(wants)));
    let grown = grown.map(|disk| Change::GrowDisk(disk.name.clone()));
    let other =
        |has: &&Cdrom| spec.cdroms.iter().any(|drive| drive.name == has.name && drive.medium != has.medium);
    let media = built.cdroms.iter().filter(other).map(|drive| Change::SwapMedium(drive.name.clone()));
    // A new disk may get its port.
    let gone_nic = nic.take_if(|change| matches!(change, Change::UnplugNic(_)));
    let devices = gone.chain(gone_nic).chain(fresh).chain(grown).chain(limited).chain(media);
    links
        .chain((built.cpu_tune != spec.cpu_tune).then_some(Change::CpuTune))
        .chain(devices)
        .chain(nic)
        .chain(limited_nic)
        .chain((built.cpus != spec.cpus && built.may_plug_cpus(spec.cpus)).then_some(Change::Cpus))
        .chain(
            (built.mem_mib != spec.mem_mib && built.may_plug_memory(spec.mem_mib)).then_some(Change::Memory),
        )
        .filter(|change| !stuck.contains_key(&change.field()))
        .collect()
}
