//! Removes images from the storage pools of this host that the cluster does not have any more, or has moved elsewhere.
//!
//! A pool may have the only copy of an image. So an image is removed only if the cluster did not have it at two checks in a row: there is
//! time to create it again after a mistaken deletion. And a cluster that has just got a pool, or was restored, cannot tell which images in
//! it are needed.
//!
//! Each pool is cleaned up on its own. One that does not answer blocks its thread, and is skipped until that has ended.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::desired::PoolOrder;
use dunlin_model::local_pool::is_local;
use dunlin_model::{Name, PoolId};
use dunlin_storage::durable;
use dunlin_storage::limits::under_way::{Turn, UnderWay};
use dunlin_storage::pool_kinds::directory::marker;
use dunlin_storage::pools::bases::{self, Known};
use dunlin_storage::volumes::{VolumeVerbs, pooled};
use futures_util::future::join_all;

use crate::cluster_images;
use crate::host::Host;

/// Interval of the checks.
const LOOK_INTERVAL: Duration = Duration::from_secs(3600);

/// A pool that has images, and can be cleaned up.
struct Place {
    name: Name,
    /// Empty for block storage.
    directory: PathBuf,
    verbs: Arc<dyn VolumeVerbs>,
    order: PoolOrder,
    turn: Turn<PoolId>,
}

pub(crate) async fn run(host: Arc<Host>) {
    let (under_way, mut last) = (UnderWay::default(), None);
    loop {
        host.environment.timer.sleep(LOOK_INTERVAL).await;
        // A list from before a failed check is too old: an image may have been created and deleted since.
        let before = last.take();
        let pools: Vec<Name> = host.pools.seen.borrow().keys().cloned().collect();
        let found = join_all(pools.into_iter().map(|pool| with_images(&host, pool, &under_way))).await;
        let mut found: Vec<Place> = found.into_iter().flatten().collect();
        if found.is_empty() {
            continue;
        }
        // The cluster is asked after the pools were checked: images that are stored later are too young to be removed.
        let Some(now) = cluster_images::current_hashes(&host.controllers).await else { continue };
        last = Some(now.clone());
        let Some(before) = before else { continue };
        // If the cluster was restored meanwhile, its answer may be from before that.
        found.retain(|place| order_of(&host, &place.name).is_some_and(|now| is_same(&now, &place.order)));
        for place in found {
            let known = Known { now: now.wanted_in(&place.name), before: before.wanted_in(&place.name) };
            host.spawn(sweep(place, known));
        }
    }
}

fn order_of(host: &Host, pool: &Name) -> Option<PoolOrder> {
    host.pools.orders.borrow().by_name.get(pool).cloned()
}

fn is_same(one: &PoolOrder, other: &PoolOrder) -> bool {
    (one.uid, one.restored_at) == (other.uid, other.restored_at)
}

/// A pool, if this host has it, if it has images, and if its last clean-up has ended.
async fn with_images(host: &Host, name: Name, under_way: &UnderWay<PoolId>) -> Option<Place> {
    let verbs = host.volumes.pool(&host.pools, Some(&name));
    if verbs.images().is_some() {
        let order = host.pools.ready(&name).ok()?;
        return Some(Place {
            name,
            directory: PathBuf::new(),
            verbs,
            turn: under_way.begin(order.uid)?,
            order,
        });
    }
    let (order, directory) = (order_of(host, &name)?, host.pools.directory(&name).ok()?);
    let (there, turn) = (directory.clone(), under_way.begin(order.uid)?);
    let (are_kept, turn) = durable::in_time(move || Ok((bases::are_kept(&there)?, turn))).await.ok()?;
    let is_there = are_kept && pooled::refuse_unmounted(&host.pools, &name).await.is_ok();
    is_there.then_some(Place { name, directory, verbs, order, turn })
}

async fn remove_unused(place: Place, known: Known) -> io::Result<usize> {
    let Place { name: pool, directory, verbs, order, turn } = place;
    if let Some(images) = verbs.images() {
        return images.sweep(&order, &known).await;
    }
    let has_marker = !is_local(&pool);
    let work = move || {
        let _turn = turn;
        match marker::known_since(&directory, &order)? {
            Some(since) => bases::sweep(&directory, &known, since),
            None if has_marker => Ok(0),
            // The only images on the host itself are copies for clones.
            None => bases::sweep(&directory, &known, std::time::UNIX_EPOCH),
        }
    };
    durable::on_own_thread(work).await
}

async fn sweep(place: Place, known: Known) {
    let pool = place.name.clone();
    match remove_unused(place, known).await {
        Ok(0) => {}
        Ok(count) => tracing::info!(%pool, count, "removed deleted images from a storage pool"),
        Err(error) => tracing::warn!(%pool, %error, "could not remove deleted images from a storage pool"),
    }
}
