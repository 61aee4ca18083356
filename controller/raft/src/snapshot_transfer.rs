//! Sends a snapshot file to another controller in chunks, and puts it together there.

use std::io::{self, SeekFrom};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_proto::v1 as wire;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};

use super::identity;
use super::snapshot::{SYNC_BYTES, SnapshotDir};
use super::types::{Incoming, Snapshot, SnapshotData, Vote, meta_to_wire, vote_to_wire};

/// Snapshot bytes in one message.
const CHUNK_BYTES: u64 = 1 << 20;
/// How long one chunk may take.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The last chunk also waits until the whole snapshot is installed, at this speed or more.
const INSTALLED_BYTES_PER_S: u64 = 4 << 20;

/// The chunks of one transfer, in order.
pub(super) struct Chunks {
    file: tokio::fs::File,
    /// The next chunk, without its data and header.
    next: wire::SnapshotChunk,
}

impl Chunks {
    /// Each transfer has an id of its own, so that the receiver never takes it for the rest of another.
    pub(super) fn of(vote: &Vote, snapshot: Snapshot) -> Self {
        let meta = Some(meta_to_wire(&snapshot.meta, format!("{:x}", identity::nonce())));
        Self {
            file: snapshot.snapshot.file,
            next: wire::SnapshotChunk { vote: Some(vote_to_wire(vote)), meta, ..Default::default() },
        }
    }

    /// The next chunk, and how long its response may take.
    pub(super) async fn read(&mut self) -> io::Result<(wire::SnapshotChunk, Duration)> {
        let mut data = Vec::new();
        let bytes = (&mut self.file).take(CHUNK_BYTES).read_to_end(&mut data).await? as u64;
        let chunk = wire::SnapshotChunk { data, done: bytes < CHUNK_BYTES, ..self.next.clone() };
        self.next.offset += bytes;
        let installing =
            Duration::from_secs(if chunk.done { chunk.offset / INSTALLED_BYTES_PER_S } else { 0 });
        Ok((chunk, CHUNK_TIMEOUT + installing))
    }
}

/// Puts chunks together. It has one transfer at a time: a new one replaces the one before, whose file is removed.
pub(super) struct Receiver {
    snapshots: SnapshotDir,
    /// The id and file of the transfer. None also while a chunk is written.
    transfer: Mutex<Option<(String, SnapshotData)>>,
}

/// What came of a chunk.
pub(super) enum Received {
    Part,
    Whole(SnapshotData),
    /// It does not continue the present transfer. The sender has to begin again.
    Mismatch,
}

impl Receiver {
    pub(super) const fn new(snapshots: SnapshotDir) -> Self {
        Self { snapshots, transfer: Mutex::new(None) }
    }

    pub(super) async fn take(
        &self,
        id: String,
        offset: u64,
        data: &[u8],
        is_last: bool,
    ) -> io::Result<Received> {
        let begun =
            self.transfer.lock().unwrap_or_else(PoisonError::into_inner).take_if(|(begun, _)| *begun == id);
        let mut snapshot = match begun {
            Some((_, snapshot)) => snapshot,
            None if offset == 0 => self.begin().await?,
            None => return Ok(Received::Mismatch),
        };
        // Releases up to 0.5 repeat a chunk whose response was late.
        snapshot.file.seek(SeekFrom::Start(offset)).await?;
        snapshot.file.write_all(data).await?;
        snapshot.file.flush().await?;
        if is_last {
            return Ok(Received::Whole(snapshot));
        }
        if offset.is_multiple_of(SYNC_BYTES) {
            snapshot.file.sync_data().await?;
        }
        *self.transfer.lock().unwrap_or_else(PoisonError::into_inner) = Some((id, snapshot));
        Ok(Received::Part)
    }

    async fn begin(&self) -> io::Result<SnapshotData> {
        let path = self.snapshots.temporary();
        let file =
            tokio::fs::File::options().read(true).write(true).create(true).truncate(true).open(&path).await?;
        Ok(SnapshotData { file, incoming: Some(Incoming(path)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_transfer_replaces_a_broken_one() {
        let dir = tempfile::tempdir().unwrap();
        let receiver = Receiver::new(SnapshotDir::open(dir.path().to_owned()).unwrap());
        let take = async |id: &str, offset, data: &str, is_last| {
            receiver.take(id.to_owned(), offset, data.as_bytes(), is_last).await.unwrap()
        };
        assert!(matches!(take("first", 0, "a long start", false).await, Received::Part));
        assert!(matches!(take("second", 0, "ab", false).await, Received::Part));
        assert!(matches!(take("first", 12, "late", true).await, Received::Mismatch));
        assert!(matches!(take("second", 2, "cd", false).await, Received::Part));
        let Received::Whole(whole) = take("second", 2, "cd", true).await else {
            panic!("it was the last chunk")
        };
        let files =
            std::fs::read_dir(dir.path()).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap());
        assert_eq!(files.collect::<Vec<_>>(), [b"abcd"]);
        drop(whole);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
