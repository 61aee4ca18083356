//! Stores a small document that belongs to a backup, such as UEFI variables. It is stored in pieces like the disks, so it is checked and
//! kept like them.

use dunlin_model::Name;

use super::piece::PIECE_BYTES;
use super::{BackupError, Store, StoredDisk};

/// Most pieces that are read of a document, 1 MiB each: UEFI variables have half a MiB, and a TPM has some KiB. A file in the pool may name
/// any number of pieces.
const PIECES_MAX: usize = 16;

impl Store {
    /// Stores a document. Returns also how many bytes that added to the pool.
    pub fn store_document(&self, name: Name, content: &[u8]) -> Result<(StoredDisk, u64), BackupError> {
        let (mut stored, mut stored_bytes) = (StoredDisk::empty(name, content.len() as u64), 0);
        let length = usize::try_from(PIECE_BYTES).unwrap_or(usize::MAX);
        for (number, piece) in (0_u32..).zip(content.chunks(length)) {
            let (digest, added) = self.put(piece)?;
            stored.pieces.push((number, digest));
            stored_bytes += added;
        }
        Ok((stored, stored_bytes))
    }

    /// Reads a document. Each piece is checked.
    pub(crate) fn read_document(&self, stored: &StoredDisk) -> Result<Vec<u8>, BackupError> {
        let mut content = Vec::new();
        for piece in stored.pieces.iter().take(PIECES_MAX) {
            content.extend(self.get_piece(stored, piece)?);
        }
        Ok(content)
    }
}
