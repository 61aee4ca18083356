//! Writes one blob, and computes its hash meanwhile, on a thread of its own.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dunlin_pki::Sha256;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;

use super::partial::Claim;
use super::{Blob, BlobError, Digest, Part};
use crate::disk_reserve::DiskReserve;
use crate::mint;

/// How often the free space is checked, bytes: several blobs written at once must not use up the reserve between two checks.
const LOOK_EVERY_BYTES: u64 = 4 << 20;

/// Chunks between the network and the disk. A few, so that both work at once; more would only be memory.
const CHUNKS_IN_FLIGHT: usize = 8;

/// Bytes hashed at a time, of an upload that came in parts.
const HASH_BUFFER_BYTES: usize = 256 << 10;

enum Step {
    Data(Vec<u8>),
    Finish { wanted: Option<Digest> },
}

/// A blob being written. Dropped before `finish`, it leaves nothing behind, unless it is an upload that can be continued.
#[derive(Debug)]
pub struct Writing {
    steps: mpsc::Sender<Step>,
    writer: JoinHandle<Result<Blob, BlobError>>,
    _permit: OwnedSemaphorePermit,
}

impl Writing {
    pub(super) fn begin(dir: PathBuf, limit: u64, permit: OwnedSemaphorePermit) -> Self {
        let (steps, received) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let writer = tokio::task::spawn_blocking(move || write(&dir, limit, received));
        Self { steps, writer, _permit: permit }
    }

    pub(super) fn resume(dir: PathBuf, (claim, part): (Claim, Part), permit: OwnedSemaphorePermit) -> Self {
        let (steps, received) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let writer = tokio::task::spawn_blocking(move || write_part(&dir, &claim, &part, received));
        Self { steps, writer, _permit: permit }
    }

    /// Adds bytes, waiting while the disk is behind. False when the blob cannot be written: `finish` says why.
    pub async fn push(&mut self, data: Vec<u8>) -> bool {
        self.steps.send(Step::Data(data)).await.is_ok()
    }

    /// Stores the blob durably under its hash, which must be `wanted` when that is given.
    pub async fn finish(self, wanted: Option<Digest>) -> Result<Blob, BlobError> {
        // A writer that has failed receives nothing any more. Its result says why.
        let _ = self.steps.send(Step::Finish { wanted }).await;
        drop(self.steps);
        match self.writer.await {
            Ok(result) => result,
            Err(join) => Err(BlobError::Io {
                act: "write",
                path: PathBuf::from("blobs"),
                source: std::io::Error::other(join.to_string()),
            }),
        }
    }
}

/// Removes the temporary file when dropped, unless it was renamed.
struct Temporary<'a>(&'a Path);

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(self.0)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.0.display(), %error, "cannot delete an unfinished blob");
        }
    }
}

/// A file that data are appended to.
struct Appending<'a> {
    file: File,
    path: &'a Path,
    size_bytes: u64,
    limit: u64,
    /// The hash so far. None: the file was begun by an earlier request.
    hasher: Option<Sha256>,
    room: DiskReserve,
    /// The size at which the free space is checked next.
    look_at: u64,
}

impl Appending<'_> {
    fn append(&mut self, dir: &Path, data: &[u8]) -> Result<(), BlobError> {
        let size_bytes = self.size_bytes + data.len() as u64;
        if size_bytes > self.limit {
            return Err(BlobError::TooLarge { limit: self.limit });
        }
        if size_bytes >= self.look_at {
            self.look_at = size_bytes + LOOK_EVERY_BYTES;
            // The rest of the disk is reserved for the replicated log.
            if self.room.is_short() {
                return Err(BlobError::DiskFull { dir: dir.to_owned() });
            }
        }
        self.file.write_all(data).map_err(BlobError::io("write", self.path))?;
        self.hasher.iter_mut().for_each(|hasher| hasher.update(data));
        self.size_bytes = size_bytes;
        Ok(())
    }

    /// Renames the file to its hash, durably.
    fn store(mut self, dir: &Path, wanted: Option<Digest>) -> Result<Blob, BlobError> {
        if self.size_bytes == 0 {
            return Err(BlobError::Empty);
        }
        let hasher = self
            .hasher
            .take()
            .map_or_else(|| hash(&self.file), Ok)
            .map_err(BlobError::io("read", self.path))?;
        let found = Digest(dunlin_model::hex::encode(&hasher.finalize()));
        if let Some(wanted) = wanted.filter(|wanted| *wanted != found) {
            return Err(BlobError::Mismatch { wanted, found });
        }
        self.file.sync_all().map_err(BlobError::io("sync", self.path))?;
        fs::rename(self.path, dir.join(found.as_str())).map_err(BlobError::io("rename", self.path))?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(BlobError::io("sync", dir))?;
        Ok(Blob { digest: found, size_bytes: self.size_bytes })
    }
}

fn hash(file: &File) -> std::io::Result<Sha256> {
    let (mut hasher, mut at, mut buffer) = (Sha256::default(), 0, vec![0; HASH_BUFFER_BYTES]);
    while let count @ 1.. = file.read_at(&mut buffer, at)? {
        hasher.update(&buffer[..count]);
        at += count as u64;
    }
    Ok(hasher)
}

fn write(dir: &Path, limit: u64, mut steps: mpsc::Receiver<Step>) -> Result<Blob, BlobError> {
    let path = dir.join(format!("tmp-{}", mint::suffix()));
    let file = File::create_new(&path).map_err(BlobError::io("create", &path))?;
    let _temporary = Temporary(&path);
    let (hasher, room) = (Some(Sha256::default()), DiskReserve::new(dir));
    let mut blob = Appending { file, path: &path, size_bytes: 0, limit, hasher, room, look_at: 0 };
    loop {
        match steps.blocking_recv() {
            Some(Step::Data(data)) => blob.append(dir, &data)?,
            Some(Step::Finish { wanted }) => return blob.store(dir, wanted),
            // The sender has gone away in the middle.
            None => return Err(BlobError::Empty),
        }
    }
}

/// Keeps what has arrived, unless it is damaged or the disk needs the room.
fn write_part(
    dir: &Path,
    claim: &Claim,
    part: &Part,
    steps: mpsc::Receiver<Step>,
) -> Result<Blob, BlobError> {
    let written = append_part(dir, claim, part, steps);
    if matches!(written, Err(BlobError::DiskFull { .. } | BlobError::Io { .. } | BlobError::Mismatch { .. }))
    {
        drop(Temporary(&claim.path));
    }
    written
}

fn append_part(
    dir: &Path,
    claim: &Claim,
    part: &Part,
    mut steps: mpsc::Receiver<Step>,
) -> Result<Blob, BlobError> {
    let path = &claim.path;
    let file = File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(path)
        .map_err(BlobError::io("open", path))?;
    let bytes = file.metadata().map_err(BlobError::io("stat", path))?.len();
    let (hasher, room) = ((bytes == 0).then(Sha256::default), DiskReserve::new(dir));
    let mut blob =
        Appending { file, path, size_bytes: bytes, limit: part.size_bytes, hasher, room, look_at: 0 };
    // Data that are sent again are skipped.
    let mut known_bytes =
        bytes.checked_sub(part.offset).ok_or(BlobError::Gap { offset: part.offset, bytes })?;
    loop {
        match steps.blocking_recv() {
            Some(Step::Data(data)) => {
                let known = usize::try_from(known_bytes).unwrap_or(usize::MAX).min(data.len());
                known_bytes -= known as u64;
                blob.append(dir, &data[known..])?;
            }
            Some(Step::Finish { wanted }) if blob.size_bytes == part.size_bytes => {
                return blob.store(dir, wanted);
            }
            Some(Step::Finish { .. }) | None => {
                blob.file.sync_data().map_err(BlobError::io("sync", path))?;
                return Err(BlobError::Incomplete(blob.size_bytes));
            }
        }
    }
}
