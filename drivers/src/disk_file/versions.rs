//! Reads the versions of a disk that a qcow2 file holds, its snapshots and its current content, and finds where two of them differ.
//! `qemu-img` shows neither the size of a disk in a snapshot nor its clusters.
//!
//! Source: QEMU's `docs/interop/qcow2.txt`.

use std::fs::File;
use std::io;
use std::ops::Range;

use super::qcow2::{
    CLUSTER_BITS, COMPRESSED, DATA_FILE, EXTENDED_L2, L1_ENTRIES_MAX, PLACE, eight, features, four,
};
use super::{head, read_at};

/// QEMU opens no file with more snapshots.
const SNAPSHOTS_MAX: u32 = 65_536;
/// Length of the fixed part of an entry in the snapshot table.
const ENTRY_BYTES: usize = 40;
/// Bit of an L2 entry: the cluster reads as zeros.
const ZERO: u64 = 1;

/// The disk at one time. The default has no clusters of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The tag of its snapshot. `None`: it is the current content.
    pub tag: Option<String>,
    /// The size that a guest sees.
    pub size_bytes: u64,
    /// The snapshot contains the memory of a guest, as those of `savevm` do.
    pub has_memory: bool,
    l1_offset: u64,
    l1_entries: u32,
}

/// Where the content of a cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// In the backing file.
    Backing,
    /// Nowhere: it reads as zeros.
    Zero,
    /// At this offset of the file.
    Data(u64),
}

/// The snapshots of a file, oldest first, and then its current content.
pub fn versions(file: &File) -> io::Result<Vec<Version>> {
    let head = head(file)?;
    let header = || {
        let (size_bytes, l1_entries, l1_offset) = (eight(&head, 24)?, four(&head, 36)?, eight(&head, 40)?);
        Some((
            Version { size_bytes, l1_offset, l1_entries, ..Version::default() },
            four(&head, 60)?,
            eight(&head, 64)?,
        ))
    };
    let (current, count, mut at) = header().ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut versions = Vec::new();
    for _ in 0..count.min(SNAPSHOTS_MAX) {
        let entry = read_at(file, at, ENTRY_BYTES + 16)?;
        let (version, tag_offset, tag_bytes) =
            snapshot(&entry, &current).ok_or(io::ErrorKind::UnexpectedEof)?;
        let tag = read_exactly(file, at.saturating_add(tag_offset), tag_bytes as usize)?;
        versions.push(Version { tag: Some(String::from_utf8_lossy(&tag).into_owned()), ..version });
        at = at.saturating_add((tag_offset + u64::from(tag_bytes)).next_multiple_of(8));
    }
    versions.push(current);
    Ok(versions)
}

/// Parses an entry of the snapshot table. Also returns the offset of its tag in the entry, and its length.
fn snapshot(entry: &[u8], current: &Version) -> Option<(Version, u64, u32)> {
    let (lengths, extra_bytes) = (four(entry, 12)?, four(entry, 36)?);
    let version = Version {
        tag: None,
        // Files of the oldest format do not contain the size, but their disks cannot have grown since.
        size_bytes: if extra_bytes < 16 { current.size_bytes } else { eight(entry, 48)? },
        has_memory: four(entry, 32)? != 0 || extra_bytes >= 8 && eight(entry, 40)? != 0,
        l1_offset: eight(entry, 0)?,
        l1_entries: four(entry, 8)?,
    };
    Some((version, ENTRY_BYTES as u64 + u64::from(extra_bytes) + u64::from(lengths >> 16), lengths & 0xffff))
}

/// Visits each cluster of `to` that is longer or stored elsewhere than in `from`, with its range on the disk. Shared tables are skipped.
/// Compressed clusters, subclusters and data files are refused: a guest adds none of these to a disk that Dunlin has made.
pub fn differences(
    file: &File,
    (from, to): (&Version, &Version),
    mut visit: impl FnMut(Range<u64>, Cluster) -> io::Result<()>,
) -> io::Result<()> {
    let head = head(file)?;
    let bits =
        four(&head, 20).filter(|bits| CLUSTER_BITS.contains(bits)).ok_or(io::ErrorKind::InvalidData)?;
    if features(&head) & (EXTENDED_L2 | DATA_FILE) != 0 {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "it has subclusters or a data file"));
    }
    let l1 = |version: &Version| {
        read_exactly(file, version.l1_offset, version.l1_entries.min(L1_ENTRIES_MAX) as usize * 8)
    };
    let l2 = |offset: u64| read_exactly(file, offset, if offset == 0 { 0 } else { 1 << bits });
    let entry = |table: &[u8], index: usize| eight(table, index * 8).unwrap_or_default();
    let (old_l1, new_l1, table_bytes) = (l1(from)?, l1(to)?, 1_usize << (2 * bits - 3));
    for (index, start) in (0..to.size_bytes).step_by(table_bytes).enumerate().take(L1_ENTRIES_MAX as usize) {
        let (old, new) = (entry(&old_l1, index) & PLACE, entry(&new_l1, index) & PLACE);
        let end = to.size_bytes.min(start + table_bytes as u64);
        if old == new && !(start + 1..end).contains(&from.size_bytes) {
            continue;
        }
        let (old, new) = (l2(old)?, l2(new)?);
        for (index, start) in (start..end).step_by(1 << bits).enumerate() {
            let (range, now) = (start..end.min(start + (1 << bits)), cluster(entry(&new, index))?);
            let has_grown = (range.start + 1..range.end).contains(&from.size_bytes);
            if has_grown || now != cluster(entry(&old, index))? {
                visit(range, now)?;
            }
        }
    }
    Ok(())
}

/// The content of a [`Cluster::Data`]. QEMU may not have written the end of the file's last cluster, which reads as zeros.
pub fn read_cluster(file: &File, offset: u64, length: u32) -> io::Result<Vec<u8>> {
    let mut data = read_at(file, offset, length as usize)?;
    data.resize(length as usize, 0);
    Ok(data)
}

fn cluster(entry: u64) -> io::Result<Cluster> {
    match entry & PLACE {
        _ if entry & COMPRESSED != 0 => {
            Err(io::Error::new(io::ErrorKind::Unsupported, "it has compressed clusters"))
        }
        _ if entry & ZERO != 0 => Ok(Cluster::Zero),
        0 => Ok(Cluster::Backing),
        offset => Ok(Cluster::Data(offset)),
    }
}

fn read_exactly(file: &File, from: u64, count: usize) -> io::Result<Vec<u8>> {
    let bytes = read_at(file, from, count)?;
    if bytes.len() == count { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
