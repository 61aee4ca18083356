//! The size of a Ceph pool and the health of its cluster.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use dunlin_model::PoolId;
use dunlin_model::capabilities::HostPool;
use dunlin_model::ceph::CephPool;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::client::Client;
use crate::pool_kinds::directory::in_steps;

/// Age at which the status is requested again. Each request starts Python.
const AGE_MAX: Duration = Duration::from_secs(25);
/// Longest wait for a newer status: a slow monitor must not make the pool seem to be away.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// Significant bits of the reported size. Ceph's estimate changes all the time, and each change is a write for every host.
const SIZE_BITS: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct StatusCache(watch::Sender<Option<(Instant, HostPool)>>);

impl StatusCache {
    pub(super) async fn report(&self, pool: &CephPool, uid: PoolId) -> io::Result<HostPool> {
        let last = self.0.borrow().clone();
        let report = match last {
            Some((at, last)) if at.elapsed() < AGE_MAX => return Ok(last),
            Some((_, last)) => match timeout(REFRESH_TIMEOUT, request(pool, uid)).await {
                Ok(Ok(report)) => report,
                _ => return Ok(last),
            },
            None => request(pool, uid).await?,
        };
        self.0.send_replace(Some((Instant::now(), report.clone())));
        Ok(report)
    }
}

/// The response to `ceph df detail`.
#[derive(Deserialize)]
struct Usage {
    pools: Vec<PoolUsage>,
}

#[derive(Deserialize)]
struct PoolUsage {
    name: String,
    stats: Stats,
}

/// Bytes, without replicas.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stats {
    stored: u64,
    max_avail: u64,
    quota_bytes: u64,
}

/// The response to `ceph health`.
#[derive(Deserialize)]
struct Health {
    checks: BTreeMap<String, Check>,
}

#[derive(Deserialize)]
struct Check {
    severity: String,
    #[serde(default)]
    muted: bool,
}

async fn request(pool: &CephPool, uid: PoolId) -> io::Result<HostPool> {
    let client = Client::of(pool);
    let (usage, health, data_pool): (Usage, Health, _) = tokio::try_join!(
        client.ceph(&["df", "detail"]).json(),
        client.ceph(&["health"]).json(),
        data_pool(pool)
    )?;
    let stats = usage.pools.into_iter().find(|one| one.name == data_pool).map(|one| one.stats);
    let (total_mib, free_mib) = room_mib(&stats.unwrap_or_default());
    // Only the codes: the messages have counters that change every second.
    let failed = health.checks.into_iter().filter(|(_, check)| !check.muted);
    let warnings = failed.map(|(code, check)| format!("Ceph reports {}: {code}", check.severity)).collect();
    Ok(HostPool { total_mib, free_mib, warnings, ..HostPool::new(uid) })
}

/// The pool that gets the data of new images.
pub(super) async fn data_pool(pool: &CephPool) -> io::Result<String> {
    let named = match &pool.data_pool {
        None => Client::of(pool).librbd(&["data_pool"]).parsed().await?,
        named => named.clone(),
    };
    Ok(named.unwrap_or_else(|| pool.pool.clone()))
}

/// Size and free space.
fn room_mib(stats: &Stats) -> (u64, u64) {
    let quota = if stats.quota_bytes == 0 { u64::MAX } else { stats.quota_bytes };
    let exact_mib = stats.stored.saturating_add(stats.max_avail).min(quota) >> 20;
    let dropped = exact_mib.max(1).ilog2().saturating_sub(SIZE_BITS);
    let total_mib = exact_mib >> dropped << dropped;
    (total_mib, in_steps(total_mib.saturating_sub(stats.stored >> 20), total_mib))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_is_steady_and_within_the_quota() {
        let room = |stored: u64, free: u64, quota: u64| {
            room_mib(&Stats { stored: stored << 20, max_avail: free << 20, quota_bytes: quota << 20 })
        };
        assert_eq!(room(1_000, 100_000, 0), room(1_003, 99_950, 0));
        assert_eq!(room(1_024, 100_000, 4_096), (4_096, 3_072));
        assert_eq!(room(5_000, 100_000, 4_096), (4_096, 0));
        assert_eq!(room(0, 0, 0), (0, 0));
    }
}
