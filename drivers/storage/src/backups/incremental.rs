//! Incremental backups: takes over what a disk still has of an earlier backup in the same pool, so that only the rest is read.
//!
//! From the snapshot of each backup on, a disk notes where it is written to, in a log with the name of that backup. What is not in the log
//! is still as in that backup. Such pieces are taken over without being read: each is renewed, and so is the whole piece on
//! which a partial one builds. If a piece is not in the pool any more, the disk is read.

use dunlin_drivers::nbd::Changes;
use dunlin_model::desired::BackupPlace;
use dunlin_model::{BackupId, Name};

use super::blocks::{Blocks, Place};
use super::manifest::Inherited;
use super::pages::PAGE_PIECES;
use super::piece::{Digest, PIECE_BYTES};
use super::thread::try_at_once;
use super::{BackupError, Store, StoredDisk};

/// Pieces that are renewed at the same time: each waits for the storage, and needs neither the host's CPU nor its disks.
const RENEWED_AT_ONCE: usize = 16;
/// Pieces that a thread renews in one go: some tenths of a second, after which the backup can be cancelled.
const RENEWED_BATCH: usize = 256;

/// A disk in an earlier backup, and where it was written to since.
#[derive(Debug)]
pub struct EarlierDisk {
    pub backup: BackupId,
    pub disk: StoredDisk,
    pub changes: Changes,
}

/// The name of the log that disks begin with the snapshot of a backup.
pub fn log_of(backup: &BackupPlace) -> String {
    format!("{}/{}", backup.pool, backup.uid)
}

/// The backup in this pool with whose snapshot a log began.
pub fn backup_of(log: &str, pool: &Name) -> Option<BackupId> {
    log.strip_prefix(pool.as_str())?.strip_prefix('/')?.parse().ok()
}

impl EarlierDisk {
    /// The blocks of a piece that have changed since the earlier backup. The disk has `size_bytes` bytes now.
    fn changed(&self, number: u32, size_bytes: u64) -> Blocks {
        let place = Place::of(number, size_bytes);
        // If the disk has grown, the last piece was shorter then.
        if place != Place::of(number, self.disk.size_bytes) {
            return Blocks::all(place.length);
        }
        Blocks::changed(place, &self.changes)
    }
}

impl Store {
    /// A disk of an earlier backup, with as much of its map as a disk of `size_bytes` needs of it. If that is not all, the rest is inherited.
    pub fn earlier_disk(&self, mut before: EarlierDisk, size_bytes: u64) -> Result<EarlierDisk, BackupError> {
        let inherits = self.may_inherit(&before, size_bytes)?;
        let span = |page: u32| u64::from(page) * u64::from(PAGE_PIECES) * PIECE_BYTES;
        self.load_pages(&mut before.disk, |page| {
            !inherits || before.changes.touch(&(span(page)..span(page.saturating_add(1))))
        })?;
        let pieces = || before.disk.entry_digests().copied().collect();
        before.disk.inherited = inherits.then(|| Inherited { from: before.backup, pieces: pieces() });
        Ok(before)
    }

    /// Takes over into `disk`, which has `count` pieces, what it still has of an earlier backup. Returns which blocks of which pieces have
    /// to be read. `go_on` may end the work.
    pub(super) fn take_over(
        &self,
        before: &EarlierDisk,
        (disk, count): (&mut StoredDisk, u32),
        mut go_on: impl FnMut() -> Result<(), BackupError>,
    ) -> Result<Vec<(u32, Blocks)>, BackupError> {
        let (size_bytes, earlier) = (disk.size_bytes, &before.disk);
        if earlier.inherited.is_none() && !earlier.pages.is_empty() {
            return Err(BackupError::Missing("the map of the earlier backup is not loaded".to_owned()));
        }
        (disk.pages, disk.renewed_s, disk.inherited) =
            (earlier.pages.clone(), earlier.renewed_s, earlier.inherited.clone());
        let on_disk = earlier.pieces.partition_point(|(number, _)| *number < count);
        let mut unread: Vec<(u32, Blocks)> = Vec::new();
        for some in earlier.pieces[..on_disk].chunks(RENEWED_AT_ONCE * RENEWED_BATCH) {
            go_on()?;
            let renewed =
                try_at_once(RENEWED_AT_ONCE, some, |piece| self.renew_piece(before, piece, size_bytes))?;
            for (blocks, (number, digest)) in renewed.into_iter().zip(some) {
                if blocks.is_empty() {
                    disk.add(*number, *digest, earlier.partial.get(number).copied());
                } else {
                    unread.push((*number, blocks));
                }
            }
        }
        // Pieces that the earlier backup does not name were empty. They have to be read where the disk was written to since.
        let changed = (0..count).map(|number| (number, before.changed(number, size_bytes)));
        let was_empty = |number: u32| earlier.piece(number).is_none();
        unread.extend(changed.filter(|(number, blocks)| !blocks.is_empty() && was_empty(*number)));
        unread.sort_unstable_by_key(|(number, _)| *number);
        Ok(unread)
    }

    /// Renews what is still needed of a piece. Returns which of its blocks have to be read.
    fn renew_piece(
        &self,
        before: &EarlierDisk,
        (number, digest): &(u32, Digest),
        size_bytes: u64,
    ) -> Result<Blocks, BackupError> {
        let all = Blocks::all(Place::of(*number, size_bytes).length);
        let changed = before.changed(*number, size_bytes);
        if before.disk.inherited.is_some() {
            return Ok(changed);
        }
        if changed == all || !self.renew(digest)? {
            return Ok(all);
        }
        match before.disk.partial.get(number) {
            Some(partial) if changed.is_empty() && !self.renew(&partial.digest)? => Ok(partial.blocks),
            _ => Ok(changed),
        }
    }
}
