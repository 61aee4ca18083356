//! Names a disk in a backup, from which a disk of a VM is made.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Disk, DiskSource, VmSpec};
use crate::{BackupId, Invalid, Name};

/// Hex digits that a restore adds to the name of a disk, if the VM may have a file of that name.
const SUFFIX_DIGITS: usize = 8;

/// Which disk of which backup. `BACKUP/DISK` on a command line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupDisk {
    /// Name of the backup.
    pub name: Name,
    /// Name of the disk in the backup.
    pub disk: Name,
    /// UID of the backup. The cluster sets it, so that a later backup of the same name is not taken for this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<BackupId>,
}

impl VmSpec {
    /// Gives disks that `stored` has from the same backups the uids that they have there. Documents and older clients leave them out.
    pub fn keep_backup_uids(&mut self, stored: &Self) {
        for disk in &mut self.disks {
            let had = stored.disks.iter().find(|had| had.name == disk.name).and_then(Disk::backup);
            if let (DiskSource::Backup(from), Some(had)) = (&mut disk.source, had)
                && (&from.name, &from.disk) == (&had.name, &had.disk)
                && (from.uid.is_none() || had.uid.is_none())
            {
                from.uid = had.uid;
            }
        }
    }

    /// Removes the uids of backups from the disks.
    pub fn clear_backup_uids(&mut self) {
        self.disks.iter_mut().for_each(Disk::clear_backup_uid);
    }
}

impl Disk {
    pub(crate) fn clear_backup_uid(&mut self) {
        if let DiskSource::Backup(from) = &mut self.source {
            from.uid = None;
        }
    }

    /// The name without the suffix that a restore has added.
    #[must_use]
    pub fn stem(&self) -> &str {
        let is_suffix = |tail: &str| crate::hex::is_bytes(tail, SUFFIX_DIGITS / 2);
        match self.name.as_str().rsplit_once('-') {
            Some((stem, tail)) if is_suffix(tail) => stem,
            _ => self.name.as_str(),
        }
    }
}

impl fmt::Display for BackupDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.name, self.disk)
    }
}

impl FromStr for BackupDisk {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let parts = text.split_once('/');
        let parsed = parts.and_then(|(name, disk)| {
            Some(Self { name: name.parse().ok()?, disk: disk.parse().ok()?, uid: None })
        });
        parsed.ok_or_else(|| {
            Invalid::new(
                "backup",
                format!("{text:?} is not a disk of a backup"),
                "BACKUP/DISK, as in web-1/vda",
            )
        })
    }
}
