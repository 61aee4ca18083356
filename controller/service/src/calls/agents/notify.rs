//! Wakes the sessions of those hosts that a change concerns, and no others: a write costs nothing for a thousand idle hosts.

use std::time::Duration;

use dunlin_raft::fleet::controllers;
use dunlin_reconcile::{Concerned, concerned};

use crate::calls::Node;

/// Least time between two messages about networks, which may go to every host: changes that come together are sent together.
const NETWORKS_PAUSE: Duration = Duration::from_millis(50);
/// The same for each session, if that is longer: a large cluster sends 500 such messages a second at most.
const NETWORKS_PAUSE_PER_SESSION: Duration = Duration::from_millis(2);

/// Wakes sessions as long as this controller leads: the caller drops it when that ends. It also ends when the controller stops.
pub async fn notify(node: &Node) {
    tokio::join!(of_desired_sets(node), of_networks(node));
}

async fn of_networks(node: &Node) {
    let mut views = node.replica.watch();
    views.mark_changed();
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        if node.networks.publish(&view) {
            let sessions = u32::try_from(node.sessions.count()).unwrap_or(u32::MAX);
            tokio::time::sleep(NETWORKS_PAUSE.max(NETWORKS_PAUSE_PER_SESSION * sessions)).await;
        }
    }
}

async fn of_desired_sets(node: &Node) {
    let mut views = node.replica.watch();
    let mut before = views.borrow_and_update().clone();
    // Sessions that opened earlier may have seen a state older than `before`.
    node.sessions.wake(&Concerned::All);
    while views.changed().await.is_ok() {
        let now = views.borrow_and_update().clone();
        node.sessions.wake(&concerned(&before, &now, &node.reports.snapshot()));
        if controllers(&before) != controllers(&now) {
            node.sessions.wake(&Concerned::All);
        }
        before = now;
    }
}
