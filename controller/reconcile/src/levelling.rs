//! Connects the scheduler's balancer with the model: its plans with their reasons and effects, and the history that it needs.
//!
//! The history is read from the stored migrations, not remembered. So a new leader knows the same moves, cool-downs and wrong predictions.

#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeMap;

use dunlin_model::decision::{Effect, Grounds, MoveCost};
use dunlin_model::migration::{Migration, MigrationCause, MigrationOutcome};
use dunlin_model::recommendation::{RecommendationPhase, RecommendationSpec};
use dunlin_model::task::Act;
use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Timestamp};
use dunlin_scheduler::balance::{Ask, BalancePlan, Eagerness, Pain, PlannedMove, balance};
use dunlin_scheduler::budget::Budgets;
use dunlin_scheduler::consolidate::{Frugality, consolidate};
use dunlin_scheduler::history::{History, Made};
use dunlin_scheduler::{HostIdx, Snapshot};
use dunlin_state::State;

use crate::ha::restart;
use crate::mirror;

/// Expected downtime of a migration, ms. QEMU aims at it.
const DOWNTIME_MS: u64 = 300;

/// A dismissed move is not recommended again for this long, ms.
const DISMISSED_MS: u64 = 3_600_000;

/// A host is refilled once it has been up for this long, ms. One that has just come back may fail again.
const PROVEN_MS: u64 = 5 * 60_000;

/// Recent migrations that were made to balance the load.
pub(crate) fn history(state: &State, now: Timestamp) -> History {
    let mut history = History::default();
    let mut made: Vec<(Made, Option<u64>)> = state
        .migrations()
        .filter(|m| m.spec.cause == MigrationCause::Balance)
        .filter_map(remembered)
        .collect();
    made.sort_by_key(|(made, _)| made.at_ms);
    for (made, observed_milli) in made {
        history.record(made);
        if let Some(observed_milli) = observed_milli {
            history.judge(&made, observed_milli, made.at_ms + dunlin_scheduler::history::SETTLE_MS);
        }
    }
    history.forget(now.0);
    history
}

/// A migration as the balancer's history has it. A running one counts as made: its VM is not moved again soon, and it
/// counts towards the limit on recent moves.
fn remembered(migration: &Migration) -> Option<(Made, Option<u64>)> {
    let (spec, status) = (&migration.spec, &migration.status);
    let moved = status.outcome == Some(MigrationOutcome::Moved);
    if status.phase.is_terminal() && !moved {
        return None;
    }
    let at = status.history.last().map_or(migration.metadata.created, |(_, at)| *at);
    let promised = spec.grounds.as_ref().map_or(0, |grounds| gain_milli(&grounds.predicted));
    let made = Made {
        vm: spec.vm,
        from: status.from?,
        to: status.to?,
        at_ms: at.0,
        promised_milli: if moved { promised } else { 0 },
        observed_milli: None,
    };
    Some((made, status.effect.as_ref().map(gain_milli)))
}

/// By how much a migration lowers the overload, thousandths of a CPU. One for which 0 is predicted has another purpose, and is not judged.
pub(crate) const fn gain_milli(effect: &Effect) -> u64 {
    effect.pain_before_milli.saturating_sub(effect.pain_after_milli)
}

/// The moves that users have dismissed recently.
pub(crate) fn dismissals(state: &State, now: Timestamp) -> impl Iterator<Item = &RecommendationSpec> {
    let dismissed = state.recommendations().filter(move |old| {
        old.status.phase == RecommendationPhase::Dismissed
            && now.millis_since(old.status.since) < DISMISSED_MS
    });
    dismissed.map(|old| &old.spec)
}

/// The balancer's level in the cluster's settings.
pub(crate) fn eagerness(state: &State) -> Eagerness {
    let level = state.cluster().map(|cluster| cluster.spec.balance.level);
    level.and_then(|level| Eagerness::try_from(u8::try_from(level).ok()?).ok()).unwrap_or_default()
}

/// The limits on migrations in the cluster's settings.
pub(crate) fn budgets(state: &State) -> Budgets {
    let spec = state.cluster().map(|cluster| cluster.spec.clone()).unwrap_or_default();
    Budgets { fleet: spec.migrations_per_fleet, ..Budgets::from(&spec) }
}

/// Number of hosts that must be able to fail while others are out of service: the spare hosts, and one for highly available VMs.
pub(crate) fn failures(state: &State) -> u32 {
    let spare_hosts = state.cluster().map_or(0, |cluster| cluster.spec.spare_hosts);
    spare_hosts.max(state.active_vms().any(|vm| vm.spec.ha.is_some()).into())
}

/// What the balancer would do now. Where hosts are switched off and not to be filled evenly, it only relieves those that are short of
/// something, and empties others if there is none. The snapshot gets the VMs for which room is sought.
pub(crate) fn plan(state: &State, snapshot: &mut Snapshot, level: Eagerness) -> BalancePlan {
    let now = Timestamp(snapshot.now_ms);
    let (history, waiting) = (history(state, now), waiting::waiting(state, snapshot));
    snapshot.hold_queued(&mirror::queued(state, snapshot));
    let not_refilled = &not_refilled(state, snapshot, now);
    let ask =
        Ask { level, budgets: budgets(state), waiting: Some(&waiting), not_refilled, ..Ask::new(&history) };
    if !snapshot.policy.empties_hosts {
        return balance(snapshot, &ask);
    }
    let relief = balance(snapshot, &ask);
    if !relief.waves.is_empty() || relief.before.unserved_milli > 0 {
        return relief;
    }
    let on_anyway = state.hosts().filter(|host| !state.supports_standby(host)).map(|host| host.metadata.uid);
    let kept = with_stopped_vms(state).chain(on_anyway).collect();
    consolidate(snapshot, &ask, &Frugality { awake: 0, kept, ..Frugality::default() })
}

/// The hosts that are not refilled now: those that have just come up, or that migrations are about to go to. It is all of them while a
/// drain or a restart may need the room, and where empty hosts are switched off or kept ready.
fn not_refilled(state: &State, snapshot: &Snapshot, now: Timestamp) -> Vec<HostIdx> {
    let all = state.cluster().is_some_and(|cluster| cluster.spec.power_saving.idle_s.is_some())
        || restart::is_impending(state)
        || restart::pending(state).next().is_some()
        || state.active_tasks().any(|task| matches!(task.spec.act, Act::Drain | Act::Maintain(_)));
    let hosts = state.hosts().filter(|host| all || now.millis_since(host.status.since) < PROVEN_MS);
    let hosts = hosts.filter_map(|host| snapshot.find_host(host.metadata.uid));
    hosts.chain(mirror::queued(state, snapshot).into_iter().map(|step| step.to)).collect()
}

/// Which hosts could be emptied now, and how. Hosts stay in use as room for failures, or because they have disks or saved
/// memory of VMs that do not run. No other host is kept in use.
pub(crate) fn consolidation(state: &State, snapshot: &mut Snapshot, level: Eagerness) -> BalancePlan {
    snapshot.hold_queued(&mirror::queued(state, snapshot));
    let history = history(state, Timestamp(snapshot.now_ms));
    let ask = Ask { level, budgets: budgets(state), ..Ask::new(&history) };
    let kept = with_stopped_vms(state).collect();
    consolidate(snapshot, &ask, &Frugality { awake: 0, kept, ..Frugality::default() })
}

fn with_stopped_vms(state: &State) -> impl Iterator<Item = HostId> {
    let left_behind = |vm: &Vm| {
        let saved = vm.status.saved.as_ref().map(|saved| saved.host);
        [vm.status.volumes_on, saved].map(|host| host.filter(|host| vm.status.host != Some(*host)))
    };
    state.vms().flat_map(left_behind).flatten()
}

/// The whole overload (pain), thousandths of a CPU.
pub(crate) const fn all_milli(pain: &Pain) -> u64 {
    pain.unserved_milli.saturating_add(pain.unfair_milli)
}

/// CPU time that VMs need on each host, and what the host has, thousandths of a CPU.
#[derive(Clone, Debug, Default)]
pub(crate) struct Asked {
    hosts: BTreeMap<HostId, (u64, u64)>,
}

impl Asked {
    pub(crate) fn of(snapshot: &Snapshot) -> Self {
        let mut hosts: BTreeMap<HostId, (u64, u64)> =
            snapshot.hosts().map(|(_, row)| (row.uid, (0, row.physical.cpu_milli))).collect();
        for (_, row) in snapshot.vms() {
            let (Some(location), Some(load)) = (row.at, row.load) else { continue };
            if let Some((asked, _)) = hosts.get_mut(&snapshot.host(location.host).uid) {
                *asked += load.cpu_mean_milli + load.cpu_unmet_milli;
            }
        }
        Self { hosts }
    }

    pub(crate) fn milli(&self, host: HostId) -> u64 {
        self.hosts.get(&host).map_or(0, |(asked, _)| *asked)
    }

    pub(crate) fn percent(&self, host: HostId) -> u64 {
        self.hosts.get(&host).map_or(0, |(asked, has)| asked * 100 / (*has).max(1))
    }

    pub(crate) fn carry(&mut self, milli: u64, from: HostId, to: HostId) {
        if let Some((asked, _)) = self.hosts.get_mut(&from) {
            *asked = asked.saturating_sub(milli);
        }
        if let Some((asked, _)) = self.hosts.get_mut(&to) {
            *asked += milli;
        }
    }
}

/// A move of a plan, with its wave, its reason and its predicted effect.
#[derive(Clone, Debug)]
pub struct Grounded {
    pub(crate) wave: u32,
    pub(crate) planned: PlannedMove,
    pub(crate) grounds: Grounds,
}

/// All moves of a plan in their order, each with the load before and after it.
pub(crate) fn grounded(snapshot: &Snapshot, plan: &BalancePlan) -> Vec<Grounded> {
    let mut asked = Asked::of(snapshot);
    let mut pain = all_milli(&plan.before);
    let mut found = Vec::new();
    for (wave, moves) in (1..).zip(&plan.waves) {
        for planned in &moves.moves {
            let load = snapshot.find_vm(planned.vm).and_then(|vm| snapshot.vm(vm).load).unwrap_or_default();
            let (from, to) = (planned.from, planned.to);
            let before = (asked.percent(from), asked.percent(to));
            asked.carry(load.cpu_mean_milli + load.cpu_unmet_milli, from, to);
            let after = pain.saturating_sub(planned.gain_milli);
            let predicted = Effect {
                pain_before_milli: pain,
                pain_after_milli: after,
                from_percent_before: before.0,
                from_percent_after: asked.percent(from),
                to_percent_before: before.1,
                to_percent_after: asked.percent(to),
            };
            pain = after;
            let cost =
                MoveCost { send_mib: planned.sent_mib, total_ms: planned.took_ms, downtime_ms: DOWNTIME_MS };
            let grounds = Grounds { reason: planned.reason.clone(), predicted, cost };
            found.push(Grounded { wave, planned: planned.clone(), grounds });
        }
    }
    found
}
