//! Reads what is to be stored of a disk, in batches that are large enough for the threads that store them.

use std::io;

use super::BackupError;
use super::blocks::{Blocks, Place};

/// Size of a batch, bytes: it is read while the last one is stored. 4 whole pieces; more would slow guests down.
const BATCH_BYTES: usize = 4 << 20;
/// Blocks that are read in one request, as many as a piece has: between two requests the speed is limited, and the backup can be cancelled.
const BLOCKS_AT_ONCE: u32 = 16;

/// What a part of a disk contains. None: only zeros.
pub(crate) type Data = Option<Vec<u8>>;

/// The blocks that were read of a piece.
#[derive(Debug)]
pub(super) struct ReadPiece {
    pub(super) number: u32,
    /// Length of the whole piece, bytes.
    pub(super) length: usize,
    pub(super) blocks: Blocks,
    /// The content of these blocks, joined.
    pub(super) data: Vec<u8>,
}

impl ReadPiece {
    pub(super) fn is_whole(&self) -> bool {
        self.blocks == Blocks::all(self.length)
    }
}

/// Reads a disk batch by batch.
pub(super) struct Reading<Read, GoOn> {
    size_bytes: u64,
    read: Read,
    go_on: GoOn,
    /// Size of the pieces that were read so far, and of all that have to be read.
    done_bytes: u64,
    whole_bytes: u64,
    /// Data that was read from the disk, bytes: less than that, if only some blocks of a piece have changed.
    pub(super) read_bytes: u64,
}

impl<Read, GoOn> Reading<Read, GoOn>
where
    Read: FnMut(&[(u64, u32)]) -> io::Result<Vec<Data>>,
    GoOn: FnMut(u64, u64) -> Result<(), BackupError>,
{
    pub(super) fn new(size_bytes: u64, read: Read, go_on: GoOn) -> Self {
        Self { size_bytes, read, go_on, done_bytes: 0, whole_bytes: 0, read_bytes: 0 }
    }

    /// Adds these pieces to those that have to be read.
    pub(super) fn announce(&mut self, unread: &[(u32, Blocks)]) {
        let lengths = unread.iter().map(|(number, _)| Place::of(*number, self.size_bytes).length as u64);
        self.whole_bytes += lengths.sum::<u64>();
    }

    /// Reads the next batch and takes it off the list. It is empty only if nothing is left to store.
    pub(super) fn next(&mut self, unread: &mut &[(u32, Blocks)]) -> Result<Vec<ReadPiece>, BackupError> {
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES && !unread.is_empty() {
            let mut blocks = 0;
            let fit = unread.iter().take_while(|(_, piece)| {
                blocks += piece.count();
                blocks <= BLOCKS_AT_ONCE
            });
            let (some, rest) = unread.split_at(fit.count());
            *unread = rest;
            for piece in self.read(some)? {
                bytes += piece.data.len();
                pieces.push(piece);
            }
        }
        Ok(pieces)
    }

    /// Reads these blocks. Whole pieces that have only zeros are left out.
    fn read(&mut self, some: &[(u32, Blocks)]) -> Result<Vec<ReadPiece>, BackupError> {
        let mut asked = Vec::new();
        for (number, blocks) in some.iter().copied() {
            (self.go_on)(self.done_bytes, self.whole_bytes)?;
            let place = Place::of(number, self.size_bytes);
            self.done_bytes += place.length as u64;
            let piece = ReadPiece { number, length: place.length, blocks, data: Vec::new() };
            asked.push((piece, blocks.on_disk(place)));
        }
        let parts: Vec<(u64, u32)> = asked.iter().flat_map(|(_, parts)| parts).copied().collect();
        self.read_bytes += parts.iter().map(|(_, length)| u64::from(*length)).sum::<u64>();
        let mut found = (self.read)(&parts).map_err(BackupError::Disk)?.into_iter();
        let mut pieces = Vec::new();
        for (piece, parts) in asked {
            let own: Vec<Data> = found.by_ref().take(parts.len()).collect();
            if !piece.is_whole() || own.iter().any(Option::is_some) {
                pieces.push(ReadPiece { data: join(own, &parts), ..piece });
            }
        }
        Ok(pieces)
    }
}

/// The content of these parts, joined.
fn join(found: Vec<Data>, parts: &[(u64, u32)]) -> Vec<u8> {
    let zeros = |length: u32| vec![0; length as usize];
    let whole =
        found.into_iter().zip(parts).map(|(data, (_, length))| data.unwrap_or_else(|| zeros(*length)));
    let joined = whole.reduce(|mut joined, next| {
        joined.extend(next);
        joined
    });
    joined.unwrap_or_default()
}
