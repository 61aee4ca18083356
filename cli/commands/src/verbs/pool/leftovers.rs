//! `pool leftovers`: lists and removes data that no object owns.

use dunlin_client::idempotency_key;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::task::Act;
use dunlin_model::{Kind, Object};
use uuid::Uuid;

use super::Session;
use crate::args::Format;
use crate::failure::Failure;
use crate::output;

pub(super) async fn run(session: &Session, name: &str, remove: Vec<Uuid>) -> Result<(), Failure> {
    if !remove.is_empty() {
        let act = Act::RemoveLeftovers { uids: remove.into_iter().collect() };
        let task = session.fleet.start_task(Kind::Pool, name, act, &idempotency_key()).await?;
        return output::done(session.format, "is done; the hosts remove the data in the background", &task);
    }
    let Object::Pool(pool) = session.fleet.get(Kind::Pool, name).await? else { return Ok(()) };
    if pool.spec.can(PoolVerb::Recovery) && pool.status.hosts.values().all(|seen| seen.leftovers.is_none()) {
        output::remark("no host has searched the pool yet");
    }
    let uids = pool.status.leftovers;
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &uids),
        Format::Table | Format::Wide if uids.is_empty() => output::line("none"),
        Format::Table | Format::Wide => uids.iter().try_for_each(|uid| output::line(&uid.to_string())),
    }
}
