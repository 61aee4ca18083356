//! Keeps this host from following controllers that were set back to a snapshot.
//!
//! Their state lacks the newer guests, and they would have them deleted. The leader refuses a host that has followed a higher revision than
//! its own; if it is of an older release, the host notices the lower revision itself. But that revision goes on rising, so the host then
//! requires one that only a restore reaches.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use dunlin_model::Revision;
use dunlin_storage::durable;

/// Name of the file in the data folder.
pub(crate) const FILE: &str = "required-revision";

/// More revisions than a cluster commits in a week at its highest rate, and a hundredth of those that a restore skips.
const MARGIN: u64 = 10_000_000_000;

/// The lowest revision whose orders this host follows, apart from that of its last desired set.
#[derive(Debug)]
pub(super) struct RequiredRevision {
    path: PathBuf,
    /// 0 if the host has never met controllers that were set back.
    stored: AtomicU64,
}

impl RequiredRevision {
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let read =
            std::fs::read_to_string(&path).and_then(|text| text.trim().parse().map_err(io::Error::other));
        let stored = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "could not read the required revision");
            }
            0
        });
        Self { path, stored: stored.into() }
    }

    /// What the host requires after it has followed that revision.
    pub(super) fn after(&self, followed: Revision) -> Revision {
        followed.max(Revision(self.stored.load(Ordering::Relaxed)))
    }

    /// May the host follow a desired set of this generation?
    pub(super) fn admits(&self, generation: Revision, followed: Revision) -> bool {
        // Controllers from before a restore never catch up, and those that were restored must not be locked out because of them.
        if generation < followed && !generation.is_restored_before(followed) {
            self.raise(followed);
        }
        generation >= self.after(followed)
    }

    /// Requires a restore from now on.
    pub(super) fn raise(&self, followed: Revision) {
        if self.after(followed) > followed {
            return;
        }
        let required = followed.0.saturating_add(MARGIN);
        self.stored.store(required, Ordering::Relaxed);
        if let Err(error) = durable::replace(&self.path, required.to_string().as_bytes()) {
            tracing::warn!(%error, path = %self.path.display(), "could not store the required revision");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESTORE: u64 = 1_000_000_000_000;

    #[test]
    fn after_an_older_set_only_a_restored_cluster_is_followed() {
        let folder = tempfile::tempdir().unwrap();
        let admits = |generation, followed| {
            RequiredRevision::load(folder.path()).admits(Revision(generation), Revision(followed))
        };
        assert!(admits(45, 45) && !admits(37, 45) && !admits(46, 45));
        assert!(admits(RESTORE, 45));
        assert!(!admits(50, RESTORE), "a controller from before the restore");
        assert!(admits(RESTORE + 1, RESTORE));
        assert!(!admits(RESTORE - 20_000, RESTORE + 1), "a newer backup is restored after an older one");
        assert!(!admits(RESTORE + 2, RESTORE + 1) && admits(2 * RESTORE, RESTORE + 1));
    }
}
