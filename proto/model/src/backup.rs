//! Backups of VMs: the disks as they were at one instant, and the configuration of the VM, kept in a storage pool.
//!
//! ```text
//! Creating -> Ready <--verified--> Damaged       Creating -> Failed: nothing can be restored from it
//! ```
//! A backup is complete by itself: it does not need other backups, nor its VM.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::invalid::in_range;
use crate::project::ProjectIdentity;
use crate::recovery::{PoolFinds, RecoverOrder};
use crate::vm::{Disk, Power, VmSpec};
use crate::{BackupId, Invalid, Labels, Level, Name, Resource, Shared, Timestamp, VmId, bandwidth};

/// Longest description, bytes.
const DESCRIPTION_MAX: u64 = 1_024;
/// Largest difference between a time zone and UTC, minutes: a day.
const UTC_OFFSET_MAX_MIN: u64 = 24 * 60;

/// One backup.
pub type Backup = Resource<BackupId, BackupSpec, BackupStatus>;

/// A requested backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupSpec {
    /// Name of the VM.
    pub vm_name: Name,
    /// Storage pool that the backup is kept in.
    pub pool: Name,
    /// Description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Delete the backup when no rule of the storage pool keeps it any more. Without this it stays until somebody deletes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expires: bool,
    /// Maximum speed at which the disks are read, MiB/s; 0 for no limit.
    #[serde(default, skip_serializing_if = "bandwidth::is_unlimited")]
    pub bandwidth_mib_s: u64,
    /// The schedule in `spec.schedules` of the storage pool whose rules keep the backup, if it `expires`. None: that in `spec.backups`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Name>,
    /// How far the time zone of the schedule was ahead of UTC, minutes. It decides to which day the backup belongs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub utc_offset_min: i64,
    /// Copy this backup from its storage pool, instead of reading the VM. `vm_name` is then taken from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<Name>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl BackupSpec {
    /// A backup on request, at full speed.
    #[must_use]
    pub const fn new(vm_name: Name, pool: Name) -> Self {
        Self {
            vm_name,
            pool,
            description: String::new(),
            expires: false,
            bandwidth_mib_s: 0,
            schedule: None,
            utc_offset_min: 0,
            copy_of: None,
        }
    }

    /// The lowest feature level at which every controller and agent can read it.
    #[must_use]
    pub const fn level(&self) -> Level {
        if self.copy_of.is_some() {
            Level::BACKUP_COPIES
        } else if self.schedule.is_none() && self.utc_offset_min == 0 {
            Level::BACKUPS
        } else {
            Level::BACKUP_SCHEDULES
        }
    }

    /// Refuses a description that is too long, and a speed out of range.
    pub fn validate(&self) -> Result<(), Invalid> {
        bandwidth::validate("spec.bandwidth_mib_s", self.bandwidth_mib_s)?;
        in_range("spec.utc_offset_min", self.utc_offset_min.unsigned_abs(), 0..=UTC_OFFSET_MAX_MIN)?;
        in_range("spec.description (bytes)", self.description.len() as u64, 0..=DESCRIPTION_MAX)
    }
}

/// State of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// Phase of the backup.
    pub phase: BackupPhase,
    /// Number of the attempt to make it, from 0. It rises when the backup is interrupted and begins again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u32,
    /// The instant that the disks are of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<Timestamp>,
    /// UID of the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<VmId>,
    /// Project of the VM at that time. Its rights decide who may see and restore the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
    /// Which project of that name it belonged to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_identity: Option<ProjectIdentity>,
    /// In place of `project`, for a backup that was found in its pool: the name, which may mean another tenant in this cluster. The
    /// project with that name gets the backup together with its VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_project: Option<Name>,
    /// The VM's name in its project, if another project had that name first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm_name_in_project: Option<Name>,
    /// Name of the host that made the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<Name>,
    /// Configuration of the VM at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm_spec: Option<Shared<VmSpec>>,
    /// Labels of the VM at that time.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub vm_labels: Labels,
    /// Disks in the backup, and the size of each, bytes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<Name, u64>,
    /// Disks of the VM that are not in the backup, and why.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<Name, String>,
    /// Data on the disks, bytes. Empty space does not count.
    #[serde(default)]
    pub data_bytes: u64,
    /// Space that the backup added to the storage pool, bytes: what no earlier backup had, compressed.
    #[serde(default)]
    pub stored_bytes: u64,
    /// How much of the disks was read, bytes. What has not changed since an earlier backup in the same storage pool is not read again.
    #[serde(default)]
    pub read_bytes: u64,
    /// Disks that were read completely, and why.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub read_whole: BTreeMap<Name, String>,
    /// When all its data was last read and checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Timestamp>,
    /// Why it is in this phase; empty if there is no problem.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The cluster that has made it, if that only follows the pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<crate::ClusterId>,
}

impl BackupStatus {
    /// The project that a restore puts the VM into.
    #[must_use]
    pub fn restore_project(&self) -> Option<&Name> {
        self.project.as_ref().or(self.lost_project.as_ref())
    }

    /// Was the VM off? Then disks that cannot keep a snapshot are read as they are.
    #[must_use]
    pub fn was_off(&self) -> bool {
        self.vm_spec.as_ref().is_some_and(|spec| spec.power == Power::Stopped)
    }
}

/// Phase of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum BackupPhase {
    /// It is being made.
    #[default]
    Creating,
    /// The VM can be restored from it.
    Ready,
    /// It could not be made; the message says why.
    Failed,
    /// Some of its data is missing or damaged; the message says what. Nothing can be restored from it.
    Damaged,
}

impl std::fmt::Display for BackupPhase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Creating => "Creating",
            Self::Ready => "Ready",
            Self::Failed => "Failed",
            Self::Damaged => "Damaged",
        })
    }
}

/// What a host reports about a backup that it has made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFigures {
    /// The disks in the backup, with the size of each as a guest sees it, bytes.
    pub disks: BTreeMap<Name, u64>,
    /// Data on these disks, bytes.
    pub data_bytes: u64,
    /// Data that the pool did not have yet, in the size that it takes there, bytes.
    pub stored_bytes: u64,
    /// How much of the disks was read, bytes.
    #[serde(default)]
    pub read_bytes: u64,
    /// Disks that were read completely, and why.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub read_whole: BTreeMap<Name, String>,
}

/// An order to a host about backups, or about other contents of a storage pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupOrder {
    /// Make this backup.
    Make(Shared<Backup>),
    /// Verify backups in a storage pool.
    Check(CheckOrder),
    /// Look in a storage pool for VMs, volumes, images and templates that can be recovered.
    Recover(RecoverOrder),
    /// Free the space in a storage pool that no backup needs.
    Reclaim(ReclaimOrder),
    /// Copy a backup to another storage pool.
    Copy(CopyOrder),
}

/// Which backup a host is to copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOrder {
    /// The copy.
    pub backup: Shared<Backup>,
    /// The storage pool of the original.
    pub from: Name,
    /// The original.
    pub original: BackupId,
    /// Another backup of the VM that both pools have. What it shares with the original is not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<EarlierCopy>,
}

/// A backup, and its complete copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierCopy {
    /// The backup.
    pub original: BackupId,
    /// Its copy.
    pub copy: BackupId,
}

/// In which storage pool a host is to free space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReclaimOrder {
    /// The storage pool.
    pub pool: Name,
    /// UIDs of deleted objects whose files may still be in the pool. Those of backups are removed first.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deleted: BTreeSet<Uuid>,
}

/// Which backups a host is to verify next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckOrder {
    /// The storage pool.
    pub pool: Name,
    /// Verify the backups whose uids follow this one. None: begin with the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<BackupId>,
    /// For a task that only lists them: the backups that the cluster knows.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub known: BTreeSet<BackupId>,
}

/// The result of a [`BackupOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupReport {
    /// The backup was made.
    Made(BackupFigures),
    /// The VM's process has lost the data of the snapshot, for this reason. Another snapshot is needed.
    Interrupted(String),
    /// Some backups were verified.
    Checked(CheckedBackups),
    /// Some folders of a storage pool were searched for what can be recovered.
    Recovered(PoolFinds),
}

/// Backups that a host has verified, a few at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedBackups {
    /// The uid that the order named: the backups follow it. None: they are the first ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<BackupId>,
    /// The backups, in the order of their uids.
    pub backups: Vec<CheckedBackup>,
    /// The pool has no more backups.
    pub is_last: bool,
    /// When a host had last met damage in the pool as the check began; see [`HostPool`](crate::capabilities::HostPool).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage_met: Option<Timestamp>,
    /// For a task that only lists them: known backups that are not in the pool.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<BackupId>,
}

/// The state of one backup in its pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedBackup {
    /// The backup.
    pub uid: BackupId,
    /// The object, as the file of the backup has it. None: it cannot be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Shared<Backup>>,
    /// What is damaged; empty if nothing is.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub damage: String,
}

impl Disk {
    /// Why backups of the VM leave this disk out. None: they contain it.
    #[must_use]
    pub const fn refuses_backups(&self) -> Option<&'static str> {
        match (self.read_only, self.shareable) {
            (true, _) => Some("read-only"),
            // The disk does not belong to this VM alone, and a restored VM could not overwrite it.
            (false, true) => Some("written by several VMs"),
            (false, false) => None,
        }
    }
}

impl VmSpec {
    /// The spec with only those disks that go into a backup.
    #[must_use]
    pub fn backed_up(&self) -> Self {
        let disks = self.disks.iter().filter(|disk| disk.refuses_backups().is_none());
        Self { disks: disks.cloned().collect(), ..self.clone() }
    }

    /// Does a backup contain disks that cannot keep a snapshot in their own file, as far as the spec tells?
    #[must_use]
    pub fn needs_asides(&self) -> bool {
        let keeps_it = |disk: &Disk| disk.refuses_snapshots().is_none() && !disk.detect_format;
        self.disks.iter().any(|disk| disk.refuses_backups().is_none() && !keeps_it(disk))
    }

    /// The disks that backups leave out, with the reason for each.
    #[must_use]
    pub fn left_out(&self) -> BTreeMap<Name, String> {
        let why = |disk: &Disk| Some((disk.name.clone(), disk.refuses_backups()?.to_owned()));
        self.disks.iter().filter_map(why).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::{DiskFormat, DiskSource};

    /// Backups contain raw disks and disks on the network, but no disk that is read-only or shared with other VMs.
    #[test]
    fn disks_that_keep_no_snapshot_are_left_out() {
        let disk = |name: &str, source| Disk::new(name.parse().unwrap(), source);
        let raw = Disk { format: DiskFormat::Raw, ..disk("vdb", DiskSource::EmptyMib(8)) };
        let lun = disk("vdc", DiskSource::Url("nbd://nas/data".parse().unwrap()));
        let fixed = Disk { read_only: true, ..disk("vdd", DiskSource::EmptyMib(8)) };
        let data = disk("vde", DiskSource::Volume("data".parse().unwrap()));
        let several = Disk { format: DiskFormat::Raw, shareable: true, ..data };
        let disks = vec![disk("vda", DiskSource::EmptyMib(8)), raw, lun, fixed, several];
        let spec = VmSpec { disks, ..VmSpec::new(64) };
        let kept: Vec<String> = spec.backed_up().disks.iter().map(|disk| disk.name.to_string()).collect();
        assert_eq!(kept, ["vda", "vdb", "vdc"]);
        let left_out: Vec<String> =
            spec.left_out().iter().map(|(name, why)| format!("{name}: {why}")).collect();
        assert_eq!(left_out, ["vdd: read-only", "vde: written by several VMs"]);
        assert!(spec.needs_asides());
        let plain = [0, 3, 4].map(|index: usize| spec.disks[index].clone());
        assert!(!VmSpec { disks: plain.into(), ..spec }.needs_asides());
    }
}
