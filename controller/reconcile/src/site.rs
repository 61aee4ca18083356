//! What the leader does about other sites: hands over the VMs that they request, stops those that they have taken, tells them which VMs
//! there are, and reports VMs whose backups are too old.

use std::collections::BTreeSet;

use dunlin_model::backup::{Backup, BackupPhase, BackupSpec, BackupStatus};
use dunlin_model::network::SecurityGroupSpec;
use dunlin_model::pool::Pool;
use dunlin_model::recovery_plan::WAS_ON_LABEL;
use dunlin_model::selector::LabelSelector;
use dunlin_model::site_record::{Claim, Handover, Inventory, Response};
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Disk, Power, Vm, VmPhase};
use dunlin_model::{BackupId, HostId, Kind, Labels, Metadata, Name, Object, TaskId, Timestamp, VmId};
use dunlin_state::command::{ObjectWrite, SiteChange};
use dunlin_state::site_records::{Bar, Sites};
use dunlin_state::{Command, SITE_VMS_MAX, Stamp, State, Write, apply};
use uuid::Uuid;

use super::drain::uid_of;
use super::observed::Observed;

/// Time that a guest gets to shut down for a planned failover, s.
const SHUTDOWN_S: u64 = 300;
/// How long a shutdown or the last backup may be refused before the handover is, ms. The VM may be busy with another task.
const REFUSED_MAX_MS: u64 = 60_000;
/// The reason of a VM that waits until the claims of other sites are read.
const CLAIMS_UNREAD: &str = "ClaimsUnread";

/// Takes the next step for every VM that is changing sites.
pub(super) fn step(state: &State, now: Timestamp, commands: &mut Vec<Command>) {
    for (pool, sites) in state.site_pools() {
        commands.extend(sites.claimed().into_iter().filter_map(|vm| next(state, (pool, sites), vm, now)));
    }
}

fn next(state: &State, (pool, sites): (&Pool, &Sites), vm: VmId, now: Timestamp) -> Option<Command> {
    let (own, uid) = (sites.own.claims.get(&vm), pool.metadata.uid);
    let is_over = |task| state.task(task).is_none_or(|task| task.status.phase.is_terminal());
    if own.and_then(|claim| claim.request).is_some_and(|request| is_over(request.task)) {
        return Some(Command::Site(SiteChange::Withdraw { pool: uid, vm }));
    }
    let (response, found) = (
        own.and_then(|claim| claim.response.as_ref()),
        state.vm(vm).filter(|vm| vm.status.phase != VmPhase::Deleting),
    );
    let respond = |epoch, outcome| Some(Command::Site(SiteChange::Respond { pool: uid, vm, epoch, outcome }));
    match sites.bar(pool, vm) {
        // It is for the site that has the VM.
        Some(Bar::Requested(..)) if pool.spec.follow && sites.held(vm) == 0 => None,
        Some(Bar::Requested(_, claim)) => match response.filter(|response| response.epoch == claim.requested)
        {
            None => respond(claim.requested, None),
            Some(Response { outcome: Some(_), .. }) => None,
            Some(response) => match hand_over(state, pool, state.vm(vm), (claim, response), now) {
                Step::Wait => None,
                Step::Propose(command) => Some(*command),
                Step::Done(outcome) => respond(claim.requested, Some(outcome)),
            },
        },
        Some(Bar::Held(_)) if found.is_some_and(|vm| vm.spec.power != Power::Stopped) => {
            Some(Command::Site(SiteChange::Stop { vm }))
        }
        // A shutdown that is still under way would end the VM after it was resumed.
        None if found.is_some_and(|vm| vm.status.task.is_some()) => None,
        _ => response.map(|_| Command::Site(SiteChange::Resume { pool: uid, vm })),
    }
}

pub(super) enum Step {
    Wait,
    Propose(Box<Command>),
    Done(Handover),
}

fn refused(why: impl Into<String>) -> Step {
    Step::Done(Handover::Refused(why.into()))
}

fn stop(vm: &Vm) -> Step {
    Step::Propose(Box::new(Command::Site(SiteChange::Stop { vm: vm.metadata.uid })))
}

pub(super) fn hand_over(
    state: &State,
    pool: &Pool,
    vm: Option<&Vm>,
    (claim, response): (&Claim, &Response),
    now: Timestamp,
) -> Step {
    let is_forced = claim.request.is_some_and(|request| request.is_forced);
    let Some(vm) = vm else {
        return if is_forced { Step::Done(Handover::Stopped) } else { refused("it is deleted there") };
    };
    let (is_on, has_host) = (vm.spec.power != Power::Stopped, vm.status.host.is_some());
    // After a restore of the cluster, a guest may run of which the VM shows nothing.
    let unknown = state.refuse_disk_access(vm).err();
    match vm.status.phase {
        VmPhase::Deleting if !is_forced => return refused("it is being deleted"),
        VmPhase::Deleting => return Step::Wait,
        _ if is_forced && is_on => return stop(vm),
        _ if is_forced && (has_host || unknown.is_some()) => return Step::Wait,
        _ if is_forced => return Step::Done(Handover::Stopped),
        // Its guest is being adopted, and must be shut down.
        VmPhase::Starting if vm.status.continues.is_some() => return Step::Wait,
        _ if vm.status.saved.is_some() => return refused("its saved memory would be lost; start it first"),
        _ => {}
    }
    if let Some(why) =
        unknown.map(|unknown| unknown.message).or_else(|| state.why_other_pool(pool, vm.metadata.uid))
    {
        return refused(why);
    }
    if let Some(backup) = unchanged_backup(vm).filter(|_| !is_on && !has_host) {
        return Step::Done(Handover::BackedUp(backup));
    }
    State::why_filling(vm).map_or_else(|| shut_down_and_back_up(state, pool, vm, response, now), refused)
}

fn shut_down_and_back_up(state: &State, pool: &Pool, vm: &Vm, response: &Response, now: Timestamp) -> Step {
    let (is_on, has_host) = (vm.spec.power != Power::Stopped, vm.status.host.is_some());
    let uid = |what: &str| {
        uid_of(&[
            vm.metadata.uid.0.as_bytes(),
            pool.metadata.uid.0.as_bytes(),
            &response.epoch.to_be_bytes(),
            what.as_bytes(),
        ])
    };
    let write =
        match (vm.status.phase, state.task(TaskId(uid("shutdown"))), state.backup(BackupId(uid("backup")))) {
            // It has no guest to shut down, and gets none while it is claimed.
            (VmPhase::Pending | VmPhase::Starting | VmPhase::Failed, ..) if is_on => return stop(vm),
            (.., Some(backup)) => return outcome_of(backup),
            _ if !is_on && !has_host => last_backup(vm, pool, uid("backup"), response.was_on),
            (VmPhase::Running | VmPhase::Paused, None, _) if is_on => shutdown(vm, uid("shutdown")),
            (_, Some(task), _) if is_on && task.status.phase.is_terminal() => {
                return refused(format!(
                    "it has not shut down ({}); stop it there, and try again",
                    task.status.message
                ));
            }
            _ => return Step::Wait,
        };
    let command = Command::Write {
        key: format!("handover-{}", uid(if has_host { "shutdown" } else { "backup" })),
        write,
    };
    let is_backed_up =
        state.backups_of(vm.metadata.uid).any(|backup| backup.status.phase == BackupPhase::Creating);
    match apply(&mut state.for_dry_run(), &Stamp { index: 0, time: now }, &command) {
        Ok(outcome) if outcome.repeated => refused("its last backup was deleted"),
        Ok(_) => Step::Propose(Box::new(command)),
        Err(_) if is_backed_up || now.millis_since(response.since.max(vm.status.since)) < REFUSED_MAX_MS => {
            Step::Wait
        }
        Err(refusal) => refused(refusal.message),
    }
}

/// The backup of a VM that has not run since it was restored from it, and has no other disk.
fn unchanged_backup(vm: &Vm) -> Option<BackupId> {
    let source = |disk: &Disk| {
        let is_waiting = vm.status.is_new() || vm.status.unmade_disks.contains(&disk.name);
        disk.backup().filter(|_| is_waiting && vm.status.fills.contains_key(&disk.name))?.uid
    };
    let sources: BTreeSet<_> = vm.spec.disks.iter().map(source).collect();
    sources.first().copied().flatten().filter(|_| sources.len() == 1)
}

fn outcome_of(backup: &Backup) -> Step {
    match backup.status.phase {
        BackupPhase::Creating => Step::Wait,
        BackupPhase::Ready => Step::Done(Handover::BackedUp(backup.metadata.uid)),
        BackupPhase::Failed | BackupPhase::Damaged => {
            refused(format!("its last backup has failed: {}", backup.status.message))
        }
    }
}

fn named(vm: &Vm, uid: Uuid) -> Name {
    Name::with_tail(vm.metadata.name.as_str(), &format!("handover-{:08x}", uid.as_fields().0))
        .expect("digits and dashes can end a name")
}

fn shutdown(vm: &Vm, uid: Uuid) -> Write {
    let spec = TaskSpec {
        act: Act::Shutdown { timeout_s: SHUTDOWN_S },
        kind: Kind::Vm,
        uid: vm.metadata.uid.0,
        name: vm.metadata.name.clone(),
    };
    Write::CreateTask { uid: TaskId(uid), name: named(vm, uid), spec }
}

fn last_backup(vm: &Vm, pool: &Pool, uid: Uuid, was_on: bool) -> Write {
    let labels = Labels::from_iter(was_on.then(|| (WAS_ON_LABEL.to_owned(), "true".to_owned())));
    let metadata = Metadata::new(named(vm, uid), BackupId(Uuid::nil()), labels);
    let spec =
        BackupSpec { expires: true, ..BackupSpec::new(vm.metadata.name.clone(), pool.metadata.name.clone()) };
    Write::Object(ObjectWrite::Create {
        uid,
        object: Box::new(Backup { metadata, spec, status: BackupStatus::default() }.into()),
    })
}

/// Updates the inventories and the plans. This reads all VMs.
pub(super) fn survey(state: &State, now: Timestamp, commands: &mut Vec<Command>) {
    for (pool, sites) in state.site_pools().filter(|(pool, _)| !pool.spec.follow) {
        let inventory = inventory(state, pool);
        if sites.own.inventory.as_deref() != Some(&inventory) {
            commands.push(Command::Site(SiteChange::Describe {
                pool: pool.metadata.uid,
                inventory: inventory.into(),
            }));
        }
    }
    for plan in state.recovery_plans() {
        let Some((pool, sites)) = state.site_pools().find(|(pool, _)| pool.metadata.name == plan.spec.pool)
        else {
            continue;
        };
        let is_missed = |vm: VmId| {
            let taken =
                state.recovery_point(pool, vm, None).map_or(plan.metadata.created, |(_, taken)| taken);
            !sites.has(pool, vm) && now.millis_since(taken) > u64::from(plan.spec.rpo_min) * 60_000
        };
        let vms: BTreeSet<Name> = state
            .vms_of_plan(plan)
            .into_iter()
            .filter(|(vm, _)| is_missed(*vm))
            .map(|(_, name)| name.clone())
            .collect();
        if vms != plan.status.missed {
            commands.push(Command::Site(SiteChange::Missed { plan: plan.metadata.uid, vms }));
        }
    }
}

fn has_backup_in(state: &State, vm: &Vm, pool: &Pool) -> bool {
    state.backups_of(vm.metadata.uid).any(|backup| backup.spec.pool == pool.metadata.name)
}

fn inventory(state: &State, pool: &Pool) -> Inventory {
    let selectors: Vec<_> =
        pool.spec.plans().filter_map(|(_, plan)| LabelSelector::parse(&plan.vms).ok()).collect();
    let is_listed = |vm: &&Vm| {
        let is_scheduled = selectors.iter().any(|selector| selector.matches(&vm.metadata.labels))
            && super::backup_plan::has_data(state, vm);
        vm.status.phase != VmPhase::Deleting
            && state.selftest_of(vm).is_none()
            && (is_scheduled || has_backup_in(state, vm, pool))
    };
    let mut inventory = Inventory::default();
    for vm in state.vms().filter(is_listed).take(SITE_VMS_MAX) {
        inventory.vms.insert(vm.metadata.uid, (vm.metadata.name.clone(), vm.metadata.labels.clone()));
        for reference in vm.spec.references() {
            let name = reference.name;
            match reference.kind {
                Kind::Project => inventory
                    .projects
                    .extend(state.project_named(name).map(|one| (name.clone(), one.spec.clone()))),
                Kind::SecurityGroup => inventory
                    .groups
                    .extend(state.security_group_named(name).map(|one| (name.clone(), one.spec.clone()))),
                Kind::Network => {
                    let overlay = state.network_named(name).filter(|one| {
                        one.spec.bridge.is_none() && one.spec.uplink.is_none() && !one.spec.host_defined
                    });
                    inventory.networks.extend(overlay.map(|one| (name.clone(), one.spec.clone())));
                }
                _ => {}
            }
        }
    }
    let peers =
        |spec: &SecurityGroupSpec| Vec::from_iter(spec.rules.iter().filter_map(|rule| rule.group.clone()));
    let mut named: Vec<Name> = inventory.groups.values().flat_map(peers).collect();
    while let Some(name) = named.pop() {
        if let Some(group) =
            state.security_group_named(&name).filter(|_| !inventory.groups.contains_key(&name))
        {
            named.extend(peers(&group.spec));
            inventory.groups.insert(name, group.spec.clone());
        }
    }
    let own = pool.spec.plans().map(|(name, plan)| {
        (name, dunlin_model::backup_plan::BackupPlan { copy_from: None, ..plan.clone() })
    });
    Inventory { schedules: own.collect(), ..inventory }
}

/// Has a host read the records since it last started, and does the state have them? An agent that was running all along knows better.
fn are_read(state: &State, observed: &Observed, (pool, sites): (&Pool, &Sites)) -> bool {
    let is_known =
        |(site, sequence): (_, &u64)| sites.others.get(site).is_some_and(|known| known.sequence >= *sequence);
    state.hosts().any(|host| {
        let read =
            host.status.capabilities.sites.get(&pool.metadata.name).and_then(|seen| seen.sequences.as_ref());
        // What the state has from an earlier session may be from before a power cut.
        read.is_some_and(|read| read.iter().all(is_known))
            && observed.host(host.metadata.uid).is_some_and(|view| view.session == host.status.session)
    })
}

/// The hosts that are affected if other sites' records have changed or were read. No object shows that.
pub(super) fn concerned(before: &State, now: &State, observed: &Observed) -> Vec<HostId> {
    let sequences =
        |sites: &Sites| Vec::from_iter(sites.others.values().map(|site| (site.cluster, site.sequence)));
    let is_news = |(pool, sites): &(&Pool, &Sites)| {
        before.sites_in(pool.metadata.uid).is_none_or(|old| {
            sequences(old) != sequences(sites)
                || are_read(before, observed, (pool, old)) != are_read(now, observed, (pool, sites))
        })
    };
    let pools: Vec<_> = now.site_pools().filter(is_news).collect();
    let starting =
        now.active_vms().take_while(|_| !pools.is_empty()).filter(|vm| vm.status.phase == VmPhase::Starting);
    starting
        .filter_map(|vm| vm.status.host)
        .chain(pools.iter().filter_map(|(pool, _)| pool.status.keeper))
        .collect()
}

/// Would the command begin a backup to a pool whose claims are unread? The VM may be an outdated copy, whose backup would seem the newest.
pub(super) fn is_early_backup(state: &State, observed: &Observed, command: &Command) -> bool {
    let pool = match command {
        Command::ResumeBackup { backup } => state.backup(*backup).map(|backup| &backup.spec.pool),
        Command::Write { write: Write::Object(ObjectWrite::Create { object, .. }), .. } => match &**object {
            Object::Backup(backup) => Some(&backup.spec.pool),
            _ => None,
        },
        _ => None,
    };
    let shared = pool.and_then(|name| state.site_pools().find(|(pool, _)| pool.metadata.name == *name));
    shared.is_some_and(|shared| !are_read(state, observed, shared))
}

/// Why a VM must not start yet: another site may have taken it while this one was off.
pub(super) fn unread_claims(state: &State, observed: &Observed, vm: &Vm) -> Option<(String, String)> {
    let is_shared =
        |(pool, sites): (&Pool, &Sites)| sites.held(vm.metadata.uid) > 0 || has_backup_in(state, vm, pool);
    let (pool, _) =
        state.site_pools().find(|shared| is_shared(*shared) && !are_read(state, observed, *shared))?;
    let pool = &pool.metadata.name;
    let message = format!(
        "no host has read in pool {pool} whether another site has taken it over; if that is certain not to be so, run `dunlin pool set {pool} --failover off`"
    );
    Some((CLAIMS_UNREAD.to_owned(), message))
}
