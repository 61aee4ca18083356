//! Pieces: the data of 1 MiB of a disk, or only what has changed there, each named by its digest.
//!
//! The first byte says whether the rest is compressed. In a pool with a key, both are then encrypted.

use std::io::{self, Read as _, Write as _};
use std::path::Path;

use dunlin_pki::Sha256;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;

use super::backend::{Batch, Presence};
use super::cipher::OVERHEAD_BYTES;
use super::{BackupError, Store};

/// Size of a piece. Each costs a file, and 36 bytes in every backup; larger ones would less often be the same on other disks.
pub(super) const PIECE_BYTES: u64 = 1 << 20;
/// Largest stored piece: uncompressed and encrypted.
pub(super) const STORED_BYTES_MAX: u64 = PIECE_BYTES + 1 + OVERHEAD_BYTES as u64;
/// A piece is stored compressed only if that saves more than its length divided by this: decompressing costs time at every reading.
const SAVING_MIN_SHARE: usize = 16;
/// What is compressed first, to see whether the rest is worth the time: so many bytes at the beginning of each step. Otherwise most time
/// would go into data that cannot be compressed.
const SAMPLE_BYTES: usize = 4 << 10;
/// Distance from one sample to the next: no power of two, because file systems have their tables at such places.
const SAMPLE_STEP_BYTES: usize = 60 << 10;

const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;

/// SHA-256 of the content of a piece; in a pool with a key, its HMAC.
pub(super) type Digest = [u8; 32];

pub(super) fn digest(data: &[u8]) -> Digest {
    Sha256::digest(data)
}

/// The first 8 bytes of a digest, for where very many are kept in memory: no two pieces in a pool share them.
pub(super) fn short(digest: &Digest) -> u64 {
    digest.iter().take(8).fold(0, |short, byte| (short << 8) | u64::from(*byte))
}

impl Store {
    pub(super) fn digest(&self, data: &[u8]) -> Digest {
        self.cipher.as_ref().map_or_else(|| digest(data), |cipher| cipher.digest(data))
    }

    /// Stores a piece, unless it is there. Returns how many bytes that added to the pool.
    pub(super) fn put(&self, data: &[u8]) -> Result<(Digest, u64), BackupError> {
        let batch = self.backend.batch();
        let stored = self.put_in(data, &*batch)?;
        batch.settle().map(|()| stored)
    }

    /// The same for a piece that is in the pool once `batch` is settled.
    pub(super) fn put_in(&self, data: &[u8], batch: &dyn Batch) -> Result<(Digest, u64), BackupError> {
        let digest = self.digest(data);
        if batch.has(&digest) || self.vet(&digest)? && self.backend.keep(&digest)? == Presence::Kept {
            return Ok((digest, 0));
        }
        let stored = pack(data).and_then(|packed| self.seal(&digest, packed));
        let stored = stored.map_err(BackupError::at(&self.backend.piece(&digest)))?;
        Ok((digest, batch.add(&digest, stored)?))
    }

    /// Keeps a piece of an earlier backup for this one. False: it has to be stored anew.
    pub(super) fn renew(&self, digest: &Digest) -> Result<bool, BackupError> {
        let presence = if self.vet(digest)? { self.backend.renew(digest)? } else { Presence::Missing };
        if presence == Presence::Missing {
            self.note_damage();
        }
        Ok(presence == Presence::Kept)
    }

    /// The content of a piece, which is checked against its name.
    pub(super) fn get(&self, digest: &Digest) -> Result<Vec<u8>, BackupError> {
        self.backend.read_piece(digest, &|stored| self.decode(digest, stored))
    }

    /// Takes a piece out of use that was found damaged. Returns whether it still is.
    pub(super) fn set_aside(&self, digest: &Digest, found: &Path) -> Result<bool, BackupError> {
        self.backend.set_aside(digest, found, &|stored| self.decode(digest, stored))
    }

    fn decode(&self, digest: &Digest, stored: Vec<u8>) -> Option<Vec<u8>> {
        unpack(&self.unseal(digest, stored).ok()?).filter(|data| self.digest(data) == *digest)
    }
}

fn pack(data: &[u8]) -> io::Result<Vec<u8>> {
    let samples = data.chunks(SAMPLE_STEP_BYTES).map(|step| step.get(..SAMPLE_BYTES).unwrap_or(step));
    let sample = samples.collect::<Vec<_>>().concat();
    if deflate(&sample)?.is_some()
        && let Some(packed) = deflate(data)?
    {
        return Ok(packed);
    }
    Ok([&[PLAIN], data].concat())
}

/// Compresses data. None: that does not save enough.
fn deflate(data: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let mut packed = DeflateEncoder::new(vec![DEFLATED], Compression::fast());
    packed.write_all(data)?;
    let packed = packed.finish()?;
    Ok((packed.len() + data.len() / SAVING_MIN_SHARE < data.len()).then_some(packed))
}

/// The data that [`pack`] has packed. None: it has not made this.
fn unpack(stored: &[u8]) -> Option<Vec<u8>> {
    match stored.split_first()? {
        (&PLAIN, data) => Some(data.to_vec()),
        (&DEFLATED, packed) => {
            let mut data = Vec::new();
            DeflateDecoder::new(packed).take(PIECE_BYTES + 1).read_to_end(&mut data).ok()?;
            Some(data)
        }
        _ => None,
    }
}
