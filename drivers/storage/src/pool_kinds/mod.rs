//! What a host does with a storage pool, by the kind of the pool. Each kind has a file or folder here, and its row in [`verbs`].
//!
//! There are two contracts: [`PoolVerbs`] for the pool as a whole, and [`VolumeVerbs`] for what is in it.

pub mod block_pool;
pub mod ceph;
#[cfg(test)]
mod conformance_tests;
pub mod directory;
mod followed;
pub mod iscsi;
mod local;
pub mod nfs;
mod s3;
pub mod san;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::{DriverCapabilities, DriverName, HostPool};
use dunlin_model::desired::PoolOrder;
use dunlin_model::pool_kind::PoolKind;
use tokio::sync::watch::Sender;
use uuid::Uuid;

use crate::environment::Environment;
use crate::pools::PoolOrders;
use crate::volumes::{Files, VolumeVerbs};
use directory::Directory;
use directory::removals::Removals;
use followed::BackupWatch;
use iscsi::Iscsi;
use local::Local;
use nfs::Nfs;
use s3::S3;

/// Interval at which a directory is checked: a share that has gone away is noticed before many VMs were placed for it.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// Pool verbs: what is done with a pool as a whole.
#[async_trait]
pub trait PoolVerbs: Debug + Send + Sync {
    /// What has to answer: a server, or a path on this host. For messages.
    fn address(&self, order: &PoolOrder) -> String;

    /// Interval of the calls of `look`.
    fn look_interval(&self) -> Duration;

    /// For how long the storage may stall while it fails over, without counting as away.
    fn failover_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Makes the pool usable on this host, as by a mount, and says how much room it has; or why this host cannot use it. It is repeated as
    /// long as there is the pool, and may wait for a server that is gone.
    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool;

    /// Removes everything of the VMs, volumes and backups that the order names as deleted. Returns the UIDs of which nothing is left. The
    /// default is for pools with a directory.
    async fn purge(&self, order: &PoolOrder, removals: &mut Removals) -> BTreeSet<Uuid> {
        removals.carry_out(order).await
    }
}

/// The verbs of one pool.
#[derive(Debug)]
pub struct Verbs {
    pub pool: Box<dyn PoolVerbs>,
    pub volumes: Arc<dyn VolumeVerbs>,
    backups: BackupWatch,
}

/// Which verbs each kind has.
pub fn verbs(kind: PoolKind<'_>) -> Verbs {
    let files = || Arc::new(Files::default());
    let (pool, volumes): (Box<dyn PoolVerbs>, Arc<dyn VolumeVerbs>) = match kind {
        PoolKind::Local => (Box::new(Local), files()),
        PoolKind::Ceph(pool) => (Box::new(ceph::Ceph::new(pool)), Arc::new(ceph::Rbd(pool.clone()))),
        PoolKind::San(lun) => {
            let san = san::San::of(&lun.wwid);
            (Box::new(san.clone()), Arc::new(san))
        }
        PoolKind::Directory => (Box::new(Directory), files()),
        PoolKind::Nfs(share) => (Box::new(Nfs(share.clone())), files()),
        // `Files` refuses a pool without a directory.
        PoolKind::S3(bucket) => (Box::new(S3::new(bucket)), files()),
        PoolKind::Iscsi(target) => (Box::new(Iscsi(target.clone())), Arc::new(Iscsi(target.clone()))),
    };
    Verbs { pool, volumes, backups: BackupWatch::default() }
}

/// The verbs for the volumes of each kind.
pub fn volume_verbs(kind: PoolKind<'_>) -> Arc<dyn VolumeVerbs> {
    verbs(kind).volumes
}

impl Verbs {
    /// Looks at the pool. If this host has it, removes what was deleted from it.
    pub async fn look(&self, host: HostView<'_>, order: &PoolOrder, removals: &mut Removals) -> HostPool {
        let mut seen = self.pool.look(host, order).await;
        if !seen.is_ready() {
            return seen;
        }
        if (order.follow || order.site.is_some()) && !order.discard.is_empty() {
            let own = order.clone();
            let release = move || {
                Ok(crate::backups::Store::open_for_writing(&own)
                    .and_then(|store| store.release(&own.discard, own.follow)))
            };
            match crate::durable::on_own_thread(release).await {
                Ok(Ok(())) => seen.discarded.clone_from(&order.discard),
                failed => {
                    tracing::warn!(?failed, "could not remove holds or backups from a pool that sites share");
                }
            }
        }
        if !order.follow {
            seen.discarded = self.pool.purge(order, removals).await;
            seen.warnings.extend(removals.warning());
        }
        if order.watch_backups {
            seen.backups_version = self.backups.version(order).await;
        }
        seen
    }
}

/// What the verbs have to know of the host.
#[derive(Clone, Copy, Debug)]
pub struct HostView<'a> {
    /// What the last desired set says of storage pools.
    pub orders: &'a PoolOrders,
    pub environment: &'a Environment,
    /// The agent's data folder.
    pub data_dir: &'a Path,
    /// The capabilities of each driver, as they were last probed.
    pub drivers: &'a Sender<BTreeMap<DriverName, DriverCapabilities>>,
}

/// The message about a pool whose directory or server takes too long.
pub fn silent(address: &impl Display) -> String {
    format!("{address} does not answer")
}

/// A pool that this host cannot use.
pub fn away(order: &PoolOrder, problem: String) -> HostPool {
    HostPool { problem, ..HostPool::new(order.uid) }
}
