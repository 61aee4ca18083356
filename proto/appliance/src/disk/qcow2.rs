//! Lays out a qcow2 file that can be written from its beginning to its end: all tables first, then the clusters in the order of their source.
//!
//! ```text
//!  header | L1 table | refcount table | refcount blocks | L2 tables | data
//! ```
//! A stream, whose clusters are not known beforehand, has them first. Its receiver replaces the placeholder by the header.
//!
//! ```text
//!  placeholder | data | L1 table | refcount table | refcount blocks | L2 tables | header
//! ```
//! Source: QEMU's `docs/interop/qcow2.txt`.

use super::{CLUSTER_BYTES, DiskError};

const CLUSTER: u64 = CLUSTER_BYTES as u64;
/// The mark of the format, and its version.
const MAGIC: &[u8] = b"QFI\xfb\0\0\0\x03";
/// Entries in a cluster of a table.
const ENTRIES: u64 = CLUSTER / 8;
/// Counts of 16 bits in a refcount block.
const REFCOUNTS: u64 = CLUSTER / 2;
/// Marks a cluster that nothing else refers to.
const COPIED: u64 = 1 << 63;
/// Length of a header of version 3.
const HEADER_BYTES: u32 = 104;
/// Most runs of a disk, of 12 bytes each: enough for 2 TiB with every other cluster empty.
const RUNS_MAX: usize = 1 << 24;

/// Clusters that follow each other on the disk and in the file.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// Number of the first on the disk.
    index: u32,
    count: u32,
    /// Its number among the clusters with data in the file.
    position: u32,
}

impl Run {
    fn end(self) -> u64 {
        u64::from(self.index) + u64::from(self.count)
    }
}

/// The clusters of a disk that have data, in the order in which they come.
#[derive(Clone, Debug, Default)]
pub struct Allocation {
    runs: Vec<Run>,
    clusters: u32,
}

impl Allocation {
    /// Adds the next cluster.
    ///
    /// # Errors
    /// Beyond the limits.
    pub fn push(&mut self, index: u32) -> Result<(), DiskError> {
        let (position, is_full) = (self.clusters, self.runs.len() == RUNS_MAX);
        self.clusters = position.checked_add(1).ok_or(DiskError::Excess("larger than 64 TiB"))?;
        match self.runs.last_mut() {
            Some(run) if run.end() == u64::from(index) => run.count += 1,
            _ if is_full => return Err(DiskError::Excess("in more than 16 million fragments")),
            _ => self.runs.push(Run { index, count: 1, position }),
        }
        Ok(())
    }
}

/// A qcow2 file without its data. All numbers but `disk_bytes` count clusters.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    disk_bytes: u64,
    /// By their place on the disk.
    runs: Vec<Run>,
    /// The entries of the L1 table that have an L2 table.
    tables: Vec<u64>,
    l1: u64,
    refcount_table: u64,
    refcount_blocks: u64,
    data: u64,
    /// The data precede the tables.
    is_stream: bool,
}

impl Layout {
    /// The file for a disk of this size.
    ///
    /// # Errors
    /// If a cluster comes twice, or is outside of the disk.
    pub fn new(allocation: Allocation, disk_bytes: u64) -> Result<Self, DiskError> {
        let Allocation { mut runs, clusters } = allocation;
        runs.sort_unstable_by_key(|run| run.index);
        let overlaps = runs.windows(2).any(|pair| pair[0].end() > pair[1].index.into());
        if overlaps || runs.last().is_some_and(|run| run.end() > disk_bytes.div_ceil(CLUSTER)) {
            return Err(DiskError::Damaged("it contains part of its disk twice"));
        }
        let mut tables: Vec<u64> = Vec::new();
        for table in runs.iter().flat_map(|run| u64::from(run.index) / ENTRIES..=(run.end() - 1) / ENTRIES) {
            if tables.last() != Some(&table) {
                tables.push(table);
            }
        }
        let l1 = disk_bytes.div_ceil(CLUSTER * ENTRIES).div_ceil(ENTRIES).max(1);
        let mut layout = Self {
            disk_bytes,
            runs,
            tables,
            l1,
            refcount_table: 1,
            refcount_blocks: 1,
            data: clusters.into(),
            is_stream: false,
        };
        // The refcounts count their own clusters too.
        while layout.refcount_blocks * REFCOUNTS < layout.clusters() {
            layout.refcount_blocks = layout.clusters().div_ceil(REFCOUNTS);
            layout.refcount_table = layout.refcount_blocks.div_ceil(ENTRIES);
        }
        Ok(layout)
    }

    /// Length of the whole file, bytes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.clusters() * CLUSTER
    }

    /// The clusters that precede the data.
    pub fn head(&self) -> impl Iterator<Item = Vec<u8>> {
        std::iter::once(self.header()).chain(self.metadata())
    }

    /// The clusters that follow the data in a stream.
    pub fn stream_tail(&mut self) -> impl Iterator<Item = Vec<u8>> {
        self.is_stream = true;
        let mut header = self.header();
        header[CLUSTER_BYTES - 8..].copy_from_slice(&(self.file_bytes() + CLUSTER).to_be_bytes());
        self.metadata().chain([header])
    }

    fn metadata(&self) -> impl Iterator<Item = Vec<u8>> {
        let l1 = (0..self.l1).map(|number| {
            table(number, |entry| {
                self.tables
                    .binary_search(&entry)
                    .ok()
                    .map(|table| ((self.first_l2() + table as u64) * CLUSTER) | COPIED)
            })
        });
        let refcount_table = (0..self.refcount_table).map(|number| {
            table(number, |block| {
                (block < self.refcount_blocks).then(|| (self.first_refcount_block() + block) * CLUSTER)
            })
        });
        let refcount_blocks = (0..self.refcount_blocks).map(|number| {
            let used = self.clusters().saturating_sub(number * REFCOUNTS).min(REFCOUNTS);
            padded(1_u16.to_be_bytes().repeat(usize::try_from(used).unwrap_or_default()))
        });
        let l2 = self
            .tables
            .iter()
            .map(|number| table(*number, |index| self.offset_of(index).map(|offset| offset | COPIED)));
        l1.chain(refcount_table).chain(refcount_blocks).chain(l2)
    }

    fn first_l1(&self) -> u64 {
        if self.is_stream { 1 + self.data } else { 1 }
    }

    fn first_refcount_block(&self) -> u64 {
        self.first_l1() + self.l1 + self.refcount_table
    }

    fn first_l2(&self) -> u64 {
        self.first_refcount_block() + self.refcount_blocks
    }

    fn clusters(&self) -> u64 {
        1 + self.l1 + self.refcount_table + self.refcount_blocks + self.tables.len() as u64 + self.data
    }

    /// Where the file has a cluster of the disk.
    fn offset_of(&self, index: u64) -> Option<u64> {
        let run = self.runs.get(self.runs.partition_point(|run| run.end() <= index))?;
        let position = u64::from(run.position) + index.checked_sub(run.index.into())?;
        let first = if self.is_stream { 1 } else { self.clusters() - self.data };
        Some((first + position) * CLUSTER)
    }

    fn header(&self) -> Vec<u8> {
        let four = |number: u64| u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes();
        let fields: [(usize, &[u8]); 9] = [
            (0, MAGIC),
            (20, &CLUSTER.ilog2().to_be_bytes()),
            (24, &self.disk_bytes.to_be_bytes()),
            (36, &four(self.disk_bytes.div_ceil(CLUSTER * ENTRIES))),
            (40, &(self.first_l1() * CLUSTER).to_be_bytes()),
            (48, &((self.first_l1() + self.l1) * CLUSTER).to_be_bytes()),
            (56, &four(self.refcount_table)),
            (96, &u16::BITS.ilog2().to_be_bytes()),
            (100, &HEADER_BYTES.to_be_bytes()),
        ];
        let mut header = padded(Vec::new());
        fields.iter().for_each(|(at, bytes)| header[*at..at + bytes.len()].copy_from_slice(bytes));
        header
    }
}

/// The first cluster of a stream: the header of a disk without a size.
#[must_use]
pub fn stream_placeholder() -> Vec<u8> {
    Layout::default().header()
}

/// Is this the last cluster of a stream of so many bytes? A header among the guest's data does not end with that number.
#[must_use]
pub fn is_stream_end(cluster: &[u8], stream_bytes: u64) -> bool {
    cluster.len() == CLUSTER_BYTES
        && cluster.starts_with(MAGIC)
        && cluster.ends_with(&stream_bytes.to_be_bytes())
}

/// The cluster with this number of a table whose entries `entry` gives by their numbers.
fn table(number: u64, entry: impl Fn(u64) -> Option<u64>) -> Vec<u8> {
    (number * ENTRIES..(number + 1) * ENTRIES)
        .flat_map(|index| entry(index).unwrap_or_default().to_be_bytes())
        .collect()
}

fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(CLUSTER_BYTES, 0);
    bytes
}
