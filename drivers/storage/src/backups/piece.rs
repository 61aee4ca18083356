//! Pieces: the data of 1 MiB of a disk, or only what has changed there, each in a file that is named by its SHA-256.
//!
//! The first byte of the file says whether the rest is compressed.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dunlin_model::hex;
use dunlin_pki::Sha256;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, utimensat};
use rustix::io::Errno;

use super::collect::doomed;
use super::unsynced::Unsynced;
use super::{BackupError, Store, make_folder};
use crate::durable;

/// Size of a piece. Each costs a file, and 36 bytes in every backup; larger ones would less often be the same on other disks.
pub(super) const PIECE_BYTES: u64 = 1 << 20;
/// Pieces share a folder that is named by so many first digits of theirs: there are 4096 folders, with some hundred pieces for each TiB.
const FOLDER_DIGITS: usize = 3;
/// A piece is stored compressed only if that saves more than its length divided by this: decompressing costs time at every reading.
const SAVING_MIN_SHARE: usize = 16;
/// What is compressed first, to see whether the rest is worth the time: so many bytes at the beginning of each step. Otherwise most time
/// would go into data that cannot be compressed.
const SAMPLE_BYTES: usize = 4 << 10;
/// Distance from one sample to the next: no power of two, because file systems have their tables at such places.
const SAMPLE_STEP_BYTES: usize = 60 << 10;
/// Mode of the files: they may hold secrets of guests.
const PRIVATE: u32 = 0o600;

/// Ending of the name of a damaged piece, which nobody reads any more.
const DAMAGED: &str = ".damaged";

const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;

/// SHA-256 of the content of a piece.
pub(super) type Digest = [u8; 32];

pub(super) fn digest(data: &[u8]) -> Digest {
    Sha256::digest(data)
}

/// The first 8 bytes of a digest, for where very many are kept in memory: no two pieces in a pool share them.
pub(super) fn short(digest: &Digest) -> u64 {
    digest.iter().take(8).fold(0, |short, byte| (short << 8) | u64::from(*byte))
}

impl Store {
    pub(super) fn piece(&self, digest: &Digest) -> PathBuf {
        let name = hex::encode(digest);
        self.pieces().join(&name[..FOLDER_DIGITS]).join(name)
    }

    /// Stores a piece, unless it is there. Returns how many bytes that added to the pool.
    pub(super) fn put(&self, data: &[u8]) -> Result<(Digest, u64), BackupError> {
        let unsynced = Unsynced::default();
        let stored = self.put_unsynced(data, &unsynced)?;
        unsynced.settle().map(|()| stored)
    }

    /// The same for a piece that is in the pool once `unsynced` is settled.
    pub(super) fn put_unsynced(
        &self,
        data: &[u8],
        unsynced: &Unsynced,
    ) -> Result<(Digest, u64), BackupError> {
        let digest = digest(data);
        let path = self.piece(&digest);
        self.vet(&digest)?;
        let stored = store(&path, data, unsynced).map_err(BackupError::at(&path))?;
        Ok((digest, stored))
    }

    /// Gives a piece of an earlier backup the present time, if it is there, so that it is not removed for a while.
    pub(super) fn renew(&self, digest: &Digest) -> Result<bool, BackupError> {
        let path = self.piece(digest);
        self.vet(digest)?;
        let is_there = is_kept(&path).map_err(BackupError::at(&path))?;
        if !is_there {
            self.note_damage();
        }
        Ok(is_there)
    }

    /// The content of a piece, which is checked against its name.
    pub(super) fn get(&self, digest: &Digest) -> Result<Vec<u8>, BackupError> {
        let path = self.piece(digest);
        // A doomed piece has another name, and gets the old one back when it is needed again, maybe between two tries.
        for path in [&path, &doomed(&path), &path] {
            match self.read_piece(digest, path) {
                Err(BackupError::Gone { .. }) => {}
                read => return read,
            }
        }
        Err(BackupError::Gone { path })
    }

    /// The same from the file that has the piece now.
    fn read_piece(&self, digest: &Digest, path: &Path) -> Result<Vec<u8>, BackupError> {
        let stored = load(path).map_err(|error| self.unreadable(path, error))?;
        let data = unpack(&stored).filter(|data| self::digest(data) == *digest);
        let why = "its content has changed";
        data.ok_or_else(|| BackupError::Damaged { path: path.to_owned(), why: why.to_owned() })
    }

    /// Renames a piece that was found damaged, so that the next backup with the same data stores it anew. Another host may have done both
    /// since: a file that turns out to be intact gets its own name back. Returns whether it is damaged.
    pub(super) fn set_aside(&self, digest: &Digest, found: &Path) -> Result<bool, BackupError> {
        let mut name = found.file_name().unwrap_or_default().to_owned();
        name.push(DAMAGED);
        let aside = found.with_file_name(name);
        match std::fs::rename(found, &aside) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(true),
            moved => moved.map_err(BackupError::at(found))?,
        }
        let read = self.read_piece(digest, &aside);
        if matches!(read, Err(BackupError::Damaged { .. })) {
            return Ok(true);
        }
        // Durably: a backup may name it already, and nobody reads it under the other name.
        let own = self.piece(digest);
        durable::settle(&aside, &own).map_err(BackupError::at(&own))?;
        read.map(|_| false)
    }
}

fn load(path: &Path) -> io::Result<Vec<u8>> {
    let mut stored = Vec::new();
    File::open(path)?.take(PIECE_BYTES + 2).read_to_end(&mut stored)?;
    Ok(stored)
}

fn store(path: &Path, data: &[u8], unsynced: &Unsynced) -> io::Result<u64> {
    if unsynced.has(path) || is_kept(path)? {
        return Ok(0);
    }
    make_folder(path.parent().unwrap_or(path))?;
    unsynced.add(path, &pack(data)?)
}

/// Is the file there? If so, it gets the present time: only old pieces that no backup names are removed.
pub(super) fn is_kept(path: &Path) -> io::Result<bool> {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let times = Timestamps { last_access: now, last_modification: now };
    match utimensat(CWD, path, &times, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(false),
        done => done.map(|()| true).map_err(Into::into),
    }
}

/// Writes a new file, durably.
pub(super) fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = create_private(path)?;
    file.write_all(content)?;
    file.sync_all()
}

pub(super) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path)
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
