//! Reports the data in a storage pool that no object of the cluster owns. Only the pool's keeper looks for it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::desired::PoolOrder;
use dunlin_model::{Name, PoolId};
use dunlin_storage::durable;
use dunlin_storage::pool_search::{not_in_use, owners_of_disks};
use uuid::Uuid;

use super::RETRY_INTERVAL;
use crate::cluster_images::unknown_owners;
use crate::host::Host;

/// Interval of the searches. Each lists the whole pool, and leftovers rarely appear but by an adoption or a restore, which start one.
const SEARCH_INTERVAL: Duration = Duration::from_secs(600);
/// Longest wait for the leader, which only looks the UIDs up.
const RESPONSE_MAX: Duration = Duration::from_secs(30);

/// Ends with the pool.
pub(super) async fn watch(host: Arc<Host>, name: Name, uid: PoolId) {
    let (mut marks, mut orders) = (host.pools.catalogs.subscribe(), host.pools.orders.subscribe());
    let (mut searched, mut pause) = (None, Box::pin(host.environment.timer.sleep(SEARCH_INTERVAL)));
    loop {
        let is_keeper = marks.borrow_and_update().contains_key(&name);
        let order = orders.borrow_and_update().by_name.get(&name).filter(|order| order.uid == uid).cloned();
        let Some(order) = order else { return };
        let due = is_keeper.then_some((order.prepared_by, order.restored_at));
        if std::mem::replace(&mut searched, due) != due {
            let found = if is_keeper { search(&host, &name, order).await } else { Ok(BTreeSet::new()) };
            pause.set(host.environment.timer.sleep(if found.is_ok() {
                SEARCH_INTERVAL
            } else {
                RETRY_INTERVAL
            }));
            match found {
                Ok(found) => host.pools.note_leftovers(&name, &found),
                Err(error) => tracing::debug!(pool = %name, %error, "could not search a pool for leftovers"),
            }
        }
        let changed = tokio::select! {
            biased;
            changed = marks.changed() => changed,
            changed = orders.changed() => changed,
            () = &mut pause, if is_keeper => {
                searched = None;
                Ok(())
            }
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn search(host: &Host, name: &Name, order: PoolOrder) -> io::Result<BTreeSet<Uuid>> {
    host.pools.ready(name).map_err(io::Error::other)?;
    let own = order.clone();
    let owners = durable::on_own_thread(move || owners_of_disks(&own)).await?;
    if owners.is_empty() {
        return Ok(owners);
    }
    let response = host.environment.within(RESPONSE_MAX, unknown_owners(&host.controllers, &owners)).await;
    let unknown = response.ok_or(io::ErrorKind::TimedOut)?.map_err(io::Error::other)?;
    // A removal would wait until the guest has ended, and could not be withdrawn.
    durable::on_own_thread(move || Ok(not_in_use(&order, unknown))).await
}
