//! Snapshots on the simulated hypervisors. Each has a file beside every disk, and one for the memory. A driver call may be interrupted
//! between two of them.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_drivers::DriverError;
use dunlin_drivers::error::DriverErrorKind::{NotFound, Refused, Transient};
use dunlin_drivers::hypervisor::{DriverResult, SnapshotParts};
use dunlin_model::capabilities::DriverName;
use dunlin_model::observed::EndCause;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase, SnapshotSize, SnapshotSpec};
use dunlin_model::task::Act;
use dunlin_model::{Kind, Labels, SnapshotId, TaskId, VmId};
use dunlin_state::Write;

use crate::World;
use crate::hypervisor::{Driver, Inner, Process, Stage};

#[allow(clippy::needless_pass_by_value)] // As `map_err` gives it.
fn trouble(error: io::Error) -> DriverError {
    DriverError::new(DriverName::Test, "snapshot", Transient, error.to_string())
}

fn refused(why: &str) -> DriverError {
    DriverError::new(DriverName::Test, "snapshot", Refused, why)
}

/// All files of a snapshot, with those of the disks first.
fn files(parts: &SnapshotParts) -> Vec<PathBuf> {
    let beside = |disk: &PathBuf| disk.with_extension(&parts.tag);
    parts.disks.values().map(beside).chain(parts.memory.clone()).collect()
}

impl Driver {
    pub(crate) fn take(
        &self,
        inner: &mut Inner,
        vm: VmId,
        parts: &SnapshotParts,
    ) -> DriverResult<SnapshotSize> {
        let files = files(parts);
        let size = SnapshotSize { disk_bytes: 1, memory_bytes: parts.memory.is_some().into() };
        if files.iter().all(|file| file.exists()) {
            return Ok(size);
        }
        let process = inner.process(self.host, vm).filter(|process| process.is_alive());
        if process.is_some_and(|process| !matches!(process.stage, Stage::Running | Stage::Paused)) {
            return Err(refused("not as it stands"));
        }
        if process.is_none() && parts.memory.is_some() {
            return Err(DriverError::new(DriverName::Test, "take_snapshot", NotFound, "no such process"));
        }
        for file in files {
            std::fs::write(file, "kept").map_err(trouble)?;
            if inner.breaks && inner.rng.chance(15) {
                return Err(trouble(io::Error::other("cut off")));
            }
        }
        Ok(size)
    }

    pub(crate) fn put_back(&self, inner: &mut Inner, vm: VmId, parts: &SnapshotParts) -> DriverResult<()> {
        if !files(parts).iter().all(|file| file.exists()) {
            return Err(refused("there is no such snapshot"));
        }
        if inner.process(self.host, vm).is_some_and(Process::is_alive) {
            inner.change(self.host, vm, |process| process.end(EndCause::Told, "reverted"));
        }
        if inner.breaks && inner.rng.chance(30) {
            return Err(trouble(io::Error::other("cut off")));
        }
        Ok(())
    }

    pub(crate) fn let_go(&self, inner: &mut Inner, parts: &SnapshotParts) -> DriverResult<()> {
        for file in files(parts) {
            match std::fs::remove_file(file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(trouble(error)),
                _ => {}
            }
            if inner.breaks && inner.rng.chance(15) {
                return Err(trouble(io::Error::other("cut off")));
            }
        }
        Ok(())
    }
}

/// The uids of all snapshots with files on a host.
fn found(data_dir: &Path) -> BTreeSet<SnapshotId> {
    let list = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten();
    let disks = list(&data_dir.join("volumes")).flat_map(|vm| list(&vm.path()));
    let tags = disks.filter_map(|file| file.path().extension()?.to_str()?.parse().ok());
    let memory = list(&data_dir.join("saves")).filter_map(|file| {
        let name = file.file_name().into_string().ok()?;
        // The name starts with the VM's uid.
        name.strip_suffix(".snapshot")?.get(37..)?.parse().ok()
    });
    tags.chain(memory).collect()
}

impl World {
    pub(crate) fn snapshots(&mut self, vm: VmId) {
        let known: Vec<SnapshotId> = self.view().snapshots_of(vm).map(|s| s.metadata.uid).collect();
        let one = self.rng.pick(&known).and_then(|uid| self.view().snapshot(uid)).cloned();
        match (one, self.rng.below(4)) {
            (Some(one), 0) => self.request(Write::DeleteSnapshot { uid: one.metadata.uid }),
            (Some(one), 1 | 2) => self.task(Act::Revert { snapshot: one.metadata.name }, Kind::Vm, vm.0),
            _ => {
                let spec = SnapshotSpec {
                    vm,
                    vm_name: "any".parse().expect("a name"),
                    memory: self.rng.chance(50),
                    quiesce: false,
                    copy_before_write: false,
                    description: String::new(),
                };
                let number = self.requests.len();
                let (uid, task) = (SnapshotId(self.rng.uuid()), TaskId(self.rng.uuid()));
                self.request(Write::CreateSnapshot {
                    uid,
                    name: format!("s{number}").parse().expect("a name"),
                    labels: Labels::new(),
                    task,
                    task_name: format!("k{number}").parse().expect("a name"),
                    spec,
                });
            }
        }
    }

    /// Checks that every snapshot is complete or was never made, and that no files of unknown snapshots are left.
    pub(crate) fn check_snapshots_at_rest(&self) {
        let whole = &self.whole_log;
        // Those from before a restore may have been made or deleted in the lost history.
        for snapshot in whole.snapshots().filter(|one| !self.earlier_snapshots.contains(&one.metadata.uid)) {
            if !self.is_right(snapshot) {
                let (name, status) = (&snapshot.metadata.name, &snapshot.status);
                self.fail(&format!("snapshot {name} is {}: {status:?}", status.phase));
            }
        }
        for (n, host) in self.hosts.iter().enumerate() {
            for uid in found(&host.data_dir) {
                let known = whole.snapshot(uid).is_some_and(|s| s.status.phase == SnapshotPhase::Ready);
                if !known && !host.was_rolled_back && !self.earlier_snapshots.contains(&uid) {
                    self.fail(&format!("host {n} still has something of snapshot {uid}"));
                }
            }
        }
    }

    fn is_right(&self, snapshot: &Snapshot) -> bool {
        let place = self.whole_log.snapshot_host(snapshot);
        let Some(host) = self.hosts.iter().find(|host| Some(host.id) == place) else { return false };
        match snapshot.status.phase {
            SnapshotPhase::Failed => true,
            SnapshotPhase::Creating | SnapshotPhase::Deleting => false,
            // The disk was lost with all of its data.
            SnapshotPhase::Ready if host.disks > 1 => true,
            SnapshotPhase::Ready => {
                let disks = snapshot.status.vm_spec.as_ref().map_or(0, |spec| spec.disks.len());
                let (uid, vm) = (snapshot.metadata.uid, snapshot.spec.vm);
                let volumes = host.data_dir.join("volumes").join(vm.to_string());
                let tags = std::fs::read_dir(volumes).into_iter().flatten().flatten();
                let tags = tags.filter(|file| {
                    file.path().extension().is_some_and(|tag| tag.to_str() == Some(&uid.to_string()))
                });
                let memory = host.data_dir.join("saves").join(format!("{vm}-{uid}.snapshot"));
                tags.count() == disks && memory.exists() == snapshot.spec.memory
            }
        }
    }
}
