//! The configuration of a VM's running process, where it differs from the spec.
//!
//! A spec can change while its VM runs. Disks, NICs, vCPUs and memory are changed at once if driver and guest allow that; other settings
//! change with the next start. Until then this configuration describes the running machine, because a migration or a restore has to build
//! exactly the same one.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Cdrom, CpuTune, Disk, FileRef, Hotplug, Nic, NicNetwork, VmSpec};
use crate::invalid::in_range;
use crate::{Invalid, Name};

/// Longest layout, bytes: the driver's own description of eighty devices with the longest names.
pub const LAYOUT_MAX: usize = 8192;
/// The same below [`crate::Level::MORE_DEVICES`], for forty devices.
pub(crate) const OLDER_LAYOUT_MAX: usize = 4096;
/// Longest note, bytes: one sentence for each device that cannot be changed.
pub const NOTE_MAX: usize = 4096;
/// Longest list of CPU features, bytes: four times that of an Intel server with nested virtualization.
const CPU_FEATURES_MAX: usize = 16_384;

/// Configuration of the running process of a VM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Built {
    /// Number of vCPUs.
    pub cpus: u32,
    /// Memory, MiB.
    pub mem_mib: u64,
    /// CPU model; empty if the driver chose it, or if it is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cpu_model: String,
    /// Disks, in the order in which they were added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<Disk>,
    /// CD-ROM drives and their media.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cdroms: Vec<Cdrom>,
    /// The floppy drive is empty, because the host lacked its disk at a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_floppy: bool,
    /// Network cards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nics: Vec<Nic>,
    /// Placement of the devices, in the driver's own format; empty if it is as after a new start.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub layout: String,
    /// Why the process could not be changed to match the spec.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// Features of the CPU that the guest was started with, by QEMU's names and separated by spaces; empty if they are unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cpu_features: String,
    /// How far vCPUs and memory can grow while the VM runs.
    #[serde(default, skip_serializing_if = "Hotplug::is_default")]
    pub hotplug: Hotplug,
    /// The VM's share of its host's CPUs, and its limit.
    #[serde(default, skip_serializing_if = "CpuTune::is_default")]
    pub cpu_tune: CpuTune,
}

impl Built {
    /// The configuration of a process that was started with this spec.
    #[must_use]
    pub fn of(spec: &VmSpec) -> Self {
        Self {
            cpus: spec.cpus,
            mem_mib: spec.mem_mib,
            cpu_tune: spec.cpu_tune,
            hotplug: spec.hotplug,
            cpu_model: spec.cpu_model.clone(),
            disks: spec.disks.clone(),
            cdroms: spec.cdroms.clone(),
            nics: spec.nics.clone(),
            ..Self::default()
        }
    }

    /// All images in the configuration, possibly with duplicates.
    pub fn images(&self) -> impl Iterator<Item = &Name> {
        let media = self.cdroms.iter().map(|drive| drive.medium.as_ref().and_then(FileRef::image));
        self.disks.iter().map(|disk| disk.source.image()).chain(media).flatten()
    }

    /// The spec that describes the running machine: `spec` with the values of this configuration.
    #[must_use]
    pub fn onto(&self, spec: &VmSpec) -> VmSpec {
        let known = !self.cpu_model.is_empty();
        VmSpec {
            cpus: self.cpus,
            mem_mib: self.mem_mib,
            cpu_tune: self.cpu_tune,
            hotplug: self.hotplug,
            cpu_model: if known { &self.cpu_model } else { &spec.cpu_model }.clone(),
            disks: self.disks.clone(),
            cdroms: self.cdroms.clone(),
            nics: self.nics.clone(),
            ..spec.clone()
        }
    }

    /// Takes the media of the drives and the networks of the NICs from `other`. Saved memory fits the machine all the same, unless a NIC
    /// changes between the hypervisor's NAT and a tap, which offer the guest different features.
    pub fn take_backends(&mut self, other: &Self) {
        for drive in &mut self.cdroms {
            if let Some(wanted) = other.cdroms.iter().find(|wanted| wanted.name == drive.name) {
                drive.medium.clone_from(&wanted.medium);
            }
        }
        for nic in self.nics.iter_mut().filter(|nic| nic.network != NicNetwork::User) {
            if let Some(wanted) =
                other.nics.iter().find(|wanted| wanted.mac == nic.mac && wanted.network != NicNetwork::User)
            {
                nic.network.clone_from(&wanted.network);
            }
        }
    }

    /// The fields in which the process differs from the spec, by their paths below `spec`. The order of disks does not count, because it
    /// matters only at boot.
    #[must_use]
    pub fn pending(&self, spec: &VmSpec) -> Vec<String> {
        let mut fields = Vec::new();
        if self.cpus != spec.cpus {
            fields.push("cpus".to_owned());
        }
        if self.mem_mib != spec.mem_mib {
            fields.push("mem_mib".to_owned());
        }
        fields.extend((self.hotplug != spec.hotplug).then(|| "hotplug".to_owned()));
        fields.extend((self.cpu_tune != spec.cpu_tune).then(|| "cpu_tune".to_owned()));
        // An empty CPU model means that the driver or the cluster chooses it.
        let named = !self.cpu_model.is_empty() && !spec.cpu_model.is_empty();
        if named && self.cpu_model != spec.cpu_model {
            fields.push("cpu_model".to_owned());
        }
        let named = |disks: &[Disk]| -> BTreeMap<Name, Disk> {
            disks.iter().map(|disk| (disk.name.clone(), disk.clone())).collect()
        };
        let (has, asked) = (named(&self.disks), named(&spec.disks));
        let changed = has.iter().filter(|(name, disk)| asked.get(*name) != Some(*disk)).map(|(name, _)| name);
        let fresh = asked.keys().filter(|name| !has.contains_key(*name));
        fields.extend(changed.chain(fresh).map(|name| format!("disks[{name}]")));
        let changed = self.cdroms.iter().filter(|drive| !spec.cdroms.contains(drive));
        let fresh = spec.cdroms.iter().filter(|drive| self.cdroms.iter().all(|has| has.name != drive.name));
        fields.extend(changed.chain(fresh).map(|drive| format!("cdroms[{}]", drive.name)));
        fields.extend(self.lacks_floppy.then(|| "floppy".to_owned()));
        let most = self.nics.len().max(spec.nics.len());
        let differs =
            |index: &usize| self.nics.get(*index).map(Nic::card) != spec.nics.get(*index).map(Nic::card);
        fields.extend((0..most).filter(differs).map(|index| format!("nics[{index}]")));
        fields
    }

    /// Refuses a text that is longer than drivers report.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("layout (bytes)", self.layout.len() as u64, 0..=LAYOUT_MAX as u64)?;
        in_range("cpu_features (bytes)", self.cpu_features.len() as u64, 0..=CPU_FEATURES_MAX as u64)?;
        in_range("note (bytes)", self.note.len() as u64, 0..=NOTE_MAX as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::DiskSource;

    fn disk(name: &str) -> Disk {
        Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(8))
    }

    /// Every difference is named by its path, and `onto` gives the configuration back.
    #[test]
    fn differences_are_named() {
        let mut spec = VmSpec::new(128);
        spec.disks = vec![disk("vda"), disk("vdb")];
        spec.nics = vec![Nic { network: NicNetwork::User, ..Default::default() }];
        let built = Built::of(&spec);
        assert!(built.pending(&spec).is_empty());
        let mut asked = spec.clone();
        asked.disks.reverse();
        assert!(built.pending(&asked).is_empty(), "the order counts only for a boot");
        (asked.cpus, asked.mem_mib) = (2, 256);
        asked.disks = vec![disk("vda"), disk("vdc")];
        asked.disks[0].read_only = true;
        asked.nics.clear();
        let pending = built.pending(&asked);
        assert_eq!(pending, ["cpus", "mem_mib", "disks[vda]", "disks[vdb]", "disks[vdc]", "nics[0]"]);
        assert_eq!(built.onto(&asked), VmSpec { ..spec });
        let long = Built { layout: "x".repeat(LAYOUT_MAX + 1), ..built };
        assert!(long.validate().is_err());
    }
}
