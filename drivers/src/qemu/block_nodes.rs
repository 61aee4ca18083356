//! The options of the block nodes by which QEMU opens a disk, for its command line and its monitor.

use std::path::Path;

use dunlin_model::vm::DiskFormat;
use serde_json::{Value, json};

use super::caching::{self, Aio};
use super::network_disk;
use crate::hypervisor::LaunchDisk;

/// How a file of a disk is opened on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Access {
    /// The name by which QEMU opens it: that of a set of descriptors, or its path.
    pub(super) filename: String,
    pub(super) kind: FileKind,
    /// The page cache is bypassed in any case.
    pub(super) is_direct: bool,
    pub(super) aio: Aio,
    /// The external data file of a qcow2.
    pub(super) data_file: Option<Box<Access>>,
    /// The backing file, with its format. `None`: QEMU opens the one that the file names, if any.
    pub(super) backing: Option<Box<(String, Access)>>,
    /// The block node that stands for the backing file of a disk that is not filled yet. It is added on its own and referred to by name:
    /// to options that stand inline, QEMU would add the file name in the header.
    pub(super) origin: Option<Value>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FileKind {
    #[default]
    Regular,
    /// A block device, for which QEMU has a driver of its own.
    Device,
    /// A file without direct I/O, whatever the other files of its disk have.
    Buffered,
}

impl Access {
    pub(super) fn named(filename: String) -> Self {
        Self { filename, ..Self::default() }
    }

    /// QEMU's driver for the file.
    pub(super) fn driver(&self) -> &'static str {
        if self.kind == FileKind::Device { "host_device" } else { "file" }
    }

    /// The options of the file's block node.
    fn file_options(&self, read_only: bool, cache: &Value) -> Value {
        let mut options = json!({
            "driver": self.driver(), "filename": self.filename, "locking": "on", "discard": "unmap",
            "read-only": read_only, "cache": cache,
        });
        if self.kind == FileKind::Buffered {
            options["cache"]["direct"] = json!(false);
        }
        if self.aio != Aio::Threads {
            options["aio"] = json!(self.aio);
        }
        options
    }

    /// Adds the other files to the options of a format's block node. Their nodes have no names, and end with that one.
    fn with_references(&self, mut format: Value, read_only: bool, cache: &Value) -> Value {
        if let Some(data_file) = &self.data_file {
            format["data-file"] = data_file.file_options(read_only, cache);
        }
        if let Some(origin) = &self.origin {
            format["backing"] = origin["node-name"].clone();
        }
        if let Some((driver, below)) = self.backing.as_deref() {
            let file = below.file_options(true, cache);
            let options = json!({ "driver": driver, "file": file, "read-only": true, "cache": cache });
            format["backing"] = below.with_references(options, true, cache);
        }
        format
    }
}

/// Name of the block node for the file below the node of a disk.
pub(super) fn file_node(node: &str) -> String {
    format!("{node}-file")
}

/// The two block nodes of a disk: its file and its format.
pub(super) fn nodes(disk: &LaunchDisk, node: &str, read_only: bool, access: &Access) -> [Value; 2] {
    let cache = caching::of_nodes(disk, access.is_direct);
    let mut file = match &disk.network {
        None => access.file_options(read_only, &cache),
        Some(network) => {
            let mut below = network_disk::options(network, node);
            below["discard"] = json!("unmap");
            below["read-only"] = json!(read_only);
            below["cache"] = cache.clone();
            below
        }
    };
    file["node-name"] = json!(file_node(node));
    // Discards free scattered clusters of a qcow2, and large writes then take new ones at its end. A device has no room there.
    let is_confined = access.kind == FileKind::Device && disk.format == DiskFormat::Qcow2;
    let format = json!({
        "driver": disk.format.as_str(), "node-name": node, "file": file_node(node),
        "discard": if is_confined { "ignore" } else { "unmap" },
        "read-only": read_only, "cache": cache,
    });
    [file, access.with_references(format, read_only, &cache)]
}

/// The block nodes of a disk that a mirror fills. It copies zeros as data unless the source reports them as holes, which RBD does not for
/// clones and for parts of objects.
pub(super) fn mirror_target(disk: &LaunchDisk, node: &str, access: &Access) -> [Value; 2] {
    let [file, mut format] = nodes(disk, node, false, access);
    if access.kind != FileKind::Device {
        format["detect-zeroes"] = json!("unmap");
    }
    [file, format]
}

/// Whether a block node that QEMU lists is the top one of the disk with this path. The path of a volume in Ceph ends with its image.
pub(super) fn is_of_disk(node: &Value, path: &Path) -> bool {
    let is_it = match ceph_image(node) {
        Some(image) => path.ends_with(image),
        None => node["image"]["filename"] == path.display().to_string(),
    };
    is_it && matches!(node["drv"].as_str(), Some("raw" | "qcow2" | "vmdk"))
}

/// The name of the image in Ceph that is right below a block node.
pub(super) fn ceph_image(node: &Value) -> Option<String> {
    let options: Value =
        serde_json::from_str(node["image"]["filename"].as_str()?.strip_prefix("json:")?).ok()?;
    options["file"]["image"].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use dunlin_model::vm::{Disk, DiskSource};

    use super::*;

    /// The size that a qcow2 of 64 MiB reaches, if its guest writes two files side by side, trims one and writes a third.
    fn mib_after_trim(kind: FileKind) -> u64 {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("vda.qcow2");
        let created =
            Command::new("qemu-img").args(["create", "-qf", "qcow2"]).arg(&path).arg("64M").status();
        assert!(created.unwrap().success());
        let disk = Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(64));
        let disk = LaunchDisk { format: DiskFormat::Qcow2, ..LaunchDisk::of(&disk, path.clone()) };
        let [_, format] = nodes(&disk, "disk0", false, &Access { kind, ..Access::default() });
        let options = json!({"driver": "qcow2", "discard": format["discard"], "file": {"driver": "file", "filename": path}});
        let both =
            (0..48).flat_map(|half| [half, 48 + half]).map(|half| format!("write {}k 512k", half * 512));
        let third = (0..24).map(|mib| format!("write {mib}M 1M"));
        let commands = both.chain(["discard 0 24M".to_owned()]).chain(third);
        let mut qemu_io = Command::new("qemu-io");
        qemu_io.args(commands.flat_map(|command| ["-c".to_owned(), command])).arg(format!("json:{options}"));
        let output = qemu_io.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        path.metadata().unwrap().len() >> 20
    }

    #[test]
    fn a_trimmed_qcow2_does_not_outgrow_its_device() {
        assert!(mib_after_trim(FileKind::Device) < 64);
        assert!(mib_after_trim(FileKind::Regular) > 64, "with discards it does");
    }
}
