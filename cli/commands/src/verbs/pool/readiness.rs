//! Waits until the hosts can use a new storage pool.

use std::time::Duration;

use dunlin_client::{Error, Fleet};
use dunlin_model::capabilities::HostPool;
use dunlin_model::host::HostPhase;
use dunlin_model::{Kind, Name, Object};

use crate::failure::Failure;

/// Pause between reads. What hosts report is no change of the pool, so a watch of it would stay silent.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Fails as soon as a host that is up reports a problem, other than one of those that are `outdated`.
pub(super) async fn until_ready(
    fleet: &Fleet,
    pool: &Name,
    limit: Duration,
    outdated: &[String],
) -> Result<(), Failure> {
    let late = |_| Error::Late { object: format!("pool {pool}"), limit };
    tokio::time::timeout(limit, poll(fleet, pool, outdated)).await.map_err(late)?
}

async fn poll(fleet: &Fleet, name: &Name, outdated: &[String]) -> Result<(), Failure> {
    let mut awaited = fleet.list(Kind::Host, false).await?.objects;
    awaited.retain(|host| matches!(host, Object::Host(host) if host.status.phase == HostPhase::Up));
    while !awaited.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Object::Pool(pool) = fleet.get(Kind::Pool, name.as_str()).await? else { continue };
        for (host, report) in &pool.status.hosts {
            if !report.problem.is_empty() && !outdated.contains(&report.problem) {
                let why = format!("host {host} cannot use it: {}", report.problem);
                return Err(Error::Missed { object: format!("pool {name}"), why }.into());
            }
        }
        let is_ready = |report: &HostPool| report.is_ready() && !pool.status.readopting;
        awaited.retain(|host| !pool.status.hosts.get(host.name()).is_some_and(is_ready));
    }
    Ok(())
}
