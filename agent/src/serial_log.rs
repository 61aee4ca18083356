//! Reads the log that a driver keeps of a VM's serial console, also while it grows.
//!
//! The bytes of a log keep their offsets: when its beginning is cut off, that becomes a hole, which is skipped. A log is identified by its
//! file, so a reader that comes back continues where it was. An open log is read to its end even if it was removed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use dunlin_model::Name;
use dunlin_storage::durable::off_thread;
use rustix::fs::{SeekFrom, inotify, seek};
use rustix::io::Errno;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

/// Bytes read at a time.
const READ_BYTES: usize = 16 << 10;

/// A position in one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The name of the log, as [`SerialLog`] gives it.
    pub(crate) log: String,
    /// The offset in the log, bytes.
    pub(crate) offset: u64,
}

/// One log, held open.
#[derive(Clone, Debug)]
pub(crate) struct SerialLog {
    file: Arc<File>,
    /// Differs from that of every other log in the cluster, including a later log of the same VM on the same host.
    name: String,
}

impl SerialLog {
    pub(crate) fn open(path: &Path, host: &Name) -> io::Result<Self> {
        let file = File::open(path)?;
        let meta = file.metadata()?;
        // Not every file system knows when a file was made; then the inode has to do.
        let made = meta.created().ok().and_then(|made| made.duration_since(UNIX_EPOCH).ok());
        let name = format!("{host}/{}/{}", meta.ino(), made.unwrap_or_default().as_nanos());
        Ok(Self { file: Arc::new(file), name })
    }

    /// The offset at which to begin: that of the reader's position in this very log, if there is one.
    pub(crate) fn resume(&self, places: &[Place]) -> u64 {
        places.iter().find(|place| place.log == self.name).map_or(0, |place| place.offset)
    }

    /// The position of the byte at `offset`.
    pub(crate) fn place(&self, offset: u64) -> Place {
        Place { log: self.name.clone(), offset }
    }

    /// Reads some bytes from `at` on, or after the hole that is there. Returns them with the offset of their end; no bytes at the end of
    /// the log.
    pub(crate) async fn read(&self, at: u64) -> io::Result<(Vec<u8>, u64)> {
        let file = Arc::clone(&self.file);
        off_thread(move || {
            // The log was begun anew, as on a file system without holes.
            let at = if file.metadata()?.len() < at { 0 } else { at };
            let from = match seek(&file, SeekFrom::Data(at)) {
                Err(Errno::NXIO) => return Ok((Vec::new(), at)),
                Err(Errno::INVAL) => at,
                found => found?,
            };
            let mut bytes = vec![0; READ_BYTES];
            let count = file.read_at(&mut bytes, from)?;
            bytes.truncate(count);
            Ok((bytes, from + count as u64))
        })
        .await
    }

    /// Was the log removed? Then nobody writes to it any more, but its content can still be read here.
    pub(crate) fn is_removed(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() == 0)
    }

    /// Watches the log for changes and for its removal.
    pub(crate) fn watch(&self) -> io::Result<Changes> {
        let watch = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
        // By its descriptor, since another file may have its path by now. The loss of its last name counts as a change of attributes.
        let this = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        inotify::add_watch(&watch, this, inotify::WatchFlags::MODIFY | inotify::WatchFlags::ATTRIB)?;
        // An inotify instance is read as a pipe is: epoll says when, and each read gives whole events (inotify(7)).
        Ok(Changes(pipe::Receiver::from_owned_fd_unchecked(watch)?))
    }
}

/// The changes of one log.
#[derive(Debug)]
pub(crate) struct Changes(pipe::Receiver);

impl Changes {
    /// Waits for the next change. What the events say does not matter.
    pub(crate) async fn next(&mut self) -> io::Result<()> {
        let mut events = [0u8; 1024];
        self.0.read(&mut events).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rustix::fs::{FallocateFlags, fallocate};

    use super::*;

    /// A hole is skipped, a position counts in its own log only, and a removed log is read to its end.
    #[tokio::test]
    async fn places_hold() {
        let (dir, host) = (tempfile::tempdir().unwrap(), "h1".parse().unwrap());
        let path = dir.path().join("web.log");
        let mut writer = File::options().create(true).append(true).open(&path).unwrap();
        writer.write_all(&vec![b'a'; 128 << 10]).unwrap();
        writer.write_all(b"the end").unwrap();
        let log = SerialLog::open(&path, &host).unwrap();
        let length = (128 << 10) + 7;
        fallocate(&writer, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 128 << 10).unwrap();
        assert_eq!(log.read(0).await.unwrap(), (b"the end".to_vec(), length));
        assert_eq!(log.read(length).await.unwrap(), (Vec::new(), length));
        let places = [log.place(length)];
        assert_eq!(SerialLog::open(&path, &host).unwrap().resume(&places), length);

        let mut changes = log.watch().unwrap();
        assert!(!log.is_removed().unwrap());
        writer.write_all(b", and more").unwrap();
        changes.next().await.unwrap();
        std::fs::remove_file(&path).unwrap();
        changes.next().await.unwrap();
        assert!(log.is_removed().unwrap());
        assert_eq!(log.read(length).await.unwrap().0, b", and more");
        std::fs::write(&path, b"another").unwrap();
        assert_eq!(SerialLog::open(&path, &host).unwrap().resume(&places), 0);
    }
}
