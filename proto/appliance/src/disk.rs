//! Converts disks to qcow2 while they are read, so that no converted copy is stored on the way.
//!
//! ```text
//!  raw, stream-optimized vmdk, vzdump --Clusters--> first pass: which have data --qcow2::Layout--> its tables
//!                                             `---> second pass: their data, in the same order ----> its clusters
//! ```

pub mod descriptor;
pub mod qcow2;
mod raw;
#[cfg(test)]
mod tests;
pub mod vma;
pub mod vmdk;

use std::io::{self, Read};

use thiserror::Error;

pub use self::raw::{Raw, Sparse};

/// Size of a cluster, bytes: that of QEMU's qcow2, of VMware's grains, and in vzdump backups.
pub const CLUSTER_BYTES: usize = 1 << 16;
/// How much of a disk with UEFI variables is read, bytes: twice as much as they take in the largest build of OVMF.
pub const EFI_DISK_BYTES: usize = 512 << 10;
/// Largest disk, bytes.
pub const DISK_BYTES_MAX: u64 = *dunlin_model::vm::device::DISK_MIB.end() << 20;

/// Why a disk cannot be read. Each text continues a sentence that begins with the name of the file.
#[derive(Debug, Error)]
pub enum DiskError {
    /// The file ends too early.
    #[error("is truncated: part of the disk is missing")]
    CutOff,
    /// The file contradicts its format.
    #[error("is damaged: {0}")]
    Damaged(&'static str),
    /// VMware has encrypted the disk.
    #[error("is encrypted")]
    Encrypted,
    /// The disk is a raw device mapping.
    #[error("maps a host device and has no data file")]
    Mapped,
    /// The disk is beyond a limit.
    #[error("has a disk that is {0}")]
    Excess(&'static str),
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Io(io::Error),
}

impl From<io::Error> for DiskError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::CutOff } else { Self::Io(error) }
    }
}

/// The place of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Which disk of the file it belongs to.
    pub disk: usize,
    /// Its number on that disk.
    pub index: u32,
}

/// A file with disks that is read from its beginning to its end.
pub trait Clusters {
    /// The next cluster that has data. None: the file has ended, and was complete.
    fn next_cluster(&mut self) -> Result<Option<Cluster>, DiskError>;

    /// Appends the [`CLUSTER_BYTES`] of that cluster. This is where the work is, such as decompressing.
    fn append_data(&mut self, to: &mut Vec<u8>) -> Result<(), DiskError>;

    /// The size of each disk, bytes. Certain only after the last cluster.
    fn sizes(&self) -> Vec<u64>;

    /// The beginning of the disk with the UEFI variables, if the file has one. Complete only after the last cluster.
    fn efi_disk(&self) -> Option<Vec<u8>> {
        None
    }
}

/// Fills the buffer, or as much of it as the input has left. Returns how much that is.
fn fill(input: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match input.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

/// `N` bytes of a header. Zeros if it is too short for them.
pub(crate) fn field<const N: usize>(header: &[u8], at: usize) -> [u8; N] {
    header.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}
