//! The backups of another cluster. Every method of a [`Backend`] that writes ends here, so the owner of the storage notices nothing.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use dunlin_model::BackupId;

use super::backend::{Backend, Batch, Collector, Decode, Manifests, Needed, Pieces, Presence};
use super::piece::Digest;
use super::{BackupError, Progress, Reclaimed};

#[derive(Debug)]
pub(super) struct ReadOnly(pub(super) Arc<dyn Backend>);

impl Backend for ReadOnly {
    fn refuse_unmarked(&self) -> Result<(), BackupError> {
        self.0.refuse_unmarked()
    }

    fn is_read_only(&self) -> bool {
        true
    }

    /// A directory tells its time by a new file.
    fn now(&self) -> Result<SystemTime, BackupError> {
        Err(BackupError::ReadOnly)
    }

    fn write_file(&self, _: &str, _: Vec<u8>) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }

    fn read_file(&self, path: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.0.read_file(path)
    }

    fn list_files(&self, folder: &str) -> Result<Vec<String>, BackupError> {
        self.0.list_files(folder)
    }

    fn remove_file(&self, _: &str) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }

    /// The flag is the owner's business.
    fn damage_flag(&self) -> Option<SystemTime> {
        None
    }

    fn set_damage_flag(&self, _: bool) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }
}

impl Manifests for ReadOnly {
    fn manifest(&self, backup: BackupId) -> PathBuf {
        self.0.manifest(backup)
    }

    fn backups(&self) -> Result<Vec<BackupId>, BackupError> {
        self.0.backups()
    }

    fn is_deleted(&self, backup: BackupId) -> bool {
        self.0.is_deleted(backup)
    }

    fn read_manifest(&self, backup: BackupId) -> Result<Option<Vec<u8>>, BackupError> {
        self.0.read_manifest(backup)
    }

    fn write_manifest(&self, _: BackupId, _: &[u8]) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }

    /// That is left to the owner.
    fn mark_incomplete(&self, _: BackupId) -> Result<(), BackupError> {
        Ok(())
    }

    fn vouches_for(&self, _: BackupId) -> bool {
        false
    }

    fn remove(&self, _: BackupId) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }
}

impl Pieces for ReadOnly {
    fn piece(&self, digest: &Digest) -> PathBuf {
        self.0.piece(digest)
    }

    fn keep(&self, _: &Digest) -> Result<Presence, BackupError> {
        Err(BackupError::ReadOnly)
    }

    fn batch(&self) -> Box<dyn Batch + '_> {
        Box::new(Refused)
    }

    fn secure(&self, _: &mut dyn Iterator<Item = &Digest>) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }

    fn reads_at_once(&self) -> usize {
        self.0.reads_at_once()
    }

    fn read_piece(&self, digest: &Digest, decode: Decode<'_>) -> Result<Vec<u8>, BackupError> {
        self.0.read_piece(digest, decode)
    }

    /// The piece stays, and so does its damage.
    fn set_aside(&self, _: &Digest, _: &Path, _: Decode<'_>) -> Result<bool, BackupError> {
        Ok(true)
    }

    fn list_pieces(&self, progress: &Progress) -> Result<HashSet<u64>, BackupError> {
        self.0.list_pieces(progress)
    }
}

impl Collector for ReadOnly {
    fn take_lease(&self, _: BackupId) -> Result<(), BackupError> {
        Err(BackupError::ReadOnly)
    }

    fn end_lease(&self, _: BackupId) {}

    /// It is never due.
    fn collect(&self, _: Needed<'_>, _: &Progress) -> Result<u64, BackupError> {
        Ok(0)
    }

    fn reclaim(&self, _: Needed<'_>, _: &Progress) -> Result<Reclaimed, BackupError> {
        Err(BackupError::ReadOnly)
    }
}

/// A batch that takes no piece.
struct Refused;

impl Batch for Refused {
    fn has(&self, _: &Digest) -> bool {
        false
    }

    fn add(&self, _: &Digest, _: Vec<u8>) -> Result<u64, BackupError> {
        Err(BackupError::ReadOnly)
    }

    fn is_full(&self) -> bool {
        false
    }

    fn settle(self: Box<Self>) -> Result<(), BackupError> {
        Ok(())
    }
}
