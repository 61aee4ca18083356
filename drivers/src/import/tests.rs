use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::*;

/// A folder with a disk, in which tests pack and convert it.
struct Folder {
    dir: TempDir,
    disk: Vec<u8>,
}

impl Folder {
    fn new() -> Self {
        let mut disk = vec![0; 1 << 20];
        disk[..4].copy_from_slice(b"boot");
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        disk[700_000..700_400].fill(7);
        let folder = Self { dir: TempDir::new().unwrap(), disk };
        folder.write("disk.raw", &folder.disk);
        folder
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        std::fs::write(self.at(name), bytes).unwrap();
    }

    fn run(&self, words: &str) {
        let done = Command::new("sh").args(["-ec", words]).current_dir(self.dir.path()).status();
        assert!(done.unwrap().success(), "{words}");
    }

    async fn prepare(
        &self,
        name: &str,
        said: Option<ImageFormat>,
    ) -> Result<(LocalFile, ImageFormat), String> {
        let workspace = Workspace { folder: self.dir.path(), on_step: &mut |_| () };
        prepare(name, LocalFile::at(&self.at(name)), said, workspace).await.map_err(|e| e.to_string())
    }

    /// The contents of the disk as a guest would see them.
    fn content(&self, given: &LocalFile, format: ImageFormat) -> Vec<u8> {
        if format == ImageFormat::Raw {
            let mut bytes = std::fs::read(&given.path).unwrap();
            bytes.truncate(usize::try_from(given.bytes_max).unwrap_or(usize::MAX));
            return bytes;
        }
        let out = self.at("content");
        let mut convert = Command::new("qemu-img");
        convert.args(["convert", "-O", "raw", "-f", format.as_str()]).arg(&given.path).arg(&out);
        assert!(convert.status().unwrap().success());
        std::fs::read(out).unwrap()
    }
}

/// The disk is found in all archives and formats, whatever the names of the files are.
#[tokio::test]
async fn the_disk_is_found() {
    let folder = Folder::new();
    folder.run(
        "gzip -c disk.raw > gz; lz4 -q disk.raw lz4; echo '<Envelope/>' > vm.ovf; head -c 9000 /dev/zero > vm.nvram
        for format in qcow2 vmdk vdi vhdx vpc qed; do qemu-img convert -O $format disk.raw $format; done
        qemu-img convert -O vpc -o subformat=fixed,force_size=on disk.raw fixed.vhd
        qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw flat.vmdk
        qemu-img convert -O vmdk -o subformat=streamOptimized disk.raw 'disk 1.vmdk'
        (head -c 32768 disk.raw; printf '\\001CD001'; head -c 9000 /dev/zero) > cd.iso
        (gzip -c disk.raw; echo signature) > signed.gz
        tar -cf appliance.ova vm.ovf vm.nvram cd.iso 'disk 1.vmdk'; tar -czf cloud.tar.gz disk.raw; gzip -c vdi > vdi.gz
        mkdir esx; cp flat.vmdk flat-flat.vmdk esx; tar -cf esx.tar esx; sed 1d flat.vmdk > edited.vmdk",
    );
    for (name, expected) in [
        ("disk.raw", ImageFormat::Raw),
        ("gz", ImageFormat::Raw),
        ("signed.gz", ImageFormat::Raw),
        ("lz4", ImageFormat::Raw),
        ("cloud.tar.gz", ImageFormat::Raw),
        ("fixed.vhd", ImageFormat::Raw),
        ("vmdk", ImageFormat::Vmdk),
        ("appliance.ova", ImageFormat::Vmdk),
        ("qcow2", ImageFormat::Qcow2),
        ("vdi", ImageFormat::Qcow2),
        ("vdi.gz", ImageFormat::Qcow2),
        ("vhdx", ImageFormat::Qcow2),
        ("vpc", ImageFormat::Qcow2),
        ("qed", ImageFormat::Qcow2),
        ("edited.vmdk", ImageFormat::Qcow2),
        ("esx.tar", ImageFormat::Qcow2),
        ("flat.vmdk", ImageFormat::Qcow2),
    ] {
        let (given, format) = folder.prepare(name, None).await.unwrap();
        let content = folder.content(&given, format);
        // The size of a VHD is rounded up to its geometry.
        let rest = content.strip_prefix(&folder.disk[..]).map(|rest| rest.iter().all(|byte| *byte == 0));
        assert_eq!((format, rest), (expected, Some(true)), "{name}");
    }
}

/// Files that are meant to be compressed stay so, and so do files for which the user requests raw.
#[tokio::test]
async fn some_files_stay_as_they_are() {
    let folder = Folder::new();
    folder.run("printf 070701initrd | gzip -c > initrd; qemu-img convert -O qcow2 disk.raw nested");
    for (name, said) in
        [("initrd", None), ("initrd", Some(ImageFormat::Raw)), ("nested", Some(ImageFormat::Raw))]
    {
        let (given, format) = folder.prepare(name, said).await.unwrap();
        assert_eq!(
            (format, folder.content(&given, format)),
            (ImageFormat::Raw, std::fs::read(folder.at(name)).unwrap())
        );
    }
    let other = folder.prepare("nested", Some(ImageFormat::Vmdk)).await.unwrap_err();
    assert_eq!(other, "--format: nested is not in the format vmdk; allowed: qcow2, or nothing");
}

/// Files that cannot be images are refused with the reason and with advice.
#[tokio::test]
async fn refusals_say_what_to_do() {
    let folder = Folder::new();
    folder.write("page.qcow2", b"<html>404 Not Found</html>");
    folder.write("away.vmdk", b"# Disk DescriptorFile\nRW 2048 FLAT \"/dev/sda\" 0\n");
    folder.write("nested.vmdk", b"# Disk DescriptorFile\nRW 2048 SPARSE \"inner.vmdk\"\n");
    folder.write("vzdump.vma", b"VMA\0\0\0\0\x01");
    folder.write("vm.vmx", b".encoding = \"UTF-8\"\n");
    folder.write("inner.vmdk", &[&b"KDMV"[..], &[0; 508]].concat());
    folder.run(
        "qemu-img convert -O qcow2 disk.raw a.qcow2; qemu-img create -q -f qcow2 -b a.qcow2 -F qcow2 upon.qcow2
        head -c 300000 a.qcow2 > cut.qcow2; gzip -c a.qcow2 | head -c 500 > cut.gz; cp a.qcow2 b.qcow2
        qemu-img convert -O vhdx disk.raw a.vhdx; head -c 5000000 a.vhdx > cut.vhdx
        mkdir Ref:4; cp disk.raw Ref:4/00000000; echo '<value/>' > ova.xml; tar -cf xen.xva ova.xml Ref:4
        qemu-img convert -O vdi disk.raw since.vdi; printf '\\004' | dd of=since.vdi bs=1 seek=76 conv=notrunc status=none
        tar -cf two.ova a.qcow2 b.qcow2; echo hi > note; tar -cf none.tar note; head -c 9000 two.ova > cut.ova",
    );
    for (name, problem, way_out) in [
        ("page.qcow2", "is an HTML page", "--format raw"),
        ("upon.qcow2", "builds on a backing file", "`qemu-img convert -O qcow2 upon.qcow2 disk.qcow2`"),
        ("cut.qcow2", "is truncated", "download or copy it again"),
        ("cut.gz", "is compressed with gzip, and cannot be read: ", "cut.gz > disk`; or --format raw"),
        ("cut.vhdx", "is a Hyper-V disk (VHDX), and cannot be read: ", "qemu-img convert -f vhdx"),
        ("two.ova", "is a tar archive with 2 disks: a.qcow2, b.qcow2", "`tar -xf two.ova`"),
        ("xen.xva", "is a XenServer export", "xe vdi-export"),
        ("vzdump.vma", "is a Proxmox VE backup", "dunlin vm import"),
        ("vm.vmx", "is the settings of a VMware VM", "in a file beside it"),
        ("since.vdi", "builds on another disk since a snapshot", "VBoxManage clonemedium"),
        ("none.tar", "is a tar archive without a disk", "`tar -xf none.tar`"),
        ("cut.ova", "is a tar archive, and cannot be read: ", "`tar -xf cut.ova`"),
        ("away.vmdk", "only describes a VMware disk, whose data is in \"/dev/sda\"", "in one folder"),
        ("nested.vmdk", "inner.vmdk: builds on other files with its data", "qcow2 inner.vmdk"),
    ] {
        let refused = folder.prepare(name, None).await.unwrap_err();
        let (said, allowed) = refused.split_once("; allowed: ").unwrap();
        assert!(said.starts_with(&format!("{name}: {problem}")) && allowed.contains(way_out), "{refused}");
    }
    assert_eq!(file_name("https://example.org/a/disk.img.xz?raw=1"), "disk.img.xz");
    assert_eq!(file_name("my disk's.vdi"), "'my disk'\\''s.vdi'");
}

/// The checksum, by which an interrupted import recognises its file, does not depend on where that has holes.
#[test]
fn holes_count_as_zeros() {
    let folder = Folder::new();
    folder.run("truncate -s 9000000 sparse; cat disk.raw >>sparse; truncate -s 20000256 sparse");
    let input = input::Input::new(vec![input::Part::whole(folder.at("sparse")).unwrap()]);
    let survey = Source::raw("sparse", input, None).unwrap().survey(&ReadPercent::default()).unwrap();
    assert_eq!(
        (survey.crc, survey.files[0].disk_bytes),
        (crc32fast::hash(&std::fs::read(folder.at("sparse")).unwrap()), 20_000_256)
    );
}
