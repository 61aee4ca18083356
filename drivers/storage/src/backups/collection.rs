//! Removes the pieces that no backup needs. Each backend has its own protocol to make that safe while backups run.

use std::collections::HashSet;
use std::fmt;
use std::time::{Duration, SystemTime};

use dunlin_model::BackupId;

use super::{BackupError, Manifest, Progress, Store, StoredDisk, piece};

/// Interval at which a pool is cleaned up, whichever hosts do it: what is not needed may stay for a day.
pub(super) const COLLECT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The result of freeing space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    pub freed_bytes: u64,
    /// Pieces that no complete backup names, but that one which is being made may need, bytes.
    pub(crate) leased_bytes: u64,
}

impl fmt::Display for Reclaimed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB were freed", self.freed_bytes >> 20)?;
        match self.leased_bytes >> 20 {
            0 => Ok(()),
            mib => write!(f, "; {mib} MiB are retained for backups in progress"),
        }
    }
}

impl Store {
    /// Keeps all pieces in the pool that this backup stores or finds from now on.
    pub fn take_lease(&self, backup: BackupId) -> Result<(), BackupError> {
        self.backend.take_lease(backup)
    }

    /// Gives the lease up. If that fails, it ends when the backup is deleted, or after two days.
    pub fn end_lease(&self, backup: BackupId) {
        self.backend.end_lease(backup);
    }

    /// Cleans the pool up, if no host has for a day. Returns how many bytes that freed.
    pub fn collect(&self, progress: &Progress) -> Result<u64, BackupError> {
        self.backend.collect(&|| self.needed(), progress)
    }

    /// Removes all pieces that no backup needs.
    pub fn reclaim(&self, progress: &Progress) -> Result<Reclaimed, BackupError> {
        self.backend.refuse_unmarked()?;
        self.backend.reclaim(&|| self.needed(), progress)
    }

    /// All pieces that backups need, sorted. Fails if any backup cannot be read: it may need any piece.
    pub(super) fn needed(&self) -> Result<Vec<u64>, BackupError> {
        let (mut needed, mut seen) = (NeededPieces::default(), HashSet::new());
        // A backup that inherits pieces may replace another during the search. So the list is read until it shows nothing new.
        loop {
            let mut backups = self.backend.backups()?;
            backups.retain(|backup| seen.insert(*backup));
            for backup in &backups {
                self.read(*backup)?.iter().try_for_each(|manifest| needed.add(self, manifest))?;
            }
            if backups.is_empty() {
                break;
            }
        }
        for (hold, backup) in self.holds()? {
            self.held(hold, backup)?.iter().try_for_each(|manifest| needed.add(self, manifest))?;
        }
        let mut needed = needed.pieces;
        // Storage that went away meanwhile seems to have no backups.
        self.backend.refuse_unmarked()?;
        needed.sort_unstable();
        needed.dedup();
        Ok(needed)
    }
}

#[derive(Default)]
struct NeededPieces {
    pieces: Vec<u64>,
    /// The length of `pieces` when it last had no duplicates.
    distinct: usize,
    /// The pages whose entries are among them.
    pages: HashSet<u64>,
}

impl NeededPieces {
    fn add(&mut self, store: &Store, manifest: &Manifest) -> Result<(), BackupError> {
        self.pieces.extend(manifest.digests().map(piece::short));
        for disk in &manifest.disks {
            let mut new = StoredDisk::empty(disk.name.clone(), disk.size_bytes);
            new.pages
                .extend(disk.pages.iter().filter(|(_, page)| self.pages.insert(piece::short(&page.digest))));
            store.load_map(&mut new)?;
            self.pieces.extend(new.digests().map(piece::short));
        }
        // Backups of one VM share most pieces: so this grows with the data in the pool, and not with the number of backups.
        if self.pieces.len() > 2 * self.distinct {
            self.pieces.sort_unstable();
            self.pieces.dedup();
            self.distinct = self.pieces.len();
        }
        Ok(())
    }
}

pub(super) fn is_past(now: SystemTime, time: SystemTime, limit: Duration) -> bool {
    now.duration_since(time).is_ok_and(|age| age > limit)
}
