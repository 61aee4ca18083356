//! The change logs of qcow2 disks that a running process has open.
//!
//! A log is read over NBD, by an export with `bitmaps` and the metadata context `qemu:dirty-bitmap:`. This is the
//! interface that QEMU documents for backup programs (docs/interop/bitmaps.rst, docs/interop/nbd.rst). Other
//! commands that show a bitmap begin with `x-` and may change.

use std::io;
use std::path::Path;

use dunlin_model::Name;
use dunlin_model::causes::chain;
use serde_json::{Value, json};

use super::change_log::{GRAIN_BYTES, bitmap, log, next};
use super::fault::Fault;
use super::owner::{Answer, Owner};
use crate::hypervisor::{ChangeLog, SnapshotParts};
use crate::nbd;

/// Name of the copy of a log that is read. QEMU does not export a log that is still recording.
const COPY: &str = "dunlin-copy";

/// A qcow2 disk that the process has open.
#[derive(Debug)]
struct OpenDisk {
    node: String,
    path: String,
    /// The change logs, the oldest first.
    logs: Vec<ChangeLog>,
    /// Whether QEMU ignores flushes for it. Then a log may reach the host's disk before the data that it is about.
    ignores_flushes: bool,
    /// Whether a log of it is being read, or was when an agent ended.
    has_copy: bool,
}

impl OpenDisk {
    /// Reads a block node in QEMU's answer. `None` if it is no qcow2 disk.
    fn read(node: &Value) -> Option<Self> {
        let bitmaps = node["dirty-bitmaps"].as_array().map(Vec::as_slice).unwrap_or_default();
        let own = |told: &Value| {
            let is_whole = told["recording"] == true && told["inconsistent"] != true;
            log(told["name"].as_str()?, is_whole)
        };
        let mut logs: Vec<ChangeLog> = bitmaps.iter().filter_map(own).collect();
        logs.sort_by_key(|log| log.number);
        (node["drv"] == "qcow2").then_some(Self {
            node: node["node-name"].as_str()?.to_owned(),
            path: node["image"]["filename"].as_str()?.to_owned(),
            logs,
            ignores_flushes: node["cache"]["no-flush"] == true,
            has_copy: bitmaps.iter().any(|told| told["name"] == COPY),
        })
    }
}

impl Owner {
    async fn open_disks(&self) -> Result<Vec<OpenDisk>, Fault> {
        Ok(self.block_nodes().await?.iter().filter_map(OpenDisk::read).collect())
    }

    async fn open_disk(&self, path: &Path) -> Result<Option<OpenDisk>, Fault> {
        let path = path.display().to_string();
        Ok(self.open_disks().await?.into_iter().find(|disk| disk.path == path))
    }

    /// Begins the change logs of a snapshot that is about to be taken. If a disk cannot have one, its next backup reads all of it.
    pub(super) async fn begin_logs(&self, parts: &SnapshotParts) {
        let Some(name) = &parts.change_log else { return };
        // If QEMU does not answer, the snapshot will fail too.
        for open in self.open_disks().await.unwrap_or_default() {
            let named = parts
                .disks
                .iter()
                .chain(&parts.copy_before_write)
                .find(|(_, path)| path.display().to_string() == open.path);
            let Some((disk, _)) = named.filter(|_| !open.ignores_flushes) else { continue };
            if let Err(fault) = self.begin_log(&open, name, disk).await {
                let (vm, error) = (self.record.vm, chain(&fault));
                tracing::warn!(%vm, %disk, %error, "the changes of a disk are not recorded for the next backup");
            }
        }
    }

    async fn begin_log(&self, open: &OpenDisk, name: &str, disk: &Name) -> Result<(), Fault> {
        let Some((log, surplus)) = next(&open.logs, name, disk) else { return Ok(()) };
        self.drop_bitmaps(&open.node, surplus).await?;
        let begin = json!({
            "node": open.node, "name": bitmap(&log), "granularity": GRAIN_BYTES, "persistent": true,
        });
        Ok(self.qmp.run("block-dirty-bitmap-add", begin).await.map(drop)?)
    }

    async fn drop_bitmaps(&self, node: &str, logs: &[ChangeLog]) -> Result<(), Fault> {
        for log in logs {
            let which = json!({ "node": node, "name": bitmap(log) });
            self.qmp.run("block-dirty-bitmap-remove", which).await?;
        }
        Ok(())
    }

    pub(super) async fn logs_of(&self, path: &Path) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        Ok(self.open_disk(path).await?.map_or(Answer::NotOpen, |disk| Answer::ChangeLogs(disk.logs)))
    }

    pub(super) async fn drop_logs_of(&self, path: &Path, logs: &[ChangeLog]) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        let Some(mut disk) = self.open_disk(path).await? else { return Ok(Answer::NotOpen) };
        disk.logs.retain(|log| logs.iter().any(|gone| gone.name == log.name));
        self.drop_bitmaps(&disk.node, &disk.logs).await?;
        Ok(Answer::Done)
    }

    /// Deletes the incomplete logs of a disk before it grows, since QEMU refuses to grow a disk with such logs.
    pub(super) async fn drop_broken_logs(&self, node: &str) -> Result<(), Fault> {
        let open = self.open_disks().await?;
        let Some(disk) = open.into_iter().find(|disk| disk.node == node) else { return Ok(()) };
        let broken: Vec<ChangeLog> = disk.logs.into_iter().filter(|log| !log.is_whole).collect();
        self.drop_bitmaps(node, &broken).await
    }

    /// Deletes logs before a migration. Those of disks that are copied cannot migrate. If the guest is halted, all logs are
    /// deleted: they are written to their disks when the other host takes over, and a full disk would make the migration fail.
    pub(super) async fn drop_logs_in_the_way(&self) -> Result<(), Fault> {
        if self.record.local_disks.is_empty() && self.halted.is_none() {
            return Ok(());
        }
        for disk in self.open_disks().await? {
            let is_copied = self.record.local_disks.iter().any(|(node, _)| *node == disk.node);
            if is_copied || self.halted.is_some() {
                self.drop_bitmaps(&disk.node, &disk.logs).await?;
            }
        }
        Ok(())
    }

    /// Where a disk was written to since this log began.
    pub(super) async fn read_log_of(&mut self, path: &Path, log: &ChangeLog) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        let Some(disk) = self.open_disk(path).await? else { return Ok(Answer::NotOpen) };
        self.end_reading().await?;
        let read = self.copy_and_read(&disk.node, &bitmap(log)).await;
        self.end_reading().await?;
        read
    }

    async fn copy_and_read(&mut self, node: &str, log: &str) -> Result<Answer, Fault> {
        let copy = json!({ "node": node, "name": COPY, "granularity": GRAIN_BYTES, "disabled": true });
        self.qmp.run("block-dirty-bitmap-add", copy).await?;
        let merge = json!({ "node": node, "target": COPY, "bitmaps": [log] });
        self.qmp.run("block-dirty-bitmap-merge", merge).await?;
        let stream = self.serve(json!({ "node-name": node, "bitmaps": [COPY] })).await?;
        let read = tokio::task::spawn_blocking(move || nbd::read_changes(stream, COPY)).await;
        let changes = read.unwrap_or_else(|e| Err(io::Error::other(e)));
        changes.map(Answer::Changes).map_err(|e| Fault::Refused(e.to_string()))
    }

    /// Removes what is left of reading a log, also by an agent that ended meanwhile. QEMU cannot grow a disk that it exports.
    pub(super) async fn end_reading(&mut self) -> Result<(), Fault> {
        for disk in self.open_disks().await? {
            if !disk.has_copy {
                continue;
            }
            self.stop_serving().await;
            let copy = json!({ "node": disk.node, "name": COPY });
            self.qmp.run("block-dirty-bitmap-remove", copy).await?;
            let were_halted = self.halt_threads().await?;
            self.let_threads_go_on(were_halted).await?;
        }
        Ok(())
    }
}
