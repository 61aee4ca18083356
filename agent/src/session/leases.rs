//! This host's work as a witness for the leases of others.

use std::io;
use std::sync::Arc;

use dunlin_model::ha::lease::WitnessRequest;
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::{read, v1};
use dunlin_storage::durable;
use dunlin_storage::pool_kinds::block_pool::BlockPool;
use dunlin_storage::pool_kinds::directory::leases::LeaseFolder;
use tokio::sync::mpsc;

use crate::host::Host;

/// Carries out a request of the leader about a silent host, beside the session.
pub(super) fn witness(host: &Arc<Host>, asked: v1::Witness, outgoing: &mpsc::Sender<v1::FromAgent>) {
    let (own, outgoing) = (Arc::clone(host), outgoing.downgrade());
    host.spawn(async move {
        let response = match heartbeat(&own, asked.request).await {
            Ok(heartbeat) => v1::Witnessed { id: asked.id, heartbeat, error: String::new() },
            Err(error) => v1::Witnessed { id: asked.id, heartbeat: 0, error },
        };
        if let Some(outgoing) = outgoing.upgrade() {
            // Without a response the leader asks another host.
            let _ = outgoing.send(v1::FromAgent { message: Some(Up::Witnessed(response)) }).await;
        }
    });
}

async fn heartbeat(host: &Host, request: Option<v1::WitnessRequest>) -> Result<u64, String> {
    let request: WitnessRequest = read(request, "request").map_err(|e| e.to_string())?;
    if let Some(bar) = &request.bar {
        return host.bar(&request, bar).await.map(|()| 0);
    }
    let orders = host.pools.orders.borrow().clone();
    let order = orders.by_name.get(&request.pool).filter(|order| order.uid == request.pool_uid);
    let (block_pool, directory) = (order.and_then(BlockPool::of), host.pools.directory(&request.pool));
    let witnessed = durable::in_time(move || {
        let leases = match block_pool.zip(orders.host) {
            Some((pool, own)) => pool.leases(own)?,
            None => Box::new(LeaseFolder::open(&directory.map_err(io::Error::other)?, request.pool_uid)?),
        };
        request.revoke.iter().try_for_each(|epoch| leases.revoke(request.host, *epoch))?;
        leases.heartbeat(request.host)
    });
    witnessed.await.map_err(|e| format!("cannot use the leases in the pool: {e}"))
}
