//! Reads any part of the disks in a backup, without restoring them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::like::Like;
use super::piece::PIECE_BYTES;
use super::thread::at_once;
use super::{BackupError, Store, StoredDisk};

/// Pieces that are cached, of 1 MiB each: file systems read a few KiB at a time, and keep coming back to their metadata.
const CACHED_MAX: usize = 64;
/// Pieces that are fetched together once a disk is read in sequence. Each may be a round trip to another site.
const READ_AHEAD: u32 = 8;

/// The index of a disk, and the number of a piece on it.
type Key = (usize, u32);
/// The most recently used piece is the last.
type Cache = VecDeque<(Key, Arc<Vec<u8>>)>;

/// The disks of one backup.
#[derive(Debug)]
pub(crate) struct RandomAccess {
    pub(super) store: Store,
    pub(crate) disks: Vec<StoredDisk>,
    cache: Mutex<Cache>,
    /// An older version of the first disk.
    like: Option<Like>,
    /// Pieces that the pool has lost are read as zeros.
    skips_damage: bool,
}

impl RandomAccess {
    pub(crate) fn new(store: Store, disks: Vec<StoredDisk>) -> Self {
        Self { store, disks, cache: Mutex::default(), like: None, skips_damage: false }
    }

    pub(super) fn with_like(self, like: Option<Like>) -> Self {
        Self { like, ..self }
    }

    pub(super) fn skipping_damage(self, skips_damage: bool) -> Self {
        Self { skips_damage, ..self }
    }

    /// Reads from the disk with this index. Every piece is verified. Blocks.
    pub(crate) fn read(&self, disk: usize, offset: u64, length: u32) -> Result<Vec<u8>, BackupError> {
        let (mut data, end) = (Vec::with_capacity(length as usize), offset + u64::from(length));
        for number in offset / PIECE_BYTES..end.div_ceil(PIECE_BYTES) {
            let [from, to] = [offset, end].map(|at| {
                usize::try_from(at.saturating_sub(number * PIECE_BYTES).min(PIECE_BYTES))
                    .expect("a piece is small")
            });
            let piece =
                u32::try_from(number).map_or(Ok(Arc::default()), |number| self.piece((disk, number)))?;
            let filled = data.len() + to - from;
            data.extend_from_slice(piece.get(from..to.min(piece.len())).unwrap_or_default());
            data.resize(filled, 0);
        }
        Ok(data)
    }

    fn piece(&self, key @ (disk, number): Key) -> Result<Arc<Vec<u8>>, BackupError> {
        if let Some(piece) = self.cached(key) {
            return Ok(piece);
        }
        let is_sequential = number > 0 && self.cached((disk, number - 1)).is_some();
        let ahead = if is_sequential { READ_AHEAD } else { 1 };
        let numbers: Vec<u32> = (number..=number.saturating_add(ahead - 1)).collect();
        // Damage further on fails only the read that needs that piece.
        at_once(numbers.len(), &numbers, |number| self.fetch((disk, *number))).swap_remove(0)
    }

    /// A piece from the pool. One that has only zeros is empty.
    fn fetch(&self, key @ (disk, number): Key) -> Result<Arc<Vec<u8>>, BackupError> {
        let disk = &self.disks[disk];
        let Some(digest) = disk.piece(number) else { return Ok(Arc::default()) };
        let read = || self.store.piece_like(disk, &(number, *digest), self.like.as_ref());
        let piece = Arc::new(match read() {
            Err(error)
                if self.skips_damage
                    && self.is_lost(&error)
                    && read().is_err_and(|again| self.is_lost(&again)) =>
            {
                tracing::warn!(disk = %disk.name, offset_mib = number, %error, "a chunk of a backup is read as zeros");
                Vec::new()
            }
            piece => piece?,
        });
        let mut cache = self.cache();
        if cache.len() == CACHED_MAX {
            cache.pop_front();
        }
        cache.push_back((key, Arc::clone(&piece)));
        Ok(piece)
    }

    /// In a share that is not mounted everything is missing. So the pool must be there, also before a second attempt.
    fn is_lost(&self, error: &BackupError) -> bool {
        matches!(error, BackupError::Gone { .. } | BackupError::Damaged { .. })
            && self.store.backend.refuse_unmarked().is_ok()
    }

    fn cached(&self, key: Key) -> Option<Arc<Vec<u8>>> {
        let mut cache = self.cache();
        let position = cache.iter().rposition(|(cached, _)| *cached == key)?;
        let (_, piece) = cache.remove(position)?;
        cache.push_back((key, Arc::clone(&piece)));
        Some(piece)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
