//! Linked disks: qcow2 files that contain only what differs from an image, which their storage pool keeps.
//!
//! The first host that needs an image there stores it, from its own copy. From then on a linked disk is made in a moment, however large the
//! image is. [`bases`] says which files these are, and when they are removed.

use std::io;
use std::path::Path;

use dunlin_drivers::disk_file::{self, Kind};
use dunlin_drivers::qemu::make_qcow2;
use dunlin_model::Name;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::vm::{Disk, DiskFormat};

use super::{
    Destination, Need, Source, Volume, VolumeError, Volumes, bytes_of, image_file, image_of, pooled,
    standalone, unless_given_up,
};
use crate::disks::{disk_lock, targets};
use crate::durable;
use crate::images::{Images, Tell};
use crate::pools::pool_record::VOLUME_FILE;
use crate::pools::{bases, both_files};

impl Volumes {
    /// Makes sure that the pool keeps the image of a disk, and makes a link to it beside the file that the disk is to have.
    pub(super) async fn base_of(
        &self,
        need: Need<'_>,
        disk: &Disk,
        images: &Images,
        tell: Tell<'_>,
        path: &Path,
    ) -> Result<Source, VolumeError> {
        let (name, image) = match (need.disk_copies.get(&disk.name), disk.source.image()) {
            (Some(copy), _) => (&disk.name, copy),
            (None, Some(name)) => (name, image_of(need, name)?),
            (None, None) => return Err(VolumeError::NoImage(disk.name.clone())),
        };
        let pool = disk.pool.as_ref().ok_or_else(|| VolumeError::NoImage(name.clone()))?;
        if let Some(kept) = self.kept_image(need.pools, pool, &image.sha256)? {
            if image.pool.as_ref() != Some(pool) {
                unless_given_up(need, self.keep_as_volume(need, &kept, (name, image), images, tell)).await?;
            }
            self.refuse_replaced(&kept, image).await?;
            return Ok(Source::Overlay {
                base: kept.volume.path.display().to_string(),
                format: kept.volume.disk.format,
            });
        }
        let directory = need.pools.directory(pool);
        let directory = directory.map_err(|why| VolumeError::Pool { pool: pool.clone(), why })?;
        let base = bases::path_in(&directory, image);
        pooled::refuse_unmounted(need.pools, pool).await?;
        let link = || {
            let (from, to) = (base.clone(), path.to_owned());
            durable::in_time(move || bases::link_beside(&from, &to))
        };
        let mut linked = link().await;
        if linked.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::NotFound) {
            self.keep_image(need, disk, (name, image), images, tell, &base).await?;
            linked = link().await;
        }
        let base = linked.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
        Ok(Source::Overlay { base, format: bases::format_of(image.format) })
    }

    /// Stores an image in block storage, unless that is done.
    async fn keep_as_volume(
        &self,
        need: Need<'_>,
        kept: &Destination,
        (name, image): (&Name, &ImageSpec),
        images: &Images,
        tell: Tell<'_>,
    ) -> Result<(), VolumeError> {
        let lock = images.lock_of(&kept.volume.path.display().to_string());
        let _only_one = lock.lock().await;
        if kept.find().await?.is_some() {
            return Ok(());
        }
        let from = match image_file::source(self, need, (name, image), images, tell).await? {
            Source::Copy { image, format } => standalone(&kept.volume.disk, &image, format).await?,
            Source::Volume(volume) => volume.disk_file(),
            Source::Empty(_) | Source::Overlay { .. } => return Err(VolumeError::NoImage(name.clone())),
        };
        kept.import(&from, &|percent| tell(format!("storing image {name} in its storage pool: {percent}%")))
            .await
            .map(drop)
    }

    /// Stores an image in the pool, unless that is done. Two hosts may do so at once: the first complete file is the image.
    async fn keep_image(
        &self,
        need: Need<'_>,
        disk: &Disk,
        (name, image): (&Name, &ImageSpec),
        images: &Images,
        tell: Tell<'_>,
        base: &Path,
    ) -> Result<(), VolumeError> {
        let at = |source| VolumeError::Io { disk: disk.name.to_string(), source };
        // Of the VMs on this host the first does it, and the others find it done.
        let lock = images.lock_of(&base.display().to_string());
        let only_one = need.given_up.run_until_cancelled(lock.lock()).await;
        let _only_one = only_one.ok_or(VolumeError::GivenUp)?;
        let there = base.to_owned();
        if durable::in_time(move || there.try_exists()).await.map_err(at)? {
            return Ok(());
        }
        let source =
            unless_given_up(need, image_file::source(self, need, (name, image), images, tell)).await?;
        // The image may have taken hours to arrive.
        pooled::must_be_mounted(need, disk).await?;
        tell(format!("storing image {name} in its storage pool"));
        let place = base.to_owned();
        let beside = durable::in_time(move || bases::half_made(&place)).await.map_err(at)?;
        let kept = Disk { format: bases::format_of(image.format), ..disk.clone() };
        let (pool, draft) = (self.pool(need.pools, disk.pool.as_ref()), Volume::file(&kept, beside));
        let written = unless_given_up(need, pool.create(&draft, &source)).await;
        self.publish_or_delete(&pool, written, &draft, &Volume::file(&kept, base.to_owned())).await
    }
}

/// Makes a linked disk on the file `base`, which is in the folder of `to`. It is as large as that, or as asked if that is more.
pub(super) async fn make(disk: &Disk, base: &str, format: DiskFormat, to: &Path) -> Result<(), VolumeError> {
    let asked_bytes = disk.asked_mib().filter(|_| !disk.read_only).map_or(0, |mib| mib << 20);
    let (base, to) = (base.to_owned(), to.to_owned());
    let make = move || {
        let has_bytes = bytes_of(&to.with_file_name(&base), format)?;
        make_qcow2(&to, has_bytes.max(asked_bytes), Some((base.as_str(), format)))
    };
    let failed = |source| VolumeError::Io { disk: disk.name.to_string(), source };
    durable::on_own_thread(make).await.map_err(failed)
}

/// Does the file of a disk build on another one? That of a simulated guest does not.
pub(super) fn is_linked(file: &Path) -> io::Result<bool> {
    let is_qcow2 = disk_file::kind_by_head(file)? == Kind::Disk(ImageFormat::Qcow2);
    Ok(is_qcow2 && disk_file::other_files(file, ImageFormat::Qcow2)?.is_some())
}

/// Is there a file of a disk that is not linked by its spec? One that was recovered with its storage pool may be linked all the same: it
/// gets the name of a full disk, and stays as it is. Fails if a guest has it open, which may look for it by the old name again.
pub fn restore_name(file: &Path) -> io::Result<bool> {
    if file.try_exists()? {
        return Ok(true);
    }
    let [_, linked] = both_files(file);
    if disk_lock::is_open(&linked)? {
        return Err(io::Error::other(format!("a guest has {} open", linked.display())));
    }
    match targets::claim(&linked, file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        taken => taken.map(|()| true),
    }
}

/// Removes what a disk had beside a file that is gone. The disk may have been made independent of its image in the same folder: what its
/// other file needs stays.
pub(super) fn clear_beside(gone: &Path) -> io::Result<()> {
    let [full, linked] = both_files(gone);
    let (has_full, has_linked) = (full.try_exists()?, linked.try_exists()?);
    if !has_full && !has_linked {
        // Only volumes have this file. The description of a VM is removed once this host has heard of the change.
        durable::remove(&gone.with_file_name(VOLUME_FILE))?;
    }
    if has_linked || has_full && is_linked(&full)? { Ok(()) } else { bases::unlink_beside(gone) }
}
