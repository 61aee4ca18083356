use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::*;

/// A folder with a raw disk that is not empty, and files that qemu-img makes of it.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        let folder = Self(TempDir::new().unwrap());
        // Random data, which cannot be compressed, so the disk takes as much space in every format.
        let mut noise = 1_u32;
        let bytes = (0..900 << 10).map(|_| {
            noise ^= noise << 13;
            noise ^= noise >> 17;
            noise ^= noise << 5;
            noise.to_be_bytes()[1]
        });
        let content: Vec<u8> = bytes.collect();
        folder.write("disk.raw", &content);
        folder
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.at(name), bytes).unwrap();
    }

    /// The disk, converted with these options. The name of the file does not show its format.
    fn made(&self, words: &[&str]) -> PathBuf {
        let to = self.at("made.img");
        run(qemu_img(&["convert", "-f", "raw"]).args(words).arg(self.at("disk.raw")).arg(&to));
        to
    }
}

fn qemu_img(words: &[&str]) -> Command {
    let mut command = Command::new("qemu-img");
    command.args(words);
    command
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

fn kind(path: &Path) -> Kind {
    Kind::of(&File::open(path).unwrap()).unwrap()
}

fn wrong(path: &Path) -> Option<Flaw> {
    flaw(&File::open(path).unwrap(), kind(path)).unwrap()
}

/// Each format is recognised by its content.
#[test]
fn formats_are_known_by_their_bytes() {
    let folder = Folder::new();
    for (words, expected) in [
        (&["-O", "raw"][..], Kind::Disk(ImageFormat::Raw)),
        (&["-O", "qcow2"], Kind::Disk(ImageFormat::Qcow2)),
        (&["-O", "vmdk"], Kind::Disk(ImageFormat::Vmdk)),
        (&["-O", "vmdk", "-o", "subformat=monolithicFlat"], Kind::VmdkDescription),
        (&["-O", "vdi"], Kind::Foreign("a VirtualBox disk (VDI)", "vdi")),
        (&["-O", "vhdx"], Kind::Foreign("a Hyper-V disk (VHDX)", "vhdx")),
        (&["-O", "vpc"], Kind::Foreign("a Hyper-V disk (VHD)", "vpc")),
        (&["-O", "vpc", "-o", "subformat=fixed"], Kind::FixedVhd),
        (&["-O", "qed"], Kind::Foreign("a QED disk", "qed")),
        (&["-O", "qcow"], Kind::Foreign("a legacy QEMU disk", "qcow")),
    ] {
        assert_eq!(kind(&folder.made(words)), expected, "{words:?}");
    }
    let check = |bytes: &[u8], expected: Kind| {
        folder.write("some", bytes);
        assert_eq!(kind(&folder.at("some")), expected, "{}", bytes.escape_ascii());
    };
    check(b"\x1f\x8b\x08\0\0\0", Kind::Packed("gzip"));
    check(b"BZh91AY&SY\x01\x02", Kind::Packed("bzip2"));
    check(b"LUKS\xba\xbe\0\x02", Kind::Luks);
    check(&[&[b'a'; 257][..], b"ustar\0"].concat(), Kind::Archive("a tar archive", "tar -xf"));
    check(b"\xef\xbb\xbf\n<!DOCTYPE HTML><title>Sign in</title>", Kind::NoDisk("an HTML page"));
    check(b"<?xml version=\"1.0\"?><Error/>", Kind::NoDisk("an XML document"));
    check(b"404: Not Found", Kind::NoDisk("an error message"));
    check(b"VMA\0\0\0\0\x01", Kind::NoDisk(PROXMOX_BACKUP));
    check(b".encoding = \"UTF-8\"\nconfig.version = \"8\"\n", Kind::NoDisk(VMWARE_SETTINGS));
    check(b"#!/usr/bin/vmware\r\nvirtualHW.version = \"19\"\r\n", Kind::NoDisk(VMWARE_SETTINGS));
    check(b"#the shop\nagent: 1\ncores: 2\n", Kind::NoDisk(PROXMOX_SETTINGS));
    for raw in [&b"disk"[..], &[7; 4096], b"", b"070701 an initrd", &[&b"<"[..], &[0; 600]].concat()] {
        check(raw, Kind::Disk(ImageFormat::Raw));
    }
}

/// It is recognised whether a disk is compressed.
#[test]
fn compressed_disks_are_known() {
    let folder = Folder::new();
    folder.write("disk.raw", &vec![7; 900 << 10]);
    for (words, expected) in [(&["-O", "qcow2"][..], false), (&["-O", "qcow2", "-c"], true)] {
        assert_eq!(is_packed(&folder.made(words)).unwrap(), expected, "{words:?}");
    }
}

/// A complete file is accepted, and one that was cut off anywhere is not.
#[test]
fn what_is_cut_off_is_seen() {
    let folder = Folder::new();
    for words in [
        &["-O", "qcow2"][..],
        &["-O", "qcow2", "-c"],
        &["-O", "qcow2", "-o", "compat=0.10"],
        &["-O", "qcow2", "-o", "cluster_size=512"],
        &["-O", "qcow2", "-o", "extended_l2=on,cluster_size=128k"],
        &["-O", "vmdk"],
        &["-O", "vmdk", "-o", "subformat=streamOptimized"],
        &["-O", "vdi"],
    ] {
        let file = File::options().read(true).write(true).open(folder.made(words)).unwrap();
        let kind = Kind::of(&file).unwrap();
        assert_eq!(flaw(&file, kind).unwrap(), None, "{words:?}");
        let length = length(&file).unwrap();
        for left in [length - (150 << 10) - 1, length / 2, 5_000, 70] {
            file.set_len(left).unwrap();
            let found = flaw(&file, kind).unwrap();
            assert!(
                matches!(found, Some(Flaw::CutOff | Flaw::Refers(_))),
                "{words:?} cut to {left}: {found:?}"
            );
        }
    }
}

/// Encrypted disks and parts of disks are recognised.
#[test]
fn what_is_no_whole_disk_is_seen() {
    let folder = Folder::new();
    let change = |path: &Path, at: u64, bytes: &[u8]| {
        File::options().write(true).open(path).unwrap().write_all_at(bytes, at).unwrap();
    };
    let made = folder.made(&["-O", "qcow2"]);
    for (at, bytes, expected) in
        [(72, 2_u64.to_be_bytes(), Flaw::Damaged), (32, [0, 0, 0, 2, 0, 0, 0, 1], Flaw::Encrypted)]
    {
        change(&made, at, &bytes);
        assert_eq!(wrong(&made), Some(expected));
    }
    let upon = folder.at("upon");
    run(qemu_img(&["create", "-q", "-f", "qed", "-F", "raw", "-b"]).arg(folder.at("disk.raw")).arg(&upon));
    assert_eq!(wrong(&upon), Some(Flaw::Refers("a backing file")));
    let old = |description: &str| {
        folder.write("old", &[&b"COWD"[..], &[0; 508], description.as_bytes()].concat());
        wrong(&folder.at("old"))
    };
    assert_eq!(old("CID=1\n"), None);
    assert_eq!(old("CID=1\nparentFileNameHint=\"other.vmdk\"\n"), Some(Flaw::Refers("a backing file")));
    // Disks of VirtualBox and Hyper-V that contain only changes since a snapshot.
    for (format, at, byte) in [("vdi", 0x4c, 4), ("vpc", 63, 4), ("vhdx", 0x31_0004, 2)] {
        let made = folder.made(&["-O", format]);
        assert_eq!(wrong(&made), None, "{format}");
        change(&made, at, &[byte]);
        assert_eq!(wrong(&made), Some(Flaw::Refers(PARENT)), "{format}");
    }
    // VMware's own extents have no description. Everything else stays.
    let part = folder.made(&["-O", "vmdk"]);
    change(&part, 28, &[0; 16]);
    assert_eq!(wrong(&part), Some(Flaw::Part));
}

/// Images from qemu-img are complete, unless they have a backing file or a data file on the host.
#[test]
fn images_that_name_other_files() {
    let folder = Folder::new();
    let secret = folder.at("disk.raw").display().to_string();
    let make = |name: &str, words: &[&str]| {
        run(qemu_img(&["create", "-q"]).args(words).arg(folder.at(name)).arg("1M"));
        let format = if words[1] == "vmdk" { ImageFormat::Vmdk } else { ImageFormat::Qcow2 };
        other_files(&folder.at(name), format).unwrap()
    };
    for format in ["qcow2", "vmdk"] {
        assert_eq!(make("whole", &["-f", format]), None, "{format}");
    }
    assert_eq!(make("old", &["-f", "qcow2", "-o", "compat=0.10"]), None);
    let upon = Some("a backing file");
    assert_eq!(make("upon", &["-f", "qcow2", "-b", &secret, "-F", "raw"]), upon);
    let data = format!("data_file={}", folder.at("data").display());
    assert_eq!(make("apart", &["-f", "qcow2", "-o", &data]), Some("an external data file"));
    let flat = ["-f", "vmdk", "-o", "subformat=monolithicFlat"];
    assert_eq!(make("flat", &flat), Some("other files with its data"));
    make("parent", &["-f", "vmdk"]);
    let parent = folder.at("parent").display().to_string();
    assert_eq!(make("child", &["-f", "vmdk", "-b", &parent, "-F", "vmdk"]), upon);
    assert_eq!(named(b"", ImageFormat::Qcow2), upon);
}

/// The size of a disk is read from a header that qemu-img has written. Other bytes are no header.
#[test]
fn headers() {
    let folder = Folder::new();
    for (format, bytes) in [(ImageFormat::Qcow2, 5 << 20), (ImageFormat::Vmdk, 70 << 20)] {
        let file = folder.at(format.as_str());
        run(qemu_img(&["create", "-q", "-f", format.as_str()]).arg(&file).arg(bytes.to_string()));
        let head = read_at(&File::open(&file).unwrap(), 0, HEADER_BYTES).unwrap();
        assert_eq!(disk_bytes_of(&head, format), Some(bytes));
        assert_eq!(disk_bytes_of(&head[..10], format), None);
        assert_eq!(disk_bytes_of(&[0; HEADER_BYTES], format), None);
    }
}
