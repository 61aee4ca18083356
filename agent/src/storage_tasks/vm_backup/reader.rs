//! Reads a disk as it is in a snapshot.

use std::fs::File;
use std::io;
use std::path::Path;

use dunlin_drivers::nbd::NbdDisk;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// An open disk.
#[derive(Debug)]
pub(super) enum Reader {
    Served(Box<NbdDisk>),
    /// That of a simulated guest, which never writes.
    Empty {
        size_bytes: u64,
    },
}

impl Reader {
    /// Opens the disk of a simulated guest. One with data, such as the volume of a real guest, must not be backed up as zeros.
    pub(super) fn simulated(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        match seek(&file, SeekFrom::Data(0)) {
            Err(Errno::NXIO) => Ok(Self::Empty { size_bytes: file.metadata()?.len() }),
            _ => Err(io::Error::other("the test driver backs up only empty disks")),
        }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        match self {
            Self::Served(disk) => disk.size_bytes(),
            Self::Empty { size_bytes } => *size_bytes,
        }
    }

    /// Reads parts, given by offset and length. `None`: only zeros.
    pub(super) fn read_parts(&mut self, parts: &[(u64, u32)]) -> io::Result<Vec<Option<Vec<u8>>>> {
        match self {
            Self::Served(disk) => disk.read_parts(parts),
            Self::Empty { .. } => Ok(vec![None; parts.len()]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_simulated_disk_has_to_be_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        assert_eq!(Reader::simulated(file.path()).unwrap().size_bytes(), 1 << 20);
        std::fs::write(file.path(), "data").unwrap();
        assert!(Reader::simulated(file.path()).is_err());
    }
}
