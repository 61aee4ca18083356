//! The text that describes a VMware disk: the files with its data, and the disk that it builds on.
//!
//! Source: VMware's Virtual Disk Format 5.0.

use super::vmdk::SECTOR_BYTES;
use super::{DISK_BYTES_MAX, DiskError};

const SECTOR: u64 = SECTOR_BYTES as u64;
/// The content id that stands for none.
const NO_ID: u32 = u32::MAX;
/// The types of extents that have data in a file, the two without tables first.
const KINDS: [&str; 5] = ["FLAT", "VMFS", "SPARSE", "VMFSSPARSE", "SESPARSE"];

/// A part of a disk: a line such as `RW 8388608 VMFS "web-flat.vmdk"`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The file with its data.
    pub file: String,
    /// Where they begin in a flat file, bytes.
    pub offset: u64,
    /// Its length on the disk, bytes.
    pub bytes: u64,
    kind: &'static str,
}

impl Extent {
    /// Is its file raw?
    #[must_use]
    pub fn is_flat(&self) -> bool {
        KINDS[..2].contains(&self.kind)
    }

    fn parse(line: &str) -> Result<Self, DiskError> {
        let invalid = || DiskError::Damaged("its descriptor has an invalid extent");
        let bytes = |sectors: &str| {
            let bytes = sectors.parse::<u64>().ok().and_then(|sectors| sectors.checked_mul(SECTOR));
            bytes.filter(|bytes| *bytes <= DISK_BYTES_MAX).ok_or_else(invalid)
        };
        let parts: Vec<&str> = line.split('"').collect();
        let [_, sectors, kind] = parts[0].split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };
        let kind =
            KINDS.into_iter().find(|known| known.eq_ignore_ascii_case(kind)).ok_or(DiskError::Mapped)?;
        let [_, file, after] = parts[..] else { return Err(invalid()) };
        let offset = after.split_whitespace().next().map_or(Ok(0), bytes)?;
        Ok(Self { file: file.to_owned(), offset, bytes: bytes(sectors)?, kind })
    }
}

/// A descriptor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Descriptor {
    /// The parts of the disk. Empty: its data are in the same file as the descriptor.
    pub extents: Vec<Extent>,
    /// The file of the disk that it builds on.
    pub parent: Option<String>,
    /// The content id, which changes when the disk is written to.
    pub id: Option<u32>,
    /// The content id that the parent had when this disk was made.
    pub parent_id: Option<u32>,
}

/// QEMU ends a descriptor at its first NUL, and leaves the end of a longer one behind that. UTF-16 has a NUL in its first character.
fn before_nul(file: &[u8]) -> &[u8] {
    let end = file.iter().position(|byte| *byte == 0).filter(|end| *end >= size_of::<[u16; 2]>());
    &file[..end.unwrap_or(file.len())]
}

impl Descriptor {
    /// Reads a file that is a descriptor, or the beginning of a sparse file that contains one.
    ///
    /// # Errors
    /// If it is invalid, or the disk is encrypted or has no file.
    pub fn parse(file: &[u8]) -> Result<Self, DiskError> {
        let is_embedded = file.starts_with(b"KDMV");
        let text = if is_embedded { file.get(SECTOR_BYTES..).unwrap_or_default() } else { file };
        let text = crate::text::decode(before_nul(text))
            .map_err(|_| DiskError::Damaged("its descriptor is not a text file of at most 1 MiB"))?;
        let mut descriptor = Self::default();
        for line in text.lines() {
            let access = line.split_whitespace().next().unwrap_or_default().to_uppercase();
            if !is_embedded && ["RW", "RDONLY", "NOACCESS"].contains(&access.as_str()) {
                descriptor.extents.push(Extent::parse(line)?);
            } else if let Some((key, value)) = line.split_once('=') {
                descriptor.set(&key.trim().to_lowercase(), value.trim().trim_matches('"'))?;
            }
        }
        if !is_embedded && descriptor.extents.is_empty() {
            return Err(DiskError::Damaged("its descriptor names no data file"));
        }
        Ok(descriptor)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), DiskError> {
        let id = || u32::from_str_radix(value, 16).ok().filter(|id| *id != NO_ID);
        match key {
            _ if value.is_empty() => {}
            "cid" => self.id = id(),
            "parentcid" => self.parent_id = id(),
            "parentfilenamehint" => self.parent = Some(value.to_owned()),
            "encryptionkeys" | "encryption.keysafe" | "encryption.data" => return Err(DiskError::Encrypted),
            "ddb.iofilters" if value.to_lowercase().contains("vmcrypt") => return Err(DiskError::Encrypted),
            _ => {}
        }
        Ok(())
    }

    /// The descriptor as QEMU reads it, without the name of the parent.
    #[must_use]
    pub fn for_qemu(&self) -> String {
        let line = |extent: &Extent| {
            let Extent { file, offset, bytes, kind } = extent;
            let (kind, offset) = if extent.is_flat() {
                ("FLAT", format!(" {}", offset / SECTOR))
            } else {
                (*kind, String::new())
            };
            format!("RW {} {kind} \"{file}\"{offset}\n", bytes / SECTOR)
        };
        let extents: String = self.extents.iter().map(line).collect();
        let [id, parent_id] = [self.id, self.parent_id].map(|id| id.unwrap_or(NO_ID));
        format!(
            "# Disk DescriptorFile\nversion=1\nCID={id:08x}\nparentCID={parent_id:08x}\ncreateType=\"vmfs\"\n{extents}"
        )
    }
}
