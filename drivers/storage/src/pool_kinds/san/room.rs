//! How large the logical volume of a qcow2 disk has to be, so that its guest never runs out of room and never needs LVM.

use std::fs::File;
use std::io;
use std::path::Path;

use dunlin_drivers::disk_file::versions::{Cluster, Version, differences, versions};
use rustix::fs::{Advice, fadvise};

use crate::volumes::Room;

/// The tables of one version of a disk take at most this part of its size, with a margin for the bitmaps of backups: 10 bytes for 64 KiB.
const BYTES_PER_TABLE_BYTE: u64 = 4_096;
/// Room for the tables of a version that is too small to fill their clusters.
const HEADER_BYTES: u64 = 2 << 20;
/// A volume that has run out grows by this part of its room, so that its guest is halted only a few times.
const STEPS: u64 = 4;

fn tables_bytes(size_bytes: u64) -> u64 {
    HEADER_BYTES + size_bytes / BYTES_PER_TABLE_BYTE
}

/// The room of a disk without snapshots.
pub(super) fn of_size(size_bytes: u64) -> u64 {
    size_bytes.saturating_add(tables_bytes(size_bytes))
}

/// The next size of a volume that has run out. Discards under earlier releases have left holes in its qcow2, but no more than fit into its
/// room. Beyond that it is the array that is full, and more extents would not help.
pub(super) fn after_overflow(needed_bytes: u64, has_bytes: u64) -> u64 {
    (has_bytes.max(needed_bytes) + needed_bytes / STEPS).min(needed_bytes * 2)
}

/// Opens a disk, and drops what this host has cached of it: QEMU and other hosts write past that cache.
pub(super) fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(file)
}

/// The room of a disk and of the data that its snapshots retain.
pub(super) fn of_disk(path: &Path, wanted: Room) -> io::Result<u64> {
    let size_bytes = if let Room::Size(bytes) = wanted { bytes } else { 0 };
    let file = open_uncached(path)?;
    let versions = versions(&file)?;
    let mut bytes = of_size(versions.iter().map(|version| version.size_bytes).fold(size_bytes, u64::max));
    let mut last = &Version::default();
    for snapshot in versions.iter().filter(|version| version.tag.is_some() || wanted == Room::Snapshot) {
        bytes += tables_bytes(snapshot.size_bytes);
        differences(&file, (last, snapshot), |range, cluster| {
            bytes += if matches!(cluster, Cluster::Data(_)) { range.end - range.start } else { 0 };
            Ok(())
        })?;
        last = snapshot;
    }
    Ok(bytes)
}
