//! Deletes a disk in a storage pool that was taken out of its VM. Any host that has the pool can do that.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_model::vm::DiskFormat;
use dunlin_model::{Name, VmId};

use dunlin_storage::durable;
use dunlin_storage::pools::VOLUMES;
use dunlin_storage::pools::pool_record::firmware;
use dunlin_storage::volumes::{VolumeError, VolumeVerbs, pooled};

use crate::converge::execute::Trouble;
use crate::host::Host;

impl Host {
    /// Removes the file of the disk. The inner error says why it stays; after the outer one another try may work.
    pub(super) async fn discard_in_pool(
        &self,
        vm: VmId,
        pool: &Name,
        disk: &Name,
    ) -> Result<Result<(), String>, Trouble> {
        // If the pool is not mounted, the file only seems to be gone.
        let mounted = pooled::refuse_unmounted(&self.pools, pool).await.map_err(|e| e.to_string());
        let files = match mounted.and_then(|()| self.forms_of(vm, pool, disk).map_err(|e| e.to_string())) {
            Ok(files) => files,
            Err(why) => return Ok(Err(why)),
        };
        let folder =
            self.pools.directory(pool).ok().map(|directory| directory.join(VOLUMES).join(vm.to_string()));
        let verbs = self.volumes.pool(&self.pools, Some(pool));
        let failed =
            |e: io::Error| Trouble::NotYet(format!("disk {disk} could not be removed from pool {pool}: {e}"));
        let (probed, prober) = (files.clone(), Arc::clone(&verbs));
        let is_open =
            move || probed.iter().try_fold(false, |any, file| io::Result::Ok(any || prober.is_open(file)?));
        if durable::in_time(is_open).await.map_err(failed)? {
            return Ok(Err(format!("a guest has disk {disk} open")));
        }
        self.kept_state_of_own(vm, disk, Some(pool))?.remove().await?;
        let (key, doomed) = (PathBuf::from(format!("{pool}/{vm}/{disk}")), files.clone());
        self.remove_once(&key, move || remove(&*verbs, folder.as_deref(), &doomed)).await.map_err(failed)?;
        self.amend(vm, |record| record.pooled.retain(|file| !files.contains(file))).await.map(Ok)
    }

    /// Every path that a disk of this name may have. A VM has only one disk of each name.
    fn forms_of(&self, vm: VmId, pool: &Name, disk: &Name) -> Result<BTreeSet<PathBuf>, VolumeError> {
        let mut paths = BTreeSet::new();
        for format in [DiskFormat::Qcow2, DiskFormat::Raw, DiskFormat::Vmdk] {
            paths.extend(
                self.volumes
                    .both_forms(&self.pools, pool, (vm, disk.clone()), format)?
                    .map(|volume| volume.path),
            );
        }
        Ok(paths)
    }
}

/// Removes the files, the link to the image that a linked disk builds on, and the folder if no other disk is in it.
fn remove(pool: &dyn VolumeVerbs, folder: Option<&Path>, files: &BTreeSet<PathBuf>) -> io::Result<()> {
    if !folder.map_or(Ok(true), Path::try_exists)? {
        return Ok(());
    }
    files.iter().try_for_each(|file| pool.delete(file))?;
    folder.map_or(Ok(()), |folder| firmware::leave(&folder.to_owned()))
}
