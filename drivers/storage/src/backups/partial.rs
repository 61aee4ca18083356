//! Partial pieces: the blocks that have changed on a piece of a disk since that was stored as a whole.
//!
//! In the pool a partial piece is a piece like any other: these blocks, joined, in a file that is named by their SHA-256. The backup's own
//! file says which blocks they are, and of which piece. That is always a whole one, so nothing is ever put together from more than two
//! files. If more blocks change, they are stored anew together with those that had changed before. These are taken from the pool, because
//! reading the disk would slow the guest down. Once more than half of the piece has changed, it is stored as a whole.

use std::borrow::Cow;

use super::backend::Batch;
use super::blocks::Blocks;
use super::piece::Digest;
use super::reading::ReadPiece;
use super::{BackupError, Store, StoredDisk};
use crate::zeros::are_zeros;

/// The blocks that have changed on a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Partial {
    pub(super) blocks: Blocks,
    /// SHA-256 of their content.
    pub(super) digest: Digest,
}

/// What became of a piece that was read.
#[derive(Debug)]
pub(super) enum Put {
    /// It has only zeros.
    Empty,
    /// It is in the pool, to which that has added `added_bytes`.
    Stored { digest: Digest, partial: Option<Partial>, added_bytes: u64 },
    /// Not all of it was read, and the pool does not have the rest any more.
    Incomplete,
}

/// A piece as it is to be stored.
struct Merged<'a> {
    content: Cow<'a, [u8]>,
    /// The whole piece on which `content` builds, and which blocks that has. None: it is a whole piece itself.
    on: Option<(Digest, Blocks)>,
}

impl Store {
    /// Stores a piece of which some blocks were read. An earlier backup may have the rest.
    pub(super) fn put_read(
        &self,
        read: &ReadPiece,
        before: Option<&StoredDisk>,
        batch: &dyn Batch,
    ) -> Result<Put, BackupError> {
        if read.is_whole() {
            return self.put_whole(&read.data, batch);
        }
        // If the files in the pool cannot be used, the data is still on the disk.
        let merged = before.and_then(|before| self.merge(read, before));
        let Some(Merged { content, on }) = merged else { return Ok(Put::Incomplete) };
        let Some((digest, blocks)) = on else { return self.put_whole(&content, batch) };
        let (changed, added_bytes) = self.put_in(&content, batch)?;
        Ok(Put::Stored { digest, partial: Some(Partial { blocks, digest: changed }), added_bytes })
    }

    fn put_whole(&self, piece: &[u8], batch: &dyn Batch) -> Result<Put, BackupError> {
        if are_zeros(piece) {
            return Ok(Put::Empty);
        }
        let (digest, added_bytes) = self.put_in(piece, batch)?;
        Ok(Put::Stored { digest, partial: None, added_bytes })
    }

    /// Adds the rest from an earlier backup to the blocks that were read. None: that cannot be used.
    fn merge<'a>(&self, read: &'a ReadPiece, before: &StoredDisk) -> Option<Merged<'a>> {
        let (whole, earlier) = (before.piece(read.number), before.partial.get(&read.number));
        let changed = earlier.map_or(read.blocks, |earlier| read.blocks.with(earlier.blocks));
        let is_small = 2 * changed.count() <= Blocks::all(read.length).count();
        let on = whole.filter(|_| is_small);
        if let Some(whole) = on.filter(|_| changed == read.blocks) {
            return Some(Merged { content: Cow::Borrowed(&read.data), on: Some((*whole, changed)) });
        }
        let mut piece = match whole {
            Some(whole) if !is_small => self.fetch(whole).ok()?,
            // It was empty, or what has not changed is not needed.
            _ => vec![0; read.length],
        };
        if let Some(earlier) = earlier.filter(|earlier| !read.blocks.have(earlier.blocks)) {
            earlier.blocks.put_into(&mut piece, &self.fetch(&earlier.digest).ok()?)?;
        }
        read.blocks.put_into(&mut piece, &read.data)?;
        Some(match on {
            Some(whole) => Merged { content: changed.take_from(&piece).into(), on: Some((*whole, changed)) },
            None => Merged { content: piece.into(), on: None },
        })
    }

    /// What a disk in a backup has on one of its pieces. Fails if that is not what was stored.
    pub(super) fn get_piece(
        &self,
        disk: &StoredDisk,
        (number, digest): &(u32, Digest),
    ) -> Result<Vec<u8>, BackupError> {
        self.with_changes(disk, *number, self.fetch(digest)?)
    }

    /// A whole piece with the blocks that have changed on it.
    pub(super) fn with_changes(
        &self,
        disk: &StoredDisk,
        number: u32,
        mut piece: Vec<u8>,
    ) -> Result<Vec<u8>, BackupError> {
        if let Some(partial) = disk.partial.get(&number) {
            let misfit = || BackupError::Damaged {
                path: self.backend.piece(&partial.digest),
                why: "it does not have the blocks that the backup lists".to_owned(),
            };
            partial.blocks.put_into(&mut piece, &self.fetch(&partial.digest)?).ok_or_else(misfit)?;
        }
        Ok(piece)
    }
}
