//! What a [`Store`](super::Store) needs of its storage: a directory or an S3 bucket. A backend sees only names and opaque bytes. All calls
//! block.

use std::collections::HashSet;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_model::BackupId;

use super::piece::Digest;
use super::{BackupError, Progress, Reclaimed};

/// Turns the stored bytes of a piece into its content. None: they are damaged.
pub(super) type Decode<'a> = &'a dyn Fn(Vec<u8>) -> Option<Vec<u8>>;

/// Reads all manifests, and returns the [short](super::piece::short) digests of their pieces, sorted.
pub(super) type Needed<'a> = &'a dyn Fn() -> Result<Vec<u64>, BackupError>;

/// The storage of a pool's backups.
pub(super) trait Backend: Manifests + Pieces + Collector + Debug + Send + Sync {
    /// Refuses storage without the marker of a pool, such as the path of a share that is not mounted: everything seems to be missing there.
    fn refuse_unmarked(&self) -> Result<(), BackupError>;

    fn is_read_only(&self) -> bool {
        false
    }

    /// Gets the storage ready for writing.
    fn prepare(&self) -> Result<(), BackupError> {
        Ok(())
    }

    /// Refuses storage that is known to have no room.
    fn refuse_full(&self) -> Result<(), BackupError> {
        Ok(())
    }

    /// The present time by the clock of the storage.
    fn now(&self) -> Result<SystemTime, BackupError>;

    /// Writes a file at this path below the pool's root, atomically and durably.
    fn write_file(&self, path: &str, bytes: Vec<u8>) -> Result<(), BackupError>;

    /// Reads such a file. None: there is none.
    fn read_file(&self, path: &str) -> Result<Option<Vec<u8>>, BackupError>;

    /// The names of the files in such a folder.
    fn list_files(&self, folder: &str) -> Result<Vec<String>, BackupError>;

    /// Removes such a file. It may be missing.
    fn remove_file(&self, path: &str) -> Result<(), BackupError>;

    /// When the damage flag was last set. None: it is clear.
    fn damage_flag(&self) -> Option<SystemTime>;

    fn set_damage_flag(&self, is_set: bool) -> Result<(), BackupError>;
}

/// One manifest for each complete backup.
pub(super) trait Manifests {
    /// Its path or URL.
    fn manifest(&self, backup: BackupId) -> PathBuf;

    /// The backups that have one, sorted.
    fn backups(&self) -> Result<Vec<BackupId>, BackupError>;

    /// Is it certain that there is none?
    fn is_deleted(&self, backup: BackupId) -> bool;

    fn read_manifest(&self, backup: BackupId) -> Result<Option<Vec<u8>>, BackupError>;

    /// Writes it atomically and durably.
    fn write_manifest(&self, backup: BackupId, bytes: &[u8]) -> Result<(), BackupError>;

    /// Removes it, and the backup's lease. Either may be missing.
    fn remove(&self, backup: BackupId) -> Result<(), BackupError>;

    /// Notes that a check has missed pieces of the backup, so that no later one trusts its manifest.
    fn mark_incomplete(&self, backup: BackupId) -> Result<(), BackupError>;

    /// Does its manifest, which was read under the lease of a new backup, prove that its pieces stay for as long as that needs them?
    fn vouches_for(&self, backup: BackupId) -> bool;
}

/// Whether a new backup can refer to a piece without storing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Kept,
    /// It is there, but about to be collected.
    Doomed,
    Missing,
}

/// The pieces that backups share.
pub(super) trait Pieces {
    /// Its path or URL.
    fn piece(&self, digest: &Digest) -> PathBuf;

    /// Keeps a piece for the running backup, if it is there.
    fn keep(&self, digest: &Digest) -> Result<Presence, BackupError>;

    /// The same for a piece of a manifest that was read under the backup's lease.
    fn renew(&self, digest: &Digest) -> Result<Presence, BackupError> {
        self.keep(digest)
    }

    /// When a backup last stored or kept it, if the storage records that.
    fn kept_at(&self, _: &Digest) -> Option<SystemTime> {
        None
    }

    fn batch(&self) -> Box<dyn Batch + '_>;

    /// Makes sure that the pieces of a backup outlast its publication.
    fn secure(&self, digests: &mut dyn Iterator<Item = &Digest>) -> Result<(), BackupError>;

    /// How many pieces to read at the same time.
    fn reads_at_once(&self) -> usize;

    fn read_piece(&self, digest: &Digest, decode: Decode<'_>) -> Result<Vec<u8>, BackupError>;

    /// Takes a piece out of use that was `found` damaged, so that the next backup with the same data stores it anew. Returns whether it
    /// is still damaged: another host may have done both since.
    fn set_aside(&self, digest: &Digest, found: &Path, decode: Decode<'_>) -> Result<bool, BackupError>;

    /// The short digests of all pieces.
    fn list_pieces(&self, progress: &Progress) -> Result<HashSet<u64>, BackupError>;
}

/// New pieces on their way to the storage. Dropping it abandons them.
pub(super) trait Batch: Sync {
    fn has(&self, digest: &Digest) -> bool;

    /// Returns how many bytes the piece adds to the pool.
    fn add(&self, digest: &Digest, bytes: Vec<u8>) -> Result<u64, BackupError>;

    /// Is it time to settle it?
    fn is_full(&self) -> bool;

    /// Waits until all its pieces are stored.
    fn settle(self: Box<Self>) -> Result<(), BackupError>;
}

/// Garbage collection, while other hosts make backups.
pub(super) trait Collector {
    fn take_lease(&self, backup: BackupId) -> Result<(), BackupError>;

    fn end_lease(&self, backup: BackupId);

    /// Removes old unneeded pieces, if that is due. Returns how many bytes it freed.
    fn collect(&self, needed: Needed<'_>, progress: &Progress) -> Result<u64, BackupError>;

    /// Removes unneeded pieces of any age now.
    fn reclaim(&self, needed: Needed<'_>, progress: &Progress) -> Result<Reclaimed, BackupError>;
}
