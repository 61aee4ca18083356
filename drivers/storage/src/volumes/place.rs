//! Chooses the path to which a disk is written first, and gives the complete disk its name.
//!
//! In a storage pool another host may be making the same disk: a host without a session continues for a while, and one host may not see yet
//! what another has made (nfs(5), "Directory entry caching"). On any storage an earlier try may continue that nobody waits for any more: a
//! program that outlived its agent, or a thread whose image did not answer. So each try writes a file of its own, and in a pool the first
//! complete one is the disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use crate::disks::targets;
use crate::durable;

/// Makes the folder of a disk, and returns the path to write the disk to. Removes half-made files of the same disk: an earlier try that
/// still writes to one cannot give it the name any more.
pub(super) fn begin(disk: &Path) -> io::Result<PathBuf> {
    let folder = disk.parent().unwrap_or(disk);
    fs::create_dir_all(folder)?;
    let begins = format!("{}.", disk.file_name().unwrap_or_default().to_string_lossy());
    for entry in fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()? {
        let is_its = entry.file_name().to_string_lossy().starts_with(&begins);
        if is_its && durable::is_half_made(&entry.path()) {
            durable::remove(&entry.path())?;
        }
    }
    Ok(durable::half_made(&folder.join(format!("{begins}{}", Uuid::new_v4()))))
}

/// Gives a complete disk its name, durably.
pub(super) fn settle(beside: &Path, disk: &Path, is_pooled: bool) -> io::Result<()> {
    if is_pooled { targets::publish(beside, disk) } else { durable::settle(beside, disk) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If two hosts make the same disk, a try that was replaced cannot finish, and a later one does not overwrite the disk, to which a
    /// guest may have written.
    #[test]
    fn two_hosts_make_one_disk() {
        let folder = tempfile::tempdir().unwrap();
        let disk = folder.path().join("volumes/1/vda.qcow2");
        let begun = |content: &str| {
            let beside = begin(&disk).unwrap();
            fs::write(&beside, content).unwrap();
            beside
        };
        let (late, first) = (begun("late"), begun("first"));
        assert_eq!(settle(&late, &disk, true).unwrap_err().kind(), io::ErrorKind::NotFound);
        settle(&first, &disk, true).unwrap();
        settle(&begun("again"), &disk, true).unwrap();
        assert_eq!(fs::read_to_string(&disk).unwrap(), "first");
        assert_eq!(fs::read_dir(disk.parent().unwrap()).unwrap().count(), 1);
    }
}
