//! Reads the names of the other files that a disk needs. The input may be arbitrary bytes.
//!
//! Sources: QEMU's `docs/interop/qcow2.txt`, and VMware's Virtual Disk Format 5.0.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use dunlin_model::image::{ImageFormat, disk_bytes_of};

use super::qcow2::{DATA_FILE, eight, features, four};
use super::{Kind, head, read_at};

/// Types of extensions in the header of a qcow2 file.
const BACKING_FORMAT: u32 = 0xe279_2aca;
const DATA_FILE_NAME: u32 = 0x4441_5441;
/// Length of the header of version 2, which does not state it.
const V2_HEADER_BYTES: u32 = 72;
/// Longest name of a backing file that QEMU accepts, bytes.
const NAME_BYTES_MAX: u32 = 1023;
/// Longest descriptor of a vmdk that QEMU reads, bytes.
const DESCRIPTOR_BYTES_MAX: usize = 1 << 20;
/// What comes before the name of the backing file in a descriptor.
const PARENT: &[u8] = b"parentFileNameHint=\"";

/// The other files of a disk. Relative names begin in its folder.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References {
    /// The file with what was not written to this one.
    pub backing: Option<PathBuf>,
    /// QEMU's name of that file's format, if the disk states it.
    pub backing_format: Option<String>,
    /// The file with the data of a qcow2 disk.
    pub data_file: Option<PathBuf>,
    /// The text of a vmdk that only describes its disk.
    pub descriptor: Option<Descriptor>,
}

/// The text of a vmdk whose data is in other files, its extents.
#[derive(Debug, PartialEq, Eq)]
pub struct Descriptor(Vec<u8>);

impl Descriptor {
    /// The same text with other names for its extents.
    pub fn with_extents<E>(
        &self,
        mut rename: impl FnMut(PathBuf) -> Result<String, E>,
    ) -> Result<Vec<u8>, E> {
        let mut text = Vec::new();
        for line in self.0.split_inclusive(|byte| *byte == b'\n') {
            match quoted(line).filter(|_| line.trim_ascii_start().starts_with(b"RW ")) {
                Some(name) => {
                    let new = rename(path(&line[name.clone()]))?;
                    text.extend([&line[..name.start], new.as_bytes(), &line[name.end..]].concat());
                }
                None => text.extend(line),
            }
        }
        Ok(text)
    }
}

/// Reads the references of a disk in this format, by QEMU's name. A file that is not in that format has none.
pub fn references(file: &File, format: &str) -> io::Result<References> {
    match format {
        "qcow2" => of_qcow2(file),
        "vmdk" => of_vmdk(file),
        _ => Ok(References::default()),
    }
}

/// Whether QEMU would open no other file for this one than its backing file.
pub(crate) fn has_own_data(file: &File, format: ImageFormat) -> io::Result<bool> {
    let head = head(file)?;
    Ok(match format {
        ImageFormat::Raw => true,
        ImageFormat::Qcow2 => features(&head) & DATA_FILE == 0,
        ImageFormat::Vmdk => disk_bytes_of(&head, format).is_some_and(|bytes| bytes > 0),
    })
}

/// QEMU's name of the format of a file, by its first bytes.
pub fn guess_format(file: &File) -> io::Result<&'static str> {
    Ok(match Kind::of_head(&head(file)?) {
        Kind::Disk(format) => format.as_str(),
        Kind::Foreign(_, format) => format,
        Kind::VmdkDescription => "vmdk",
        _ => "raw",
    })
}

fn of_qcow2(file: &File) -> io::Result<References> {
    let head = head(file)?;
    let mut found = References::default();
    if !head.starts_with(b"QFI\xfb") {
        return Ok(found);
    }
    if let (Some(at @ 1..), Some(length @ 1..=NAME_BYTES_MAX)) = (eight(&head, 8), four(&head, 16)) {
        found.backing = Some(path(&read_at(file, at, length as usize)?));
    }
    let header_bytes = if four(&head, 4) == Some(2) { Some(V2_HEADER_BYTES) } else { four(&head, 100) };
    let mut rest = header_bytes.and_then(|bytes| head.get(bytes as usize..)).unwrap_or_default();
    while let (Some(kind @ 1..), Some(length)) = (four(rest, 0), four(rest, 4)) {
        let Some(value) = rest.get(8..8 + length as usize) else { break };
        match kind {
            BACKING_FORMAT => found.backing_format = Some(String::from_utf8_lossy(value).into_owned()),
            DATA_FILE_NAME if features(&head) & DATA_FILE != 0 => found.data_file = Some(path(value)),
            _ => {}
        }
        rest = rest.get(8 + value.len().next_multiple_of(8)..).unwrap_or_default();
    }
    Ok(found)
}

fn of_vmdk(file: &File) -> io::Result<References> {
    let head = head(file)?;
    let at = head.windows(PARENT.len()).position(|part| part == PARENT);
    let backing = at.and_then(|at| Some(path(&head[at..][quoted(&head[at..])?])));
    let backing = backing.filter(|name| !name.as_os_str().is_empty());
    let has_data = head.starts_with(b"KDMV") || head.starts_with(b"COWD");
    let descriptor =
        (!has_data).then(|| read_at(file, 0, DESCRIPTOR_BYTES_MAX).map(Descriptor)).transpose()?;
    Ok(References { backing, backing_format: Some("vmdk".to_owned()), data_file: None, descriptor })
}

/// Where the first text in double quotes is.
fn quoted(text: &[u8]) -> Option<Range<usize>> {
    let mut quotes = text.iter().enumerate().filter(|(_, byte)| **byte == b'"').map(|(at, _)| at);
    Some(quotes.next()? + 1..quotes.next()?)
}

fn path(name: &[u8]) -> PathBuf {
    OsStr::from_bytes(name).into()
}
