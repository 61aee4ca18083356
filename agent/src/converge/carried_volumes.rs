//! Local volumes in a migration: the destination makes their files, and the host that does not get the VM deletes its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_model::local_pool::local_pool;
use dunlin_model::vm::VmSpec;
use dunlin_model::{Name, VolumeId};
use dunlin_storage::durable;
use dunlin_storage::pools::VOLUMES;
use dunlin_storage::volumes::{self, VolumeError};

use super::execute::Trouble;
use super::named::Followed;
use crate::host::Host;
use crate::vm_table::Look;

impl Host {
    /// The folder of a volume in the pool `local`.
    pub(super) fn volume_folder(&self, volume: VolumeId) -> PathBuf {
        self.pools.here().join(VOLUMES).join(volume.to_string())
    }

    /// Makes an empty file for each local volume that a live migration brings.
    pub(super) async fn make_volume_targets(
        &self,
        look: &Look,
        spec: &VmSpec,
        sizes: &BTreeMap<Name, u64>,
    ) -> Result<(), Trouble> {
        for disk in spec.disks.iter().filter(|disk| disk.is_local_volume()) {
            let file = self.pools.file(&local_pool(), look.record.vm, disk).map_err(Trouble::NotYet)?;
            let size_bytes =
                sizes.get(&disk.name).copied().or_else(|| Some(self.pools.volume(disk)?.size_mib << 20));
            let size_bytes = size_bytes.ok_or_else(|| volumes::size_unknown(disk, &file))?;
            self.claim_volume_file(look, &file).await?;
            let beside = durable::half_made(&file);
            volumes::make_empty(disk, size_bytes, &beside).await?;
            let settled = durable::off_thread(move || durable::settle(&beside, &file)).await;
            settled.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
        }
        Ok(())
    }

    /// Journals the file of a volume that is about to arrive. One that is there already is out of date if the VM has had it here, and is
    /// set aside otherwise.
    pub(super) async fn claim_volume_file(&self, look: &Look, file: &Path) -> Result<(), Trouble> {
        if !look.record.pooled.contains(file) {
            self.set_file_aside(&look.record, file).await?;
            self.amend(look.record.vm, |record| record.pooled.extend([file.to_owned()])).await?;
        }
        let beside = durable::half_made(file);
        let clear =
            move || beside.parent().map_or(Ok(()), std::fs::create_dir_all).and(durable::remove(&beside));
        let failed = |source| VolumeError::Io { disk: file.display().to_string(), source };
        Ok(durable::off_thread(clear).await.map_err(failed)?)
    }

    /// Deletes the volumes that belong to another host. The journal has to agree that they were migrating: a leader that was restored from
    /// a backup may be wrong about their host.
    pub(super) async fn drop_carried_volumes(&self, look: &Look) -> Result<(), Trouble> {
        let (Some(desired), Some(last)) = (&look.desired, &look.record.assignment) else { return Ok(()) };
        for volume in desired.carried_volumes.intersection(&last.carried_volumes) {
            let folder = self.volume_folder(*volume);
            // An aborted migration may not have come as far as to claim it.
            let Some(file) = look.record.pooled.iter().find(|file| file.starts_with(&folder)) else {
                continue;
            };
            if let Some(other) = self.other_user(desired.vm, file, &mut Followed::new()).await? {
                tracing::warn!(%volume, %other, "the old file of a volume was kept, because another VM uses it");
                continue;
            }
            let removed = durable::off_thread(move || durable::remove_folder(&folder)).await;
            removed.map_err(|source| VolumeError::Io { disk: volume.to_string(), source })?;
        }
        Ok(())
    }
}
