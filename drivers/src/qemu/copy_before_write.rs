//! Snapshots that are only read, for backups and exports: before the guest overwrites something, QEMU copies the old data. Unlike a
//! snapshot in a qcow2 file, this walks no tables of the disk, and works with every format.
//!
//! ```text
//!  device --> filter --> disk        reading the snapshot: overwritten data from the copy, the rest from the disk
//!               \--> copy
//! ```
//! The nodes are `copy-before-write` and `snapshot-access` in QEMU's qapi/block-core.json. The copy is a file without
//! a name on the host. It takes as much space as was overwritten, and disappears with the filter or with the process.
//! If the copy cannot be written, the guest's write still succeeds, and reading the snapshot fails from then on.
//!
//! Only one snapshot at a time has such copies. They begin while vCPUs are stopped. They end with the snapshot,
//! before a disk or its VM moves, before another snapshot is taken or deleted, and when the host runs out of space.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_model::capabilities::FREE_MIN_PERCENT;
use dunlin_model::{Name, VmId};
use rustix::fs::statvfs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::fault::Fault;
use super::owner::{Answer, Owner, Verb};
use super::save::failed;
use super::{Qemu, VERB_DEADLINE, access, another, block_nodes, command, fail, network_disk};
use crate::error::DriverErrorKind::Refused;
use crate::hypervisor::{DriverResult, LaunchDisk, SnapshotDisk, SnapshotParts};
use crate::nbd::{self, NbdDisk};
use crate::on_own_thread;

/// How long a write of the guest may wait for the copy of the old data, s. A slower disk of the host must not block the guest for longer.
const COPY_TIMEOUT_S: u32 = 10;
/// How often the free space of the host is checked. A guest that writes 1 GiB/s fills no more than that in between.
pub(super) const ROOM_LOOK_EVERY: Duration = Duration::from_secs(1);
/// How much of the host's file system stays free, percent. A backup stops before that and says why, but one may
/// also be waiting for its turn, or for storage that does not answer.
const SPARED_PERCENT: u64 = FREE_MIN_PERCENT / 2;
/// Name of the file for the copy until QEMU has opened it.
const COPY_FILE: &str = "aside";
/// The verb that reads a disk in a snapshot.
const READ: &str = "read_snapshot_disk";

/// The snapshot for which old data is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyBeforeWrite {
    /// The tag of the snapshot.
    tag: String,
    /// The block nodes of its disks.
    nodes: BTreeMap<Name, String>,
}

/// Name of the filter above the block node of a disk.
pub(super) fn filter_node(node: &str) -> String {
    format!("{node}-cow")
}

/// The block node of a disk, given that node or the filter above it.
pub(super) fn disk_node(node: &str) -> &str {
    node.strip_suffix("-cow").unwrap_or(node)
}

/// Name of the block node with the content of the disk at the time of the snapshot.
fn snapshot_node(node: &str) -> String {
    format!("{node}-then")
}

/// A disk as a device of its guest.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AttachedDisk {
    /// The path of the device in QEMU.
    device: String,
    node: String,
    bytes: u64,
}

impl AttachedDisk {
    /// Finds a disk in the answer of `query-block`: by its block node, or if that is not known, by its file.
    fn find(blocks: &Value, node: Option<&str>, path: &Path) -> Option<Self> {
        let path = path.display().to_string();
        let is_it = |one: &&Value| match node {
            Some(node) => one["inserted"]["node-name"] == node,
            None => one["inserted"]["file"] == path.as_str(),
        };
        let found = blocks.as_array()?.iter().find(is_it)?;
        let inserted = &found["inserted"];
        Some(Self {
            device: found["qdev"].as_str()?.to_owned(),
            node: inserted["node-name"].as_str()?.to_owned(),
            bytes: inserted["image"]["virtual-size"].as_u64()?,
        })
    }
}

/// Whether a file system has less free space than it should keep.
const fn is_short(free_blocks: u64, blocks: u64) -> bool {
    free_blocks < blocks / 100 * SPARED_PERCENT
}

impl Owner {
    /// Begins the copies for a snapshot. There must be none for an earlier one.
    pub(super) async fn begin_copy_before_write(&mut self, parts: &SnapshotParts) -> Result<(), Fault> {
        if parts.copy_before_write.is_empty() {
            return Ok(());
        }
        let blocks = self.block_devices().await?;
        let (mut attached, mut nodes) = (Vec::new(), BTreeMap::new());
        for (disk, path) in &parts.copy_before_write {
            let found = AttachedDisk::find(&blocks, self.node_of(disk).ok().as_deref(), path);
            let found = found.ok_or_else(|| Fault::Refused(format!("the guest has no disk {disk}")))?;
            nodes.insert(disk.clone(), found.node.clone());
            attached.push(found);
        }
        self.record.copy_before_write = Some(CopyBeforeWrite { tag: parts.tag.clone(), nodes });
        self.store(false).await?;
        for disk in &attached {
            self.add_filter(disk).await?;
        }
        Ok(())
    }

    async fn add_filter(&self, AttachedDisk { device, node, bytes }: &AttachedDisk) -> Result<(), Fault> {
        let folder = self.shared_folder();
        let failed =
            |source| Fault::File { verb: "cannot create", path: folder.path.join(COPY_FILE), source };
        folder.create(COPY_FILE).and_then(|file| file.set_len(*bytes)).map_err(failed)?;
        let cow = json!({
            "driver": "copy-before-write", "node-name": filter_node(node), "file": node,
            "target": { "driver": "file", "filename": folder.for_qemu(COPY_FILE), "locking": "off" },
            "on-cbw-error": "break-snapshot", "cbw-timeout": COPY_TIMEOUT_S,
        });
        let added = self.qmp.run("blockdev-add", cow).await;
        // QEMU has it open, so it stays usable without a name.
        folder.remove(COPY_FILE).map_err(failed)?;
        added?;
        self.put_on(device, &filter_node(node)).await?;
        let access = json!({
            "driver": "snapshot-access", "node-name": snapshot_node(node), "file": filter_node(node),
        });
        self.qmp.run("blockdev-add", access).await?;
        Ok(())
    }

    /// Makes a device read and write through another block node.
    async fn put_on(&self, device: &str, node: &str) -> Result<(), Fault> {
        let drive = json!({ "path": device, "property": "drive", "value": node });
        self.qmp.run("qom-set", drive).await?;
        Ok(())
    }

    /// Whether all copies for this snapshot exist.
    pub(super) async fn has_copy_before_write(&self, parts: &SnapshotParts) -> Result<bool, Fault> {
        if parts.copy_before_write.is_empty() {
            return Ok(true);
        }
        let copies = self.record.copy_before_write.as_ref().filter(|copies| copies.tag == parts.tag);
        let Some(copies) = copies else { return Ok(false) };
        let there = self.virtual_sizes().await?;
        Ok(copies.nodes.values().all(|node| there.contains_key(&snapshot_node(node))))
    }

    /// Ends the copies for this snapshot.
    pub(super) async fn end_copy_before_write(&mut self, tag: &str) -> Result<(), Fault> {
        let copies = self.record.copy_before_write.clone().filter(|copies| copies.tag == tag);
        let Some(copies) = copies else { return Ok(()) };
        self.stop_serving().await;
        let were_halted = self.halt_threads().await?;
        let removed = self.remove_filters(&copies).await;
        self.let_threads_go_on(were_halted).await?;
        removed?;
        self.record.copy_before_write = None;
        Ok(self.store(false).await?)
    }

    /// Ends the copies, whichever snapshot they are for.
    pub(super) async fn drop_copy_before_write(&mut self) -> Result<(), Fault> {
        match self.record.copy_before_write.clone() {
            Some(CopyBeforeWrite { tag, .. }) => self.end_copy_before_write(&tag).await,
            None => Ok(()),
        }
    }

    /// Ends the copies if they include the disk with this block node.
    pub(super) async fn drop_filter_above(&mut self, node: &str) -> Result<(), Fault> {
        let copies = self.record.copy_before_write.as_ref();
        if copies.is_some_and(|copies| copies.nodes.values().any(|own| own == node)) {
            self.drop_copy_before_write().await?;
        }
        Ok(())
    }

    /// Ends the copies if the host runs out of space, which would halt other guests.
    pub(super) async fn spare_room(&mut self) -> Result<(), Fault> {
        let folder = self.dir.file("");
        let room = statvfs(&folder).map_err(|e| failed("cannot look at", &folder)(e.into()))?;
        if !is_short(room.f_bavail, room.f_blocks) {
            return Ok(());
        }
        tracing::warn!(vm = %self.record.vm, "the host has no room for what the VM writes over: its backup or export is interrupted");
        self.drop_copy_before_write().await
    }

    async fn remove_filters(&mut self, copies: &CopyBeforeWrite) -> Result<(), Fault> {
        for node in copies.nodes.values() {
            self.remove_node(&snapshot_node(node)).await?;
            let blocks = self.qmp.run("query-block", json!({})).await?;
            // `None`: the guest has released the disk, or the filter was never added.
            if let Some(disk) = AttachedDisk::find(&blocks, Some(&filter_node(node)), Path::new("")) {
                self.put_on(&disk.device, node).await?;
            }
            self.remove_node(&filter_node(node)).await?;
        }
        Ok(())
    }

    /// Serves a disk as it was at the time of the snapshot.
    pub(super) async fn serve_snapshot_disk(&mut self, tag: &str, disk: &Name) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        let copies = self.record.copy_before_write.as_ref().filter(|copies| copies.tag == tag);
        let node = copies.and_then(|copies| copies.nodes.get(disk)).map(|node| snapshot_node(node));
        let why = "the earlier content of this disk is lost: the VM was restarted or migrated since, its snapshots have changed, or its host ran out of space";
        let lost = || Fault::Refused(why.to_owned());
        let export = json!({ "node-name": node.ok_or_else(lost)? });
        self.serve(export).await.map(Answer::Served)
    }
}

impl Qemu {
    /// Opens a disk as it was at the time of the snapshot, through the process of its VM.
    pub(super) async fn read_from_process(&self, vm: VmId, disk: &SnapshotDisk) -> DriverResult<NbdDisk> {
        let stream = self.connect_to_snapshot(vm, disk).await?;
        on_own_thread(move || nbd::connect(stream)).await.map_err(|e| fail(READ, Refused, e.to_string()))
    }

    /// Connects to an NBD server with that disk. An earlier connection to the process ends.
    pub(super) async fn connect_to_snapshot(
        &self,
        vm: VmId,
        disk: &SnapshotDisk,
    ) -> DriverResult<UnixStream> {
        if self.living(vm, READ).await?.is_none() {
            let why = "the VM has since stopped, and the old content of this disk is lost";
            return Err(fail(READ, Refused, why));
        }
        let serve = Verb::ServeSnapshotDisk(disk.tag.clone(), disk.name.clone());
        let Answer::Served(stream) = self.ask(vm, serve, VERB_DEADLINE).await? else {
            return Err(another(READ));
        };
        Ok(stream)
    }
}

/// Opens a disk that no process has open, with its current content.
pub(super) async fn read_offline(vm: VmId, disk: &LaunchDisk, folder: PathBuf) -> DriverResult<NbdDisk> {
    let access = access::by_path(disk).await.map_err(|fault| fault.of(READ))?;
    let [mut file, mut image] = block_nodes::nodes(disk, &command::node(0), true, &access);
    network_disk::log_in_as(&mut file, vm);
    image["file"] = file;
    let disks = std::slice::from_ref(disk);
    // `qemu-nbd` reads the password from its standard input.
    let secret = network_disk::secrets(disks, &[0]).pop();
    let failed = |e: io::Error| fail(READ, Refused, e.to_string());
    let password = network_disk::pipes(disks).map_err(failed)?.pop();
    on_own_thread(move || nbd::serve_image(&image, secret.zip(password), &folder)).await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk is found by its block node, also if its server has no path, and by its file if the node is not known. The
    /// name of a filter leads to the disk below it.
    #[test]
    fn a_disk_is_found_in_its_guest() {
        let block = |device: &str, node: &str, file: &str| {
            let image = json!({ "virtual-size": 8 << 20 });
            json!({ "qdev": device, "inserted": { "node-name": node, "file": file, "image": image } })
        };
        let empty = json!({ "qdev": "drive-cd0" });
        let blocks = json!([empty, block("/a", "disk0", "/d/vda.raw"), block("/b", "disk1-cow", "json:{}")]);
        let find = |node: Option<&str>, path: &str| {
            AttachedDisk::find(&blocks, node, Path::new(path))
                .map(|disk| (disk.device, disk.node, disk.bytes))
        };
        assert_eq!(find(None, "/d/vda.raw"), Some(("/a".to_owned(), "disk0".to_owned(), 8 << 20)));
        let other = find(Some(&filter_node("disk1")), "").expect("it is there");
        assert_eq!((other.0.as_str(), disk_node(&other.1)), ("/b", "disk1"));
        assert_eq!(find(Some("disk1"), "/d/vda.raw"), None);
        assert_eq!(find(None, "/d/vdb.raw"), None);
        assert_eq!(disk_node("disk1"), "disk1");
    }

    /// A backup may use half of the space that is kept free for VMs.
    #[test]
    fn a_host_keeps_some_room() {
        assert!(is_short(49, 1_000) && !is_short(50, 1_000));
    }
}
