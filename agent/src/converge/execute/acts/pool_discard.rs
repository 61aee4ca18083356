//! Deletes a disk in a storage pool that was taken out of its VM. Any host that has the pool can do that.

use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::vm::DiskFormat;
use dunlin_model::{Name, VmId};
use dunlin_storage::disks::disk_lock;
use dunlin_storage::durable;
use dunlin_storage::pools::pool_record::firmware;
use dunlin_storage::pools::{VOLUMES, both_files};
use dunlin_storage::volumes::{VolumeVerbs, pooled};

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
        let folder = match mounted.and_then(|()| self.pools.directory(pool)) {
            Ok(directory) => directory.join(VOLUMES).join(vm.to_string()),
            Err(why) => return Ok(Err(why)),
        };
        let files = files_of(&folder, disk);
        let failed =
            |e: io::Error| Trouble::NotYet(format!("disk {disk} could not be removed from pool {pool}: {e}"));
        let probed = files.clone();
        let is_open = move || {
            probed.iter().try_fold(false, |any, file| io::Result::Ok(any || disk_lock::is_open(file)?))
        };
        if durable::in_time(is_open).await.map_err(failed)? {
            return Ok(Err(format!("a guest has disk {disk} open")));
        }
        let (key, doomed) = (folder.join(disk.as_str()), files.clone());
        let verbs = self.volumes.pool(&self.pools, Some(pool));
        self.remove_once(&key, move || remove(&*verbs, &folder, &doomed)).await.map_err(failed)?;
        self.amend(vm, |record| record.pooled.retain(|file| !files.contains(file))).await.map(Ok)
    }
}

/// Every file that a disk of this name may have. A VM has only one disk of each name.
fn files_of(folder: &Path, disk: &Name) -> Vec<PathBuf> {
    let formats = [DiskFormat::Qcow2, DiskFormat::Raw, DiskFormat::Vmdk];
    formats
        .into_iter()
        .flat_map(|format| both_files(&folder.join(format!("{disk}.{}", format.as_str()))))
        .collect()
}

/// Removes the files, the link to the image that a linked disk builds on, and the folder if no other disk is in it.
fn remove(pool: &dyn VolumeVerbs, folder: &Path, files: &[PathBuf]) -> io::Result<()> {
    if !folder.try_exists()? {
        return Ok(());
    }
    files.iter().try_for_each(|file| pool.delete(file))?;
    firmware::leave(folder)
}
