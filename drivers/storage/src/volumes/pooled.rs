//! Disks in storage pools. Every host that has the pool finds them at the same place, so that a migration copies nothing.
//! One host, which the leader chooses, removes them once their VM, or the volume that they are, is gone:
//! [`removals`](crate::pool_kinds::directory::removals).

use std::path::{Path, PathBuf};

use dunlin_drivers::hypervisor::NetworkSource;
use dunlin_model::Name;
use dunlin_model::desired::VolumeOrder;
use dunlin_model::local_pool::is_local;
use dunlin_model::vm::{Disk, DiskFormat, DiskSource};

use super::{Need, Ready, VolumeError, Volumes, disk_size, linked};
use crate::disks::targets;
use crate::durable;
use crate::images::{Images, Tell};
use crate::pool_kinds::verbs;
use crate::pools::{MARKER, Pools, VOLUME};

impl Volumes {
    /// The file of a disk that is in a pool, made if it is not there.
    pub(super) async fn pooled(
        &self,
        need: Need<'_>,
        (disk, pool): (&Disk, &Name),
        images: &Images,
        tell: Tell<'_>,
        ready: &mut Ready,
    ) -> Result<(PathBuf, DiskFormat), VolumeError> {
        let found = self.find_or_make(need, (disk, pool), images, tell, ready).await;
        found.map_err(|error| error.in_pool(pool, &need.pools.host))
    }

    /// Finds the disk, or makes it. The destination of a migration makes none: the guest has its disk already.
    async fn find_or_make(
        &self,
        need: Need<'_>,
        (disk, pool): (&Disk, &Name),
        images: &Images,
        tell: Tell<'_>,
        ready: &mut Ready,
    ) -> Result<(PathBuf, DiskFormat), VolumeError> {
        let away = |why| VolumeError::Pool { pool: pool.clone(), why };
        let path = need.pools.file(pool, need.vm, disk).map_err(away)?;
        let (file, at) = (path.clone(), |source| VolumeError::Io { disk: disk.name.to_string(), source });
        // Disks that were recovered with their pool are full ones by their spec, but may have files of linked ones.
        let came_back = disk.volume().is_some() || need.restored.contains(&disk.name);
        let may_be_linked = came_back && !disk.linked && !need.receiving;
        let look = move || if may_be_linked { linked::restore_name(&file) } else { file.try_exists() };
        let is_there = durable::in_time(look).await.map_err(at)?;
        let was_there = need.pooled.contains(&path);
        match (is_there, need.receiving || was_there) {
            (true, _) => disk_size::catch_up(need, disk, &path).await?,
            (false, true) => return Err(VolumeError::Lost { disk: disk.name.clone(), path }),
            (false, false) => {
                self.refuse_moved(need, disk, &path).await?;
                match need.pools.volume(disk) {
                    // An uploaded volume had all of its data before any VM could have it.
                    Some(volume) if volume.spec.as_ref().is_some_and(|spec| spec.upload.is_some()) => {
                        return Err(VolumeError::Lost { disk: disk.name.clone(), path });
                    }
                    Some(volume) => {
                        self.make_volume(need, &as_made(disk, volume), images, tell, &path).await?;
                    }
                    None => self.make_at(need, disk, images, tell, &path).await?,
                }
            }
        }
        ready.pooled.insert(path.clone());
        Ok((path, disk.format))
    }

    /// Makes a volume. Several hosts may do so at once, for VMs that only read it: the first complete file is the volume.
    async fn make_volume(
        &self,
        need: Need<'_>,
        disk: &Disk,
        images: &Images,
        tell: Tell<'_>,
        path: &Path,
    ) -> Result<(), VolumeError> {
        // The name begins like that of the volume, because a linked one finds its image by that.
        let own = path.with_file_name(format!("{VOLUME}+{}.{}", need.vm, disk.format.as_str()));
        self.make_at(need, disk, images, tell, &own).await?;
        let (to, lock) = (path.to_owned(), self.lock.clone());
        let claim = move || {
            let _lock = lock;
            targets::publish(&own, &to)
        };
        let failed = |source| VolumeError::Io { disk: disk.name.to_string(), source };
        durable::on_own_thread(claim).await.map_err(failed)
    }
}

/// A disk on the network: by its URL, or as a volume of a pool. None: the disk is a file.
pub fn network(pools: &Pools, disk: &Disk) -> Result<Option<NetworkSource>, VolumeError> {
    let Some(pool) = &disk.pool else { return Ok(NetworkSource::of(disk)) };
    let orders = pools.orders.borrow();
    // If there is no such pool, the lookup of its directory reports that.
    let Some(order) = orders.by_name.get(pool) else { return Ok(None) };
    let opened = verbs(order.kind(pool)).volumes.open(pools.volume(disk).as_ref());
    opened.map_err(|why| VolumeError::Pool { pool: pool.clone(), why })
}

/// Refuses to make a disk in a pool that was unmounted since it was last checked: the disk would land in the empty mount point.
pub(super) async fn must_be_mounted(need: Need<'_>, disk: &Disk) -> Result<(), VolumeError> {
    match &disk.pool {
        Some(pool) => refuse_unmounted(need.pools, pool).await,
        None => Ok(()),
    }
}

/// Refuses a pool that is not mounted. The pool `local` always is.
pub async fn refuse_unmounted(pools: &Pools, pool: &Name) -> Result<(), VolumeError> {
    if is_local(pool) {
        return Ok(());
    }
    let away = |why| VolumeError::Pool { pool: pool.clone(), why };
    let marker = pools.directory(pool).map_err(away)?.join(MARKER);
    let why = format!("{} is missing: is the storage mounted there?", marker.display());
    if durable::in_time(move || marker.try_exists()).await.unwrap_or(false) {
        return Ok(());
    }
    Err(away(why))
}

/// The disk as which a volume is made. It is the same for every VM that may have the volume first.
fn as_made(disk: &Disk, volume: VolumeOrder) -> Disk {
    let size_mib = volume.image.is_some().then_some(volume.size_mib);
    let source = volume.image.map_or(DiskSource::EmptyMib(volume.size_mib), DiskSource::Image);
    Disk { source, size_mib, read_only: false, ..disk.clone() }
}
