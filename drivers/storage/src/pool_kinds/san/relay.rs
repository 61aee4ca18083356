//! Carries tickets between the locks of this host and the cluster, and lets go of the LUNs of deleted pools.

use std::collections::BTreeMap;
use std::io;

use super::fencing::unregister;
use super::group::Group;
use super::lock::{CHANGED, RETRY_INTERVAL, locked};
use super::lun::Mapping;
use super::state::San;
use super::upkeep::OUTDATED;
use super::{documents, names};
use crate::pools::Pools;

/// Runs for as long as the agent does.
pub async fn relay(pools: &Pools) {
    let (mut orders, mut seen) = (pools.orders.subscribe(), pools.seen.subscribe());
    let (mut known, mut outdated) = (BTreeMap::<String, San>::new(), Box::pin(OUTDATED.notified()));
    loop {
        let (changed, now) = (CHANGED.notified(), orders.borrow_and_update().clone());
        let (mut gone, mut is_releasing) = (std::mem::take(&mut known), false);
        for (name, order) in now.by_name.iter() {
            let (Some(host), Some(lun)) = (now.host, &order.san) else { continue };
            let san = San::of(&lun.wwid);
            san.follow(host, order);
            let report = san.0.group.lock.exchange(order.lock_grant);
            is_releasing |= ![None, report.request, report.released].contains(&order.lock_grant);
            pools.note_lock(name, report);
            gone.remove(&san.0.group.wwid);
            known.insert(san.0.group.wwid.clone(), san);
        }
        for (wwid, san) in gone {
            *locked(&san.0.group.identity) = None;
            tokio::spawn(async move {
                if let Err(error) = san.blocking(|state| leave(&state.group)).await {
                    tracing::warn!(wwid, %error, "could not let go of the LUN of a deleted pool");
                }
            });
        }
        tokio::select! {
            biased;
            _ = orders.changed() => {}
            _ = seen.changed(), if !known.is_empty() => {}
            () = changed, if !known.is_empty() => {}
            () = &mut outdated, if !known.is_empty() => {
                outdated.set(OUTDATED.notified());
                pools.look_again.notify_waiters();
            }
            () = async { tokio::time::sleep(RETRY_INTERVAL).await }, if is_releasing => {}
        }
    }
}

/// Removes this host's devices, and its keys if the LUN is empty. A LUN that the pool was refused is left alone.
fn leave(group: &Group) -> io::Result<()> {
    let (lun, _idle) = (group.lun()?, group.lock.acquire_locally()?);
    let mut own = lun.mappings()?;
    own.retain(|mapping| mapping.name.starts_with(&group.name));
    if own.is_empty() || group.identity().is_ok() {
        return Ok(());
    }
    let layout = group.scan()?;
    // The reservation keeps guests of earlier pools from what is left.
    let is_empty = layout.volumes.keys().all(|name| names::is_draft(name) || names::owner(name).is_none())
        && documents::owners(group).unwrap_or_default().is_empty();
    if layout.has_reservations() && is_empty {
        unregister(&lun.paths()?.active);
    }
    own.iter().try_for_each(Mapping::remove)
}
