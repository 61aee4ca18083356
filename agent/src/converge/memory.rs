//! The memory of snapshots and of saved VMs: on this host, or in a storage pool, where every host finds it.

use std::path::{Path, PathBuf};

use dunlin_model::desired::DiskMoveOrder;
use dunlin_model::local_pool::is_local;
use dunlin_model::vm::{Built, VmSpec};
use dunlin_model::{Incarnation, Name, SnapshotId, VmId};
use dunlin_storage::backups::{Progress, in_background};
use dunlin_storage::volumes::{self, VolumeError, pooled};
use dunlin_storage::{durable, memory_file};
use tokio_util::sync::CancellationToken;

use super::execute::Trouble;
use super::plan::Start;
use crate::host::Host;
use crate::journal::Saved;
use crate::vm_table::Look;

/// How the process of a VM is built, with the places of its devices.
pub(super) fn machine_of(look: &Look) -> Option<Built> {
    let built = look.record.built.clone()?;
    Some(look.guest.iter().fold(built, |built, guest| guest.describe(built)))
}

impl Host {
    /// The folder for the memory of a VM in this storage pool, or on this host.
    pub(super) fn memory_folder(&self, vm: VmId, pool: Option<&Name>) -> Result<PathBuf, VolumeError> {
        pool.filter(|pool| !is_local(pool))
            .map_or_else(|| Ok(self.saves.clone()), |pool| self.copy_folder(vm, pool))
    }

    pub(super) fn snapshot_memory(
        &self,
        vm: VmId,
        snapshot: SnapshotId,
        pool: Option<&Name>,
    ) -> Result<PathBuf, VolumeError> {
        Ok(self.memory_folder(vm, pool)?.join(format!("{vm}-{snapshot}.snapshot")))
    }

    /// Prepares a storage pool for this memory file. On this host the journal describes it.
    pub(super) async fn describe_memory(
        &self,
        file: &Path,
        incarnation: Incarnation,
        built: Option<Built>,
    ) -> Result<(), Trouble> {
        let Some(pool) = self.pools.of_file(file).filter(|_| !file.starts_with(&self.saves)) else {
            return Ok(());
        };
        pooled::refuse_unmounted(&self.pools, &pool).await?;
        let file = file.to_owned();
        durable::in_time(move || memory_file::describe(&file, incarnation, built))
            .await
            .map_err(Trouble::Saved)
    }

    /// Removes a memory file with its description.
    pub(super) async fn remove_memory(&self, file: &Path) -> Result<(), Trouble> {
        let memory = file.to_owned();
        self.remove_once(file, move || memory_file::remove(&memory)).await.map_err(Trouble::Saved)
    }

    /// Before a VM continues from memory that another host has saved, journals that file and takes the firmware state that goes with it.
    pub(super) async fn adopt_memory(&self, look: &Look, spec: &VmSpec, file: &Path) -> Result<(), Trouble> {
        if file.starts_with(&self.saves) || look.record.saved.as_ref().is_some_and(|saved| saved.file == file)
        {
            return Ok(());
        }
        let memory = file.to_owned();
        let found =
            durable::in_time(move || Ok(memory_file::description(&memory)?.zip(memory.metadata().ok())))
                .await;
        let missing = || VolumeError::NoMemory { path: file.to_owned() };
        let (description, metadata) = found.map_err(Trouble::Saved)?.ok_or_else(missing)?;
        self.take_firmware(look.record.vm, spec, look, &Start::Boot).await?;
        let (incarnation, built) = (description.incarnation, description.built);
        let saved = Saved { file: file.to_owned(), size_bytes: metadata.len(), incarnation, built };
        self.amend(look.record.vm, |record| record.saved = Some(saved)).await
    }

    /// The old and the new files of the memory that moves with a disk.
    fn memory_of_move(
        &self,
        vm: VmId,
        moving: &DiskMoveOrder,
    ) -> Result<Vec<(PathBuf, PathBuf)>, VolumeError> {
        let mut files = Vec::new();
        for snapshot in &moving.memory {
            let [from, to] = [&moving.disk.pool, &moving.to]
                .map(|pool| self.snapshot_memory(vm, *snapshot, pool.as_ref()));
            files.extend(memory_file::both_files(&from?).into_iter().zip(memory_file::both_files(&to?)));
        }
        files.retain(|(from, to)| from != to);
        Ok(files)
    }

    /// Copies the memory of snapshots to the storage to which their disk moves.
    pub(super) async fn carry_memory(
        &self,
        vm: VmId,
        moving: &DiskMoveOrder,
        bandwidth_mib_s: u64,
    ) -> Result<(), Trouble> {
        for (from, to) in self.memory_of_move(vm, moving)? {
            let source = from.clone();
            // A snapshot that has failed has none.
            let Some(metadata) =
                durable::in_time(move || source.try_exists()?.then(|| source.metadata()).transpose())
                    .await
                    .map_err(Trouble::Saved)?
            else {
                continue;
            };
            let beside = self.make_room_for(&to).await.map_err(Trouble::Saved)?;
            let target = beside.clone();
            let copy = move |progress: &Progress| volumes::copy(&from, &target, bandwidth_mib_s, progress);
            let copied = in_background(&CancellationToken::new(), &|_| (), copy).await;
            copied.map_err(|error| Trouble::NotYet(error.to_string()))?;
            let settle = move || {
                std::fs::set_permissions(&beside, metadata.permissions())?;
                durable::settle(&beside, &to)
            };
            durable::on_own_thread(settle).await.map_err(Trouble::Saved)?;
        }
        // Other hosts cannot read this one's journal.
        let machines = self.vms.look(vm).map(|look| look.record.machines.clone()).unwrap_or_default();
        for (snapshot, built) in machines.into_iter().filter(|(snapshot, _)| moving.memory.contains(snapshot))
        {
            let file = self.snapshot_memory(vm, snapshot, moving.to.as_ref())?;
            self.describe_memory(&file, Incarnation::default(), Some(built)).await?;
        }
        Ok(())
    }

    /// After a move has ended, removes that memory from the storage that does not have the disk.
    pub(super) async fn leave_memory(&self, vm: VmId, moving: &DiskMoveOrder, has_moved: bool) {
        for (from, to) in self.memory_of_move(vm, moving).unwrap_or_default() {
            let left = if has_moved { from } else { to };
            let remove = move || durable::remove(&durable::half_made(&left)).and(durable::remove(&left));
            if let Err(error) = durable::in_time(remove).await {
                tracing::warn!(%vm, %error, "a copy of the memory of a snapshot is left behind");
            }
        }
    }
}
