//! Restores a disk with the help of an older version of it on this host. Only pieces that differ are fetched from the pool.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use dunlin_drivers::nbd::NbdDisk;
use dunlin_drivers::qemu::DiskFile;

use super::blocks::Place;
use super::piece::{Digest, PIECE_BYTES};
use super::{BackupError, Store, StoredDisk};

/// The older version. It is only read, and each piece of it has to match its digest in the backup.
#[derive(Debug)]
pub(crate) struct Like(Mutex<NbdDisk>);

impl Like {
    /// None: it cannot be read, so everything is fetched. Blocks.
    pub(crate) fn open(file: &DiskFile, sockets: &Path) -> Option<Self> {
        let served = file.serve_unlocked(sockets);
        served
            .inspect_err(|error| tracing::warn!(%error, "a restore cannot use the earlier disk"))
            .ok()
            .map(Mutex::new)
            .map(Self)
    }

    fn read(&self, number: u32, size_bytes: u64) -> Option<Vec<u8>> {
        let (offset, length) =
            (u64::from(number) * PIECE_BYTES, u32::try_from(Place::of(number, size_bytes).length).ok()?);
        let mut disk = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (offset + u64::from(length) <= disk.size_bytes()).then(|| disk.read(offset, length).ok()?)?
    }
}

impl Store {
    /// What a disk in a backup has on one of its pieces.
    pub(super) fn piece_like(
        &self,
        disk: &StoredDisk,
        piece @ (number, digest): &(u32, Digest),
        like: Option<&Like>,
    ) -> Result<Vec<u8>, BackupError> {
        match like
            .and_then(|like| like.read(*number, disk.size_bytes))
            .filter(|old| self.digest(old) == *digest)
        {
            Some(whole) => self.with_changes(disk, *number, whole),
            None => self.get_piece(disk, piece),
        }
    }
}
