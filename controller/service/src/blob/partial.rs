//! Uploads that can be continued. Each is a file `part-OWNER-UPLOAD` until all of it has arrived.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use super::BlobError;
use crate::mint;

pub(super) const PREFIX: &str = "part-";
/// Unfinished uploads that one caller has. With one more, the oldest is deleted.
const EACH_MAX: usize = 16;

/// Which part of which file a request has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The name that the caller has chosen for the upload.
    pub upload: String,
    /// Where the data of the request begin.
    pub offset: u64,
    /// Size of the whole file.
    pub size_bytes: u64,
}

/// The files that are being written.
#[derive(Clone, Debug, Default)]
pub(super) struct Open(Arc<Mutex<BTreeSet<PathBuf>>>);

/// The sole right to write a file, so that nobody changes it once it is hashed.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) path: PathBuf,
    open: Open,
}

impl Open {
    /// `owner` has only letters and digits.
    pub(super) fn claim(&self, dir: &Path, owner: &str, part: &Part) -> Result<Claim, BlobError> {
        let prefix = format!("{PREFIX}{owner}-");
        let path = dir.join(file_name(owner, part));
        if !self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(path.clone()) {
            return Err(BlobError::Busy);
        }
        let claim = Claim { path, open: self.clone() };
        let mut others = list(dir, &prefix)?;
        others.retain(|(_, path)| *path != claim.path);
        others.sort();
        others.iter().rev().skip(EACH_MAX - 1).for_each(|(_, path)| self.remove(path));
        Ok(claim)
    }

    /// Deletes the uploads with this prefix that nobody has continued for so long.
    pub(super) fn expire(&self, dir: &Path, prefix: &str, idle_max: Duration) -> Result<(), BlobError> {
        let is_idle = |written: &SystemTime| written.elapsed().is_ok_and(|idle| idle >= idle_max);
        list(dir, prefix)?
            .iter()
            .filter(|(written, _)| is_idle(written))
            .for_each(|(_, path)| self.remove(path));
        Ok(())
    }

    /// Deletes a file, unless it is being written.
    fn remove(&self, path: &Path) {
        let open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !open.contains(path)
            && let Err(error) = fs::remove_file(path)
        {
            tracing::debug!(path = %path.display(), %error, "cannot delete an unfinished upload");
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.open.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.path);
    }
}

pub(super) fn file_name(owner: &str, part: &Part) -> String {
    format!("{PREFIX}{owner}-{}", mint::sha256_hex(&format!("{} {}", part.size_bytes, part.upload)))
}

/// The files with this prefix, and when each was last written.
fn list(dir: &Path, prefix: &str) -> Result<Vec<(SystemTime, PathBuf)>, BlobError> {
    let entries = fs::read_dir(dir).map_err(BlobError::io("list", dir))?.flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    Ok(own.filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))).collect())
}
