//! Keeps this host from following controllers that were set back to a snapshot.
//!
//! Their state lacks the newer guests, and they would have them deleted. The leader refuses a host that has followed a higher revision than
//! its own. But its revision goes on rising, so the host then requires one that only a restore reaches.

use std::io;
use std::path::{Path, PathBuf};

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
    stored: Revision,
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
        Self { path, stored: Revision(stored) }
    }

    /// What the host requires after it has followed that revision.
    pub(super) fn after(&self, followed: Revision) -> Revision {
        self.stored.max(followed)
    }

    /// Requires a restore from now on.
    pub(super) fn raise(&mut self, followed: Revision) {
        if self.stored > followed {
            return;
        }
        self.stored = Revision(followed.0.saturating_add(MARGIN));
        if let Err(error) = durable::replace(&self.path, self.stored.to_string().as_bytes()) {
            tracing::warn!(%error, path = %self.path.display(), "could not store the required revision");
        }
    }
}
