//! Reads the records of the sites that share a pool, and writes that of this cluster if the host keeps the pool.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dunlin_model::Name;
use dunlin_model::site_record::{SiteRecord, SitesSeen};
use dunlin_storage::backups::{BackupError, Progress, Store, in_background};
use dunlin_storage::limits::under_way::UnderWay;
use tokio_util::sync::CancellationToken;

use crate::host::Host;

/// Interval at which the pools are gone through.
const TICK: Duration = Duration::from_secs(1);
/// Ticks between two readings by the keeper. A forced failover waits for several of them.
const KEEPER_TICKS: u64 = 3;
/// The same for other hosts, which only have to know of a claim that the keeper has missed.
const OTHER_TICKS: u64 = 60;
/// The same for the clock of the storage.
const CLOCK_TICKS: u64 = 60;
/// A smaller change of the clocks is noise, s: a bucket tells its time in whole seconds, and late.
const CLOCK_NOISE_S: u64 = 5;

pub(crate) async fn run(host: Arc<Host>) {
    let (under_way, mut clocks_read) = (UnderWay::default(), BTreeMap::new());
    for tick in 0_u64.. {
        let orders = Arc::clone(&host.pools.orders.borrow().by_name);
        host.pools.sites.send_if_modified(|seen| {
            let before = seen.len();
            seen.retain(|pool, _| orders.get(pool).is_some_and(|order| order.site.is_some()));
            seen.len() < before
        });
        for (pool, order) in orders.iter() {
            let Some(own) = order.site.as_ref().map(|site| site.record.clone()) else { continue };
            let last = host.pools.sites.borrow().get(pool).cloned().unwrap_or_default();
            let is_current = last.sequences.is_some()
                && own.as_ref().map_or(last.records.is_empty(), |own| last.records.contains(own));
            let interval = if own.is_some() { KEEPER_TICKS } else { OTHER_TICKS };
            let Some(turn) =
                (!is_current || tick % interval == 0).then(|| under_way.begin(order.uid)).flatten()
            else {
                continue;
            };
            let reads_clock = own.is_some()
                && (last.records.is_empty()
                    || clocks_read.get(&order.uid).is_none_or(|read| tick >= read + CLOCK_TICKS));
            clocks_read.extend(reads_clock.then_some((order.uid, tick)));
            let (host_of_task, pool, cluster) = (Arc::clone(&host), pool.clone(), order.cluster);
            host.spawn(async move {
                exchange(
                    &host_of_task,
                    pool,
                    Exchange { cluster, own: own.map(|own| own.into_inner()), reads_clock },
                    last,
                )
                .await;
                drop(turn);
            });
        }
        host.environment.timer.sleep(TICK).await;
    }
}

struct Exchange {
    cluster: dunlin_model::ClusterId,
    own: Option<SiteRecord>,
    reads_clock: bool,
}

impl Exchange {
    /// Blocks.
    fn run(&self, store: &Store, ahead_s: i64) -> Result<SitesSeen, BackupError> {
        let (records, problem) = match store.exchange_records(self.own.as_ref()) {
            Ok(records) => (records, String::new()),
            // What the others have claimed counts even if this site cannot write.
            Err(error) if self.own.is_some() => (store.exchange_records(None)?, error.to_string()),
            Err(error) => return Err(error),
        };
        let seconds = |time: SystemTime| {
            time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
        };
        let measured = self
            .reads_clock
            .then(|| store.clock().ok())
            .flatten()
            .map(|theirs| seconds(SystemTime::now()) - seconds(theirs));
        let ahead_s =
            measured.filter(|measured| measured.abs_diff(ahead_s) > CLOCK_NOISE_S).unwrap_or(ahead_s);
        let others = records.iter().filter(|record| record.cluster != self.cluster);
        let sequences = Some(others.map(|record| (record.cluster, record.sequence)).collect());
        let records = records.into_iter().filter(|_| self.own.is_some()).map(Into::into).collect();
        Ok(SitesSeen { sequences, records, ahead_s, problem })
    }
}

/// What was read last stays if this fails, so that a site which is cut off goes on working.
async fn exchange(host: &Host, pool: Name, exchange: Exchange, last: SitesSeen) {
    let ahead_s = last.ahead_s;
    let seen = match host.pools.writable_store(&pool) {
        Ok(store) => {
            let work = move |_: &Progress| exchange.run(&store, ahead_s);
            in_background(&CancellationToken::new(), &|_| (), work).await.map_err(|error| error.to_string())
        }
        Err(why) => Err(why),
    };
    let seen = seen.unwrap_or_else(|problem| SitesSeen { problem, ..last });
    host.pools.sites.send_if_modified(|all| all.insert(pool, seen.clone()) != Some(seen));
}
