//! Balances the load, as far as the cluster's settings allow.
//!
//! ```text
//! off         nothing; what is still recommended expires
//! recommend   plan -> a recommendation for each move; those that no plan wants any more expire
//! auto        plan -> migrations of its first wave; the next plan when they are over. Outside its hours: as recommend
//! ```
//! Every migration keeps its reason and its predicted effect. One that should lower the overload gets the measured effect later. This
//! file remembers nothing itself.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::cluster::BalanceMode;
use dunlin_model::decision::Effect;
use dunlin_model::migration::{Migration, MigrationCause, MigrationOutcome, MigrationPhase, MigrationSpec};
use dunlin_model::recommendation::{Recommendation, RecommendationSpec};
use dunlin_model::{HostId, MigrationId, Name, RecommendationId, Timestamp, VmId};
use dunlin_scheduler::Snapshot;
use dunlin_scheduler::balance::{Ask, settle};
use dunlin_state::{Command, State, Write};

use super::advise::FleetView;
use super::drain::uid_of;
use super::levelling::{
    Asked, Grounded, all_milli, budgets, dismissals, eagerness, gain_milli, grounded, history, plan,
};

/// A recommendation stands at least this long before another one takes its place, ms: people must be able to read it.
const STANDS_MS: u64 = 60_000;
/// A migration that has found no room for this long is cancelled, ms: it was planned for another state of the cluster.
const PLANNED_MAX_MS: u64 = 60_000;

/// All commands to propose now to balance the load.
#[must_use]
pub fn balance(fleet: &FleetView<'_>) -> Vec<Command> {
    let FleetView { state, now, .. } = *fleet;
    let mut commands = cancel_outdated(state, now);
    let mode = state.cluster().map(|cluster| cluster.spec.balance.mode_at(now)).unwrap_or_default();
    if mode == BalanceMode::Off && !wants_judgement(state) {
        expire_all(state, "balancing is off", &mut commands);
        return commands;
    }
    let mut snapshot = fleet.mirror();
    judge(state, &snapshot, now, &mut commands);
    match mode {
        BalanceMode::Off => expire_all(state, "balancing is off", &mut commands),
        BalanceMode::Recommend => recommend(state, &mut snapshot, now, &mut commands),
        BalanceMode::Auto => {
            expire_all(state, "the balancer now moves VMs by itself", &mut commands);
            carry_out(state, &mut snapshot, now, &mut commands);
        }
    }
    commands
}

/// Cancels the moves that cannot start, in any mode: their VMs cannot be changed meanwhile. A move may be waiting for an earlier wave, so
/// the time counts only while no other one is at work.
fn cancel_outdated(state: &State, now: Timestamp) -> Vec<Command> {
    let is_move = |m: &&Migration| m.spec.cause == MigrationCause::Balance;
    let (waiting, at_work): (Vec<_>, Vec<_>) =
        state.active_migrations().filter(is_move).partition(|m| m.status.phase == MigrationPhase::Planned);
    if waiting.is_empty() || !at_work.is_empty() {
        return Vec::new();
    }
    let moved =
        state.migrations().filter(is_move).filter(|m| m.status.outcome == Some(MigrationOutcome::Moved));
    let last_end = moved.filter_map(|m| Some(m.status.history.last()?.1)).max().unwrap_or_default();
    let is_outdated = |m: &&Migration| now.millis_since(m.metadata.created.max(last_end)) > PLANNED_MAX_MS;
    let cancel =
        |uid| Command::Write { key: format!("outdated-{uid}"), write: Write::CancelMigration { uid } };
    waiting
        .into_iter()
        .filter(|m| !m.status.cancel)
        .filter(is_outdated)
        .map(|m| cancel(m.metadata.uid))
        .collect()
}

fn wants_judgement(state: &State) -> bool {
    state.migrations().any(|m| {
        let promises = m.spec.grounds.as_ref().is_some_and(|grounds| gain_milli(&grounds.predicted) > 0);
        m.status.phase == MigrationPhase::Done && promises && m.status.effect.is_none()
    })
}

/// Stores the effect of migrations that ended long enough ago to be judged.
fn judge(state: &State, snapshot: &Snapshot, now: Timestamp, commands: &mut Vec<Command>) {
    let mut known = history(state, now);
    if known.to_judge(now.0).next().is_none() {
        return;
    }
    let before = history(state, now);
    let ask = Ask { level: eagerness(state), budgets: budgets(state), ..Ask::new(&before) };
    settle(snapshot, &ask, &mut known);
    let pain = all_milli(&dunlin_scheduler::balance::balance(snapshot, &Ask { moves_max: 0, ..ask }).before);
    for made in known.made() {
        let Some(observed) = made.observed_milli else { continue };
        let migration = state.migrations().find(|m| {
            m.spec.vm == made.vm
                && m.status.effect.is_none()
                && m.status.to == Some(made.to)
                && m.status.history.last().is_some_and(|(_, at)| at.0 == made.at_ms)
        });
        if let Some(migration) = migration {
            let effect = brought(snapshot, made.vm, (made.from, made.to), pain, observed);
            commands.push(Command::NoteEffect { migration: migration.metadata.uid, effect });
        }
    }
}

/// The measured effect of a migration: the load as it would be with the VM back on its old host, and as it is.
fn brought(snapshot: &Snapshot, vm: VmId, (from, to): (HostId, HostId), pain: u64, observed: u64) -> Effect {
    let after = Asked::of(snapshot);
    let mut before = after.clone();
    let load = snapshot.find_vm(vm).and_then(|vm| snapshot.vm(vm).load).unwrap_or_default();
    before.carry(load.cpu_mean_milli + load.cpu_unmet_milli, to, from);
    Effect {
        pain_before_milli: pain.saturating_add(observed),
        pain_after_milli: pain,
        from_percent_before: before.percent(from),
        from_percent_after: after.percent(from),
        to_percent_before: before.percent(to),
        to_percent_after: after.percent(to),
    }
}

fn expire_all(state: &State, why: &str, commands: &mut Vec<Command>) {
    commands.extend(state.open_recommendations().map(|found| expire(found, why)));
}

fn expire(found: &Recommendation, why: &str) -> Command {
    Command::Expire { recommendation: found.metadata.uid, message: why.to_owned() }
}

fn recommend(state: &State, snapshot: &mut Snapshot, now: Timestamp, commands: &mut Vec<Command>) {
    let plan = plan(state, snapshot, eagerness(state));
    let moves = grounded(snapshot, &plan);
    let wanted: BTreeMap<VmId, &Grounded> = moves.iter().map(|found| (found.planned.vm, found)).collect();
    let mut open = BTreeSet::new();
    for found in state.open_recommendations() {
        let spec = &found.spec;
        let here = state
            .vm(spec.vm)
            .is_some_and(|vm| vm.status.host == Some(spec.from) && vm.status.migration.is_none());
        let stands = now.millis_since(found.metadata.created) < STANDS_MS;
        let same = wanted.get(&spec.vm).is_some_and(|found| found.planned.to == spec.to);
        if !here {
            commands.push(expire(found, "the VM is being migrated, or is on another host now"));
        } else if state.vm(spec.vm).is_some_and(|vm| vm.spec.placement.no_balancing) {
            commands.push(expire(found, "the VM is exempt from balancing now"));
        } else if same || stands {
            open.insert(spec.vm);
        } else if moves.is_empty() {
            commands.push(expire(found, "no move is worth its cost any more"));
        } else {
            commands.push(expire(found, "another move is better now"));
        }
    }
    // While there are open recommendations that are not in the plan, adding those of the plan would be too many.
    let settled = open.iter().all(|vm| wanted.contains_key(vm));
    let fresh = wanted.values().filter(|found| settled && !open.contains(&found.planned.vm));
    commands.extend(
        fresh.filter(|found| !dismissed(state, found, now)).map(|found| recommendation(state, found)),
    );
}

/// Was this move dismissed recently?
fn dismissed(state: &State, found: &Grounded, now: Timestamp) -> bool {
    dismissals(state, now).any(|old| (old.vm, old.to) == (found.planned.vm, found.planned.to))
}

fn recommendation(state: &State, found: &Grounded) -> Command {
    let planned = &found.planned;
    let (uid, name) = named(state, "move", planned.vm, &planned.vm_name);
    let spec = RecommendationSpec {
        vm: planned.vm,
        vm_name: planned.vm_name.clone(),
        from: planned.from,
        from_name: planned.from_name.clone(),
        to: planned.to,
        to_name: planned.to_name.clone(),
        wave: found.wave,
        grounds: found.grounds.clone(),
    };
    Command::Recommend { uid: RecommendationId(uid), name, spec: Box::new(spec) }
}

/// Starts one wave of migrations. The next one is planned when they have ended, with the load that they have led to.
fn carry_out(state: &State, snapshot: &mut Snapshot, now: Timestamp, commands: &mut Vec<Command>) {
    if state.active_migrations().any(|m| m.spec.cause == MigrationCause::Balance) {
        return;
    }
    let plan = plan(state, snapshot, eagerness(state));
    let first = grounded(snapshot, &plan)
        .into_iter()
        .filter(|found| found.wave == 1 && !dismissed(state, found, now));
    commands.extend(first.map(|found| {
        let (key, write) = migration(state, &found);
        Command::Write { key, write }
    }));
}

/// The write that starts a move, and its idempotency key: the same plan starts it only once.
pub fn migration(state: &State, found: &Grounded) -> (String, Write) {
    let planned = &found.planned;
    let (uid, name) = named(state, "balance", planned.vm, &planned.vm_name);
    let spec = MigrationSpec {
        vm: planned.vm,
        vm_name: planned.vm_name.clone(),
        to: Some(planned.to_name.clone()),
        cause: MigrationCause::Balance,
        limits: state.migration_limits(planned.vm),
        grounds: Some(found.grounds.clone()),
    };
    (format!("balance-{uid}"), Write::CreateMigration { uid: MigrationId(uid), name, spec })
}

/// A uid and a name without randomness. The VM's revision distinguishes several tries, and for an unchanged VM the number
/// of its recommendations.
fn named(state: &State, what: &str, vm: VmId, vm_name: &Name) -> (uuid::Uuid, Name) {
    let revision = state.vm(vm).map_or(0, |vm| vm.metadata.revision.0);
    let past = state.recommendations().filter(|found| found.spec.vm == vm).count() as u64;
    let parts = [what.as_bytes(), vm.0.as_bytes(), &revision.to_be_bytes(), &past.to_be_bytes()];
    let uid = uid_of(&parts);
    let short: String = vm_name.as_str().chars().take(40).collect();
    let name = format!("{what}-{short}-{:08x}", uid.as_fields().0);
    (uid, name.parse().expect("a word, a cut name and hex digits make a name"))
}
