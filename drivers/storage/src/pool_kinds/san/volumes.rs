//! Volumes that are logical volumes. No guest may see what their extents held before: a qcow2 disk never reads a cluster that it has not
//! written, and a raw disk only gets extents that were zeroed.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;

use async_trait::async_trait;
use dunlin_drivers::hypervisor::LaunchDisk;
use dunlin_model::VmId;
use dunlin_model::vm::{Disk, DiskFormat};

use super::device::Device;
use super::group::Group;
use super::state::San;
use super::upkeep::OUTDATED;
use super::{names, room};
use crate::DirLock;
use crate::pools::Pools;
use crate::volumes::{
    Files, KeptImages, OnProgress, Room, SnapshotMethod, Source, Volume, VolumeError, VolumeVerbs, bytes_of,
    convert, qemu_img, standalone,
};

/// So much is zeroed in one step. Even without WRITE SAME that takes seconds, so the work can be cancelled.
const ZERO_STEP_BYTES: usize = 256 << 20;

#[async_trait]
impl VolumeVerbs for San {
    fn open(&self, pools: &Pools, vm: VmId, disk: &Disk) -> Result<Volume, String> {
        pools.ready(disk.pool.as_ref().ok_or("the disk is not in this pool")?)?;
        let (owner, name) = pools.name_of(vm, disk)?;
        Ok(self.at(disk, &self.0.group.path(&names::disk(owner, &name, stored_format(disk)))))
    }

    fn at(&self, disk: &Disk, path: &Path) -> Volume {
        Volume::file(&Disk { format: stored_format(disk), ..disk.clone() }, path.to_owned())
    }

    fn has(&self, path: &Path) -> io::Result<bool> {
        Ok(self.0.group.layout()?.volumes.contains_key(names::of(path)))
    }

    /// Nothing shows what other hosts have open.
    fn is_open(&self, path: &Path) -> io::Result<bool> {
        self.0.group.is_open(names::of(path))
    }

    fn images(&self) -> Option<&dyn KeptImages> {
        Some(self)
    }

    /// Also gives the volume its device on this host.
    async fn exists(&self, volume: &Volume) -> Result<bool, VolumeError> {
        self.with(volume, attach).await
    }

    async fn size_bytes(&self, volume: &Volume) -> Result<Option<u64>, VolumeError> {
        self.attached_bytes(volume).await.map(Some)
    }

    async fn used_bytes(&self, volume: &Volume) -> Result<u64, VolumeError> {
        let extents =
            |group: &Group, name: &str| Ok(group.layout()?.volumes.get(name).map_or(0, |it| it.size_bytes));
        self.with(volume, extents).await
    }

    fn snapshot(&self, volume: &LaunchDisk) -> SnapshotMethod {
        Files::default().snapshot(volume)
    }

    async fn draft(&self, volume: &Volume, vm: VmId) -> Result<Volume, VolumeError> {
        let list = move |group: &Group, name: &str| {
            let (prefix, mut earlier) =
                (names::draft_prefix(name, group.identity()?.host, vm), group.layout()?.volumes);
            earlier.retain(|name, _| name.starts_with(&prefix));
            Ok((group.path(&names::new_draft(&prefix)), earlier))
        };
        // Two steps: a thread that outlives this call must not find the draft of the next one.
        let (path, earlier) = self.with(volume, list).await?;
        if !earlier.is_empty()
            && let Err(error) = self
                .with(volume, move |group, _| group.edit()?.remove_all(|name| earlier.contains_key(name)))
                .await
        {
            tracing::warn!(volume = %volume.path.display(), %error, "an unfinished logical volume stays until it is idle");
        }
        Ok(self.at(&volume.disk, &path))
    }

    async fn create(&self, draft: &Volume, source: &Source) -> Result<(), VolumeError> {
        match source {
            Source::Empty(bytes) if draft.disk.format == DiskFormat::Raw => {
                self.create_raw(draft, *bytes).await
            }
            Source::Empty(bytes) => self.create_qcow2(draft, *bytes, None).await,
            Source::Overlay { base, .. } => {
                let image = self.at(&draft.disk, Path::new(base));
                self.create_qcow2(draft, self.attached_bytes(&image).await?, Some(names::of(&image.path)))
                    .await
            }
            Source::Copy { image, format } => {
                convert(self, (&standalone(&draft.disk, image, *format).await?, draft), 0, &drop).await
            }
            Source::Volume(image) => self.copy(image, draft, 0, &drop).await,
        }
    }

    async fn copy(
        &self,
        from: &Volume,
        draft: &Volume,
        bandwidth_mib_s: u64,
        progress: OnProgress<'_>,
    ) -> Result<(), VolumeError> {
        convert(self, (&from.disk_file(), draft), bandwidth_mib_s, progress).await
    }

    async fn publish(&self, draft: &Volume, volume: &Volume, lock: DirLock) -> Result<(), VolumeError> {
        let name = names::of(&volume.path).to_owned();
        let publish = move |group: &Group, draft: &str| {
            let _lock = lock;
            File::open(group.path(draft))?.sync_all()?;
            let mut editor = group.edit()?;
            if editor.layout.volumes.contains_key(&name) {
                editor.remove(draft)
            } else {
                editor.rename(draft, &name)
            }?;
            OUTDATED.notify_waiters();
            group.activate(&editor.layout, &name)
        };
        self.with(draft, publish).await
    }

    async fn grow(&self, volume: &Volume, size_bytes: u64) -> Result<(), VolumeError> {
        if size_bytes < self.attached_bytes(volume).await? {
            return Err(VolumeError::Unsupported("shrink"));
        }
        self.reserve(volume, Room::Size(size_bytes)).await?;
        if volume.disk.format == DiskFormat::Raw {
            Ok(())
        } else {
            Files::default().grow(volume, size_bytes).await
        }
    }

    async fn reserve(&self, volume: &Volume, wanted: Room) -> Result<(), VolumeError> {
        let extend = move |group: &Group, name: &str| {
            let (needed, has) =
                (room::of_disk(&group.path(name), wanted)?, bytes_of(&group.path(name), DiskFormat::Raw)?);
            let needed = if wanted == Room::More { room::after_overflow(needed, has) } else { needed };
            if needed > has { group.edit()?.extend(name, needed) } else { Ok(()) }
        };
        let reserved = match (volume.disk.format, wanted) {
            (DiskFormat::Raw, Room::Size(bytes)) => self.extend_raw(volume, bytes).await,
            (DiskFormat::Raw, _) => Ok(()),
            _ => self.with(volume, extend).await,
        };
        reserved.map_err(|error| match error {
            VolumeError::Io { disk, source } => VolumeError::NotExtended { disk, source },
            other => other,
        })
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        if self.has(path)? { self.0.group.edit()?.remove(names::of(path)) } else { Ok(()) }
    }
}

/// A vmdk grows at the end of its file, which a device cannot.
fn stored_format(disk: &Disk) -> DiskFormat {
    if disk.format == DiskFormat::Raw { DiskFormat::Raw } else { DiskFormat::Qcow2 }
}

/// Makes a volume ready to be opened. False: it does not exist.
fn attach(group: &Group, name: &str) -> io::Result<bool> {
    let layout = group.layout()?;
    if !layout.volumes.contains_key(name) {
        return Ok(false);
    }
    group.activate(&layout, name)?;
    room::open_uncached(&group.path(name)).map(|_| true)
}

impl San {
    /// Does blocking work with the name of a volume.
    async fn with<T: Send + 'static>(
        &self,
        volume: &Volume,
        work: impl FnOnce(&Group, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let path = volume.path.clone();
        self.blocking(move |state| work(&state.group, names::of(&path))).await.map_err(|e| volume.io_error(e))
    }

    async fn attached_bytes(&self, volume: &Volume) -> Result<u64, VolumeError> {
        let format = volume.disk.format;
        let size = move |group: &Group, name: &str| match attach(group, name)? {
            true => bytes_of(&group.path(name), format),
            false => Err(io::Error::other(format!("there is no logical volume {name}"))),
        };
        self.with(volume, size).await
    }

    async fn create_qcow2(&self, draft: &Volume, bytes: u64, base: Option<&str>) -> Result<(), VolumeError> {
        let image = base.map(str::to_owned);
        self.with(draft, move |group, name| {
            group.edit()?.create(name, room::of_size(bytes), image.as_deref())
        })
        .await?;
        let (path, size) = (draft.path.to_string_lossy(), bytes.to_string());
        let backing = base.into_iter().flat_map(|base| ["-u", "-F", "qcow2", "-b", base]);
        let args = ["create", "-q", "-f", "qcow2"].into_iter().chain(backing).chain([&*path, &size]);
        let args: Vec<_> = args.map(OsStr::new).collect();
        qemu_img(&draft.disk, &args).await
    }

    async fn create_raw(&self, draft: &Volume, bytes: u64) -> Result<(), VolumeError> {
        let create = move |group: &Group, name: &str| {
            group.edit()?.create(name, bytes, None)?;
            bytes_of(&group.path(name), DiskFormat::Raw)
        };
        let end = self.with(draft, create).await?;
        for start in (0..end).step_by(ZERO_STEP_BYTES) {
            let range = start..end.min(start + ZERO_STEP_BYTES as u64);
            self.with(draft, move |group, name| Device::open(&group.path(name))?.zero(range)).await?;
        }
        Ok(())
    }

    /// The new extents are zeroed as a draft first, so that a crash cannot leave them in the disk with their old data.
    async fn extend_raw(&self, volume: &Volume, bytes: u64) -> Result<(), VolumeError> {
        let more_bytes @ 1.. = bytes.saturating_sub(self.attached_bytes(volume).await?) else {
            return Ok(());
        };
        let zeros = self.draft(volume, VmId(uuid::Uuid::nil())).await?;
        self.create_raw(&zeros, more_bytes).await?;
        self.with(volume, move |group, name| group.edit()?.extend_with(name, bytes, names::of(&zeros.path)))
            .await
    }
}
