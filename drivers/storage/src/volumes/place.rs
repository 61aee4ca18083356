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

/// A new try to write a disk.
pub(super) struct Draft {
    path: PathBuf,
    /// The half-made files that the disk had when this try began.
    earlier: Vec<PathBuf>,
}

impl Draft {
    /// Makes the folder of a disk. Removes nothing: on slow storage this may still run when its caller has given up and tried again.
    pub(super) fn begin(disk: &Path) -> io::Result<Self> {
        let folder = disk.parent().unwrap_or(disk);
        fs::create_dir_all(folder)?;
        let begins = format!("{}.", disk.file_name().unwrap_or_default().to_string_lossy());
        let entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
        let its = entries.iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(&begins));
        let earlier = its.map(fs::DirEntry::path).filter(|path| durable::is_half_made(path)).collect();
        Ok(Self { path: durable::half_made(&folder.join(format!("{begins}{}", Uuid::new_v4()))), earlier })
    }

    /// Removes the files of earlier tries, which then cannot become the disk. Returns the path to write to.
    pub(super) async fn supersede(self) -> io::Result<PathBuf> {
        for file in self.earlier {
            durable::in_time(move || durable::remove(&file)).await?;
        }
        Ok(self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_try_that_was_given_up_leaves_the_file_of_the_next_alone() {
        let folder = tempfile::tempdir().unwrap();
        let begin = || Draft::begin(&folder.path().join("vda.raw")).unwrap();
        let slow = begin();
        let next = begin().supersede().await.unwrap();
        fs::write(&next, "").unwrap();
        drop(begin());
        slow.supersede().await.unwrap();
        assert!(next.exists());
        begin().supersede().await.unwrap();
        assert!(!next.exists());
    }
}
