//! Disks that are filled from their backups while the VM runs.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Name;
use crate::vm::{BackupDisk, Disk};

/// A disk that needs its backup until it is filled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Fill {
    /// What it is filled from.
    pub from: BackupDisk,
    /// Maximum speed of the copy, MiB/s; 0 for no limit. The guest's own reads are not limited.
    #[serde(default)]
    pub bandwidth_mib_s: u64,
    /// An earlier disk of the VM. What that has in common with the backup is read from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub like: Option<Disk>,
    /// The hold in the pool that keeps the backup's data, if another cluster could delete the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Uuid>,
    /// Chunks that are missing or damaged in the backup are read as zeros.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skips_damage: bool,
    /// How far it is.
    #[serde(default)]
    pub progress: FillProgress,
}

/// How far a disk is filled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FillProgress {
    /// Share of the disk, empty space included.
    pub percent: u32,
    /// Why the copy stands still. Empty: it does not.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

impl FillProgress {
    /// The disk needs no backup.
    pub const DONE: Self = Self { percent: 100, problem: String::new() };
}

impl Fill {
    /// One at full speed that has not begun.
    #[must_use]
    pub fn new(from: BackupDisk) -> Self {
        Self {
            from,
            bandwidth_mib_s: 0,
            like: None,
            hold: None,
            skips_damage: false,
            progress: FillProgress::default(),
        }
    }

    /// How a disk is filled if its file turns out to need that. A cluster that was restored may have forgotten it.
    #[must_use]
    pub fn of(known: &BTreeMap<Name, Self>, disk: &Disk) -> Option<Self> {
        known.get(&disk.name).cloned().or_else(|| disk.backup().cloned().map(Self::new))
    }
}

impl crate::vm::VmStatus {
    /// The backups from which disks are still to be made or filled. One may be listed several times.
    pub fn needed_backups(&self) -> impl Iterator<Item = &Name> {
        self.restoring.iter().chain(self.fills.values().map(|fill| &fill.from.name))
    }
}
