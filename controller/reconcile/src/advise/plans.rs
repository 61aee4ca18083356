//! Planned migrations: to drain hosts, and to balance the load.

use std::collections::BTreeMap;

use dunlin_model::advice::{BalancePlan, DrainPlan, HostLoad, Misfit, PlannedMove};
use dunlin_model::decision::{Effect, Grounds, MoveCost};
use dunlin_model::host::Host;
use dunlin_model::{HostId, Name, Revision};
use dunlin_scheduler::Snapshot;
use dunlin_scheduler::balance::Eagerness;
use dunlin_scheduler::distrust;
use dunlin_scheduler::evacuate::{self, depart};

use super::FleetView;
use crate::levelling::{self, Asked, Grounded, all_milli, grounded};

/// Number of unusable measurements that are listed; the rest are counted.
const DISTRUSTED_MAX: usize = 20;

/// How these hosts would be drained, all at once.
pub fn drain_plan(fleet: &FleetView<'_>, hosts: &[&Host]) -> DrainPlan {
    let snapshot = fleet.mirror();
    let asked: Vec<_> = hosts.iter().filter_map(|host| snapshot.find_host(host.metadata.uid)).collect();
    let plan = depart(&snapshot, &asked, &levelling::budgets(fleet.state));
    let name = |host: HostId| fleet.state.host(host).map(|host| host.metadata.name.clone());
    let mut loads = Asked::of(&snapshot);
    let mut moves = Vec::new();
    for (wave, step) in
        (1..).zip(&plan.waves).flat_map(|(wave, moves)| moves.moves.iter().map(move |m| (wave, m)))
    {
        let Some(from) = name(step.from) else { continue };
        moves.push(PlannedMove {
            wave,
            vm: step.vm_name.clone(),
            grounds: drained(&snapshot, &mut loads, step, &from),
            from,
            to: step.to_name.clone(),
        });
    }
    let vms = hosts.iter().map(|host| fleet.state.host_vms(host.metadata.uid).count() as u64).sum();
    DrainPlan {
        revision: Revision(snapshot.revision),
        hosts: hosts.iter().map(|host| host.metadata.name.clone()).collect(),
        vms,
        moves,
        misfits: plan.misfits.iter().filter_map(|found| Some(misfit(found, name(found.from)?))).collect(),
        total_ms: plan.waves.iter().map(|wave| wave.took_ms).sum(),
    }
}

fn drained(snapshot: &Snapshot, loads: &mut Asked, step: &evacuate::Evacuee, from_name: &Name) -> Grounds {
    let (from, to) = (step.from, step.to);
    let row = snapshot.find_vm(step.vm).map(|vm| snapshot.vm(vm));
    let load = row.and_then(|row| row.load).unwrap_or_default();
    let size = row.map(|row| snapshot.guest_mib(row.profile) + row.local_disk_mib).unwrap_or(0);
    let before = (loads.percent(from), loads.percent(to));
    loads.carry(load.cpu_mean_milli + load.cpu_unmet_milli, from, to);
    let predicted = Effect {
        from_percent_before: before.0,
        from_percent_after: loads.percent(from),
        to_percent_before: before.1,
        to_percent_after: loads.percent(to),
        ..Effect::default()
    };
    let cost = MoveCost { send_mib: size, total_ms: step.took_ms, downtime_ms: 0 };
    Grounds { reason: format!("to drain {from_name}"), predicted, cost }
}

pub(super) fn misfit(found: &evacuate::Misfit, host: Name) -> Misfit {
    let reason = if found.alone { "NoPlace" } else { "NoPlaceBesideOthers" };
    Misfit { vm: found.vm_name.clone(), host, reason: reason.to_owned(), text: found.reason.clone() }
}

/// What a plan of the balancer is made for.
#[derive(Clone, Copy, Debug, Default)]
pub struct BalanceGoal {
    /// Level of the balancer. None: that of the cluster.
    pub level: Option<Eagerness>,
    /// Whether hosts are to be emptied. Otherwise the load is to be balanced.
    pub consolidate: bool,
}

/// What the balancer would do now, and its moves in a form that can be started.
pub fn balance_plan(fleet: &FleetView<'_>, goal: BalanceGoal) -> (BalancePlan, Vec<Grounded>) {
    let mut snapshot = fleet.mirror();
    let level = goal.level.unwrap_or_else(|| levelling::eagerness(fleet.state));
    let plan = if goal.consolidate {
        levelling::consolidation(fleet.state, &mut snapshot, level)
    } else {
        levelling::plan(fleet.state, &mut snapshot, level)
    };
    let found = grounded(&snapshot, &plan);
    let mode = fleet.state.cluster().map(|cluster| cluster.spec.balance.mode).unwrap_or_default();
    let moves = found.iter().map(|found| PlannedMove {
        wave: found.wave,
        vm: found.planned.vm_name.clone(),
        from: found.planned.from_name.clone(),
        to: found.planned.to_name.clone(),
        grounds: found.grounds.clone(),
    });
    let balance_plan = BalancePlan {
        revision: Revision(plan.revision),
        mode,
        level: u8::from(level).into(),
        verdict: plan.verdict(),
        pain_before_milli: all_milli(&plan.before),
        pain_after_milli: all_milli(&plan.after),
        moves: moves.collect(),
        hosts: loads(&snapshot, &found),
        distrusted: distrusted(&snapshot),
        emptied: plan
            .emptied
            .iter()
            .filter_map(|host| Some(fleet.state.host(*host)?.metadata.name.clone()))
            .collect(),
    };
    (balance_plan, found)
}

fn loads(snapshot: &Snapshot, moves: &[Grounded]) -> Vec<HostLoad> {
    let before = Asked::of(snapshot);
    let mut after = before.clone();
    for found in moves {
        let load = snapshot.find_vm(found.planned.vm).and_then(|vm| snapshot.vm(vm).load).unwrap_or_default();
        after.carry(load.cpu_mean_milli + load.cpu_unmet_milli, found.planned.from, found.planned.to);
    }
    let mut counts: BTreeMap<HostId, (u64, u64)> = BTreeMap::new();
    for (_, row) in snapshot.vms() {
        let Some(location) = row.at else { continue };
        let (vms, measured) = counts.entry(snapshot.host(location.host).uid).or_default();
        *vms += 1;
        *measured += u64::from(row.load.is_some());
    }
    let loads = snapshot.hosts().map(|(at, row)| {
        let room = snapshot.room(at);
        let (vms, measured) = counts.get(&row.uid).copied().unwrap_or_default();
        HostLoad {
            host: row.name.clone(),
            cpu_milli: row.physical.cpu_milli,
            asked_milli: before.milli(row.uid),
            asked_after_milli: after.milli(row.uid),
            mem_percent: room.used.mem_mib * 100 / row.total.mem_mib.max(1),
            vms,
            measured,
        }
    });
    let mut loads: Vec<HostLoad> = loads.collect();
    loads.sort_by_key(|host| std::cmp::Reverse((host.asked_milli * 1_000 / host.cpu_milli.max(1), host.vms)));
    loads.truncate(dunlin_model::advice::HOSTS_MAX);
    loads
}

/// Running VMs whose measured load cannot be used, and why.
fn distrusted(snapshot: &Snapshot) -> Vec<String> {
    let doubts = snapshot.vms().filter_map(|(_, row)| {
        let location = row.at.filter(|_| row.movable)?;
        let promised = snapshot.profile(row.profile).amounts.cpu_milli;
        let doubt = distrust::judge(row.load.as_ref(), promised, snapshot.now_ms).err()?;
        Some(format!("VM {} on host {}: {doubt:?}", row.name, snapshot.host(location.host).name))
    });
    let mut named: Vec<String> = doubts.collect();
    let more = named.len().saturating_sub(DISTRUSTED_MAX);
    named.truncate(DISTRUSTED_MAX);
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    named
}
