//! Searches a storage pool for what can be recovered from it. The leader gets a report on some finds at a time.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_model::backup::BackupReport;
use dunlin_model::desired::ActOrder;
use dunlin_model::recovery::{PoolFinds, RecoverOrder};
use dunlin_model::vm::Disk;
use dunlin_model::{HostId, Name, VmId};
use dunlin_storage::backups::{BackupError, Progress, in_background};
use dunlin_storage::pool_kinds::block_pool::BlockPool;
use dunlin_storage::pool_search::{BlockPlace, Place, Search};
use dunlin_storage::pools::Pools;
use dunlin_storage::pools::metadata::Folder;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::when_ready;
use crate::host::Host;

pub(super) async fn search(
    host: &Arc<Host>,
    order: &ActOrder,
    asked: &RecoverOrder,
    cancel: &CancellationToken,
) -> Result<PoolFinds, BackupError> {
    let own = match block_place(host, &asked.pool) {
        Some(place) => place,
        None => {
            let directory = when_ready(host, &asked.pool, cancel, Pools::directory).await?;
            Place::new(asked.pool.clone(), &directory, &host.config.name)
        }
    };
    let search = Arc::new(Search { own, others: others(host, &asked.pool) });
    let say = |percent: u64| {
        host.backups.tell(order.task, |report| {
            report.progress_percent = u32::try_from(percent).unwrap_or(100);
            report.message = "looking through the pool".to_owned();
        });
    };
    let mut after = asked.after;
    loop {
        let own = Arc::clone(&search);
        let finds = in_background(cancel, &say, move |progress: &Progress| own.next(after, progress)).await?;
        let Some(last) = finds.up_to.filter(|_| !finds.is_last) else { return Ok(finds) };
        host.backups.tell(order.task, |report| report.backup = Some(BackupReport::Recovered(finds)));
        let heard = cancel.run_until_cancelled(host.backups.heard(order.task, last)).await;
        heard.ok_or(BackupError::Cancelled)?;
        after = Some(last);
    }
}

/// The other pools that this host has: a VM may have disks there too.
fn others(host: &Arc<Host>, but: &Name) -> Vec<Place> {
    let orders = Arc::clone(&host.pools.orders.borrow().by_name);
    let names = orders.keys().filter(|name| *name != but);
    let place =
        |name: &Name| Some(Place::new(name.clone(), &host.pools.directory(name).ok()?, &host.config.name));
    names
        .filter_map(|name| place(name).or_else(|| host.pools.ready(name).ok().and(block_place(host, name))))
        .collect()
}

/// None: the pool is of another kind.
fn block_place(host: &Arc<Host>, name: &Name) -> Option<Place> {
    let orders = host.pools.orders.borrow().clone();
    let (pool, own) = (BlockPool::of(orders.by_name.get(name)?)?, orders.host?);
    let storage = BlockStorage { host: Arc::clone(host), pool, own, runtime: Handle::current() };
    Some(Place::in_block_storage(name.clone(), Box::new(storage)))
}

#[derive(Debug)]
struct BlockStorage {
    host: Arc<Host>,
    pool: BlockPool,
    own: HostId,
    runtime: Handle,
}

impl BlockPlace for BlockStorage {
    fn owners(&self) -> io::Result<Vec<Uuid>> {
        self.pool.owners()
    }

    fn folder(&self, owner: Uuid) -> Box<dyn Folder> {
        self.pool.folder(self.own, owner)
    }

    fn find(&self, owner: Uuid, disk: &Disk) -> io::Result<Option<(PathBuf, u64)>> {
        let verbs = self.host.volumes.pool(&self.host.pools, disk.pool.as_ref());
        let volume = verbs.open(&self.host.pools, VmId(owner), disk).map_err(io::Error::other)?;
        if !self.runtime.block_on(verbs.exists(&volume)).map_err(io::Error::other)? {
            return Ok(None);
        }
        let size_bytes = self.runtime.block_on(verbs.size_bytes(&volume)).map_err(io::Error::other)?;
        Ok(Some((volume.path, size_bytes.unwrap_or(0))))
    }

    fn has_image(&self, pool: &Name, sha256: &str) -> io::Result<bool> {
        let verbs = self.host.volumes.pool(&self.host.pools, Some(pool));
        verbs.images().map_or(Ok(false), |images| verbs.has(&images.image(pool, sha256).path))
    }
}
