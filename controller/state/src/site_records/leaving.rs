//! Refuses to give up a plan or a pool while another site, or a VM, depends on this cluster's record there.

use dunlin_model::ErrorCode;
use dunlin_model::host::HostPhase;
use dunlin_model::pool::Pool;
use dunlin_model::task::Act;
use uuid::Uuid;

use crate::{Rejected, State};

fn in_use(message: String) -> Rejected {
    Rejected::new(ErrorCode::InUse, message)
}

/// Refuses while a forecast, drill or failover of this plan or pool runs.
pub(crate) fn refuse_under_way(state: &State, uid: Uuid) -> Result<(), Rejected> {
    let task =
        state.active_tasks().find(|task| task.spec.uid == uid && matches!(task.spec.act, Act::Site(_)));
    task.map_or(Ok(()), |task| {
        let name = &task.metadata.name;
        Err(in_use(format!("task {name} is under way; wait, or run `dunlin task cancel {name}`")))
    })
}

/// Refuses to stop writing the record while the one in the pool may have a request, which keeps a VM off at the other site.
pub(crate) fn refuse_silence(state: &State, pool: &Pool) -> Result<(), Rejected> {
    let Some(sites) = state.sites_in(pool.metadata.uid) else { return Ok(()) };
    let plans = state.recovery_plans().filter(|plan| plan.spec.pool == pool.metadata.name);
    let mut owners = plans.map(|plan| plan.metadata.uid.0).chain([pool.metadata.uid.0]);
    owners.try_for_each(|uid| refuse_under_way(state, uid))?;
    // A pool that is out of reach must be no obstacle.
    let keeper = pool
        .status
        .keeper
        .and_then(|host| state.host(host))
        .filter(|host| host.status.phase == HostPhase::Up);
    let seen = keeper.and_then(|host| host.status.capabilities.sites.get(&pool.metadata.name));
    let is_written_soon =
        sites.stored < sites.own.sequence && seen.is_some_and(|seen| seen.problem.is_empty());
    let mut untaken = sites.own.claims.values().filter(|claim| claim.requested > claim.held);
    match untaken.any(|claim| claim.request.is_some() || is_written_soon) {
        true => Err(in_use("a request for a VM is still being withdrawn; try again in a moment".to_owned())),
        false => Ok(()),
    }
}

/// Refuses to remove a pool that says to which site a VM here belongs, unless that is its first site.
pub(crate) fn refuse_removal(state: &State, pool: &Pool) -> Result<(), Rejected> {
    refuse_silence(state, pool)?;
    let Some(sites) = state.sites_in(pool.metadata.uid) else { return Ok(()) };
    let mut moved = sites.claimed().into_iter().filter(|vm| sites.has(pool, *vm) == pool.spec.follow);
    let Some(vm) = moved.find_map(|vm| state.vm(vm)) else { return Ok(()) };
    let (vm, pool) = (&vm.metadata.name, &pool.metadata.name);
    Err(in_use(format!(
        "VM {vm} has changed sites through pool {pool}; fail it back, or give up the claims with `dunlin pool set {pool} --failover off`"
    )))
}
