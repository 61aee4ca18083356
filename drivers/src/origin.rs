//! The origin of a disk: read-only data from which the disk is filled while its guest runs.

use std::io;
use std::ops::Range;
use std::sync::Arc;

/// The backing file that a qcow2 names until it is filled. No such file exists, so every program but the guest's refuses the disk.
pub const ORIGIN_FILE: &str = "dunlin-origin";

/// The data that a disk begins with. All calls block, and may fail for a while.
pub trait Origin: std::fmt::Debug + Send + Sync {
    /// The size of the disk, bytes.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Reads within the disk.
    fn read(&self, offset: u64, length: u32) -> io::Result<Vec<u8>>;

    /// The parts that may have data. The rest has only zeros.
    fn data(&self) -> io::Result<Vec<Range<u64>>>;

    /// Does it return zeros for data that it has lost?
    fn skips_damage(&self) -> bool {
        false
    }
}

/// An origin that several tasks read.
pub type SharedOrigin = Arc<dyn Origin>;
