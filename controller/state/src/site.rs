//! Changes this cluster's record in a pool that sites share, and takes in what hosts read of the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_model::backup_plan::DEFAULT_SCHEDULE;
use dunlin_model::event::EventLevel;
use dunlin_model::pool::Pool;
use dunlin_model::site_record::{Handover, Request, Response, SiteRecord, SitesSeen};
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_model::{ErrorCode, HostId, PoolId, TaskId, Timestamp, VmId};

use crate::command::SiteChange;
use crate::draft::Draft;
use crate::site_records::{Bar, Sites};
use crate::{Rejected, recovery_plan, vm};

/// Most VMs in a record. Hosts report all records in one write.
pub const SITE_VMS_MAX: usize = 4_000;

pub(crate) fn change(draft: &mut Draft, change: &SiteChange) -> Result<(), Rejected> {
    match change {
        SiteChange::Describe { pool, inventory } => {
            edit(draft, *pool, |own| own.inventory = Some(inventory.clone()))
        }
        SiteChange::Rewrite { pool } => edit(draft, *pool, |own| own.sequence += 1),
        SiteChange::Request { pool, task, vms, is_forced } => request(draft, *pool, *task, vms, *is_forced),
        SiteChange::Take { pool, vm } => take(draft, *pool, *vm),
        SiteChange::Withdraw { pool, vm } => edit(draft, *pool, |own| {
            own.claims.get_mut(vm).into_iter().for_each(|claim| claim.request = None);
        }),
        SiteChange::Respond { pool, vm, epoch, outcome } => {
            respond(draft, *pool, *vm, *epoch, outcome.as_ref())
        }
        SiteChange::Resume { pool, vm } => resume(draft, *pool, *vm),
        SiteChange::Stop { vm } => stop(draft, *vm),
        SiteChange::Missed { plan, vms } => recovery_plan::note_missed(draft, *plan, vms),
        SiteChange::Report { task, report } => recovery_plan::report(draft, *task, report),
    }
}

fn refusal(why: impl Into<String>) -> Rejected {
    Rejected::new(ErrorCode::WrongState, why)
}

fn find(draft: &mut Draft, uid: PoolId) -> Result<(Pool, Sites), Rejected> {
    let pool = draft.take::<Pool>(uid)?;
    let sites = draft.state.sites_in(uid).cloned();
    let sites =
        sites.ok_or_else(|| refusal(format!("pool {} does not allow failovers", pool.metadata.name)))?;
    Ok((pool, sites))
}

fn edit(draft: &mut Draft, pool: PoolId, change: impl FnOnce(&mut SiteRecord)) -> Result<(), Rejected> {
    let (mut pool, mut sites) = find(draft, pool)?;
    let mut own = SiteRecord::clone(&sites.own);
    change(&mut own);
    if own != *sites.own {
        own.sequence = own.sequence.max(sites.own.sequence + 1);
    }
    (pool.status.site_sequence, sites.own) = (own.sequence, own.into());
    draft.state.sites.insert(pool.metadata.uid, Arc::new(sites));
    draft.put(pool);
    Ok(())
}

/// Begins the records of pools that now allow failovers, and drops those of pools that are gone.
pub(crate) fn follow_pools(draft: &mut Draft) {
    let state = &*draft.state;
    let Some(cluster) = state.cluster().map(|cluster| cluster.metadata.clone()) else { return };
    let gone: Vec<_> = state.sites.keys().filter(|pool| state.pool(**pool).is_none()).copied().collect();
    let new =
        state.pools().filter(|pool| pool.spec.failover && !state.sites.contains_key(&pool.metadata.uid));
    for pool in Vec::from_iter(new.map(|pool| pool.metadata.uid)) {
        let (claims, inventory) = Default::default();
        let own = SiteRecord {
            cluster: cluster.uid,
            name: cluster.name.clone(),
            sequence: 1,
            ahead_s: 0,
            claims,
            inventory,
        };
        draft.state.sites.insert(
            pool,
            Arc::new(Sites {
                own: own.into(),
                stored: 0,
                others: Default::default(),
                taken: Default::default(),
            }),
        );
    }
    for pool in gone {
        draft.state.sites.remove(&pool);
    }
}

/// Takes in the records that a host has reported.
pub(crate) fn note_records(draft: &mut Draft, host: HostId) -> Result<(), Rejected> {
    let reported =
        draft.state.host(host).map(|host| host.status.capabilities.sites.clone()).unwrap_or_default();
    for (pool, seen) in reported.iter().filter(|(_, seen)| !seen.records.is_empty()) {
        let Some(pool) = draft.state.pool_named(pool).map(|pool| pool.metadata.uid) else { continue };
        let Some(mut sites) = draft.state.sites_in(pool).cloned() else { continue };
        let mut stored = None;
        for record in &seen.records {
            if record.cluster == sites.own.cluster {
                stored = Some(record);
            } else if sites.others.get(&record.cluster).is_none_or(|known| known.sequence < record.sequence) {
                sites.others.insert(record.cluster, record.clone());
            }
        }
        sites.stored = stored
            .filter(|stored| **stored == sites.own || sites.own.supersedes(stored))
            .map_or(sites.stored, |stored| stored.sequence);
        let (now, claims) = (draft.now(), stored.iter().flat_map(|stored| &stored.claims));
        // A restored cluster has forgotten when it took these VMs. Too late a time only means that the newest backup wins.
        let regained = Vec::from_iter(claims.filter(|(vm, claim)| claim.held > sites.held(**vm)));
        sites.taken.extend(regained.into_iter().map(|(vm, _)| (*vm, now)));
        draft.state.sites.insert(pool, Arc::new(sites));
        edit(draft, pool, |own| follow_stored(own, stored.map(|stored| &**stored), seen, now))?;
    }
    Ok(())
}

/// Notes which requests are in the pool, and regains what a restored cluster had written there.
fn follow_stored(own: &mut SiteRecord, stored: Option<&SiteRecord>, seen: &SitesSeen, now: Timestamp) {
    if let Some(stored) = stored {
        if stored != own && !own.supersedes(stored) {
            own.sequence = own.sequence.max(stored.sequence) + 1;
        }
        for (vm, then) in &stored.claims {
            let claim = own.claims.entry(*vm).or_default();
            match &mut claim.request {
                Some(request)
                    if then.request.is_some_and(|then| then.task == request.task)
                        && then.requested == claim.requested =>
                {
                    request.stored.get_or_insert(now);
                }
                Some(_) if then.requested >= claim.requested => claim.request = None,
                _ => {}
            }
            (claim.held, claim.requested) = (claim.held.max(then.held), claim.requested.max(then.requested));
        }
    }
    own.ahead_s = seen.ahead_s;
}

fn request(
    draft: &mut Draft,
    uid: PoolId,
    task: TaskId,
    vms: &BTreeSet<VmId>,
    is_forced: bool,
) -> Result<(), Rejected> {
    let (pool, sites) = find(draft, uid)?;
    if sites.own.claims.keys().chain(vms).collect::<BTreeSet<_>>().len() > SITE_VMS_MAX {
        let message = format!("at most {SITE_VMS_MAX} VMs can change sites through one pool");
        return Err(Rejected::new(ErrorCode::TooMany, message));
    }
    vms.iter()
        .find_map(|vm| draft.state.why_other_pool(&pool, *vm))
        .map_or(Ok(()), |why| Err(refusal(why)))?;
    edit(draft, uid, |own| {
        for vm in vms.iter().filter(|vm| !sites.has(&pool, **vm)) {
            let claim = own.claims.entry(*vm).or_default();
            if claim.request.is_none_or(|request| request.task != task) {
                (claim.requested, claim.request) =
                    (sites.next_epoch(*vm), Some(Request { task, is_forced, stored: None }));
            }
        }
    })
}

fn take(draft: &mut Draft, uid: PoolId, vm: VmId) -> Result<(), Rejected> {
    let (mut pool, mut sites) = find(draft, uid)?;
    if !sites.may_take(vm, draft.now()).map_err(refusal)? {
        return Err(refusal("the other site has not responded yet"));
    }
    // From now on the VM is backed up from here.
    if let Some((_, inventory)) =
        sites.owner().filter(|_| pool.spec.follow && pool.spec.plans().next().is_none())
    {
        pool.spec.schedules = inventory.schedules.clone();
        pool.spec.backups = DEFAULT_SCHEDULE.parse().ok().and_then(|name| pool.spec.schedules.remove(&name));
        pool.metadata.generation = pool.metadata.generation.next();
        draft.put(pool);
        crate::pool::note_schedules(draft, uid)?;
    }
    if let Some(vm) = draft.state.vm(vm).cloned() {
        draft.event(EventLevel::Normal, "VmTakenOver", &vm, "it belongs to this site now");
    }
    sites.taken.insert(vm, draft.now());
    draft.state.sites.insert(uid, Arc::new(sites));
    edit(draft, uid, |own| {
        let claim = own.claims.entry(vm).or_default();
        (claim.held, claim.taken_by, claim.response) =
            (claim.requested, claim.request.take().map(|request| request.task), None);
    })
}

fn respond(
    draft: &mut Draft,
    uid: PoolId,
    vm: VmId,
    epoch: u64,
    outcome: Option<&Handover>,
) -> Result<(), Rejected> {
    let (pool, sites) = find(draft, uid)?;
    let Some(Bar::Requested(site, _)) = sites
        .bar(&pool, vm)
        .filter(|bar| matches!(bar, Bar::Requested(_, claim) if claim.requested == epoch))
    else {
        return Err(refusal("the request no longer stands"));
    };
    let found = draft.state.vm(vm).cloned();
    let is_on = found.as_ref().is_some_and(|vm| vm.spec.power != Power::Stopped);
    if matches!(outcome, Some(Handover::BackedUp(_) | Handover::Stopped))
        && (is_on || found.as_ref().is_some_and(|vm| vm.status.host.is_some()))
    {
        return Err(refusal("the VM is not off"));
    }
    let earlier = sites.own.claims.get(&vm).and_then(|claim| claim.response.as_ref());
    let since = earlier.filter(|earlier| earlier.epoch == epoch).map(|earlier| earlier.since);
    if let (Some(vm), None) = (&found, since) {
        draft.event(
            EventLevel::Warning,
            "VmClaimed",
            vm,
            format!("cluster {} is taking it over, so it is stopped here", site.name),
        );
    }
    let was_on = is_on || earlier.is_some_and(|earlier| earlier.was_on);
    let response = Response { epoch, since: since.unwrap_or(draft.now()), was_on, outcome: outcome.cloned() };
    edit(draft, uid, |own| own.claims.entry(vm).or_default().response = Some(response))
}

fn resume(draft: &mut Draft, uid: PoolId, vm: VmId) -> Result<(), Rejected> {
    let (pool, sites) = find(draft, uid)?;
    let response = sites.own.claims.get(&vm).and_then(|claim| claim.response.as_ref());
    let found = draft.state.vm(vm).filter(|vm| vm.status.phase != VmPhase::Deleting).cloned();
    match (sites.bar(&pool, vm), found.filter(|_| response.is_some_and(|response| response.was_on))) {
        (Some(Bar::Requested(..)), _) => return Err(refusal("the request stands")),
        (None, Some(found)) if found.spec.power == Power::Stopped => {
            let (level, result) = match vm::set_power(draft, vm, Power::Running) {
                Ok(()) => (EventLevel::Normal, "it starts again".to_owned()),
                Err(refused) => {
                    (EventLevel::Warning, format!("it does not start again: {}", refused.message))
                }
            };
            draft.event(
                level,
                "ClaimWithdrawn",
                &found,
                format!("the other site has not taken it over; {result}"),
            );
        }
        _ => {}
    }
    edit(draft, uid, |own| own.claims.get_mut(&vm).into_iter().for_each(|claim| claim.response = None))
}

fn stop(draft: &mut Draft, uid: VmId) -> Result<(), Rejected> {
    let found = draft.take::<Vm>(uid)?;
    let (_, Bar::Held(site) | Bar::Requested(site, _)) =
        draft.state.site_bar(uid).ok_or_else(|| refusal("it may run here"))?;
    let message = format!("cluster {} has claimed it; its disks here are kept", site.name);
    draft.event(EventLevel::Warning, "VmStoppedForSite", &found, message);
    vm::set_power(draft, uid, Power::Stopped)
}
