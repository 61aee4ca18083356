//! Creates empty qcow2 disks, as `qemu-img create` does. They have a few hundred bytes, and to start that program
//! takes far longer than to write them, which would delay starts of VMs and moves of disks.
//!
//! ```text
//!  cluster 0      1               2                          3 and up
//!  header, base   refcount table  refcounts of these clusters  L1 table: all zeros, the disk has no data
//! ```
//! Source: QEMU's docs/interop/qcow2.txt.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dunlin_model::vm::DiskFormat;
use rustix::ioctl::{Getter, Opcode, Setter, ioctl, opcode};

/// Size of a cluster as a power of two, the default of `qemu-img`.
const CLUSTER_BITS: u32 = 16;
/// Size of a cluster, bytes.
const CLUSTER_BYTES: u64 = 1 << CLUSTER_BITS;
/// Size of an entry in the refcount table and in an L1 table, bytes.
const ENTRY_BYTES: u64 = 8;
/// How much of a disk one entry of the L1 table covers, bytes. It refers to an L2 table of one cluster, whose
/// entries each refer to a cluster.
const L1_ENTRY_SPAN_BYTES: u64 = CLUSTER_BYTES / ENTRY_BYTES * CLUSTER_BYTES;
/// Maximum size of an L1 table that QEMU accepts, bytes.
const L1_TABLE_BYTES_MAX: u64 = 32 << 20;
/// The size of a disk is a multiple of this, bytes.
const SECTOR_BYTES: u64 = 512;
/// Maximum length of the name of a backing file that QEMU accepts, bytes.
const BASE_NAME_BYTES_MAX: usize = 1023;

// Offsets in the file.
const REFCOUNT_TABLE: u64 = CLUSTER_BYTES;
const REFCOUNTS: u64 = 2 * CLUSTER_BYTES;
const L1_TABLE: u64 = 3 * CLUSTER_BYTES;

/// Version 3 of the format, which all releases of QEMU since 1.1 can read.
const VERSION: u32 = 3;
/// Length of the header of that version without extensions.
const HEADER_BYTES: u32 = 104;
/// Size of a refcount as a power of two, bits.
const REFCOUNT_ORDER: u32 = 4;
/// Type of the header extension with the format of the backing file. Without it QEMU would guess the format, and a
/// guest could change that guess by writing to the beginning of a raw disk.
const BASE_FORMAT: u32 = 0xe279_2aca;

/// Creates a disk of this size, rounded up to whole sectors. `base` is the name of a backing file in the same folder,
/// with its format: what was not written to the new disk is read from there. Replaces an existing file. Not durable.
pub fn make_qcow2(path: &Path, bytes: u64, base: Option<(&str, DiskFormat)>) -> io::Result<()> {
    if base.is_some_and(|(name, _)| name.len() > BASE_NAME_BYTES_MAX) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the name of a qcow2's base is too long"));
    }
    let too_large = || io::Error::new(io::ErrorKind::FileTooLarge, "a qcow2 disk cannot be this large");
    let bytes = bytes.checked_next_multiple_of(SECTOR_BYTES).ok_or_else(too_large)?;
    let l1_entries = bytes.div_ceil(L1_ENTRY_SPAN_BYTES);
    if l1_entries > L1_TABLE_BYTES_MAX / ENTRY_BYTES {
        return Err(too_large());
    }
    let clusters = L1_TABLE / CLUSTER_BYTES + (l1_entries * ENTRY_BYTES).div_ceil(CLUSTER_BYTES).max(1);
    let refcounts = 1_u16.to_be_bytes().repeat(usize::try_from(clusters).map_err(io::Error::other)?);
    let header = header(bytes, u32::try_from(l1_entries).map_err(io::Error::other)?, base)?;
    let file = File::create(path)?;
    allocate_in_pieces(&file);
    file.set_len(clusters * CLUSTER_BYTES)?;
    file.write_all_at(&header, 0)?;
    file.write_all_at(&REFCOUNTS.to_be_bytes(), REFCOUNT_TABLE)?;
    file.write_all_at(&refcounts, REFCOUNTS)
}

fn header(bytes: u64, l1_entries: u32, base: Option<(&str, DiskFormat)>) -> io::Result<Vec<u8>> {
    let length_of = |text: &str| u32::try_from(text.len()).map_err(io::Error::other);
    let (mut extensions, mut name, mut name_at) = (Vec::<u8>::new(), "", 0_u64);
    if let Some((file, format)) = base {
        let format = format.as_str();
        extensions.extend(BASE_FORMAT.to_be_bytes());
        extensions.extend(length_of(format)?.to_be_bytes());
        extensions.extend(format.as_bytes());
        extensions.resize(extensions.len().next_multiple_of(8), 0);
        // After the extension that ends the list.
        (name, name_at) = (file, u64::from(HEADER_BYTES) + extensions.len() as u64 + 8);
    }
    extensions.extend([0; 8]);
    let parts = [
        &b"QFI\xfb"[..],
        &VERSION.to_be_bytes(),
        &name_at.to_be_bytes(),
        &length_of(name)?.to_be_bytes(),
        &CLUSTER_BITS.to_be_bytes(),
        &bytes.to_be_bytes(),
        // No encryption.
        &[0; 4],
        &l1_entries.to_be_bytes(),
        &L1_TABLE.to_be_bytes(),
        &REFCOUNT_TABLE.to_be_bytes(),
        // Number of clusters of the refcount table.
        &1_u32.to_be_bytes(),
        // Number and offset of snapshots: none.
        &[0; 4 + 8],
        // No features, whether incompatible, compatible or autoclear.
        &[0; 3 * 8],
        &REFCOUNT_ORDER.to_be_bytes(),
        &HEADER_BYTES.to_be_bytes(),
        &extensions,
        name.as_bytes(),
    ];
    Ok(parts.concat())
}

/// Attributes of a file in its file system: `struct fsxattr` of linux/fs.h.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
struct Attributes {
    flags: u32,
    piece_bytes: u32,
    pieces: u32,
    project: u32,
    shared_piece_bytes: u32,
    spare: [u8; 8],
}

const GET_ATTRIBUTES: Opcode = opcode::read::<Attributes>(b'X', 31);
const SET_ATTRIBUTES: Opcode = opcode::write::<Attributes>(b'X', 32);
/// The flag that makes `piece_bytes` take effect.
const HAS_PIECES: u32 = 0x800;
/// The extent size that `qemu-img` uses too.
const PIECE_BYTES: u32 = 1 << 20;

/// Asks XFS to allocate the file in larger extents. Otherwise a guest with random writes would split it into a
/// million parts. File systems without this hint refuse it, and do not need it.
fn allocate_in_pieces(file: &File) {
    // SAFETY: the kernel writes one such structure for this code, and it is valid whatever its bytes are.
    let found = unsafe { ioctl(file, Getter::<GET_ATTRIBUTES, Attributes>::new()) };
    let Ok(found) = found else { return };
    let wanted = Attributes { flags: found.flags | HAS_PIECES, piece_bytes: PIECE_BYTES, ..found };
    // SAFETY: the kernel reads one such structure for this code, and nothing else.
    let _ = unsafe { ioctl(file, Setter::<SET_ATTRIBUTES, Attributes>::new(wanted)) };
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use serde_json::Value;
    use tempfile::TempDir;

    use super::*;

    fn run(program: &str, words: &[&str], file: &Path) -> Vec<u8> {
        let output = Command::new(program).args(words).arg(file).output().expect("it is installed");
        let is_well = output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("failed");
        assert!(is_well, "{program} {words:?}: {output:?}");
        output.stdout
    }

    /// What QEMU reports about a disk, except its name and the space it takes.
    fn told(file: &Path) -> Vec<Value> {
        let told = run("qemu-img", &["info", "--output=json"], file);
        let told: Value = serde_json::from_slice(&told).expect("JSON");
        let same = [
            "format",
            "virtual-size",
            "cluster-size",
            "format-specific",
            "backing-filename",
            "backing-filename-format",
        ];
        same.map(|key| told[key].clone()).to_vec()
    }

    /// A disk is the same as one from `qemu-img create`, for any size, with and without a backing file. QEMU can write
    /// to it, and its check finds no errors before or after that.
    #[test]
    fn disks_are_those_of_qemu_img() {
        let folder = TempDir::new().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        std::fs::write(at("base"), vec![7; 3 << 20]).expect("a base");
        let upon = ["-F", "raw", "-b", "base"];
        for (bytes, base) in [
            (1 << 20, None),
            // The largest disk with one entry in the L1 table, and one that is a sector larger.
            (512 << 20, None),
            ((512 << 20) + 512, None),
            (16 << 40, None),
            (70 << 40, None),
            (9 << 20, Some(("base", DiskFormat::Raw))),
        ] {
            let (ours, theirs) = (at("ours"), at("theirs"));
            make_qcow2(&ours, bytes, base).expect("a disk");
            let mut create = Command::new("qemu-img");
            create.args(["create", "-q", "-f", "qcow2"]).args(base.map_or(&upon[..0], |_| &upon[..]));
            assert!(create.arg(&theirs).arg(bytes.to_string()).status().expect("qemu-img").success());
            assert_eq!(told(&ours), told(&theirs), "{bytes} bytes");
            run("qemu-img", &["check", "-q"], &ours);
            let first = if base.is_some() { 7 } else { 0 };
            let read = format!("read -P {first} 0 64k");
            run("qemu-io", &["-f", "qcow2", "-c", &read, "-c", "write -P 9 512k 64k"], &ours);
            run("qemu-io", &["-f", "qcow2", "-c", &read, "-c", "read -P 9 512k 64k"], &ours);
            run("qemu-img", &["check", "-q"], &ours);
        }
        let refused = make_qcow2(&at("large"), u64::MAX, None).expect_err("nothing is so large");
        assert_eq!(refused.kind(), io::ErrorKind::FileTooLarge);
        assert!(!at("large").exists());
    }

    /// The name of a backing file may have the maximum length, and its last byte is used.
    #[test]
    fn names_of_bases_are_read() {
        let folder = TempDir::new().expect("a folder");
        let disk = folder.path().join("disk");
        let make = |length: usize| {
            let name = "b".repeat(length);
            let made = make_qcow2(&disk, 1 << 20, Some((name.as_str(), DiskFormat::Qcow2)));
            made.map(|()| assert_eq!(told(&disk)[4], name.as_str()))
        };
        make(BASE_NAME_BYTES_MAX).expect("a disk");
        let refused = make(BASE_NAME_BYTES_MAX + 1).expect_err("QEMU would not open it");
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput);
    }

    /// A size that is no multiple of a sector is rounded up, so the end of a backing file stays readable.
    #[test]
    fn disks_end_with_a_sector() {
        let folder = TempDir::new().expect("a folder");
        let disk = folder.path().join("disk");
        make_qcow2(&disk, (1 << 20) + 1, None).expect("a disk");
        assert_eq!(told(&disk)[1], (1 << 20) + 512);
    }
}
