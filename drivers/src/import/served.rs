//! Reads a disk through `qemu-nbd`, which knows chains of files and Ceph, and tells where they have no data.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::PathBuf;

use dunlin_appliance::disk::Sparse;

use super::LocalFile;
use super::input::{ReadPercent, whole_clusters};
use crate::nbd::{self, NbdDisk};

/// How much is requested at a time, bytes: an object of Ceph.
const READ_BYTES: u32 = 4 << 20;

/// A disk that QEMU can open.
#[derive(Debug)]
pub(super) struct Served {
    pub(super) format: &'static str,
    /// What QEMU takes in place of the name of a file.
    pub(super) name: String,
    /// The folder for a socket.
    pub(super) folder: PathBuf,
    /// Keeps the temporary files that the name refers to.
    pub(super) _files: Vec<LocalFile>,
}

impl Served {
    pub(super) fn open(&self, percent: &ReadPercent) -> io::Result<Reader> {
        let disk =
            nbd::serve_named(self.format, &self.name, &self.folder).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => io::Error::other(format!(
                    "{error}; install the package {}",
                    dunlin_program::distribution().package("qemu-utils")
                )),
                _ => error,
            })?;
        Ok(Reader {
            disk,
            position: 0,
            extents: VecDeque::new(),
            fetched: VecDeque::new(),
            percent: percent.clone(),
        })
    }
}

/// The disk as a guest sees it.
pub(super) struct Reader {
    disk: NbdDisk,
    position: u64,
    /// Where the next extents end, and whether they have only zeros.
    extents: VecDeque<(u64, bool)>,
    /// The data from `position` on.
    fetched: VecDeque<u8>,
    percent: ReadPercent,
}

impl Reader {
    /// How much is left of the current extent, and whether it has only zeros.
    fn extent(&mut self) -> io::Result<(u64, bool)> {
        while self.position < self.disk.size_bytes() {
            match self.extents.front() {
                Some(&(end, is_zero)) if end > self.position => return Ok((end - self.position, is_zero)),
                Some(_) => _ = self.extents.pop_front(),
                None => self.extents = self.disk.extents(self.position)?.into(),
            }
        }
        Ok((0, true))
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.fetched.is_empty() {
            let (bytes, is_zero) = self.extent()?;
            let length = u32::try_from(bytes).unwrap_or(u32::MAX).min(READ_BYTES);
            self.fetched = if is_zero {
                vec![0; buffer.len().min(length as usize)].into()
            } else {
                self.disk.read(self.position, length)?.unwrap_or_else(|| vec![0; length as usize]).into()
            };
        }
        let count = self.fetched.read(buffer)?;
        self.position += count as u64;
        self.percent.set(self.position, self.disk.size_bytes());
        Ok(count)
    }
}

impl Sparse for Reader {
    fn skip_hole(&mut self) -> io::Result<u64> {
        let (bytes, is_zero) = self.extent()?;
        let bytes = if is_zero { whole_clusters(bytes) } else { 0 };
        self.position += bytes;
        Ok(bytes)
    }
}
