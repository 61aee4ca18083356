//! Sends files from one host to another, byte for byte and without their holes.
//!
//! ```text
//!  frame:    number (u64), length (u32), that many bytes
//!  message:  one frame with JSON
//!  file:     a frame for each piece with data, by its offset; then an empty one with the length of the file
//! ```

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::durable::{self, off_thread};
use crate::limits::rate_limit::RateLimit;
use crate::volumes::next_data;
use crate::zeros::are_zeros;

/// Size of a piece, bytes: small enough to cancel the copy soon.
const PIECE_BYTES: u64 = 1 << 20;
/// Longest frame, bytes: several times a message with the firmware state of a VM.
const FRAME_BYTES_MAX: u32 = 64 << 20;
/// Zeros that are skipped in a row at most, bytes, so that a preallocated disk does not keep the connection silent.
const SKIPPED_BYTES_MAX: u64 = 4 << 30;
/// Longest wait for the other end, which may be syncing all that its page cache holds to a slow disk.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// One end of a connection.
#[derive(Debug)]
pub struct FileStream<S>(pub S);

impl<S: AsyncRead + AsyncWrite + Unpin> FileStream<S> {
    pub async fn send_message(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.write_frame(0, &serde_json::to_vec(message)?).await
    }

    pub async fn receive_message<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.read_frame().await?.1)?)
    }

    /// Sends a file that nothing writes to. `count` is called with the size of each piece that was read.
    pub async fn send_file(
        &mut self,
        path: &Path,
        limit: &mut RateLimit,
        mut count: impl FnMut(u64),
    ) -> io::Result<()> {
        let file = Arc::new(File::open(path)?);
        let (length, mut position, mut skipped) = (file.metadata()?.len(), 0, 0);
        loop {
            let file = Arc::clone(&file);
            let Some((offset, piece)) = off_thread(move || read_piece(&file, position, length)).await? else {
                return self.write_frame(length, &[]).await;
            };
            let size = piece.len() as u64;
            (position, skipped) = (offset + size, skipped + size);
            if !are_zeros(&piece) || skipped > SKIPPED_BYTES_MAX {
                self.write_frame(offset, &piece).await?;
                limit.pace_async(size).await;
                skipped = 0;
            }
            count(size);
        }
    }

    /// Receives a file, which gets its name once it is complete and durable.
    pub async fn receive_file(&mut self, path: &Path) -> io::Result<()> {
        let (path, beside) = (path.to_owned(), durable::half_made(path));
        let new = beside.clone();
        let create = move || {
            new.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            durable::remove(&new)?;
            File::options().write(true).create_new(true).mode(0o600).open(new)
        };
        let file = Arc::new(off_thread(create).await?);
        loop {
            let ((offset, piece), file) = (self.read_frame().await?, Arc::clone(&file));
            if piece.is_empty() {
                off_thread(move || file.set_len(offset).and_then(|()| file.sync_all())).await?;
                return off_thread(move || durable::settle(&beside, &path)).await;
            }
            off_thread(move || file.write_all_at(&piece, offset)).await?;
        }
    }

    async fn write_frame(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        let write = async {
            self.0.write_all(&[&number.to_be_bytes()[..], &length.to_be_bytes()].concat()).await?;
            self.0.write_all(bytes).await?;
            self.0.flush().await
        };
        timeout(SILENCE_MAX, write).await?
    }

    async fn read_frame(&mut self) -> io::Result<(u64, Vec<u8>)> {
        let read = async {
            let (number, length) = (self.0.read_u64().await?, self.0.read_u32().await?);
            if length > FRAME_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("a frame has {length} bytes"),
                ));
            }
            let mut bytes = vec![0; length as usize];
            self.0.read_exact(&mut bytes).await?;
            Ok((number, bytes))
        };
        timeout(SILENCE_MAX, read).await?
    }
}

/// The next piece with its offset. None: only a hole is left.
fn read_piece(file: &File, from: u64, length: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
    let Some(offset) = next_data(file, from)?.filter(|offset| *offset < length) else { return Ok(None) };
    let mut piece = vec![0; usize::try_from((length - offset).min(PIECE_BYTES)).map_err(io::Error::other)?];
    file.read_exact_at(&mut piece, offset)?;
    Ok(Some((offset, piece)))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::*;

    /// What is sent of a file with these extents, and how much of it was read.
    async fn sent(path: &Path, length: u64, offsets: &[u64]) -> (Vec<u8>, u64) {
        let file = File::create(path).unwrap();
        file.set_len(length).unwrap();
        offsets.iter().for_each(|offset| file.write_all_at(b"data", *offset).unwrap());
        let (mut stream, mut read) = (FileStream(Cursor::new(Vec::new())), 0);
        stream.send_file(path, &mut RateLimit::new(0), |size| read += size).await.unwrap();
        (stream.0.into_inner(), read)
    }

    #[tokio::test]
    async fn holes_are_not_read() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(sent(&folder.path().join("a"), 1 << 40, &[7, 1 << 39]).await.1, 2 * PIECE_BYTES);
    }

    #[tokio::test]
    async fn a_frame_has_a_limit() {
        let error = FileStream(Cursor::new(vec![0xff; 12])).receive_message::<()>().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 16, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_file_arrives_whole_or_not_at_all(
            length in 0..4_u64 << 20,
            offsets in prop::collection::vec(0..4_u64 << 20, 0..4),
            cut: prop::sample::Index,
        ) {
            let folder = tempfile::tempdir().unwrap();
            let [from, to] = ["from", "to"].map(|name| folder.path().join(name));
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
                let (bytes, _) = sent(&from, length, &offsets).await;
                let part = bytes[..cut.index(bytes.len())].to_vec();
                assert!(FileStream(Cursor::new(part)).receive_file(&to).await.is_err() && !to.exists());
                FileStream(Cursor::new(bytes)).receive_file(&to).await.unwrap();
            });
            prop_assert!(std::fs::read(from).unwrap() == std::fs::read(to).unwrap());
        }
    }
}
