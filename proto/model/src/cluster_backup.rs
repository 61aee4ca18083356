//! The backups that a cluster makes of itself on a schedule.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup_key::BackupKey;
use crate::invalid::in_range;
use crate::{ClusterId, Invalid, Name, Secret, Timestamp};

/// Allowed times between two backups, s: from a minute to 30 days.
pub const EVERY_S: RangeInclusive<u64> = 60..=30 * 86_400;
/// Allowed numbers of backups to keep. The cluster object lists each of them.
const KEEP: RangeInclusive<u64> = 1..=100;
/// Largest backup: far above that of 100,000 VMs. The leader and a host hold it in memory.
pub const FILE_BYTES_MAX: u64 = 2 << 30;

/// Where and how often the cluster backs itself up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterBackups {
    /// The storage pool that takes the backups. None: there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<Name>,
    /// Time between two backups, 60 s to 30 days.
    pub every_s: u64,
    /// Number of backups that are kept, 1 to 100.
    pub keep: u32,
    /// The key that encrypts them: 64 hex digits. It is never shown, and hosts never get it. An update without it keeps it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Secret>,
}

impl Default for ClusterBackups {
    fn default() -> Self {
        Self { pool: None, every_s: 86_400, keep: 14, key: None }
    }
}

impl ClusterBackups {
    /// Is it the default? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// These settings with the stored key, unless they have a new one.
    #[must_use]
    pub fn completed_by(&self, stored: &Self) -> Self {
        let key = self.key.clone().filter(|key| key.expose() != Secret::REDACTED);
        Self { key: key.or_else(|| stored.key.clone()), ..self.clone() }
    }

    /// Its key, if it has a valid one.
    #[must_use]
    pub fn parsed_key(&self) -> Option<BackupKey> {
        self.key.as_ref()?.expose().parse().ok()
    }

    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.backups.every_s", self.every_s, EVERY_S)?;
        in_range("spec.backups.keep", self.keep.into(), KEEP)?;
        match self.key.as_ref().map(Secret::expose) {
            None | Some(Secret::REDACTED) => Ok(()),
            Some(key) => key
                .parse::<BackupKey>()
                .map(drop)
                .map_err(|e| Invalid { field: "spec.backups.key".to_owned(), ..e }),
        }
    }
}

/// A backup of the cluster in its storage pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterBackup {
    /// When it was taken.
    pub taken: Timestamp,
    /// Index in the log of the last command that it contains.
    pub index: u64,
    /// Size of its file.
    pub size_bytes: u64,
    /// ID of the certificate authority that signed then.
    pub authority: String,
}

impl ClusterBackup {
    /// Its path below the directory or prefix of the pool.
    #[must_use]
    pub fn path(&self, cluster: ClusterId) -> String {
        let time = self.taken.to_string().replace(['-', ':'], "");
        format!(
            "cluster-backups/{cluster}/{}Z-{}.backup",
            time.split('.').next().unwrap_or_default(),
            self.index
        )
    }
}

/// Has a host store a backup of the cluster. The encrypted file follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterBackupOrder {
    /// The storage pool.
    pub pool: Name,
    /// UID of the cluster.
    pub cluster: ClusterId,
    /// The new backup.
    pub backup: ClusterBackup,
    /// The backups to remove once the new one is stored.
    pub obsolete: Vec<ClusterBackup>,
}
