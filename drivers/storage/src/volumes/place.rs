//! Chooses the path to which a disk is written first.
//!
//! In a storage pool another host may be making the same disk: a host without a session continues for a while, and one host may not see yet
//! what another has made (nfs(5), "Directory entry caching"). On any storage an earlier try may continue that nobody waits for any more: a
//! program that outlived its agent, or a thread whose image did not answer. So each try writes a file of its own, and the first
//! complete one is the disk.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use uuid::Uuid;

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
