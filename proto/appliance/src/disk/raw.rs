//! Reads a raw disk, without the clusters that have only zeros.

use std::io::{self, Read};

use super::{CLUSTER_BYTES, Cluster, Clusters, DISK_BYTES_MAX, DiskError, fill};

static ZEROS: [u8; CLUSTER_BYTES] = [0; CLUSTER_BYTES];

/// A reader that may know where it has only zeros.
pub trait Sparse: Read {
    /// Skips the whole clusters of a hole that begins here. Returns their length, bytes.
    fn skip_hole(&mut self) -> io::Result<u64> {
        Ok(0)
    }
}

impl Sparse for &[u8] {}

impl<R: Sparse> Sparse for &mut R {
    fn skip_hole(&mut self) -> io::Result<u64> {
        (**self).skip_hole()
    }
}

/// A raw disk.
#[derive(Debug)]
pub struct Raw<R> {
    input: R,
    cluster: Vec<u8>,
    read_bytes: u64,
}

impl<R: Read> Raw<R> {
    /// Begins to read.
    pub fn new(input: R) -> Self {
        Self { input, cluster: ZEROS.to_vec(), read_bytes: 0 }
    }
}

impl<R: Sparse> Clusters for Raw<R> {
    fn next_cluster(&mut self) -> Result<Option<Cluster>, DiskError> {
        loop {
            let index = u32::try_from(self.read_bytes / CLUSTER_BYTES as u64).unwrap_or(u32::MAX);
            let count = fill(&mut self.input, &mut self.cluster)?;
            self.cluster[count..].fill(0);
            self.read_bytes += count as u64;
            match count {
                _ if self.read_bytes > DISK_BYTES_MAX => return Err(DiskError::Excess("larger than 64 TiB")),
                0 => return Ok(None),
                _ if self.cluster != ZEROS => return Ok(Some(Cluster { disk: 0, index })),
                _ => self.read_bytes += self.input.skip_hole()?,
            }
        }
    }

    fn append_data(&mut self, to: &mut Vec<u8>) -> Result<(), DiskError> {
        to.extend_from_slice(&self.cluster);
        Ok(())
    }

    fn sizes(&self) -> Vec<u64> {
        vec![self.read_bytes]
    }
}
