//! Reports the data in a storage pool that no object of the cluster owns. Only the pool's keeper looks for it.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::desired::PoolOrder;
use dunlin_model::pool_leftovers::Leftovers;
use dunlin_model::{Name, PoolId};
use dunlin_storage::durable;
use dunlin_storage::pool_search::{in_use, owners_of_disks};
use futures_util::future::OptionFuture;

use super::RETRY_INTERVAL;
use crate::cluster_images::find_leftovers;
use crate::host::Host;

/// Interval of the searches. Each lists the whole pool, and leftovers rarely appear but by an adoption or a restore, which start one.
const SEARCH_INTERVAL: Duration = Duration::from_secs(600);
/// The same while a leftover is in use, which keeps it from being removed.
const IN_USE_INTERVAL: Duration = Duration::from_secs(30);
/// How soon a pool is searched once it is ready. Restores of VMs wait for the first search.
const READY_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for the leader, which only looks the UIDs up.
const RESPONSE_MAX: Duration = Duration::from_secs(30);

/// Ends with the pool.
pub(super) async fn watch(host: Arc<Host>, name: Name, uid: PoolId) {
    let (mut marks, mut orders) = (host.pools.catalogs.subscribe(), host.pools.orders.subscribe());
    let (mut searched, mut searching) = (None, None);
    loop {
        let is_keeper = marks.borrow_and_update().contains_key(&name);
        let order = orders.borrow_and_update().by_name.get(&name).filter(|order| order.uid == uid).cloned();
        let Some(order) = order else { return };
        let due = is_keeper.then_some((order.prepared_by, order.restored_at));
        if std::mem::replace(&mut searched, due) != due {
            host.pools.note_leftovers(&name, None);
            searching = is_keeper.then(|| Box::pin(report(&host, &name)));
        }
        let changed = tokio::select! {
            biased;
            changed = marks.changed() => changed,
            changed = orders.changed() => changed,
            Some(never) = OptionFuture::from(searching.as_mut()) => match never {},
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn report(host: &Host, name: &Name) -> Infallible {
    let timer = &host.environment.timer;
    loop {
        let Ok(order) = host.pools.ready(name) else {
            timer.sleep(READY_INTERVAL).await;
            continue;
        };
        let found = match search(host, name, order).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(pool = %name, %error, "could not search a pool for leftovers");
                timer.sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        host.pools.note_leftovers(name, found.as_ref());
        let is_in_use = found.is_some_and(|found| !found.in_use.is_empty());
        timer.sleep(if is_in_use { IN_USE_INTERVAL } else { SEARCH_INTERVAL }).await;
    }
}

async fn search(host: &Host, name: &Name, order: PoolOrder) -> io::Result<Option<Leftovers>> {
    let own = order.clone();
    let owners = durable::on_own_thread(move || owners_of_disks(&own)).await?;
    let response =
        host.environment.within(RESPONSE_MAX, find_leftovers(&host.controllers, name, &owners)).await;
    let Some(found) = response.ok_or(io::ErrorKind::TimedOut)?.map_err(io::Error::other)? else {
        return Ok(None);
    };
    // The removal of an open disk would wait until its guest has ended, and could not be withdrawn.
    durable::on_own_thread(move || Ok(Some(Leftovers { in_use: in_use(&order, &found.owners), ..found })))
        .await
}
