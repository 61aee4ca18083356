//! The pool `local`: the storage of this host itself. Nobody mounts it, so no marker has to say whose it is, and it always answers.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::PoolOrder;

use super::directory::in_steps;
use super::{HostView, PoolVerbs, away};

/// Interval at which it is checked. It does not go away, as a share does.
const LOOK_INTERVAL: Duration = Duration::from_secs(30);

/// The kind of the pool `local`.
#[derive(Debug)]
pub(super) struct Local;

#[async_trait]
impl PoolVerbs for Local {
    fn address(&self, order: &PoolOrder) -> String {
        order.path.clone()
    }

    fn look_interval(&self) -> Duration {
        LOOK_INTERVAL
    }

    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool {
        match rustix::fs::statvfs(Path::new(&order.path)) {
            Ok(disk) => {
                let mib = |blocks: u64| blocks.saturating_mul(disk.f_frsize) >> 20;
                let (total_mib, free_mib) = (mib(disk.f_blocks), mib(disk.f_bavail));
                let free_mib = in_steps(free_mib, total_mib);
                HostPool { prepared_by: host.orders.host, total_mib, free_mib, ..away(order, String::new()) }
            }
            Err(error) => away(order, format!("{}: {error}", order.path)),
        }
    }
}
