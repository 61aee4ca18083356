//! Looks up the names of BMCs, so that hosts can close their addresses to guests. Every controller does, so that a new leader knows them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::network::ClosedServer;
use dunlin_state::State;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::node::Node;

/// How soon the name of a new BMC is looked up.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a new address of a known name is closed.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);
/// Lookups at a time. Each holds a thread until its resolver answers.
const LOOKUP_BATCH: usize = 8;
/// Lookups between two messages to all hosts.
const ROUND_LOOKUPS_MAX: usize = 256;

/// Keeps the addresses current, as long as the controller runs.
pub async fn keep(node: Arc<Node>) {
    node.closing.run_until_cancelled(follow(&node)).await;
}

async fn follow(node: &Node) {
    // When each name was looked up last. None: never.
    let (mut names, mut revision) = (BTreeMap::<String, Option<Instant>>::new(), None);
    loop {
        let view = node.replica.read();
        if revision.replace(view.revision()) != Some(view.revision()) {
            let current = names_in(&view).map(|name| (name.clone(), names.remove(&name).flatten())).collect();
            let gone = std::mem::replace(&mut names, current).into_keys();
            node.networks.set_bmc_addresses(gone.map(|name| (name, BTreeSet::new())));
        }
        drop(view);
        let mut due: Vec<_> =
            names.iter().filter(|(_, at)| at.is_none_or(is_old)).map(|(name, at)| (*at, name)).collect();
        due.sort();
        let due: Vec<String> =
            due.into_iter().take(ROUND_LOOKUPS_MAX).map(|(_, name)| name.clone()).collect();
        let (began, mut found) = (Instant::now(), Vec::new());
        // A slow resolver ends the round early, so that a new name does not wait behind all others.
        for batch in due.chunks(LOOKUP_BATCH) {
            found.extend(join_all(batch.iter().cloned().map(look_up)).await.into_iter().flatten());
            names.extend(batch.iter().map(|name| (name.clone(), Some(Instant::now()))));
            if began.elapsed() > WATCH_INTERVAL {
                break;
            }
        }
        node.networks.set_bmc_addresses(found);
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

fn is_old(lookup: Instant) -> bool {
    lookup.elapsed() >= LOOKUP_INTERVAL
}

fn names_in(state: &State) -> impl Iterator<Item = String> + use<> {
    let mut names = BTreeSet::new();
    if state.cluster().is_some_and(|cluster| cluster.spec.isolation.closed_ports) {
        let bmcs = state.hosts().filter_map(|host| ClosedServer::of_bmc(host.spec.bmc.as_deref()?));
        names.extend(bmcs.filter(|bmc| bmc.name().is_some()).map(|bmc| bmc.host));
    }
    names.into_iter()
}

/// None after a failure, which leaves the last known addresses closed.
async fn look_up(name: String) -> Option<(String, BTreeSet<IpAddr>)> {
    let addresses = tokio::net::lookup_host((name.as_str(), 0)).await.ok()?.map(|found| found.ip()).collect();
    Some((name, addresses))
}
