//! Finds the addresses of storage servers as this host sees them, apart from the loop, because a resolver may be slow.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use dunlin_model::network::{ClosedServer, ClosedService};
use tokio::sync::watch;

use super::controllers::LOOKUP_INTERVAL;
use crate::closed::mounted_servers;
use crate::desired::Desired;

/// How soon a new mount is closed to guests, and how soon a lookup that has failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Keeps [`Desired::storage_addresses`] current. A failed lookup leaves the last known addresses closed.
pub(crate) async fn resolve_storage(desired: &watch::Sender<Desired>) {
    let mut changes = desired.subscribe();
    loop {
        let names = storage_names(&desired.borrow());
        desired.send_if_modified(|desired| {
            let before = desired.storage_addresses.len();
            desired.storage_addresses.retain(|name, _| names.contains(name));
            desired.storage_addresses.len() < before
        });
        // New names first: they are open until they are looked up.
        let mut ordered: Vec<_> = names.iter().collect();
        ordered.sort_by_key(|name| desired.borrow().storage_addresses.contains_key(*name));
        for name in ordered {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await.ok();
            let found: Option<BTreeSet<_>> = found.map(|found| found.map(|address| address.ip()).collect());
            desired.send_if_modified(|desired| {
                let had = desired.storage_addresses.get(name).cloned();
                let now = found.or_else(|| had.clone()).unwrap_or_default();
                desired.storage_addresses.insert(name.clone(), now.clone());
                had != Some(now)
            });
        }
        let lacks_one = desired.borrow().storage_addresses.values().any(BTreeSet::is_empty);
        tokio::select! {
            _ = changes.wait_for(|desired| storage_names(desired) != names) => {}
            () = tokio::time::sleep(if lacks_one { RETRY_INTERVAL } else { LOOKUP_INTERVAL }), if !names.is_empty() => {}
        }
    }
}

/// Keeps [`Desired::mounted`] current. Every NFS mount counts, because finding the one of a pool would mean following links in a file
/// system that may never respond.
pub(crate) async fn watch_mounts(desired: &watch::Sender<Desired>, mount_table: &Path) {
    let mut changes = desired.subscribe();
    loop {
        let is_needed = closes_mounts(&desired.borrow());
        // The kernel answers from memory, whatever the servers do.
        let table = if is_needed { std::fs::read(mount_table) } else { Ok(Vec::new()) };
        if let Ok(table) = table {
            let mounted = mounted_servers(&String::from_utf8_lossy(&table));
            desired.send_if_modified(|desired| {
                std::mem::replace(&mut desired.mounted, mounted) != desired.mounted
            });
        }
        tokio::select! {
            _ = changes.wait_for(|desired| closes_mounts(desired) != is_needed) => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if is_needed => {}
        }
    }
}

/// BMCs, which may be thousands, are last in the table.
fn storage(desired: &Desired) -> impl Iterator<Item = &ClosedServer> {
    desired.table.closed.iter().take_while(|server| server.service < ClosedService::Bmc)
}

fn storage_names(desired: &Desired) -> BTreeSet<String> {
    storage(desired).filter_map(ClosedServer::name).map(str::to_owned).collect()
}

fn closes_mounts(desired: &Desired) -> bool {
    storage(desired).any(|server| server.service == ClosedService::MountedNfs)
}
