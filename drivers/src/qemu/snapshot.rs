//! Takes, reverts and deletes snapshots. Disks are stored inside their qcow2 files and memory in a file of its own,
//! all of the same instant.
//!
//! ```text
//!  stop --> firmware state to its file --> disks (one transaction) --> memory to its file, if wanted --> cont
//! ```
//! DECISION: internal snapshots, not overlays. The disk of a guest stays one file with one name, so there is no chain
//! that crashes, moves and deletions could break. QEMU's own job for disks and memory together (`snapshot-save`) is
//! not used: while it writes memory, QEMU answers nobody and the job cannot be cancelled, and it needs a disk with
//! space for the memory. The file here has the format of a save, and is restored in the same way.
//!
//! Without a process, `qemu-img` does the same to the files. Whether a snapshot exists is read from the files each time, by its
//! tag. The change logs that begin with a snapshot begin before the tags are written, never for tags that exist: [`change_log`].

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use dunlin_model::causes::chain;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::{Name, VmId};
use dunlin_program::unless_stalled;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::owner::{Answer, Owner, RETRY_EVERY, Reply, Verb};
use super::record::Snapshotting;
use super::save::{failed, part, remove, seal};
use super::snapshot_files::{self as files, IMAGE_DEADLINE, Image, has_tag, images, snapshot};
use super::{
    COMMAND_DEADLINE, Handle, Qemu, SAVE_DEADLINE, VERB_DEADLINE, access, block_nodes, change_log, fail,
    firmware_state,
};
use crate::error::DriverErrorKind::{Deadline, NotFound, Refused};
use crate::hypervisor::{DriverResult, SnapshotParts};

/// A snapshot that is being taken.
#[derive(Debug, Default)]
pub(super) struct SnapshotTask {
    waiting: Vec<Reply>,
}

/// The size of a snapshot. `None` if it is missing or incomplete.
fn size(parts: &SnapshotParts, images: &BTreeMap<Name, Image>) -> Option<SnapshotSize> {
    let has_all = parts.disks.keys().all(|disk| images.get(disk).is_some_and(|image| image.has_tag));
    let memory_bytes = match &parts.memory {
        Some(file) => std::fs::metadata(file).ok()?.len(),
        None => 0,
    };
    let disk_bytes = images.values().map(|image| image.bytes).sum();
    has_all.then_some(SnapshotSize { disk_bytes, memory_bytes })
}

/// Deletes the files of a snapshot, also those that are incomplete.
fn remove_files(parts: &SnapshotParts) -> Result<(), Fault> {
    let firmware = parts.firmware.as_ref().map(|firmware| &firmware.file);
    for file in parts.memory.iter().chain(firmware) {
        remove(&part(file))?;
        remove(file)?;
    }
    Ok(())
}

impl Owner {
    /// Takes a snapshot, or waits for the one that is being taken. The reply is sent when it is complete.
    pub(super) async fn take_snapshot(&mut self, parts: &SnapshotParts, reply: Reply) {
        let same = self.record.snapshotting.as_ref().map(|snapshotting| snapshotting.parts.tag == parts.tag);
        let begun = match same {
            Some(true) => Ok(None),
            Some(false) => Err(Fault::Busy("another snapshot of it is being taken".to_owned())),
            None => self.begin_snapshot(parts).await,
        };
        match (begun, &mut self.snapshot) {
            (Ok(None), Some(task)) => {
                task.waiting.push(reply);
                let advanced = self.advance_snapshot().await;
                self.note(advanced);
            }
            (Ok(None), None) => drop(reply),
            // The caller may have given up.
            (Ok(Some(size)), _) => drop(reply.send(Ok(Answer::Size(size)))),
            (Err(fault), _) => drop(reply.send(Err(fault.of("take_snapshot")))),
        }
        self.publish();
    }

    /// Those disks of the snapshot that this process has open.
    async fn images(&self, parts: &SnapshotParts) -> Result<BTreeMap<Name, Image>, Fault> {
        let nodes = self.block_nodes().await?;
        let keeps_snapshots =
            |node: &&Value| node["drv"] == "qcow2" || block_nodes::ceph_image(node).is_some();
        let find = |path: &Path| {
            nodes.iter().filter(keeps_snapshots).find(|node| block_nodes::is_of_disk(node, path))
        };
        let image = |(disk, path): (&Name, &std::path::PathBuf)| {
            let node = find(path)?;
            let name = node["node-name"].as_str()?;
            Some((disk.clone(), Image::read(name, &node["image"], &parts.tag)))
        };
        Ok(parts.disks.iter().filter_map(image).collect())
    }

    /// Does everything up to the point where QEMU works alone. Returns the size if the snapshot exists already.
    async fn begin_snapshot(&mut self, parts: &SnapshotParts) -> Result<Option<SnapshotSize>, Fault> {
        self.be_free_to_change()?;
        let images = self.images(parts).await?;
        if let Some(disk) = parts.disks.keys().find(|disk| !images.contains_key(*disk)) {
            return Err(Fault::Refused(format!("the guest has no qcow2 disk {disk}")));
        }
        if let Some(size) = size(parts, &images)
            && self.has_copy_before_write(parts).await?
        {
            return Ok(Some(size));
        }
        if let Some(firmware) = &parts.firmware {
            firmware_state::reach(&self.dir, firmware).await?;
        }
        // While a disk has a filter above it, QEMU neither stores a snapshot in it nor writes memory.
        self.drop_copy_before_write().await?;
        self.untag(parts, &images).await?;
        remove_files(parts)?;
        self.record.snapshotting = Some(Snapshotting { parts: parts.clone(), was_running: self.running });
        self.store(false).await?;
        self.begin_logs(parts).await;
        self.snapshot = Some(SnapshotTask::default());
        if let Err(fault) = self.stop_and_write(parts, &images).await {
            self.undo_snapshot().await?;
            return Err(fault);
        }
        Ok(None)
    }

    async fn stop_and_write(
        &mut self,
        parts: &SnapshotParts,
        images: &BTreeMap<Name, Image>,
    ) -> Result<(), Fault> {
        self.qmp.run("stop", json!({})).await?;
        self.running = false;
        if let Some(firmware) = &parts.firmware {
            firmware_state::keep(&self.dir, firmware).await?;
        }
        let keep = |image: &Image| {
            let data = json!({ "device": image.node, "name": parts.tag });
            json!({ "type": "blockdev-snapshot-internal-sync", "data": data })
        };
        let actions: Vec<Value> = images.values().map(keep).collect();
        if !actions.is_empty() {
            self.qmp.run("transaction", json!({ "actions": actions })).await?;
        }
        self.begin_copy_before_write(parts).await?;
        let Some(file) = &parts.memory else { return Ok(()) };
        let written = part(file);
        let open = File::create(&written).map_err(failed("cannot create", &written))?;
        self.write_memory(open).await
    }

    async fn untag(&mut self, parts: &SnapshotParts, images: &BTreeMap<Name, Image>) -> Result<(), Fault> {
        for image in images.values().filter(|image| image.has_tag) {
            self.drop_filter_above(&image.node).await?;
            let which = json!({ "device": image.node, "name": parts.tag });
            self.qmp.run("blockdev-snapshot-delete-internal-sync", which).await?;
        }
        Ok(())
    }

    /// Continues a snapshot that the record contains, after a restart of the agent.
    pub(super) fn resume_snapshot(&mut self) {
        if self.record.snapshotting.is_some() && self.snapshot.is_none() {
            self.snapshot = Some(SnapshotTask::default());
        }
    }

    pub(super) async fn advance_snapshot(&mut self) -> Result<(), Fault> {
        let Some(Snapshotting { parts, was_running }) = self.record.snapshotting.clone() else {
            return Ok(());
        };
        let done = match self.is_written(&parts).await {
            Ok(false) => return Ok(()),
            Ok(true) => self.complete_snapshot(&parts, was_running).await,
            Err(fault @ Fault::Refused(_)) => Err(fault),
            // QEMU does not answer. The next look tries again.
            Err(fault) => return Err(fault),
        };
        let words = done.as_ref().err().map(|fault| chain(fault));
        let waiting =
            self.snapshot.as_mut().map(|task| std::mem::take(&mut task.waiting)).unwrap_or_default();
        let over = match &done {
            Ok(_) => self.end_snapshot().await,
            Err(_) => self.undo_snapshot().await,
        };
        for reply in waiting {
            let answer = match (&words, &done) {
                (None, Ok(size)) => Ok(Answer::Size(*size)),
                (why, _) => Err(Fault::Refused(why.clone().unwrap_or_default()).of("take_snapshot")),
            };
            // The caller may have given up.
            let _ = reply.send(answer);
        }
        self.publish();
        over
    }

    /// Whether QEMU has written everything. `Refused` if it never will.
    async fn is_written(&mut self, parts: &SnapshotParts) -> Result<bool, Fault> {
        match &parts.memory {
            Some(file) => self.is_memory_written(file).await,
            None => match self.has(parts).await? {
                Some(_) => Ok(true),
                None => Err(Fault::Refused("it did not start".to_owned())),
            },
        }
    }

    /// Resumes the guest first. Then the files are made durable while it runs.
    async fn complete_snapshot(
        &mut self,
        parts: &SnapshotParts,
        was_running: bool,
    ) -> Result<SnapshotSize, Fault> {
        if parts.memory.is_some() {
            self.settled().await?;
        }
        self.go_on(was_running).await?;
        if let Some(file) = parts.memory.clone() {
            tokio::task::spawn_blocking(move || seal(&file)).await.expect("seal does not panic")?;
        }
        let lost = || Fault::Refused("a part of the snapshot is missing".to_owned());
        self.has(parts).await?.ok_or_else(lost)
    }

    /// The size of the snapshot, if it is complete.
    async fn has(&self, parts: &SnapshotParts) -> Result<Option<SnapshotSize>, Fault> {
        let is_whole = self.has_copy_before_write(parts).await?;
        Ok(size(parts, &self.images(parts).await?).filter(|_| is_whole))
    }

    /// Handles the events that QEMU has sent until now. Boxed, because an event may lead to this function again.
    pub(super) fn catch_up(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while let Ok(event) = self.events.try_recv() {
                let heard = self.hear(event).await;
                self.note(heard);
            }
        })
    }

    /// Restores the state before the snapshot. After QEMU has written the memory, the guest gets its disks back only by
    /// running, so a paused guest runs for an instant.
    pub(super) async fn go_on(&mut self, was_running: bool) -> Result<(), Fault> {
        let is_let_go = self.status().await? == "postmigrate";
        if self.running || !was_running && !is_let_go {
            return Ok(());
        }
        if !self.record.ever_ran {
            self.record.ever_ran = true;
            self.store(true).await?;
        }
        self.qmp.run("cont", json!({})).await?;
        self.running = true;
        if !was_running {
            self.qmp.run("stop", json!({})).await?;
            self.running = false;
        }
        Ok(())
    }

    async fn end_snapshot(&mut self) -> Result<(), Fault> {
        self.snapshot = None;
        // Handle both events now, or they would be taken for a pause by somebody else.
        self.catch_up().await;
        self.record.snapshotting = None;
        Ok(self.store(false).await?)
    }

    /// Resumes the guest if it ran before, and removes everything of the snapshot.
    async fn undo_snapshot(&mut self) -> Result<(), Fault> {
        let Some(Snapshotting { parts, was_running }) = self.record.snapshotting.clone() else {
            return Ok(());
        };
        self.go_on(was_running).await?;
        let images = self.images(&parts).await?;
        self.untag(&parts, &images).await?;
        self.end_copy_before_write(&parts.tag).await?;
        remove_files(&parts)?;
        self.end_snapshot().await
    }

    /// Deletes a snapshot from the disks that this process has open, and returns these.
    pub(super) async fn drop_snapshot(&mut self, parts: &SnapshotParts) -> Result<Answer, Fault> {
        if self.record.snapshotting.as_ref().is_some_and(|snapshotting| snapshotting.parts.tag == parts.tag) {
            self.cancel_snapshot().await?;
        }
        self.be_free_to_change()?;
        let images = self.images(parts).await?;
        self.untag(parts, &images).await?;
        self.end_copy_before_write(&parts.tag).await?;
        Ok(Answer::Disks(images.into_keys().collect()))
    }

    async fn cancel_snapshot(&mut self) -> Result<(), Fault> {
        // Does nothing if no memory is being written.
        self.qmp.run("migrate_cancel", json!({})).await?;
        let deadline = Instant::now() + COMMAND_DEADLINE;
        loop {
            let answer = self.qmp.run("query-migrate", json!({})).await?;
            if !matches!(answer["status"].as_str(), Some("setup" | "active" | "device" | "cancelling")) {
                break;
            }
            if Instant::now() > deadline {
                return Err(Fault::Busy("its memory is still being written".to_owned()));
            }
            sleep(RETRY_EVERY).await;
        }
        let waiting =
            self.snapshot.as_mut().map(|task| std::mem::take(&mut task.waiting)).unwrap_or_default();
        let broken = self.undo_snapshot().await;
        for reply in waiting {
            // The caller may have given up.
            let _ = reply.send(Err(Fault::Refused("it was cancelled".to_owned()).of("take_snapshot")));
        }
        broken
    }

    /// Ends the process, so that its disks can be reverted.
    pub(super) async fn leave(&mut self) -> Result<Answer, Fault> {
        self.be_free_to_change()?;
        self.end(dunlin_model::observed::EndCause::Told).await?;
        Ok(Answer::Done)
    }
}

impl Qemu {
    /// The driver's handle of a guest, if it has a process.
    pub(super) async fn living(&self, vm: VmId, verb: &'static str) -> DriverResult<Option<Handle>> {
        self.adopt(verb).await?;
        Ok(self.guests().get(&vm).cloned().filter(|handle| !handle.has_ended()))
    }

    pub(super) async fn take(&self, vm: VmId, parts: SnapshotParts) -> DriverResult<SnapshotSize> {
        const VERB: &str = "take_snapshot";
        if let Some(handle) = self.living(vm, VERB).await? {
            let taken = self.ask(vm, Verb::TakeSnapshot(parts), Duration::MAX);
            let taken = unless_stalled(SAVE_DEADLINE, || Some(handle.process.get()?.id.pid), taken).await;
            return match taken.map_err(|_| fail(VERB, Deadline, "it is making no progress"))?? {
                Answer::Size(size) => Ok(size),
                _ => Err(fail(VERB, Refused, "unexpected internal answer")),
            };
        }
        // Without disks and memory, nothing tells whether this snapshot was taken before.
        let tells = !parts.disks.is_empty() || parts.memory.is_some();
        if let Some(size) = size(&parts, &images(VERB, &parts).await?).filter(|_| tells) {
            return Ok(size);
        }
        if parts.memory.is_some() {
            return Err(fail(VERB, NotFound, "its memory is lost, because its process is gone"));
        }
        if let Some(firmware) = &parts.firmware {
            firmware_state::keep(&self.dir_of(vm), firmware).await.map_err(|fault| fault.of(VERB))?;
        }
        for (disk, file) in files::disks(&parts) {
            // An interrupted call may have written the tag to some of the disks.
            let kept = match has_tag(VERB, &file, &parts.tag).await? {
                true => Ok(()),
                false => {
                    if file.network.is_none() {
                        change_log::begin(VERB, &parts, &disk, &file.path).await;
                    }
                    snapshot(VERB, &file, "-c", &parts.tag).await
                }
            };
            if let Err(error) = kept {
                self.let_go(vm, &parts).await?;
                return Err(error);
            }
        }
        size(&parts, &images(VERB, &parts).await?)
            .ok_or_else(|| fail(VERB, Refused, "a part of the snapshot is missing"))
    }

    pub(super) async fn put_back(&self, vm: VmId, parts: &SnapshotParts) -> DriverResult<()> {
        const VERB: &str = "revert";
        let images = images(VERB, parts).await?;
        if let Some(disk) =
            parts.disks.keys().find(|disk| images.get(*disk).is_none_or(|image| !image.has_tag))
        {
            return Err(fail(VERB, Refused, format!("disk {disk} has no snapshot {}", parts.tag)));
        }
        if let Some(file) = parts.memory.as_ref().filter(|file| !file.is_file()) {
            return Err(fail(VERB, Refused, format!("{} does not exist", file.display())));
        }
        if let Some(handle) = self.living(vm, VERB).await? {
            self.ask(vm, Verb::Leave, VERB_DEADLINE).await?;
            super::driver::wait_ended(VERB, &handle).await?;
        }
        for (_, path) in parts.disks.iter().filter(|(disk, _)| !parts.in_ceph.contains_key(*disk)) {
            change_log::drop_all(VERB, path).await?;
        }
        files::put_back(VERB, parts).await?;
        let Some(firmware) = &parts.firmware else { return Ok(()) };
        firmware_state::put_back(&self.dir_of(vm), firmware).await.map_err(|fault| fault.of(VERB))
    }

    pub(super) async fn let_go(&self, vm: VmId, parts: &SnapshotParts) -> DriverResult<()> {
        const VERB: &str = "drop_snapshot";
        let mut open = Vec::new();
        if self.living(vm, VERB).await?.is_some()
            && let Answer::Disks(disks) =
                self.ask(vm, Verb::DropSnapshot(parts.clone()), IMAGE_DEADLINE).await?
        {
            open = disks;
        }
        for (disk, file) in files::disks(parts).into_iter().filter(|(disk, _)| !open.contains(disk)) {
            let is_there = file.network.is_some()
                || access::is_there(&file.path).await.map_err(|fault| fault.of(VERB))?;
            if is_there && has_tag(VERB, &file, &parts.tag).await? {
                tracing::debug!(%vm, %disk, tag = parts.tag, "removing a snapshot from a disk that is not in use");
                snapshot(VERB, &file, "-d", &parts.tag).await?;
            }
        }
        remove_files(parts).map_err(|fault| fault.of(VERB))
    }
}
