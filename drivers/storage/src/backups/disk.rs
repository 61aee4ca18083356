//! Stores a disk in pieces, and restores it from them.

use std::io;

use dunlin_model::Name;

use super::blocks::{Blocks, Place};
use super::partial::Put;
use super::piece::PIECE_BYTES;
use super::reading::{Data, Reading};
use super::thread::{at_once, meanwhile, try_at_once};
use super::{BackupError, EarlierDisk, Like, Store, StoredDisk};

/// Pieces that are stored at the same time: on a share, creating a file waits for the server. Together they have one batch of what was read.
const STORED_AT_ONCE: usize = 8;

/// The figures of a disk that was stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes {
    /// Data on the disk, bytes.
    pub data_bytes: u64,
    /// Data that was added to the pool, bytes.
    pub stored_bytes: u64,
    /// How much of the disk was read, bytes.
    pub read_bytes: u64,
}

impl Store {
    /// Stores the data of a disk, and reads only what has changed since `before`. `read` returns what some parts of the disk contain, given
    /// by offset and length. `go_on` gets the progress, bytes of how many, and may end the work: no more than that was added to the pool.
    pub fn store_disk(
        &self,
        (name, size_bytes): (&Name, u64),
        before: Option<&EarlierDisk>,
        read: impl FnMut(&[(u64, u32)]) -> io::Result<Vec<Data>>,
        mut go_on: impl FnMut(u64, u64) -> Result<(), BackupError>,
    ) -> Result<(StoredDisk, Sizes), BackupError> {
        let mut disk = StoredDisk::empty(name.clone(), size_bytes);
        let count = u32::try_from(size_bytes.div_ceil(PIECE_BYTES))
            .map_err(|_| BackupError::Disk(io::ErrorKind::FileTooLarge.into()))?;
        let length = |number: u32| Place::of(number, size_bytes).length;
        let whole = |number: u32| (number, Blocks::all(length(number)));
        let mut unread: Vec<(u32, Blocks)> = match before {
            Some(before) => self.take_over(before, (&mut disk, count), || go_on(0, size_bytes))?,
            None => (0..count).map(whole).collect(),
        };
        let (mut reading, mut stored_bytes) = (Reading::new(size_bytes, read, go_on), 0);
        while !unread.is_empty() {
            let (added_bytes, incomplete) = self.store_pieces(before, &mut disk, &unread, &mut reading)?;
            stored_bytes += added_bytes;
            unread = incomplete.into_iter().map(whole).collect();
        }
        disk.pieces.sort_unstable_by_key(|(number, _)| *number);
        stored_bytes += self.store_pages(&mut disk)?;
        let in_pages = disk.pages.values().map(|page| u64::from(page.data_bytes));
        let data_bytes = disk.pieces.iter().map(|(number, _)| length(*number) as u64).chain(in_pages).sum();
        Ok((disk, Sizes { data_bytes, stored_bytes, read_bytes: reading.read_bytes }))
    }

    /// Stores these blocks of a disk. Returns how many bytes that added to the pool, and which pieces have to be read whole.
    fn store_pieces(
        &self,
        before: Option<&EarlierDisk>,
        disk: &mut StoredDisk,
        mut unread: &[(u32, Blocks)],
        reading: &mut Reading<
            impl FnMut(&[(u64, u32)]) -> io::Result<Vec<Data>>,
            impl FnMut(u64, u64) -> Result<(), BackupError>,
        >,
    ) -> Result<(u64, Vec<u32>), BackupError> {
        reading.announce(unread);
        let (mut stored_bytes, mut incomplete) = (0, Vec::new());
        let before = before.map(|before| &before.disk);
        let (mut pieces, mut batch) = (reading.next(&mut unread)?, self.backend.batch());
        while !pieces.is_empty() {
            let store =
                || try_at_once(STORED_AT_ONCE, &pieces, |piece| self.put_read(piece, before, &*batch));
            let (stored, next) = meanwhile(store, || reading.next(&mut unread));
            for (stored, piece) in stored?.into_iter().zip(&pieces) {
                match stored {
                    Put::Empty => {}
                    Put::Stored { digest, partial, added_bytes } => {
                        disk.add(piece.number, digest, partial);
                        stored_bytes += added_bytes;
                    }
                    Put::Incomplete => incomplete.push(piece.number),
                }
            }
            // Also before a failure, so that the next attempt finds these pieces.
            if batch.is_full() || !next.as_ref().is_ok_and(|next| !next.is_empty()) {
                std::mem::replace(&mut batch, self.backend.batch()).settle()?;
            }
            pieces = next?;
        }
        Ok((stored_bytes, incomplete))
    }

    /// Writes a stored disk to an empty one. Each piece is checked first.
    pub(crate) fn restore_disk(
        &self,
        disk: &StoredDisk,
        like: Option<&Like>,
        mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
        mut go_on: impl FnMut(u64) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        assert!(disk.pages.is_empty(), "the map is loaded");
        let threads = self.backend.reads_at_once();
        for some in disk.pieces.chunks(threads) {
            let found = at_once(threads, some, |piece| self.piece_like(disk, piece, like));
            for (data, (number, _)) in found.into_iter().zip(some) {
                let offset = u64::from(*number) * PIECE_BYTES;
                go_on(offset)?;
                write(offset, &data?).map_err(BackupError::Disk)?;
            }
        }
        Ok(())
    }
}
