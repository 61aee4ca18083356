//! Turns a backup of vzdump that comes through a pipe into the files of volumes, in one pass.

use std::io::Read;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_appliance::disk::qcow2::{Allocation, Layout, stream_placeholder};
use dunlin_appliance::disk::vmdk::SECTOR_BYTES;
use dunlin_appliance::disk::{Cluster, Clusters as _, DiskError, vma};
use dunlin_model::Invalid;

use super::input::ReadPercent;
use super::source::{PIECE_BYTES, Sink};
use super::{ImportError, unreadable};

type Backup = vma::Backup<Box<dyn Read + Send>>;

/// A backup whose header has been read.
#[derive(Clone)]
pub struct Piped {
    name: String,
    backup: Arc<Mutex<Backup>>,
}

impl std::fmt::Debug for Piped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Piped").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Piped {
    pub(super) fn new(name: &str, backup: Backup) -> Self {
        Self { name: name.to_owned(), backup: Arc::new(Mutex::new(backup)) }
    }

    fn backup(&self) -> MutexGuard<'_, Backup> {
        self.backup.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of a device, and its size in bytes.
    ///
    /// # Errors
    /// If the backup has no such device.
    pub fn device(&self, device: &str) -> Result<(usize, u64), ImportError> {
        let backup = self.backup();
        let found = backup.disk_named(device).map(|disk| (disk, backup.sizes()[disk]));
        Ok(found.ok_or_else(|| {
            Invalid::new(&self.name, format!("has no disk {device:?}"), "a complete backup")
        })?)
    }

    /// Gives each sink the qcow2 stream of the device with that number, and returns the disk with the UEFI variables. It blocks. No stream
    /// gets its end unless the backup is complete.
    ///
    /// # Errors
    /// If the backup is cut off or damaged.
    pub fn produce(
        &self,
        sinks: Vec<(usize, Sink<'_>)>,
        percent: &ReadPercent,
    ) -> Result<Option<Vec<u8>>, ImportError> {
        let mut backup = self.backup();
        let stream = |(disk, sink)| Stream {
            disk,
            sink,
            allocation: Allocation::default(),
            piece: stream_placeholder(),
        };
        write(&mut backup, sinks.into_iter().map(stream).collect(), percent)
            .map_err(|error| unreadable(&self.name, error))?;
        Ok(backup.efi_disk())
    }
}

/// A volume's file while it is produced.
struct Stream<'a> {
    disk: usize,
    sink: Sink<'a>,
    allocation: Allocation,
    piece: Vec<u8>,
}

/// Ends early if a sink takes no more. Its owner knows why.
fn write(backup: &mut Backup, mut streams: Vec<Stream<'_>>, percent: &ReadPercent) -> Result<(), DiskError> {
    while let Some(Cluster { disk, index }) = backup.next_cluster()? {
        for Stream { sink, allocation, piece, .. } in streams.iter_mut().filter(|stream| stream.disk == disk)
        {
            allocation.push(index)?;
            backup.append_data(piece)?;
            if piece.len() >= PIECE_BYTES
                && !(sink.take)(std::mem::replace(piece, Vec::with_capacity(PIECE_BYTES)))
            {
                return Ok(());
            }
        }
        percent.set(backup.percent(), 100);
    }
    for Stream { disk, sink, allocation, piece } in streams {
        let mut layout = Layout::new(allocation, backup.sizes()[disk].next_multiple_of(SECTOR_BYTES as u64))?;
        if !std::iter::once(piece).chain(layout.stream_tail()).all(sink.take) {
            break;
        }
    }
    Ok(())
}
