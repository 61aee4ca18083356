//! Finds out the format of a disk's file by its content, never by its name, and whether the file can be used.
//!
//! Only reads files. The code that imports an image or starts a VM decides what follows.
//!
//! ```text
//! first bytes --Kind::of--> a disk in a format of ours | one that qemu-img converts | compressed | an archive | no disk
//!                                     |--flaw--> cut off, encrypted, damaged, or only a part of a disk
//! ```

mod qcow2;
pub mod references;
mod snapshot;
pub mod streamed;
pub mod versions;
mod vmdk;

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use dunlin_model::image::ImageFormat;

pub use dunlin_model::image::{HEADER_BYTES, disk_bytes_of};

/// How much of a file is read to find out its format, bytes. The description of a vmdk ends here: QEMU reads 20
/// sectors of it, beginning with the second one.
const HEAD_BYTES: usize = 21 * 512;
/// How much is read at once, bytes: as much as most tables of a disk have.
const READ_BYTES: usize = 1 << 20;
/// The last sector of a VHD marks it as one. No disk is smaller than a sector: a shorter file may be an error
/// message that a server has sent instead.
const SECTOR_BYTES: u64 = 512;

/// Files that people often have of a VM, but that are no disks.
pub const PROXMOX_BACKUP: &str = "a Proxmox VE backup";
pub const VMWARE_SETTINGS: &str = "the settings of a VMware VM";
pub const PROXMOX_SETTINGS: &str = "the settings of a Proxmox VE VM";
pub const XML: &str = "an XML document";
/// Describes what a disk needs that only contains the changes since a snapshot.
pub const PARENT: &str = "another disk since a snapshot";

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A disk in a format that images can have. Any unknown file counts as raw, so a CD, a kernel or an initrd does too.
    Disk(ImageFormat),
    /// A raw disk, followed by the footer of a VHD.
    FixedVhd,
    /// A disk that qemu-img can convert: a description, and qemu-img's name of the format.
    Foreign(&'static str, &'static str),
    /// The description of a VMware disk whose data is in other files.
    VmdkDescription,
    /// A file that this program has compressed. With `-dc` it decompresses it.
    Packed(&'static str),
    /// An archive, such as an OVA: a description, and the command that unpacks it.
    Archive(&'static str, &'static str),
    /// Encrypted with LUKS.
    Luks,
    /// No disk, but a file of this kind.
    NoDisk(&'static str),
}

/// The marks of all formats, with their offsets.
const MARKS: [(usize, &[u8], Kind); 26] = [
    (0, b"QFI\xfb\0\0\0\x01", Kind::Foreign("a legacy QEMU disk", "qcow")),
    (0, b"QFI\xfb", Kind::Disk(ImageFormat::Qcow2)),
    (0, b"KDMV", Kind::Disk(ImageFormat::Vmdk)),
    (0, b"COWD", Kind::Foreign("a legacy ESX disk", "vmdk")),
    (0x40, b"\x7f\x10\xda\xbe", Kind::Foreign("a VirtualBox disk (VDI)", "vdi")),
    (0, b"vhdxfile", Kind::Foreign("a Hyper-V disk (VHDX)", "vhdx")),
    (0, b"conectix", Kind::Foreign("a Hyper-V disk (VHD)", "vpc")),
    (0, b"QED\0", Kind::Foreign("a QED disk", "qed")),
    (0, b"WithoutFreeSpace", Kind::Foreign("a Parallels disk", "parallels")),
    (0, b"WithouFreSpacExt", Kind::Foreign("a Parallels disk", "parallels")),
    (0, b"LUKS\xba\xbe", Kind::Luks),
    (0, b"\x1f\x8b\x08", Kind::Packed("gzip")),
    (0, b"\xfd7zXZ\0", Kind::Packed("xz")),
    (4, b"1AY&SY", Kind::Packed("bzip2")),
    (0, b"\x28\xb5\x2f\xfd", Kind::Packed("zstd")),
    (0, b"\x04\x22\x4d\x18", Kind::Packed("lz4")),
    (0, b"\x89LZO\0", Kind::Packed("lzop")),
    (0, b"LZIP\x01", Kind::Packed("lzip")),
    (257, b"ustar", Kind::Archive("a tar archive", "tar -xf")),
    (0, b"PK\x03\x04", Kind::Archive("a zip archive", "unzip")),
    (0, b"7z\xbc\xaf\x27\x1c", Kind::Archive("a 7z archive", "7z x")),
    (0, b"Rar!\x1a\x07", Kind::Archive("a RAR archive", "unrar x")),
    (0, b"VMA\0", Kind::NoDisk(PROXMOX_BACKUP)),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", Kind::NoDisk("a part of a VMware snapshot")),
    (0, b"%PDF-", Kind::NoDisk("a PDF document")),
    (0, b"version https://git-lfs", Kind::NoDisk("a Git LFS pointer")),
];

/// The beginnings of text files that a server may have sent instead of a disk, or that are often stored beside one, in lower case.
const TEXTS: [(&[u8], &str); 5] = [
    (b"<!doctype html", "an HTML page"),
    (b"<html", "an HTML page"),
    (b"<", XML),
    (b"{\"", "a JSON document"),
    (b"{\n", "a JSON document"),
];

/// The beginnings of lines in the settings of a VM. Comments and other keys may come before them.
const SETTINGS: [(&[u8], &str); 8] = [
    (b".encoding = ", VMWARE_SETTINGS),
    (b"config.version = ", VMWARE_SETTINGS),
    (b"virtualhw.version = ", VMWARE_SETTINGS),
    (b"boot: order=", PROXMOX_SETTINGS),
    (b"bootdisk: ", PROXMOX_SETTINGS),
    (b"cores: ", PROXMOX_SETTINGS),
    (b"ostype: ", PROXMOX_SETTINGS),
    (b"smbios1: ", PROXMOX_SETTINGS),
];

impl Kind {
    /// Finds out the format by the first and the last bytes of a file.
    pub fn of(file: &File) -> io::Result<Self> {
        let head = head(file)?;
        let found = Self::of_head(&head);
        let length = length(file)?;
        if found != Self::Disk(ImageFormat::Raw) || length < SECTOR_BYTES {
            return Ok(if is_answer(&head, length) { Self::NoDisk("an error message") } else { found });
        }
        let mut mark = [0; 8];
        file.read_exact_at(&mut mark, length - SECTOR_BYTES)?;
        Ok(match &mark {
            b"conectix" => Self::FixedVhd,
            [b'k', b'o', b'l', b'y', ..] => Self::Foreign("an Apple disk image (DMG)", "dmg"),
            _ => found,
        })
    }

    /// Finds out the format by the first bytes alone.
    #[must_use]
    pub fn of_head(head: &[u8]) -> Self {
        let has = |(at, mark, _): &&(usize, &[u8], Self)| {
            head.get(*at..).is_some_and(|rest| rest.starts_with(mark))
        };
        if let Some((_, _, kind)) = MARKS.iter().find(has) {
            return *kind;
        }
        let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start().to_ascii_lowercase();
        if vmdk::is_description(&text) {
            return Self::VmdkDescription;
        }
        let has_line = |begins| text.split(|byte| *byte == b'\n').any(|line| line.starts_with(begins));
        let found = TEXTS.iter().find(|(begins, _)| text.starts_with(begins));
        let found = found
            .or_else(|| SETTINGS.iter().find(|(begins, _)| has_line(begins)))
            .filter(|_| !text.contains(&0));
        found.map_or(Self::Disk(ImageFormat::Raw), |(_, what)| Self::NoDisk(what))
    }
}

/// Whether the file is only an error message of a server, such as `404: Not Found`.
fn is_answer(head: &[u8], length: u64) -> bool {
    let text = head.trim_ascii_start().to_ascii_lowercase();
    length < SECTOR_BYTES
        && [&b"404"[..], b"403", b"not found", b"forbidden"].iter().any(|said| text.starts_with(said))
}

/// Why the file of a disk cannot be used as an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// It ends before its disk does.
    CutOff,
    /// Its content is encrypted.
    Encrypted,
    /// The file itself says that its tables are damaged.
    Damaged,
    /// It needs other files, described by this text.
    Refers(&'static str),
    /// It is one of several files of a disk.
    Part,
}

/// What is wrong with a disk's file, if anything. Nothing can be found out about a raw disk. For formats that
/// qemu-img converts, only problems that qemu-img ignores are checked.
pub fn flaw(file: &File, kind: Kind) -> io::Result<Option<Flaw>> {
    let head = head(file)?;
    if let Kind::Foreign(_, format) = kind
        && snapshot::has_parent(file, &head, format)?
    {
        return Ok(Some(Flaw::Refers(PARENT)));
    }
    match kind {
        Kind::Disk(format) if named(&head, format).is_some() => Ok(named(&head, format).map(Flaw::Refers)),
        Kind::Disk(ImageFormat::Vmdk) if vmdk::is_part(&head) => Ok(Some(Flaw::Part)),
        Kind::Disk(format) => own_flaw(file, format),
        Kind::Foreign(_, "vmdk") if vmdk::has_parent(&head) => Ok(Some(Flaw::Refers("a backing file"))),
        Kind::Foreign(_, "vdi") => {
            let length = length(file)?;
            Ok(vdi_end(&head).is_none_or(|end| end > length).then_some(Flaw::CutOff))
        }
        Kind::Foreign(_, "qcow") if head.get(8..16).is_some_and(|name| name != [0; 8]) => {
            Ok(Some(Flaw::Refers("a backing file")))
        }
        Kind::Foreign(_, "qed") if head.get(16).is_some_and(|features| features & 1 != 0) => {
            Ok(Some(Flaw::Refers("a backing file")))
        }
        _ => Ok(None),
    }
}

/// What is wrong with one file of a disk that may have several.
pub(crate) fn own_flaw(file: &File, format: ImageFormat) -> io::Result<Option<Flaw>> {
    match format {
        ImageFormat::Raw => Ok(None),
        ImageFormat::Qcow2 => qcow2::flaw(file, &head(file)?, length(file)?),
        ImageFormat::Vmdk => vmdk::flaw(file, &head(file)?, length(file)?),
    }
}

/// Whether a part of an intact qcow2 disk is compressed. Each read of such a part has to decompress it.
pub fn is_packed(disk: &Path) -> io::Result<bool> {
    let file = File::open(disk)?;
    qcow2::is_packed(&file, &head(&file)?)
}

/// Whether a qcow2 file has no data, and builds on no other file.
pub(crate) fn is_blank(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    qcow2::is_blank(&file, &head(&file)?)
}

/// The end of the last block of a VirtualBox disk.
fn vdi_end(head: &[u8]) -> Option<u64> {
    let four = |at: usize| Some(u64::from(u32::from_le_bytes(head.get(at..at + 4)?.try_into().ok()?)));
    let (data, block_bytes, blocks) = (four(0x158)?, four(0x178)?, four(0x184)?);
    Some(data + block_bytes * blocks)
}

/// The format of a disk's file by its first bytes. This is enough, and fast, for each start of a VM.
pub fn kind_by_head(path: &Path) -> io::Result<Kind> {
    Ok(Kind::of_head(&head(&File::open(path)?)?))
}

/// Describes other files that an image refers to. `None`: it needs no others. Such images are dangerous: QEMU would read
/// the other file on the host and show it to the guest, so users who may store images could read files of the hosts.
pub fn other_files(image: &Path, format: ImageFormat) -> io::Result<Option<&'static str>> {
    Ok(named(&head(&File::open(image)?)?, format))
}

pub(crate) fn named(head: &[u8], format: ImageFormat) -> Option<&'static str> {
    match format {
        ImageFormat::Raw => None,
        ImageFormat::Qcow2 => qcow2::named(head),
        ImageFormat::Vmdk => vmdk::named(head),
    }
}

fn head(file: &File) -> io::Result<Vec<u8>> {
    read_at(file, 0, HEAD_BYTES)
}

/// Up to `count` bytes from offset `from`. Memory is only allocated as data is read, because `count` may come from the file itself.
fn read_at(file: &File, from: u64, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // No file is this long.
    if i64::try_from(from).is_err() {
        return Ok(bytes);
    }
    while bytes.len() < count {
        let filled = bytes.len();
        bytes.resize(count.min(filled + READ_BYTES), 0);
        let read = file.read_at(&mut bytes[filled..], from + filled as u64);
        bytes.truncate(filled + read.as_ref().copied().unwrap_or_default());
        match read {
            Ok(0) => break,
            Err(e) if e.kind() != io::ErrorKind::Interrupted => return Err(e),
            _ => {}
        }
    }
    Ok(bytes)
}

/// The length of a file or block device, bytes.
fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

#[cfg(test)]
mod tests;
