//! Takes VMs over from the site that has them. Every step follows from the state, so a new leader goes on where the last one stopped.

use std::time::Duration;

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::recovery_plan::{self, SiteAction, SiteVm};
use dunlin_model::site_record::Handover;
use dunlin_model::vm::VmPhase;
use dunlin_model::{Timestamp, VmId};
use dunlin_state::command::SiteChange;
use dunlin_state::{Command, State};
use tokio::time::Instant;

use super::super::steps::{Steps, Stop};
use super::scope::Scope;
use super::{POLL_INTERVAL, create_missing, forecast, start_all, write};
use crate::calls::restore::Purpose;
use crate::calls::writes::Ask;

/// How long the other site may take to show that it has read a request, or a backup that it has made to be listed here.
const SILENCE_LIMIT: Duration = Duration::from_secs(120);

/// Where the handover of one VM stands.
enum Standing {
    /// Nothing was heard of the other site.
    Silent(&'static str),
    /// That site is at work.
    Busy,
    /// The VM can be taken, from this backup. It was on or not.
    Ready(Box<Backup>, bool),
    Failed(String),
}

pub(super) async fn run(steps: &Steps, scope: &Scope) -> Result<Vec<SiteVm>, Stop> {
    let (pool, task) = (scope.pool.metadata.uid, steps.task.metadata.uid);
    let mut rows = forecast::run(steps, scope).await?;
    create_missing(steps, scope).await?;
    let view = steps.node.replica.read();
    let is_taken = |vm: &VmId| {
        view.sites_in(pool)
            .and_then(|sites| sites.own.claims.get(vm))
            .is_some_and(|claim| claim.taken_by == Some(task))
    };
    let all = scope.vms.iter().map(|(vm, _)| *vm).enumerate();
    let (mut taken, mut waiting): (Vec<_>, Vec<_>) = all.partition(|(_, vm)| is_taken(vm));
    waiting.retain(|(index, _)| rows[*index].problem.is_empty() && rows[*index].backup.is_some());
    // After a change of leader it is not known any more whether these were on, but the other site has said so, or else their backups.
    taken.retain(|(_, vm)| was_on(&view, scope, *vm));
    drop(view);
    let (vms, is_forced) = (waiting.iter().map(|(_, vm)| *vm).collect(), scope.action == SiteAction::Forced);
    steps.propose(Command::Site(SiteChange::Request { pool, task, vms, is_forced })).await?;
    let (all, began, mut last_news) = (waiting.len(), Instant::now(), Instant::now());
    while !waiting.is_empty() {
        steps.check_cancelled()?;
        steps
            .report(50 * (all - waiting.len()) / all, &waiting_message(waiting.len(), began.elapsed()))
            .await;
        for (index, vm) in std::mem::take(&mut waiting) {
            let standing = standing(&steps.node.replica.read(), scope, vm, steps.node.time.now());
            let result = match standing {
                Standing::Silent(why) if last_news.elapsed() > SILENCE_LIMIT => Err(why.to_owned()),
                Standing::Silent(_) | Standing::Busy => {
                    last_news = if matches!(standing, Standing::Busy) { Instant::now() } else { last_news };
                    waiting.push((index, vm));
                    continue;
                }
                Standing::Failed(why) => Err(why),
                Standing::Ready(backup, is_on) => {
                    take(steps, scope, (vm, &mut rows[index]), &backup).await?.map(|()| is_on)
                }
            };
            match result {
                Ok(true) => taken.push((index, vm)),
                Ok(false) => rows[index].notes.push("it was off at the other site, and stays off".to_owned()),
                Err(why) => {
                    rows[index].problem = why;
                    steps.propose(Command::Site(SiteChange::Withdraw { pool, vm })).await?;
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    start_all(steps, &mut rows, taken, |vm| vm.status.phase == VmPhase::Running).await.map(|()| rows)
}

/// A site that is lost in the middle of a handover looks like one that makes a large backup, so only the admin can end the wait.
fn waiting_message(vms: usize, waited: Duration) -> String {
    let remedy =
        if waited > SILENCE_LIMIT { "; if that site is lost, cancel this task and use --force" } else { "" };
    format!("waiting for the other site to give up {vms} VMs{remedy}")
}

fn was_on(state: &State, scope: &Scope, vm: VmId) -> bool {
    let response = state.sites_in(scope.pool.metadata.uid).and_then(|sites| sites.response(vm));
    let by_backup = || {
        state
            .recovery_point(&scope.pool, vm, scope.at)
            .is_some_and(|(backup, _)| recovery_plan::was_on(backup))
    };
    response.map_or_else(by_backup, |(_, was_on)| was_on)
}

fn standing(state: &State, scope: &Scope, vm: VmId, now: Timestamp) -> Standing {
    let Some(sites) = state.sites_in(scope.pool.metadata.uid) else {
        return Standing::Failed("the pool no longer allows failovers".to_owned());
    };
    let epoch = sites.own.claims.get(&vm).map(|claim| claim.requested);
    let is_at_work = sites
        .others
        .values()
        .filter_map(|site| site.claims.get(&vm)?.response.as_ref())
        .any(|response| Some(response.epoch) == epoch);
    let is_ready = |backup: &&Backup| backup.status.phase == BackupPhase::Ready;
    let backup = match (sites.may_take(vm, now), sites.response(vm)) {
        // It belongs here, but was deleted.
        _ if sites.has(&scope.pool, vm) => {
            state.recovery_point(&scope.pool, vm, scope.at).map(|(backup, _)| backup)
        }
        (Err(why), _) => return Standing::Failed(why),
        (Ok(false), _) if is_at_work => return Standing::Busy,
        (Ok(false), _) => {
            return Standing::Silent("the other site does not respond; if it is lost, use --force");
        }
        (Ok(true), Some((Handover::BackedUp(last), _))) => match state.backup(*last).filter(is_ready) {
            None => return Standing::Silent("its last backup cannot be read here"),
            last => last,
        },
        (Ok(true), _) => state.recovery_point(&scope.pool, vm, scope.at).map(|(backup, _)| backup),
    };
    match backup {
        Some(backup) => Standing::Ready(Box::new(backup.clone()), was_on(state, scope, vm)),
        None => Standing::Failed("it has no backup that can be restored".to_owned()),
    }
}

/// The VM is restored first, so that the other site keeps it if that fails.
async fn take(
    steps: &Steps,
    scope: &Scope,
    (vm, row): (VmId, &mut SiteVm),
    backup: &Backup,
) -> Result<Result<(), String>, Stop> {
    let pool = scope.pool.metadata.uid;
    let key = format!("{}{}", steps.task.metadata.uid.0.simple(), backup.metadata.uid.0.simple());
    if let Err(why) = write(steps, key, Ask::Restore(scope.restore(vm, backup, Purpose::Failover))).await? {
        return Ok(Err(why));
    }
    let view = steps.node.replica.read();
    let Some(sites) = view.sites_in(pool) else {
        return Ok(Err("the pool no longer allows failovers".to_owned()));
    };
    let taken = sites.own_time(&scope.pool, backup.status.site, backup.status.taken.unwrap_or_default());
    let loss_s = if scope.action == SiteAction::Planned {
        0
    } else {
        steps.node.time.now().millis_since(taken) / 1_000
    };
    (row.backup, row.loss_s) = (Some(backup.metadata.name.clone()), Some(loss_s));
    row.notes = view.vm(vm).map(|vm| vm.status.restore_notes.clone()).unwrap_or_default();
    if scope.action == SiteAction::Forced && sites.response(vm).is_none() {
        row.notes.push("the other site has not confirmed that it is off there".to_owned());
    }
    if sites.has(&scope.pool, vm) {
        return Ok(Ok(()));
    }
    drop(view);
    match steps.propose(Command::Site(SiteChange::Take { pool, vm })).await {
        Err(fault) if fault.code.retryable() => Err(fault.into()),
        result => Ok(result.map_err(|fault| fault.message)),
    }
}
