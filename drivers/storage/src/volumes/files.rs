//! Volumes that are files: on this host, in a shared directory or on an NFS share.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use dunlin_drivers::DriverError;
use dunlin_drivers::hypervisor::LaunchDisk;
use dunlin_drivers::qemu::drop_broken_logs;
use dunlin_model::VmId;
use dunlin_model::vm::{Disk, DiskFormat};
use tokio_util::sync::CancellationToken;

use super::flatten::flatten;
use super::making::{make, qemu_img};
use super::{
    OnProgress, SnapshotMethod, Source, Volume, VolumeError, VolumeVerbs, bytes_of, copied, linked, place,
};
use crate::backups::{Progress, in_background};
use crate::dir_lock::DirLock;
use crate::disks::targets;
use crate::durable;
use crate::pools::{Pools, VOLUME};

/// A directory with a folder for each VM and each volume.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// The directory for disks whose spec names no pool.
    pub(super) default_directory: Option<PathBuf>,
}

#[async_trait]
impl VolumeVerbs for Files {
    fn open(&self, pools: &Pools, vm: VmId, disk: &Disk) -> Result<Volume, String> {
        let path = match &disk.pool {
            Some(pool) => pools.file(pool, vm, disk)?,
            None => {
                let directory = self.default_directory.as_ref().ok_or("the disk is not in this pool")?;
                directory.join(format!("{vm}/{}.{}", disk.name, disk.format.as_str()))
            }
        };
        Ok(Volume::file(disk, path))
    }

    async fn exists(&self, volume: &Volume) -> Result<bool, VolumeError> {
        with_file(volume, Path::try_exists).await
    }

    async fn size_bytes(&self, volume: &Volume) -> Result<Option<u64>, VolumeError> {
        let format = if volume.is_simulated { DiskFormat::Raw } else { volume.disk.format };
        with_file(volume, move |file| bytes_of(file, format).map(Some)).await
    }

    fn snapshot(&self, volume: &LaunchDisk) -> SnapshotMethod {
        if volume.keeps_snapshots() { SnapshotMethod::Internal } else { SnapshotMethod::CopyBeforeWrite }
    }

    async fn draft(&self, volume: &Volume, vm: VmId) -> Result<Volume, VolumeError> {
        // VMs that only read a volume may create it at the same time, and must not delete each other's drafts.
        let name = volume.disk.volume().map(|_| format!("{VOLUME}+{vm}.{}", volume.disk.format.as_str()));
        let begin = move |file: &Path| match name {
            Some(name) => place::Draft::begin(&file.with_file_name(name)),
            None => place::Draft::begin(file),
        };
        let path = with_file(volume, begin).await?.supersede().await.map_err(|e| volume.io_error(e))?;
        Ok(Volume { path, ..volume.clone() })
    }

    async fn create(&self, draft: &Volume, source: &Source) -> Result<(), VolumeError> {
        make(source, &draft.disk, draft.is_simulated, &draft.path).await
    }

    async fn copy(
        &self,
        from: &Volume,
        draft: &Volume,
        bandwidth_mib_s: u64,
        progress: OnProgress<'_>,
    ) -> Result<(), VolumeError> {
        // Whatever the spec says: a disk that was recovered with its storage pool may be linked all the same.
        if from.disk.format == DiskFormat::Qcow2 && with_file(from, linked::is_linked).await? {
            return flatten(from, &draft.path, bandwidth_mib_s, progress).await;
        }
        let (from, to) = (from.path.clone(), draft.path.clone());
        let work = move |progress: &Progress| copied::copy(&from, &to, bandwidth_mib_s, progress);
        in_background(&CancellationToken::new(), progress, work)
            .await
            .map_err(|e| VolumeError::Copy(Box::new(e)))
    }

    async fn publish(&self, draft: &Volume, volume: &Volume, lock: DirLock) -> Result<(), VolumeError> {
        let (from, to) = (draft.path.clone(), volume.path.clone());
        let publish = move || {
            let _lock = lock;
            targets::publish(&from, &to)
        };
        durable::on_own_thread(publish).await.map_err(|e| volume.io_error(e))
    }

    async fn grow(&self, volume: &Volume, size_bytes: u64) -> Result<(), VolumeError> {
        let Volume { disk, path, .. } = volume;
        if volume.is_simulated {
            return with_file(volume, move |file| {
                File::options().write(true).open(file)?.set_len(size_bytes)
            })
            .await;
        }
        if disk.format == DiskFormat::Qcow2 {
            upgrade_qcow2(volume).await?;
            let refused =
                |e: DriverError| VolumeError::QemuImg { disk: disk.name.to_string(), words: e.message };
            drop_broken_logs(path).await.map_err(refused)?;
        }
        let size = size_bytes.to_string();
        let words = ["resize", "-q", "-f", disk.format.as_str()].map(std::ffi::OsStr::new);
        qemu_img(disk, &[&words[..], &[path.as_os_str(), size.as_ref()]].concat()).await
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        durable::remove(path)?;
        if durable::is_half_made(path) { Ok(()) } else { linked::clear_beside(path) }
    }
}

/// Does brief work on the file of a volume, whose storage may not answer.
pub(super) async fn with_file<T: Send + 'static>(
    volume: &Volume,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, VolumeError> {
    let file = volume.path.clone();
    durable::in_time(move || work(&file)).await.map_err(|e| volume.io_error(e))
}

/// Brings a qcow2 of version 2 to version 3, which every QEMU since 1.1 reads: with snapshots in it the old one cannot grow.
async fn upgrade_qcow2(volume: &Volume) -> Result<(), VolumeError> {
    let read = |file: &Path| {
        let mut head = [0; 8];
        File::open(file)?.read_exact(&mut head).map(|()| head)
    };
    if !with_file(volume, read).await?.ends_with(&2_u32.to_be_bytes()) {
        return Ok(());
    }
    let words = ["amend", "-q", "-f", "qcow2", "-o", "compat=1.1"].map(std::ffi::OsStr::new);
    qemu_img(&volume.disk, &[&words[..], &[volume.path.as_os_str()]].concat()).await
}
