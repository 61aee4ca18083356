//! Storage pools in Ceph. Volumes are RBD images in a namespace of their own; a second namespace, which QEMU's key cannot reach, has the
//! marker of the pool.

pub(super) mod blocklist;
mod change_logs;
pub mod client;
pub mod daemons;
mod foreign;
mod images;
pub(super) mod metadata;
mod session;
mod status;
mod volumes;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::HostId;
use dunlin_model::capabilities::{DriverName, DriverPower, HostPool};
use dunlin_model::ceph::CephPool;
use dunlin_model::desired::PoolOrder;
use tokio::sync::OnceCell;
use uuid::Uuid;

use super::directory::marker::{self, Marker};
use super::directory::removals::Removals;
use super::{HostView, LOOK_INTERVAL, PoolVerbs, away};
use crate::pools::{MARKER, PoolOrders};
use client::{Client, RUN_TIMEOUT, unless};
use status::StatusCache;
pub(super) use volumes::Rbd;

/// Requests wait until Ceph has marked a dead OSD down, which takes about 25 s.
const FAILOVER_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Ceph {
    pool: CephPool,
    status: StatusCache,
    /// Set once the guests' key has passed its probe.
    guest_key: OnceCell<()>,
}

#[async_trait]
impl PoolVerbs for Ceph {
    fn address(&self, _: &PoolOrder) -> String {
        format!("rbd://{}", self.pool)
    }

    fn look_interval(&self) -> Duration {
        LOOK_INTERVAL
    }

    fn failover_time(&self) -> Duration {
        FAILOVER_TIME
    }

    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool {
        let lacks_driver = host
            .drivers
            .borrow()
            .get(&DriverName::Qemu)
            .is_some_and(|qemu| qemu.away.is_empty() && !qemu.powers.contains(&DriverPower::Rbd));
        if lacks_driver {
            return away(
                order,
                format!(
                    "QEMU cannot open RBD images; install the package {}",
                    dunlin_program::distribution().package("qemu-block-extra")
                ),
            );
        }
        self.probe(host.orders, order).await.unwrap_or_else(|error| away(order, error.to_string()))
    }

    async fn purge(&self, order: &PoolOrder, removals: &mut Removals) -> BTreeSet<Uuid> {
        let (volumes, is_restored) = (Rbd(self.pool.clone()), order.restored_at.is_some());
        removals.carry_out_with(order, move |owner| volumes.purge(owner, is_restored)).await
    }
}

impl Ceph {
    pub(super) fn new(pool: &CephPool) -> Self {
        Self { pool: pool.clone(), status: StatusCache::default(), guest_key: OnceCell::new() }
    }

    async fn probe(&self, orders: &PoolOrders, order: &PoolOrder) -> io::Result<HostPool> {
        let mut marker = self.marker().await?;
        self.guest_key.get_or_try_init(|| self.probe_guest_key()).await?;
        let is_free = marker.as_ref().is_none_or(|marker| marker.gives_way(orders, order));
        if let Some(host) = orders.host.filter(|_| order.prepare && is_free) {
            self.prepare(order, host, marker.as_ref()).await?;
            marker = self.marker().await?;
        }
        let named = PoolOrder { path: self.address(order), ..order.clone() };
        let prepared_by = marker::judge(orders, &named, marker.as_ref()).map_err(io::Error::other)?;
        Ok(HostPool { prepared_by, ..self.status.report(&self.pool, order.uid).await? })
    }

    /// Hosts append their markers, so that the first one counts.
    async fn marker(&self) -> io::Result<Option<Marker>> {
        let read = Client::of(&self.pool).rados(&["get", MARKER, "-"]).run().await;
        let bytes = unless(ErrorKind::NotFound, read)?.unwrap_or_default();
        Ok(serde_json::Deserializer::from_slice(&bytes).into_iter().next().transpose()?)
    }

    async fn prepare(&self, order: &PoolOrder, host: HostId, old: Option<&Marker>) -> io::Result<()> {
        let client = Client::of(&self.pool);
        unless(
            ErrorKind::AlreadyExists,
            client.rbd(&["namespace", "create", &client.namespace()]).run().await,
        )?;
        // Removing an image needs this object, and a full pool could not create it.
        let trash = client.rados_in(&self.pool.namespace, &["create", "rbd_trash"]);
        unless(ErrorKind::AlreadyExists, trash.run().await)?;
        if old.is_some() {
            unless(ErrorKind::NotFound, client.rados(&["rm", MARKER]).run().await)?;
        }
        let marker =
            serde_json::to_vec(&Marker { cluster: order.cluster, pool: order.uid, host, restored_at: None })?;
        client.rados(&["append", MARKER, "-"]).run_with(&marker, RUN_TIMEOUT).await.map(drop)
    }

    /// A guest that breaks out of its VM has QEMU's key, and must not be able to forge leases with it.
    async fn probe_guest_key(&self) -> io::Result<()> {
        let (CephPool { pool, namespace, .. }, guest) = (&self.pool, Client::guest_of(&self.pool));
        let meta = self.pool.meta_namespace();
        let problem = match tokio::try_join!(reaches(guest, namespace), reaches(guest, &meta))? {
            (true, false) => return self.probe_data_pool().await,
            (false, _) => "cannot reach the images",
            (true, true) => "can reach the leases",
        };
        Err(io::Error::other(format!(
            "the guests' key {problem}; create a user for it with `ceph auth get-or-create client.NAME mon 'profile rbd' osd 'profile rbd pool={pool} namespace={namespace}'`"
        )))
    }

    /// A guest that cannot write to the data pool would start, and halt at its first write.
    async fn probe_data_pool(&self) -> io::Result<()> {
        let data = CephPool { pool: status::data_pool(&self.pool).await?, ..self.pool.clone() };
        let (pool, namespace) = (&data.pool, &data.namespace);
        let limited = format!(" namespace={namespace}");
        for (client, limit) in [(Client::of(&data), ""), (Client::guest_of(&data), &limited)] {
            if *pool != self.pool.pool && !reaches(client, namespace).await? {
                return Err(io::Error::other(format!(
                    "client.{} cannot reach the data pool {pool}; add `profile rbd pool={pool}{limit}` to its osd caps with `ceph auth caps`",
                    client.user()
                )));
            }
        }
        Ok(())
    }
}

/// May the client read objects in this namespace of its pool?
async fn reaches(client: Client<'_>, namespace: &str) -> io::Result<bool> {
    let probed = unless(ErrorKind::NotFound, client.rados_in(namespace, &["stat", MARKER]).run().await);
    let allowed = unless(ErrorKind::PermissionDenied, probed);
    allowed
        .map(|allowed| allowed.is_some())
        .map_err(|e| io::Error::other(format!("client.{}: {e}", client.user())))
}
