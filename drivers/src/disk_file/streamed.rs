//! Completes a qcow2 file that has arrived as a stream, with its header in its last cluster.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use dunlin_appliance::disk::CLUSTER_BYTES;
use dunlin_appliance::disk::qcow2::is_stream_end;

use super::read_at;

/// The longest stream for a disk of this size. Tables take less than a thousandth of a large disk, and a few clusters of a small one.
#[must_use]
pub const fn bytes_max(disk_bytes: u64) -> u64 {
    disk_bytes + disk_bytes / 1_000 + 16 * CLUSTER_BYTES as u64
}

/// Has the last cluster arrived?
pub fn is_complete(file: &File) -> io::Result<bool> {
    Ok(header(file)?.is_some())
}

/// Copies the header to the beginning. It stays at the end too, as a free cluster, so that this can be repeated after a crash.
pub fn place_header(file: &File) -> io::Result<()> {
    file.write_all_at(&header(file)?.ok_or(io::ErrorKind::UnexpectedEof)?, 0)?;
    file.sync_data()
}

fn header(file: &File) -> io::Result<Option<Vec<u8>>> {
    let bytes = file.metadata()?.len();
    let last = read_at(file, bytes.saturating_sub(CLUSTER_BYTES as u64), CLUSTER_BYTES)?;
    Ok(is_stream_end(&last, bytes).then_some(last))
}
