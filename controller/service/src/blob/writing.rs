//! Writes one blob, and computes its hash meanwhile, on a thread of its own.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use dunlin_pki::Sha256;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;

use super::{Blob, BlobError, Digest};
use crate::disk_reserve::DiskReserve;
use crate::mint;

/// How often the free space is checked, bytes: several blobs written at once must not use up the reserve between two checks.
const LOOK_EVERY_BYTES: u64 = 4 << 20;

/// Chunks between the network and the disk. A few, so that both work at once; more would only be memory.
const CHUNKS_IN_FLIGHT: usize = 8;

enum Step {
    Data(Vec<u8>),
    Finish { wanted: Option<Digest> },
}

/// A blob being written. Dropped before `finish`, it leaves nothing behind.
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
struct Temporary {
    path: PathBuf,
    kept: bool,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.kept
            && let Err(error) = fs::remove_file(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot delete an unfinished blob");
        }
    }
}

fn write(dir: &Path, limit: u64, mut steps: mpsc::Receiver<Step>) -> Result<Blob, BlobError> {
    let path = dir.join(format!("tmp-{}", mint::suffix()));
    let mut file = File::create_new(&path).map_err(BlobError::io("create", &path))?;
    let mut temporary = Temporary { path: path.clone(), kept: false };
    let (mut hasher, mut size_bytes, mut looked_at) = (Sha256::default(), 0, 0);
    let room = DiskReserve::new(dir);
    let wanted = loop {
        match steps.blocking_recv() {
            Some(Step::Data(data)) => {
                size_bytes += data.len() as u64;
                if size_bytes > limit {
                    return Err(BlobError::TooLarge { limit });
                }
                if size_bytes >= looked_at {
                    looked_at = size_bytes + LOOK_EVERY_BYTES;
                    // The rest of the disk is reserved for the replicated log.
                    if room.is_short() {
                        return Err(BlobError::DiskFull { dir: dir.to_owned() });
                    }
                }
                file.write_all(&data).map_err(BlobError::io("write", &path))?;
                hasher.update(&data);
            }
            Some(Step::Finish { wanted }) => break wanted,
            // The sender has gone away in the middle.
            None => return Err(BlobError::Empty),
        }
    };
    if size_bytes == 0 {
        return Err(BlobError::Empty);
    }
    let found = Digest(dunlin_model::hex::encode(&hasher.finalize()));
    if let Some(wanted) = wanted.filter(|wanted| *wanted != found) {
        return Err(BlobError::Mismatch { wanted, found });
    }
    file.sync_all().map_err(BlobError::io("sync", &path))?;
    fs::rename(&path, dir.join(found.as_str())).map_err(BlobError::io("rename", &path))?;
    temporary.kept = true;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(BlobError::io("sync", dir))?;
    Ok(Blob { digest: found, size_bytes })
}
