//! Storage pools in S3 buckets, which hold only backups. Like a directory, a bucket has a marker that says whose it is.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::PoolOrder;
use dunlin_model::pool::FOLLOWED;
use dunlin_model::s3::S3Bucket;
use dunlin_model::{BackupId, HostId};
use tokio::sync::{OnceCell, watch};
use uuid::Uuid;

use super::directory::marker::{IF_LOST, Marker, followed};
use super::directory::refuse_wrong_key;
use super::directory::removals::Removals;
use super::{HostView, PoolVerbs, away};
use crate::MARKER;
use crate::backups::{DAMAGE_FLAG, Store, timestamp};
use crate::pools::PoolOrders;
use crate::s3::Client;

/// Interval at which each host probes a bucket. Providers charge for requests.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// For how long a probe retries: after a few seconds the pool counts as away, without the reason.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(2);
/// A pool stays ready for so long while its probes are throttled, or queue behind uploads.
const BUSY_MAX: Duration = Duration::from_secs(120);
/// Largest marker that is read: it has three UIDs.
const MARKER_BYTES_MAX: u64 = 4 << 10;

#[derive(Debug)]
pub(super) struct S3 {
    bucket: S3Bucket,
    client: OnceCell<Client>,
    /// The last probe, if it found the pool ready.
    ready: watch::Sender<Option<(Instant, HostPool)>>,
}

impl S3 {
    pub(super) fn new(bucket: &S3Bucket) -> Self {
        Self { bucket: bucket.clone(), client: OnceCell::new(), ready: watch::Sender::default() }
    }

    async fn probe(
        &self,
        orders: &PoolOrders,
        order: &PoolOrder,
        retry_max: Duration,
    ) -> Result<HostPool, String> {
        let client = self.client.get_or_try_init(async || Client::new(&self.bucket)).await;
        let client = client.map_err(|e| e.to_string())?.retrying_for(retry_max);
        let prepared_by = self.claim(&client, orders, order).await?;
        let flag = client.list(DAMAGE_FLAG).await.map_err(|e| e.to_string())?;
        let damage_met = flag.first().filter(|_| !order.follow).and_then(|flag| timestamp(flag.modified));
        Ok(HostPool { prepared_by, damage_met, ..away(order, String::new()) })
    }

    /// Checks the marker, or writes it if this host is to. Returns who has prepared the pool.
    async fn claim(
        &self,
        client: &Client,
        orders: &PoolOrders,
        order: &PoolOrder,
    ) -> Result<Option<HostId>, String> {
        let bucket = &self.bucket;
        let stored = client.get(MARKER, MARKER_BYTES_MAX).await.map_err(|e| e.to_string())?;
        let marker = stored.map(|bytes| serde_json::from_slice::<Marker>(&bytes)).transpose();
        let marker = marker.map_err(|e| format!("{bucket}/{MARKER} is not the marker of a pool: {e}"))?;
        if order.follow {
            if order.prepared_by.is_none() {
                refuse_wrong_key(order).await?;
            }
            // An intruder may have removed all versions of the marker.
            return if bucket.as_of.is_some() {
                Ok(Some(FOLLOWED))
            } else {
                followed(&bucket.to_string(), marker.as_ref())
            };
        }
        if let Some(marker) = marker.filter(|marker| !marker.gives_way(orders, order)) {
            marker.refuse_foreign(orders, order, &bucket.to_string())?;
            // All hosts reach the same bucket, so it does not matter if a second one has written the marker too.
            return Ok(order.prepared_by.or(Some(marker.host)));
        }
        if order.prepared_by.is_some() {
            return Err(format!("{bucket} has no marker for this pool: is it the right server? {IF_LOST}"));
        }
        refuse_wrong_key(order).await?;
        let Some(host) = orders.host.filter(|_| order.prepare) else { return Ok(None) };
        let marker = Marker { cluster: order.cluster, pool: order.uid, host, restored_at: None };
        let text = serde_json::to_vec(&marker).map_err(|e| e.to_string())?;
        client.put(MARKER, text).await.map_err(|e| e.to_string())?;
        Ok(Some(host))
    }
}

#[async_trait]
impl PoolVerbs for S3 {
    fn address(&self, _: &PoolOrder) -> String {
        self.bucket.to_string()
    }

    fn look_interval(&self) -> Duration {
        PROBE_INTERVAL
    }

    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool {
        let recent = self.ready.borrow().clone().filter(|(at, _)| at.elapsed() < BUSY_MAX);
        let probe = |retry_max| Box::pin(self.probe(host.orders, order, retry_max));
        let probed = match recent {
            None => probe(PROBE_WAIT_MAX).await,
            Some((_, last)) => match host.environment.within(PROBE_WAIT_MAX, probe(BUSY_MAX)).await {
                Some(probed) => probed,
                None => return last,
            },
        };
        let seen = probed.unwrap_or_else(|problem| away(order, problem));
        self.ready.send_replace(seen.is_ready().then(|| (Instant::now(), seen.clone())));
        seen
    }

    async fn purge(&self, order: &PoolOrder, removals: &mut Removals) -> BTreeSet<Uuid> {
        let Ok(store) = Store::open(order) else { return BTreeSet::new() };
        removals.carry_out_with(order, move |uid| store.remove(BackupId(uid)).map_err(io::Error::other)).await
    }
}
