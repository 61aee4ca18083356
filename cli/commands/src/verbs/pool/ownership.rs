//! Commands that change whose storage a pool is.

use std::time::Duration;

use dunlin_client::idempotency_key;
use dunlin_model::task::Act;
use dunlin_model::{Kind, Name, Object};

use super::{Session, readiness};
use crate::args::WaitArgs;
use crate::failure::Failure;
use crate::output;

pub(super) async fn adopt(session: &Session, name: &Name, wait: WaitArgs) -> Result<(), Failure> {
    let fleet = &session.fleet;
    let mut outdated = Vec::new();
    if let Object::Pool(pool) = fleet.get(Kind::Pool, name.as_str()).await? {
        outdated.extend(pool.status.hosts.into_values().map(|report| report.problem));
    }
    fleet.start_task(Kind::Pool, name.as_str(), Act::AdoptPool, &idempotency_key()).await?;
    if wait.wait {
        readiness::until_ready(fleet, name, Duration::from_secs(wait.wait_s), &outdated).await?;
    }
    let what = if wait.wait { "adopted" } else { "is being adopted" };
    output::done(session.format, what, &fleet.get(Kind::Pool, name.as_str()).await?)
}

pub(super) async fn forget(session: &Session, name: &str, key_saved: bool) -> Result<(), Failure> {
    let pool = session.fleet.get(Kind::Pool, name).await?;
    let task =
        session.fleet.start_task(Kind::Pool, name, Act::ForgetPool { key_saved }, &idempotency_key()).await?;
    let left = if let Object::Task(task) = &task { task.status.message.as_str() } else { "" };
    output::done(session.format, &format!("forgotten: {left}"), &pool)
}
