//! Ends containers that have no process any more, but that libvirt still reports as running.
//!
//! When a container's `libvirt_lxc` has ended, libvirt kills the remaining processes for some six seconds, and then reports the end,
//! whether they are gone or not (`virLXCProcessMonitorEOFNotify`). A process that waits for a slow disk does not die in time. Then the
//! container counts as running for ever, and no other event follows. So this file has libvirt destroy it as soon as that is possible.
//!
//! Sometimes libvirt does not notice that `libvirt_lxc` has ended. So the driver checks the processes of containers too.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::client::{Client, ClientResult};
use super::link::{Link, Site};
use super::wire::calls::{DomainDestroy, DomainLookupByUuid};
use super::wire::types::Domain;
use dunlin_model::VmId;
use uuid::Uuid;

/// Pause between two attempts. libvirt needs three seconds for each.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How often the processes of guests are checked. If one is gone in two checks, libvirt has missed its end:
/// otherwise it would have reported it within some six seconds.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(10);

const SOUND: &str = "no code panics while it holds this lock";

/// The containers that are being ended.
pub(super) type StaleContainers = Mutex<BTreeSet<VmId>>;

/// Ends a domain whose end was reported. `told` has the number of the run that has ended, and none if the domain was destroyed.
/// `powered_off`: the event said that the guest shut down, which its state no longer shows once it is destroyed.
pub(super) fn clean_up(site: &Arc<Site>, told: &Domain, powered_off: bool) {
    let vm = VmId(Uuid::from_bytes(told.uuid));
    // Each failed attempt causes another event.
    if told.id > 0 && lives(site, vm) && site.stale_containers.lock().expect(SOUND).insert(vm) {
        tokio::spawn(clear_away(Arc::downgrade(site), vm, told.clone(), powered_off));
    }
}

/// Ends containers without a process whose end libvirt has not reported. `before` has those without one at the last check.
pub(super) async fn look_for_lost(site: &Arc<Site>, client: &Client, before: &mut BTreeSet<VmId>) {
    let is_gone = |vm: &VmId| {
        let pid = site.guests.seen(*vm).and_then(|seen| seen.pid);
        lives(site, *vm) && pid.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists())
    };
    let gone: BTreeSet<VmId> = site.guests.all().into_iter().filter(is_gone).collect();
    for vm in gone.intersection(before) {
        // The container may have been started again without this driver.
        let now = site.process(*vm).await;
        site.guests.note(*vm, |seen| seen.pid = now.or(seen.pid));
        if now.is_none()
            && let Ok(domain) = client.call(&DomainLookupByUuid { uuid: *vm.0.as_bytes() }).await
        {
            tracing::warn!(%vm, "the container's process is gone, but libvirt has not noticed");
            clean_up(site, &domain, false);
        }
    }
    *before = gone;
}

/// Whether the guest counts as running here.
fn lives(site: &Site, vm: VmId) -> bool {
    site.guests.record(vm).is_some_and(|record| record.started && record.ended.is_none())
}

async fn clear_away(site: Weak<Site>, vm: VmId, told: Domain, powered_off: bool) {
    // Ends when the driver is dropped.
    while let Some(site) = site.upgrade() {
        match end(&site, vm, &told, powered_off).await {
            Ok(true) => {
                site.stale_containers.lock().expect(SOUND).remove(&vm);
                return;
            }
            Ok(false) => {}
            Err(error) => tracing::debug!(%vm, %error, "could not clean up after an ended container yet"),
        }
        drop(site);
        sleep(RETRY_AFTER).await;
    }
}

/// Whether the guest has ended, or runs again.
async fn end(site: &Arc<Site>, vm: VmId, told: &Domain, powered_off: bool) -> ClientResult<bool> {
    if !lives(site, vm) {
        return Ok(true);
    }
    let link = site.link.borrow().clone();
    let Link::Up(client, _) = link else { return Ok(false) };
    if client.call(&DomainLookupByUuid { uuid: told.uuid }).await?.id == told.id {
        site.guests.note(vm, |seen| (seen.failed, seen.powered_off) = (!powered_off, powered_off));
        client.call(&DomainDestroy { domain: told.clone() }).await?;
    }
    Ok(site.look(&client, vm, "list").await.is_ok())
}
