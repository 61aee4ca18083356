//! The marker of a storage pool: a file in its directory that says to which pool of which cluster that belongs. A path at which nothing is
//! mounted has no marker, and neither has another disk at the same path. Files that are older than the marker were there before the pool
//! belonged to the cluster, or before the cluster was restored.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dunlin_model::desired::PoolOrder;
use dunlin_model::nfs::NfsShare;
use dunlin_model::pool::FOLLOWED;
use dunlin_model::{ClusterId, HostId, Incarnation, PoolId};
use serde::{Deserialize, Serialize};

use crate::disks::targets;
use crate::durable;
use crate::pools::{FOREIGN, MARKER, PoolOrders, VOLUMES};

/// The remedy for a marker that is missing.
pub(crate) const IF_LOST: &str = "If so, `dunlin pool adopt` writes a new one";

/// The content of a marker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) cluster: ClusterId,
    pub(crate) pool: PoolId,
    /// The host that wrote it: so two markers always differ, even if two hosts were told to prepare the directory.
    pub(crate) host: HostId,
    /// The last restore of the cluster before it was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restored_at: Option<Incarnation>,
}

impl Marker {
    /// May the marker of this pool replace it?
    pub(crate) fn gives_way(&self, orders: &PoolOrders, order: &PoolOrder) -> bool {
        self.is_left_over(orders, order) || order.adopt && self.cluster != order.cluster
    }

    /// Refuses the marker of another pool, which was found at `path`.
    pub(crate) fn refuse_foreign(
        &self,
        orders: &PoolOrders,
        order: &PoolOrder,
        path: &str,
    ) -> Result<(), String> {
        if self.cluster != order.cluster {
            return Err(format!(
                "{path} {FOREIGN}; if that one is gone or done with it, run `dunlin pool adopt`, or create the pool \
             with --adopt"
            ));
        }
        if self.pool != order.uid {
            let other = orders.by_name.iter().find(|(_, order)| order.uid == self.pool);
            let other = other.map(|(name, _)| name.to_string()).unwrap_or_default();
            return Err(format!("{path} belongs to pool {other}"));
        }
        Ok(())
    }

    /// Is it the marker of a pool that this cluster has deleted?
    fn is_left_over(&self, orders: &PoolOrders, order: &PoolOrder) -> bool {
        self.cluster == order.cluster && orders.by_name.values().all(|order| order.uid != self.pool)
    }
}

/// The host that has prepared the directory. None: nobody has yet. The error says why the directory does not belong to the pool.
pub(crate) fn judge(
    orders: &PoolOrders,
    order: &PoolOrder,
    marker: Option<&Marker>,
) -> Result<Option<HostId>, String> {
    let path = &order.path;
    let ours = marker.filter(|marker| !marker.gives_way(orders, order));
    let Some(marker) = ours else {
        return match order.prepared_by {
            None => Ok(None),
            Some(_) => Err(format!(
                "{path} has no marker for this pool: is the right storage mounted there? {IF_LOST}"
            )),
        };
    };
    marker.refuse_foreign(orders, order, path)?;
    match order.prepared_by {
        Some(host) if host != marker.host => {
            Err(format!("{path} is not the storage that the other hosts have there"))
        }
        _ => Ok(Some(marker.host)),
    }
}

/// The same for a followed pool, which may have the marker of any cluster.
pub(crate) fn followed(path: &str, marker: Option<&Marker>) -> Result<Option<HostId>, String> {
    marker.map(|_| Some(FOLLOWED)).ok_or_else(|| format!("{path} is not a storage pool of any cluster"))
}

/// Refuses a directory that was never prepared, such as the mount point of a share that is not mounted.
pub(super) async fn refuse_mount_point(order: &PoolOrder) -> Result<(), String> {
    let volumes = Path::new(&order.path).join(VOLUMES);
    let missing = format!("{} is missing: is the right storage mounted there?", volumes.display());
    let exists = durable::on_own_thread(move || volumes.try_exists()).await.unwrap_or(false);
    exists.then_some(()).ok_or(missing)
}

/// Prepares the directory. The old marker is removed, but one that another host writes meanwhile stays. If the old one is of this cluster,
/// there must be no disks with it, unless they are adopted.
pub(super) async fn put(orders: &PoolOrders, order: &PoolOrder, old: Option<&Marker>) -> Result<(), String> {
    let Some(host) = orders.host else { return Ok(()) };
    let (cluster, pool, restored_at) = (order.cluster, order.uid, order.restored_at);
    let text = serde_json::to_vec(&Marker { cluster, pool, host, restored_at }).map_err(|e| e.to_string())?;
    let path = PathBuf::from(&order.path);
    let old = old.map(|old| old.cluster == cluster && !order.adopt);
    let done = durable::on_own_thread(move || write(&path, host, &text, old)).await;
    done.map_err(|e| format!("{} cannot be prepared: {}", order.path, cure(order.nfs.as_ref(), &e)))
}

/// The message if nothing can be written. The agent is root, and only an NFS server treats root as somebody else: then it says what to do.
fn cure(share: Option<&NfsShare>, error: &io::Error) -> String {
    match share {
        Some(share) if error.kind() == io::ErrorKind::PermissionDenied => {
            format!("{} is not writable by root; add no_root_squash to the export", share.server)
        }
        _ => error.to_string(),
    }
}

/// Writes the marker anew after the cluster was restored. Any host may do that, once its leader has told it of the restore.
pub(super) async fn renew(orders: &PoolOrders, order: &PoolOrder, marker: &Marker) -> io::Result<()> {
    let Some(host) = orders.host.filter(|_| marker.restored_at < order.restored_at) else { return Ok(()) };
    let text = serde_json::to_vec(&Marker { restored_at: order.restored_at, ..marker.clone() })?;
    let path = PathBuf::from(&order.path);
    let write = move || {
        let beside = path.join(format!("{MARKER}.{host}"));
        durable::replace(&beside, &text)?;
        durable::settle(&beside, &path.join(MARKER))
    };
    durable::on_own_thread(write).await
}

/// Since when the cluster knows everything that is put into the pool with this directory, by the clock of the storage. None: no host has
/// noted that yet.
pub fn known_since(directory: &Path, order: &PoolOrder) -> io::Result<Option<SystemTime>> {
    let file = match File::open(directory.join(MARKER)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let written = file.metadata()?.modified()?;
    let marker: Marker = serde_json::from_reader(file)?;
    let is_current = marker.cluster == order.cluster
        && marker.pool == order.uid
        && marker.restored_at == order.restored_at;
    Ok(is_current.then_some(written))
}

fn write(path: &Path, host: HostId, text: &[u8], old_is_ours: Option<bool>) -> io::Result<()> {
    let (file, volumes) = (path.join(MARKER), path.join(VOLUMES));
    std::fs::create_dir_all(&volumes)?;
    if let Some(is_ours) = old_is_ours {
        if is_ours && std::fs::read_dir(&volumes)?.next().is_some() {
            let why = format!(
                "{} still has disks from a deleted pool; `dunlin pool adopt` keeps them",
                volumes.display()
            );
            return Err(io::Error::other(why));
        }
        durable::remove(&file)?;
    }
    let beside = path.join(format!("{MARKER}.{host}"));
    durable::replace(&beside, text)?;
    match targets::claim(&beside, &file) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => durable::remove(&beside),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If a share is exported with root squashed, the message says what to do. For other directories it is the error alone.
    #[test]
    fn a_squashed_root_is_told() {
        let share: NfsShare = "nas:/vms".parse().unwrap();
        let check = |share, kind: io::ErrorKind, expected: &str| {
            assert_eq!(cure(share, &io::Error::from(kind)), expected);
        };
        let squashed = "nas is not writable by root; add no_root_squash to the export";
        check(Some(&share), io::ErrorKind::PermissionDenied, squashed);
        check(Some(&share), io::ErrorKind::NotFound, "entity not found");
        check(None, io::ErrorKind::PermissionDenied, "permission denied");
    }
}
