//! Tasks that the leader starts on storage pools with backups: a check after a host has met damage or a followed pool has
//! changed, verifications by schedule, and freeing space for a backup that is due.
//!
//! The uid of such a task follows from its cause, so a new leader starts none twice.

use std::collections::BTreeMap;

use dunlin_model::host::HostPhase;
use dunlin_model::pool::Pool;
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::{Kind, Name, PoolId, TaskId, Timestamp};
use dunlin_state::{Command, Stamp, State, Write, apply};

use super::drain::uid_of;

/// Number of tries for one backup or task that is due. If it fails this often, somebody has to look at it.
pub(super) const TRIES_MAX: usize = 3;
/// Pause between a failed try and the next one, ms: a full pool or a busy VM is the same a moment later.
pub(super) const RETRY_MS: u64 = 15 * 60_000;
/// The same after the first failure to list the backups of another site, ms. A planned failover waits two minutes for the last one.
const RELIST_MS: u64 = 20_000;

pub(super) fn step(state: &State, now: Timestamp, commands: &mut Vec<Command>) {
    let damage_met = damage_met(state);
    for pool in state.pools().filter(|pool| !pool.spec.maintenance) {
        let met = damage_met.get(&pool.metadata.uid).copied();
        if let Some(met) = met.filter(|_| met > pool.status.damage_checked) {
            commands.extend(start(state, now, pool, Act::CheckBackups { verify: false }, &[met.0]));
        }
        if let Some(digest) = backups_version(state, pool) {
            let act = if pool.spec.failover { Act::ListBackups } else { Act::CheckBackups { verify: false } };
            commands.extend(start(state, now, pool, act, &[digest]));
        }
        let due = pool.spec.verify.as_ref().map(|timetable| timetable.due_since(now));
        if let Some(due) = due.filter(|_| due > pool.status.verified) {
            commands.extend(start(state, now, pool, Act::CheckBackups { verify: true }, &[due.0]));
        }
    }
}

/// Does another cluster make backups in the pool?
pub(super) fn is_watched(state: &State, pool: &Pool) -> bool {
    let mut others = state.sites_in(pool.metadata.uid).into_iter().flat_map(|sites| sites.others.values());
    pool.spec.follow || others.any(|site| site.claims.values().any(|claim| claim.held > 0))
}

/// What the keeper of a followed pool reports of its list of backups.
fn backups_version(state: &State, pool: &Pool) -> Option<u64> {
    let keeper = state.host(pool.status.keeper.filter(|_| is_watched(state, pool))?)?;
    u64::from_str_radix(&keeper.status.capabilities.pools.get(&pool.metadata.name)?.backups_version, 16).ok()
}

/// When hosts that are up have last met damage in each pool.
fn damage_met(state: &State) -> BTreeMap<PoolId, Timestamp> {
    let up = state.hosts().filter(|host| host.status.phase == HostPhase::Up);
    let mut latest = BTreeMap::new();
    for seen in up.flat_map(|host| host.status.capabilities.pools.values()) {
        if let Some(met) = seen.damage_met {
            latest.entry(seen.uid).and_modify(|at: &mut Timestamp| *at = met.max(*at)).or_insert(met);
        }
    }
    latest
}

/// Frees space in a full pool: once for each turn of a schedule, and again when backups were deleted.
pub(super) fn reclaim(state: &State, now: Timestamp, pool: &Pool, due: Timestamp) -> Option<Command> {
    let backups = state.backups().filter(|backup| backup.spec.pool == pool.metadata.name).count();
    start(state, now, pool, Act::Reclaim, &[due.0, backups as u64])
}

/// The command that starts a task for this cause. None while such a task runs, if it would be refused, and once it was cancelled or
/// tried often enough.
fn start(state: &State, now: Timestamp, pool: &Pool, act: Act, cause: &[u64]) -> Option<Command> {
    let (pool_uid, name) = (pool.metadata.uid.0, &pool.metadata.name);
    if state.active_tasks().any(|task| task.spec.uid == pool_uid && task.spec.act == act) {
        return None;
    }
    let cause: Vec<u8> = cause.iter().flat_map(|number| number.to_be_bytes()).collect();
    let restored = state.restored_at().0.to_be_bytes();
    let uid_of_try = |tries: usize| {
        let tries = (tries as u64).to_be_bytes();
        TaskId(uid_of(&[pool_uid.as_bytes(), act.as_str().as_bytes(), &cause, &tries, &restored]))
    };
    let tried: Vec<_> = (0..TRIES_MAX).map_while(|tries| state.task(uid_of_try(tries))).collect();
    let may_try = tried.last().is_none_or(|last| {
        let is_urgent = act == Act::ListBackups && tried.len() == 1 && last.status.phase == TaskPhase::Failed;
        let pause_ms = if is_urgent { RELIST_MS } else { RETRY_MS };
        let has_rested = last.status.ended.is_some_and(|ended| now.millis_since(ended) >= pause_ms);
        has_rested && last.status.phase != TaskPhase::Cancelled
    });
    if !may_try || tried.len() == TRIES_MAX {
        return None;
    }
    let uid = uid_of_try(tried.len());
    let tail = format!("{}-{:08x}", act.as_str(), uid.0.as_fields().0);
    let spec = TaskSpec { act, kind: Kind::Pool, uid: pool_uid, name: name.clone() };
    let write = Write::CreateTask { uid, name: Name::with_tail(name.as_str(), &tail).ok()?, spec };
    let command = Command::Write { key: format!("upkeep-{uid}"), write };
    // This avoids proposing every second what would be refused.
    let outcome = apply(&mut state.clone(), &Stamp { index: 0, time: now }, &command).ok()?;
    (!outcome.repeated).then_some(command)
}
