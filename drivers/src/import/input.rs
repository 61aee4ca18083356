//! Reads a file from its beginning to its end, wherever its bytes are: in an archive, in chunks, compressed, or served by QEMU.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crc32fast::Hasher;
use dunlin_appliance::disk::{CLUSTER_BYTES, Sparse};

use super::served::Served;
use super::unpacked::Unpacked;

/// How much is read at a time, bytes. It fits the cache of a core.
const BUFFER_BYTES: usize = 256 << 10;
/// Length of the beginning of a file that tells its format, bytes: that of a vmdk with its description.
const HEAD_BYTES: u64 = 21 * 512;

/// How much of an [`Input`] has been read, for another thread to show.
#[derive(Clone, Debug, Default)]
pub struct ReadPercent(Arc<AtomicU64>);

impl ReadPercent {
    /// The percentage by now.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, read_bytes: u64, bytes: u64) {
        self.0.store(read_bytes.saturating_mul(100) / bytes.max(1), Ordering::Relaxed);
    }
}

/// A range of a file of this machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) path: PathBuf,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

impl Part {
    /// All of a file or block device.
    pub(super) fn whole(path: PathBuf) -> io::Result<Self> {
        let bytes = File::open(&path)?.seek(SeekFrom::End(0))?;
        Ok(Self { path, offset: 0, bytes })
    }

    fn open(&self) -> io::Result<File> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file)
    }
}

/// A file of a package.
#[derive(Clone, Debug)]
pub(super) struct Input {
    pub(super) parts: Vec<Part>,
    /// The program that has compressed it.
    packer: Option<&'static str>,
    /// It may expand to so many bytes.
    bytes_max: u64,
    /// The raw disk that is read in place of the parts.
    served: Option<Arc<Served>>,
}

impl Input {
    pub(super) const fn new(parts: Vec<Part>) -> Self {
        Self { parts, packer: None, bytes_max: u64::MAX, served: None }
    }

    /// The raw disk that QEMU makes of the file.
    pub(super) fn served(self, served: Served) -> Self {
        Self { served: Some(Arc::new(served)), ..Self::new(self.parts) }
    }

    /// What the file is once it is decompressed.
    pub(super) fn unpacked(self, packer: &'static str, bytes_max: u64) -> Self {
        Self { packer: Some(packer), bytes_max, ..self }
    }

    /// The file of this machine that it is, all of it and as it is.
    pub(super) fn as_file(&self) -> Option<&Part> {
        let [part] = &self.parts[..] else { return None };
        (self.packer.is_none()
            && self.served.is_none()
            && Part::whole(part.path.clone()).is_ok_and(|whole| whole == *part))
        .then_some(part)
    }

    pub(super) fn head(&self) -> io::Result<Vec<u8>> {
        self.beginning(HEAD_BYTES)
    }

    pub(super) fn beginning(&self, bytes: u64) -> io::Result<Vec<u8>> {
        let mut beginning = Vec::new();
        self.open(&ReadPercent::default())?.take(bytes).read_to_end(&mut beginning)?;
        Ok(beginning)
    }

    pub(super) fn open(&self, percent: &ReadPercent) -> io::Result<BufReader<Checked>> {
        let bytes = self.parts.iter().fold(0, |bytes, part| part.bytes.saturating_add(bytes));
        let parts = Parts {
            left: self.parts.iter().cloned().collect(),
            open: None,
            read_bytes: 0,
            bytes,
            percent: percent.clone(),
        };
        let inner: Box<dyn Sparse + Send> = match (&self.served, self.packer) {
            (Some(served), _) => Box::new(served.open(percent)?),
            (None, Some(packer)) => Box::new(Unpacked::start(packer, parts)?),
            (None, None) => Box::new(parts),
        };
        let checked = Checked { inner, crc: Hasher::new(), bytes: 0, bytes_max: self.bytes_max };
        Ok(BufReader::with_capacity(BUFFER_BYTES, checked))
    }
}

/// Counts what is read, and keeps it within its limit.
pub(super) struct Checked {
    inner: Box<dyn Sparse + Send>,
    crc: Hasher,
    bytes: u64,
    bytes_max: u64,
}

impl Checked {
    /// Reads the rest, so that the checksum of a compressed file is checked. Returns the length and the CRC-32 of everything.
    pub(super) fn finish(mut reader: BufReader<Self>) -> io::Result<(u64, u32)> {
        io::copy(&mut reader, &mut io::sink())?;
        Ok((reader.get_ref().bytes, reader.into_inner().crc.finalize()))
    }
}

impl Read for Checked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.crc.update(&buffer[..count]);
        self.bytes += count as u64;
        if self.bytes > self.bytes_max {
            let message =
                format!("it expands to more than {} MiB, far more than its disk size", self.bytes_max >> 20);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(count)
    }
}

impl Sparse for Checked {
    /// The CRC-32 is the same as if the zeros were read: a file system may report other holes the next time.
    fn skip_hole(&mut self) -> io::Result<u64> {
        let bytes = self.inner.skip_hole()?;
        if bytes > 0 {
            // Zeros only shift the register, which is the complement of the CRC. `combine` shifts, and then adds the other value.
            self.crc = Hasher::new_with_initial(!self.crc.clone().finalize());
            self.crc.combine(&Hasher::new_with_initial_len(u32::MAX, bytes));
            self.bytes += bytes;
        }
        Ok(bytes)
    }
}

/// Reads one part after the other.
struct Parts {
    left: VecDeque<Part>,
    open: Option<io::Take<File>>,
    read_bytes: u64,
    bytes: u64,
    percent: ReadPercent,
}

impl Read for Parts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(file) = self.open.as_mut().filter(|file| file.limit() > 0) {
                let count = file.read(buffer)?;
                self.read_bytes += count as u64;
                self.percent.set(self.read_bytes, self.bytes);
                return if count == 0 && !buffer.is_empty() {
                    Err(io::ErrorKind::UnexpectedEof.into())
                } else {
                    Ok(count)
                };
            }
            let Some(part) = self.left.pop_front() else { return Ok(0) };
            self.open = Some(part.open()?.take(part.bytes));
        }
    }
}

impl Sparse for Parts {
    fn skip_hole(&mut self) -> io::Result<u64> {
        let Some(part) = &mut self.open else { return Ok(0) };
        let here = part.get_mut().stream_position()?;
        let data = match rustix::fs::seek(part.get_ref(), rustix::fs::SeekFrom::Data(here)) {
            Ok(data) => data,
            Err(rustix::io::Errno::NXIO) => part.get_mut().seek(SeekFrom::End(0))?,
            // Block devices do not tell.
            Err(_) => return Ok(0),
        };
        let bytes = whole_clusters(data.saturating_sub(here).min(part.limit()));
        part.get_mut().seek(SeekFrom::Start(here + bytes))?;
        part.set_limit(part.limit() - bytes);
        self.read_bytes += bytes;
        Ok(bytes)
    }
}

/// A length, rounded down to clusters.
pub(super) const fn whole_clusters(bytes: u64) -> u64 {
    bytes - bytes % CLUSTER_BYTES as u64
}
