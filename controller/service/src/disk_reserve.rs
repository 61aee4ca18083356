//! Reserves free space in the data directory for writes that must not fail.
//!
//! DECISION: writes are refused before the disk is full. The log engine cannot continue after a write that the file system has refused (the
//! process has to be started again), so the last mebibytes are for what the controllers write by themselves: votes, sessions of hosts, what
//! became of guests.
//!
//! ```text
//!   free:   plenty ... | IMAGE_RESERVE | WRITE_RESERVE | 0
//!   images:   taken    |    refused    |    refused    |
//!   writes:   taken    |     taken     |    refused, except those that remove something
//!   the core, reads:                       taken       | the controller stops, and starts clean when there is room
//! ```

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dunlin_model::{ErrorCode, Fault};
use dunlin_state::Write;

use crate::metrics;

/// Below this much free space users' writes are refused, bytes: enough for a snapshot of a large cluster, and for hours of the controllers'
/// own writes.
pub const WRITE_RESERVE_BYTES: u64 = 32 << 20;

/// Below this much free space image data are refused, bytes: an image that nearly fits must not be why all other writes are refused.
pub const IMAGE_RESERVE_BYTES: u64 = 2 * WRITE_RESERVE_BYTES;

/// How long a measurement of the free space is used: there may be thousands of writes a second, but they cannot use up the reserve in this
/// time.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Watches the free space of the file system with a data directory.
#[derive(Clone, Debug)]
pub struct DiskReserve {
    dir: PathBuf,
    seen: Arc<Mutex<Option<(Instant, u64)>>>,
}

impl DiskReserve {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), seen: Arc::default() }
    }

    /// Free space that this process can use, bytes. None when the file system does not say: then nothing is refused.
    pub fn free_bytes(&self) -> Option<u64> {
        let now = Instant::now();
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((at, free)) = *seen
            && now.duration_since(at) < LOOK_EVERY
        {
            return Some(free);
        }
        let disk = rustix::fs::statvfs(&self.dir).ok()?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        *seen = Some((now, free));
        Some(free)
    }

    /// Whether there is so little space left that no image data should be added.
    pub fn is_short(&self) -> bool {
        self.free_bytes().is_some_and(|free| free < IMAGE_RESERVE_BYTES)
    }

    /// Refuses a write that adds something when there is no more free space than the reserve.
    pub fn admit(&self, write: &Write) -> Result<(), Fault> {
        match self.free_bytes() {
            Some(free) if free < WRITE_RESERVE_BYTES && !lets_go(write) => {
                metrics::API_SHED.inc(&["writes on a full disk"]);
                Err(Fault::new(
                    ErrorCode::NoCapacity,
                    format!(
                        "the leader's disk is full: {} has {} MiB free, writes need {}; free up space there, or delete \
                     images",
                        self.dir.display(),
                        free >> 20,
                        WRITE_RESERVE_BYTES >> 20
                    ),
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the write ends or removes something, which makes room.
fn lets_go(write: &Write) -> bool {
    matches!(
        write.inner(),
        Write::DeleteVm { .. }
            | Write::DeleteVmWithVolumes { .. }
            | Write::ReleaseVm { .. }
            | Write::DeleteImage { .. }
            | Write::RemoveHost { .. }
            | Write::DeleteSnapshot { .. }
            | Write::CancelMigration { .. }
            | Write::CancelTask { .. }
            | Write::PauseTask { .. }
    )
}
