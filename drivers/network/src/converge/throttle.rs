//! Keeps one guest from filling the host's table of connections, which all share. It costs nothing until the table is nearly full.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::desired::Desired;
use crate::error::blocking;
use crate::{Error, conntrack, sysctl};

/// How often the number of entries is read. That is one small file.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after reading all entries, which takes a second of CPU for a million.
const DUMP_INTERVAL: Duration = Duration::from_secs(5);
/// From here on the table is nearly full.
const FULL_PERCENT: usize = 75;
/// The share that one address may have of such a table.
const SHARE_PERCENT: usize = 10;

/// Keeps [`Desired::throttled`] current.
pub(crate) async fn throttle_guests(desired: &watch::Sender<Desired>) {
    let read = |key: &str| sysctl::read(&format!("netfilter/nf_conntrack_{key}"))?.parse::<usize>().ok();
    let mut changes = desired.subscribe();
    loop {
        drop(
            changes
                .wait_for(|desired| !desired.attachments.is_empty() || !desired.throttled.is_empty())
                .await,
        );
        let full = read("count")
            .zip(read("max"))
            .filter(|(count, size)| *size > 0 && count * 100 >= size * FULL_PERCENT);
        let mut found = match full {
            Some((_, size)) => clients_above(size * SHARE_PERCENT / 100).await.unwrap_or_default(),
            None => BTreeSet::new(),
        };
        desired.send_if_modified(|desired| {
            found.retain(|address| {
                desired.table.ports().any(|port| port.addresses().any(|own| own == *address))
            });
            std::mem::replace(&mut desired.throttled, found) != desired.throttled
        });
        sleep(if full.is_some() { DUMP_INTERVAL } else { COUNT_INTERVAL }).await;
    }
}

async fn clients_above(share: usize) -> Result<BTreeSet<IpAddr>, Error> {
    let count = move || {
        let mut counts = BTreeMap::<_, usize>::new();
        conntrack::list(|entry| *counts.entry(entry.original.from.ip()).or_default() += 1)?;
        Ok(counts.into_iter().filter(|(_, count)| *count > share).map(|(client, _)| client).collect())
    };
    blocking("read the conntrack table", count)
        .await
        .inspect_err(|error| tracing::warn!(%error, "no guest is throttled"))
}
