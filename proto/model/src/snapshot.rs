//! Snapshots: the disks of a VM as they were at one instant, and its memory if requested. A VM can be reverted to them.
//!
//! ```text
//! Creating -> Ready -> Deleting -> (gone)       Creating -> Failed: the host has removed what it had made
//! ```
//! Taking a snapshot and reverting to it are tasks. A deleted snapshot is gone once its host has removed it from all disks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::invalid::in_range;
use crate::vm::{Disk, DiskFormat, Nic, VmSpec};
use crate::{HostId, Invalid, Name, Resource, Shared, SnapshotId, TaskId, Timestamp, VmId};

/// One snapshot.
pub type Snapshot = Resource<SnapshotId, SnapshotSpec, SnapshotStatus>;

/// Most snapshots of one VM, as in vSphere: disks keep the data that is overwritten after each of them.
pub const SNAPSHOTS_MAX: usize = 32;
/// Longest description, bytes.
pub const DESCRIPTION_MAX: u64 = 1_024;

/// A requested snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotSpec {
    /// The VM. Found by its name if it is not given.
    #[serde(default = "unsaid")]
    pub vm: VmId,
    /// Name of the VM.
    pub vm_name: Name,
    /// Include the memory: after a revert the VM continues from there instead of booting.
    #[serde(default)]
    pub memory: bool,
    /// Freeze the file systems of the guest through its guest agent while the snapshot is taken, so that they are
    /// consistent.
    #[serde(default)]
    pub quiesce: bool,
    /// Keep the snapshot in the VM's process instead of in its disks, which pauses the guest only for a moment however large these are.
    /// Its disks can be downloaded until the process ends, the VM migrates, or another snapshot is taken or deleted. The VM cannot be
    /// reverted to it. Ignored for a VM that is off, and for drivers other than `qemu`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copy_before_write: bool,
    /// Description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
}

const fn unsaid() -> VmId {
    VmId(Uuid::nil())
}

impl Snapshot {
    /// Name of the snapshot among those of its VM.
    #[must_use]
    pub fn called(&self) -> &Name {
        self.status.name_in_vm.as_ref().unwrap_or(&self.metadata.name)
    }
}

impl SnapshotSpec {
    /// Refuses a description that is too long, and `quiesce` or `copy_before_write` together with `memory`.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.memory && self.quiesce {
            let problem = "not needed when the memory is kept: it has what the guest has not written yet";
            return Err(Invalid::new("spec.quiesce", problem, "false with memory"));
        }
        if self.memory && self.copy_before_write {
            return Err(Invalid::new("spec.copy_before_write", "keeps only disks", "false with memory"));
        }
        in_range("spec.description (bytes)", self.description.len() as u64, 0..=DESCRIPTION_MAX)
    }
}

/// State of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotStatus {
    /// The UEFI boot entries that the VM had, in the form of `uefi.initial_variables`. Clones and templates begin with them.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub boot_entries: std::collections::BTreeMap<String, String>,
    /// Phase of the snapshot.
    pub phase: SnapshotPhase,
    /// Name of the snapshot among those of its VM, if that is not its name in the cluster: another VM had a snapshot of this name
    /// already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_vm: Option<Name>,
    /// The snapshot that the VM's disks came from when this one was taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Name>,
    /// When it was taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<Timestamp>,
    /// Size of the snapshot.
    #[serde(default)]
    pub size: SnapshotSize,
    /// The only host that has the snapshot. The VM cannot leave it as long as the snapshot exists. None if all of it
    /// is on disks that every host can reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// Name of that host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<Name>,
    /// Configuration of the VM at that time; a revert restores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm_spec: Option<Shared<VmSpec>>,
    /// The backup that it is taken for. It is deleted once that is made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Name>,
    /// The task that takes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// Why it is in this phase; empty if there is no problem.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The disk in whose storage the memory is kept, and with which it moves. None: any memory is on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_disk: Option<Name>,
}

impl SnapshotStatus {
    /// The disk that `memory_disk` names.
    #[must_use]
    pub fn disk_with_memory(&self) -> Option<&Disk> {
        self.vm_spec.as_ref()?.disks.iter().find(|disk| Some(&disk.name) == self.memory_disk.as_ref())
    }
}

/// Size of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotSize {
    /// Space that the disks took on their host when it was taken, bytes. At most this much stays in use for the
    /// snapshot, whatever the guest deletes.
    pub disk_bytes: u64,
    /// Size of the saved memory, bytes.
    pub memory_bytes: u64,
}

/// Phase of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum SnapshotPhase {
    /// It is being taken.
    #[default]
    Creating,
    /// The VM can be reverted to it.
    Ready,
    /// It could not be taken; the message says why.
    Failed,
    /// It is being deleted; its host has not removed it yet.
    Deleting,
}

impl std::fmt::Display for SnapshotPhase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Creating => "Creating",
            Self::Ready => "Ready",
            Self::Failed => "Failed",
            Self::Deleting => "Deleting",
        })
    }
}

impl SnapshotStatus {
    /// Has the VM that is made from this snapshot boot what the original did.
    pub fn pass_boot_entries(&self, copy: &mut VmSpec) {
        let Some(uefi) = copy.uefi.as_mut().filter(|_| !self.boot_entries.is_empty()) else { return };
        let mut variables = uefi.initial_variables.clone();
        variables.extend(self.boot_entries.clone());
        // Beside the keys of an imported VM there may be no room. The host then looks for a boot loader.
        let with_entries = crate::vm::Uefi { initial_variables: variables, ..uefi.clone() };
        if with_entries.validate_initial_variables().is_ok() {
            *uefi = with_entries;
        }
    }
}

impl Disk {
    /// Why the disk cannot have snapshots. None if it can, or if only its host can tell.
    #[must_use]
    pub fn refuses_snapshots(&self) -> Option<&'static str> {
        match (self.format, self.read_only) {
            _ if self.network().is_some() => Some("on the network"),
            _ if self.shareable => Some("written by several VMs"),
            (DiskFormat::Qcow2, false) => None,
            // The format is detected on the host.
            (_, false) if self.detect_format => None,
            (DiskFormat::Qcow2, true) => Some("read-only"),
            (format, _) => Some(format.as_str()),
        }
    }
}

impl VmSpec {
    /// Refuses the first disk that cannot have snapshots, and a snapshot that would be empty. In Ceph the format does not matter.
    pub fn keeps_snapshots(&self, memory: bool, is_in_ceph: impl Fn(&Disk) -> bool) -> Result<(), Invalid> {
        for (index, disk) in self.disks.iter().enumerate() {
            let format = if is_in_ceph(disk) { DiskFormat::Qcow2 } else { disk.format };
            let Some(problem) = Disk { format, ..disk.clone() }.refuses_snapshots() else { continue };
            let problem = format!("{} is {problem}, and cannot keep a snapshot", disk.name);
            return Err(Invalid::new(format!("spec.disks[{index}]"), problem, "a writable qcow2 disk"));
        }
        if self.disks.is_empty() && !memory {
            return Err(Invalid::new(
                "spec.disks",
                "the VM has no disks, and memory was not requested",
                "a disk",
            ));
        }
        Ok(())
    }

    /// The spec after a revert to a snapshot in which it was `then`: the machine of the snapshot, but with the current project, power,
    /// restart policy and placement. NICs keep the settings of their ports, so that a revert does not open the firewall.
    #[must_use]
    pub fn reverted_to(&self, then: &Self) -> Self {
        let reverted = |then: &Nic| match self
            .nics
            .iter()
            .find(|now| (now.mac, &now.network) == (then.mac, &then.network))
        {
            Some(now) => Nic { model: then.model, limits: then.limits, ..now.clone() },
            None => then.clone(),
        };
        Self {
            nics: then.nics.iter().map(reverted).collect(),
            project: self.project.clone(),
            power: self.power,
            restart: self.restart,
            placement: self.placement.clone(),
            transient: self.transient,
            autostart: self.autostart,
            protected: self.protected,
            start_order: self.start_order,
            next: None,
            ..then.clone().without_boot_requests()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::DiskSource;

    fn disk(name: &str, format: DiskFormat, read_only: bool) -> Disk {
        let (name, source) = (name.parse().unwrap(), DiskSource::EmptyMib(8));
        Disk { format, read_only, ..Disk::new(name, source) }
    }

    /// A disk that cannot have snapshots is named. A VM without disks can only have its memory kept.
    #[test]
    fn disks_that_keep_none_are_named() {
        let check = |second: Disk, expect: &str| {
            let mut spec = VmSpec::new(64);
            spec.disks = vec![disk("vda", DiskFormat::Qcow2, false), second];
            let refusal = spec.keeps_snapshots(true, |_| false).map_err(|e| e.to_string());
            assert_eq!(refusal.err().unwrap_or_default(), expect);
        };
        let refused = |how: &str| {
            let allowed = "a writable qcow2 disk";
            format!("spec.disks[1]: vdb is {how}, and cannot keep a snapshot; allowed: {allowed}")
        };
        check(disk("vdb", DiskFormat::Qcow2, false), "");
        check(disk("vdb", DiskFormat::Raw, false), &refused("raw"));
        check(disk("vdb", DiskFormat::Vmdk, true), &refused("vmdk"));
        check(disk("vdb", DiskFormat::Qcow2, true), &refused("read-only"));
        let source = DiskSource::Url("nbd://nas/data".parse().unwrap());
        check(Disk { source, ..disk("vdb", DiskFormat::Qcow2, false) }, &refused("on the network"));
        let source = DiskSource::Volume("data".parse().unwrap());
        let several = Disk { source, shareable: true, ..disk("vdb", DiskFormat::Raw, false) };
        check(several, &refused("written by several VMs"));
        assert!(VmSpec::new(64).keeps_snapshots(true, |_| false).is_ok());
        assert!(VmSpec::new(64).keeps_snapshots(false, |_| false).is_err());
    }
}
