//! Storage pools in directories that administrators mount on the hosts. A marker in such a directory says to which pool
//! it belongs.

pub mod leases;
pub mod marker;
pub mod removals;
mod teardown;

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::PoolOrder;
use dunlin_program::{Deadline, command};

use super::{HostView, LOOK_INTERVAL, PoolVerbs, away};
use crate::backups::Store;
use crate::durable;
use crate::pools::{MARKER, PoolOrders};
use marker::Marker;

/// Longest run of a program. A probe gives up sooner, and a mount has a limit of its own.
const PROGRAM_DEADLINE: Deadline = Deadline::After(std::time::Duration::from_secs(600));
/// Free space is reported in steps of the total space divided by this: each step causes a write for every host that has the pool.
const FREE_STEPS: u64 = 64;

/// The kind of pool that is a directory.
#[derive(Debug)]
pub(super) struct Directory;

#[async_trait]
impl PoolVerbs for Directory {
    fn address(&self, order: &PoolOrder) -> String {
        order.path.clone()
    }

    fn look_interval(&self) -> Duration {
        LOOK_INTERVAL
    }

    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool {
        if order.remove {
            return away(order, teardown::run(host.orders, order).await);
        }
        if order.create
            && let Err(problem) = run("mkdir", &["-p", "--"], Path::new(&order.path)).await
        {
            return away(order, problem);
        }
        look(host.orders, order).await
    }
}

/// The size of the directory, and who has prepared it. Prepares it, if this host is to do that.
pub(super) async fn look(orders: &PoolOrders, order: &PoolOrder) -> HostPool {
    let seen = async {
        let (total_mib, free_mib) = size(Path::new(&order.path)).await?;
        let mut marker = read_marker(Path::new(&order.path)).await?;
        if order.prepared_by.is_none() {
            refuse_wrong_key(order).await?;
        }
        if order.follow {
            let prepared_by = marker::followed(&order.path, marker.as_ref())?;
            return Ok(HostPool { prepared_by, total_mib, free_mib, ..away(order, String::new()) });
        }
        if order.readopt && marker.is_none() {
            marker::refuse_mount_point(order).await?;
        }
        if order.prepare && marker.as_ref().is_none_or(|marker| marker.gives_way(orders, order)) {
            marker::put(orders, order, marker.as_ref()).await?;
            marker = read_marker(Path::new(&order.path)).await?;
        }
        let prepared_by = marker::judge(orders, order, marker.as_ref())?;
        if let Some(marker) = marker.filter(|_| prepared_by.is_some())
            && let Err(error) = marker::renew(orders, order, &marker).await
        {
            // It is tried again at the next look. Until then no image is removed.
            tracing::debug!(path = order.path, %error, "could not note in a storage pool that the cluster was restored");
        }
        let backups = Store::of(Path::new(&order.path));
        let damage_met = durable::on_own_thread(move || Ok(backups.damage_met())).await.unwrap_or_default();
        Ok(HostPool { prepared_by, total_mib, free_mib, damage_met, ..away(order, String::new()) })
    };
    seen.await.unwrap_or_else(|problem: String| away(order, problem))
}

/// Refuses storage whose backups the pool's key does not open. It comes before the marker, so that a wrong key locks no cluster out.
pub(super) async fn refuse_wrong_key(order: &PoolOrder) -> Result<(), String> {
    let store = Store::open(order).map_err(|e| e.to_string())?;
    let check = move || store.probe_key().map_err(std::io::Error::other);
    durable::on_own_thread(check).await.map_err(|e| e.to_string())
}

/// Size and free space of the file system, MiB; the latter in steps.
async fn size(path: &Path) -> Result<(u64, u64), String> {
    // With the dot this fails for a file that is no directory.
    let said = run("stat", &["-f", "-c", "%S %b %a", "--"], &path.join(".")).await?;
    let mut numbers = said.split_whitespace().map(|word| word.parse::<u64>().unwrap_or(0));
    let mut next = || numbers.next().unwrap_or(0);
    let (block_bytes, blocks, free_blocks) = (next(), next(), next());
    let mib = |blocks: u64| blocks.saturating_mul(block_bytes) >> 20;
    let (total_mib, free_mib) = (mib(blocks), mib(free_blocks));
    Ok((total_mib, in_steps(free_mib, total_mib)))
}

pub(super) fn in_steps(free_mib: u64, total_mib: u64) -> u64 {
    free_mib - free_mib % (total_mib / FREE_STEPS).max(1)
}

/// The most that may be free in a pool, given that its report is in steps.
pub fn free_mib_max(seen: &HostPool) -> u64 {
    seen.free_mib + seen.total_mib / FREE_STEPS
}

/// A thread will do, since [`size`] has just shown that the storage answers.
async fn read_marker(path: &Path) -> Result<Option<Marker>, String> {
    let file = path.join(MARKER);
    let name = file.display().to_string();
    match durable::on_own_thread(move || std::fs::read(file)).await {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| format!("{name} is not the marker of a pool: {e}")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("{name}: {error}")),
    }
}

/// Runs a program on a path. Returns its output, or its error message.
pub(super) async fn run(program: &str, options: &[&str], path: &Path) -> Result<String, String> {
    let ran = dunlin_program::run(command(program).args(options).arg(path), PROGRAM_DEADLINE).await;
    ran.map(|output| String::from_utf8_lossy(&output).into_owned()).map_err(|error| error.reason())
}
