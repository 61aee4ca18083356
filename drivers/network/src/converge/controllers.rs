//! Looks up the addresses of controllers that are known by a name, apart from the loop, because a resolver may be slow.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

use crate::desired::Desired;

/// How soon the new address of a controller or a storage server is closed to guests.
pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn resolve_controllers(desired: &watch::Sender<Desired>) {
    let mut changes = desired.subscribe();
    loop {
        let (controllers, mut resolved) = (desired.borrow().table.controllers.clone(), BTreeMap::new());
        for name in controllers.iter().filter(|controller| controller.parse::<SocketAddr>().is_err()) {
            let found = tokio::net::lookup_host(name)
                .await
                .ok()
                .map(|found| found.map(|address| address.ip()).collect());
            resolved.insert(
                name.clone(),
                found.or_else(|| desired.borrow().resolved.get(name).cloned()).unwrap_or_default(),
            );
        }
        let has_names = !resolved.is_empty();
        desired.send_if_modified(|desired| {
            std::mem::replace(&mut desired.resolved, resolved) != desired.resolved
        });
        tokio::select! {
            _ = changes.wait_for(|desired| desired.table.controllers != controllers) => {}
            () = tokio::time::sleep(LOOKUP_INTERVAL), if has_names => {}
        }
    }
}
