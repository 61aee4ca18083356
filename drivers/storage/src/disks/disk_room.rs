//! How much of a file system is free, how much of that is kept as a reserve, and how much space a file takes.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dunlin_model::capabilities::FREE_MIN_PERCENT;

/// The unit in which a file system says how much a file takes, bytes: `stat(2)`.
const BLOCK_BYTES: u64 = 512;

/// The space that a file takes, bytes: less than its length if parts of it were never written.
pub fn taken_bytes(file: &Metadata) -> u64 {
    file.blocks() * BLOCK_BYTES
}

/// The room on one file system, bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskRoom {
    pub free_bytes: u64,
    /// How much is kept free.
    pub reserve_bytes: u64,
}

impl DiskRoom {
    /// The room on the file system that has this folder.
    pub fn of(folder: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(folder)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let reserve_bytes = bytes(disk.f_blocks / 100 * FREE_MIN_PERCENT);
        Ok(Self { free_bytes: bytes(disk.f_bavail), reserve_bytes })
    }

    /// How much may be used without touching the reserve.
    pub const fn spare_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }

    /// How much is missing in the reserve.
    pub const fn short_bytes(self) -> u64 {
        self.reserve_bytes.saturating_sub(self.free_bytes)
    }
}
