//! Disks that are not where they are looked for, because the cluster was restored from a backup that is older than their last move.
//!
//! Such a disk is not made again in its old place: its VM would start with an empty disk, and its data would be forgotten. The same holds
//! for a volume that was made once, whatever became of its file.

use std::path::{Path, PathBuf};

use dunlin_model::Name;
use dunlin_model::desired::PoolOrder;
use dunlin_model::vm::Disk;

use super::pooled::refuse_unmounted;
use super::{Need, VolumeError, Volumes};
use crate::durable;
use crate::pools::MARKER;

/// Advice for a volume whose file is missing. Only the user can say that its data is not wanted any more.
const NEW_VOLUME: &str = "For an empty volume, detach it from its VMs, delete it and create it again";

impl Volumes {
    /// Refuses to make a disk at this path that is somewhere else. A volume has a folder of its own, so its file in another pool is surely
    /// that volume. Other disks may have been taken out of the VM, so the leader says which ones it had.
    pub(super) async fn refuse_moved(
        &self,
        need: Need<'_>,
        disk: &Disk,
        path: &Path,
    ) -> Result<(), VolumeError> {
        let volume = need.pools.volume(disk);
        let is_made = volume.as_ref().is_some_and(|volume| volume.made);
        let is_known = is_made || need.restored.contains(&disk.name);
        let is_unsure = need.unsure.contains(&disk.name);
        if need.receiving || volume.is_none() && !is_known && !is_unsure {
            return Ok(());
        }
        // A disk that has moved is a full one.
        let mut places = Vec::new();
        let mut pools = need.pools.with_disks();
        pools.retain(|pool| disk.linked || Some(pool) != disk.pool.as_ref());
        for pool in pools.into_iter().map(Some).chain(volume.is_none().then_some(None)) {
            let verbs = self.pool(need.pools, pool.as_ref());
            let moved = verbs.open(need.pools, need.vm, &Disk { pool, linked: false, ..disk.clone() });
            places.extend(moved.map(|moved| (verbs, moved.path)));
        }
        let look = move || {
            Ok(places.into_iter().find_map(|(verbs, path)| {
                verbs.has(&path).unwrap_or(false).then(|| verbs.native_name(&path))
            }))
        };
        // The share of another pool may not answer: nobody knows then what is there.
        let found = durable::in_time(look).await;
        let found = found.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
        let path = self.pool(need.pools, disk.pool.as_ref()).native_name(path);
        let here = |found: &PathBuf| format!("move {} there", found.display());
        match (found, volume) {
            (None, _) if is_unsure && !is_known => refuse_hidden(need, disk).await,
            (None, _) if !is_known => Ok(()),
            (found, Some(volume)) => {
                let volume = volume.name.unwrap_or_else(|| disk.volume().unwrap_or(&disk.name).clone());
                let advice = match &found {
                    Some(found) => here(found),
                    None => missing(need, disk).await,
                };
                Err(VolumeError::NoFile { volume, path, advice })
            }
            (found, None) => {
                let new =
                    "move its file there, or remove the disk from the VM and add it again to get a new one";
                let advice = found.as_ref().map_or_else(|| new.to_owned(), here);
                Err(VolumeError::Moved { disk: disk.name.clone(), path, advice })
            }
        }
    }
}

/// The advice for a volume that is in none of the storage pools that this host can search.
async fn missing(need: Need<'_>, disk: &Disk) -> String {
    match hidden(need, disk).await {
        Some((pool, why)) => {
            format!("it may be in storage pool {pool}, which this host cannot use now ({why}). {NEW_VOLUME}")
        }
        None => format!("move its file there. {NEW_VOLUME}"),
    }
}

/// Refuses to make a disk while a storage pool is away that may have it.
async fn refuse_hidden(need: Need<'_>, disk: &Disk) -> Result<(), VolumeError> {
    let Some((pool, why)) = hidden(need, disk).await else { return Ok(()) };
    let may = format!("disk {} may have moved there before the cluster was restored", disk.name);
    let why = format!("{why}; {may}. If it is a new one, remove it from the VM and add it again");
    Err(VolumeError::Pool { pool, why })
}

/// Another storage pool that may have the disk and that this host cannot look into now, and why not.
async fn hidden(need: Need<'_>, disk: &Disk) -> Option<(Name, String)> {
    for (pool, order) in need.pools.others(disk) {
        let away = refuse_unmounted(need.pools, &pool).await;
        if let Err(VolumeError::Pool { pool, why }) = away
            && is_awaited(&pool, &order).await
        {
            return Some((pool, why));
        }
    }
    None
}

/// Will this host have the storage of a pool? Where administrators mount it, it may never have been here.
async fn is_awaited(pool: &Name, order: &PoolOrder) -> bool {
    let marker = Path::new(&order.path).join(MARKER);
    let is_there = durable::in_time(move || marker.try_exists()).await;
    order.kind(pool).facts().is_mounted
        || order.kind(pool).is_block_storage()
        || order.maintenance
        || is_there.unwrap_or(true)
}
