//! Checks the storage pools for as long as the agent runs, so that the leader places VMs only where their disks are.
//!
//! A process that touches a share whose server is gone waits for it, and cannot be interrupted. So each check begins with a program of its own,
//! one at a time for each pool, and nobody waits for them longer than [`ANSWER_MAX`]. The [kind of the pool](dunlin_storage::pool_kinds)
//! says what there is to check.

mod watches;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::PoolOrder;
use dunlin_storage::pool_kinds::ceph::daemons;
use dunlin_storage::pool_kinds::directory::removals::{Removals, Removing};
use dunlin_storage::pool_kinds::{HostView, away, nfs, san, silent, verbs};
use dunlin_storage::pools::PoolOrders;

use crate::host::Host;
use watches::Watches;

/// A directory that takes longer is away: a healthy share answers in milliseconds, and a busy one in a second.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How often Ceph is asked whether it has daemons on this machine. They are rarely added, and that reads its whole map.
const FIND_DAEMONS_EVERY: Duration = Duration::from_secs(120);

pub(crate) async fn run(host: Arc<Host>) {
    // A SAN has to know its order before it is checked.
    tokio::join!(biased; san::relay(&host.pools), watch_all(&host));
}

/// Checks every pool again and again, and one at once when its order changes.
async fn watch_all(host: &Host) {
    let mut news = host.pools.orders.subscribe();
    let removing = Removing::default();
    let mut watches = Watches::new();
    loop {
        let orders = news.borrow_and_update().clone();
        watches.follow(&orders.by_name, |name, order| watch(host, name, order, &removing));
        let work = async { tokio::join!(watches.run(), nfs::clear(view(host, &orders))) };
        let changed = tokio::select! {
            biased;
            changed = news.changed() => changed,
            // Without pools there is nothing to do until there are some.
            _ = work => news.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn watch(host: &Host, name: Name, order: PoolOrder, removing: &Removing) {
    // Until it is known, the host must not be switched off.
    let known = host.pools.seen.borrow().get(&name).map(|seen| seen.is_server);
    let (ceph, is_server) = (order.ceph.clone(), AtomicBool::new(known.unwrap_or(order.ceph.is_some())));
    let find_daemons = async {
        let Some(pool) = &ceph else { return };
        loop {
            let found = daemons::is_server(pool).await;
            if is_server.swap(found, Ordering::Relaxed) != found {
                host.pools.look_again.notify_waiters();
            }
            host.environment.timer.sleep(FIND_DAEMONS_EVERY).await;
        }
    };
    let note =
        |seen| host.pools.note(&name, HostPool { is_server: is_server.load(Ordering::Relaxed), ..seen });
    tokio::join!(keep_looking(host, name.clone(), order, removing, note), find_daemons);
}

async fn keep_looking(
    host: &Host,
    name: Name,
    order: PoolOrder,
    removing: &Removing,
    note: impl Fn(HostPool),
) {
    let verbs = verbs(order.kind(&name));
    let order = host.pools.placed(&name, order);
    let mut removals = Removals::beside(removing);
    loop {
        // Before the look, so that a change during it is not missed.
        let look_again = host.pools.look_again.notified();
        // The other pools may have changed since, and so may whether this host has to prepare the directory.
        let orders = host.pools.orders.borrow().clone();
        let prepare = orders.by_name.get(&name).is_some_and(|now| now.prepare);
        let order = PoolOrder { prepare, ..order.clone() };
        let mut looked = Box::pin(async {
            if order.maintenance {
                return away(&order, "it is in maintenance".to_owned());
            }
            verbs.look(view(host, &orders), &order, &mut removals).await
        });
        let seen = match host.environment.within(ANSWER_MAX + verbs.pool.failover_time(), &mut looked).await {
            Some(seen) => seen,
            None => {
                let why = silent(&verbs.pool.address(&order));
                tracing::error!(pool = %name, why, "a storage pool is away");
                note(away(&order, why));
                looked.await
            }
        };
        note(seen);
        tokio::select! {
            biased;
            () = look_again => {}
            () = host.environment.timer.sleep(verbs.pool.look_interval()) => {}
        }
    }
}

fn view<'a>(host: &'a Host, orders: &'a PoolOrders) -> HostView<'a> {
    HostView {
        orders,
        environment: &host.environment,
        data_dir: &host.config.data_dir,
        drivers: &host.probes,
    }
}

/// Waits for the first check of a pool, for as long as that may take.
pub(crate) async fn until_checked(host: &Host, pool: &Name) {
    // After a restart, a request can overtake the first desired set, which names the pools.
    host.environment.within(ANSWER_MAX, host.pools.until_told()).await;
    let failover = host
        .pools
        .orders
        .borrow()
        .by_name
        .get(pool)
        .map(|order| verbs(order.kind(pool)).pool.failover_time());
    host.environment.within(ANSWER_MAX + failover.unwrap_or_default(), host.pools.until_checked(pool)).await;
}

/// The same until the pool is ready or has a problem: a new one has to be prepared first. Returns whether that is so.
pub(crate) async fn until_decided(host: &Host, pool: &Name) -> bool {
    if !host.pools.is_decided(pool) {
        host.environment.within(ANSWER_MAX, host.pools.until_decided(pool)).await;
    }
    host.pools.is_decided(pool)
}
