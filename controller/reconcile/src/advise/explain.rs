//! Explains why a VM, host or migration is as it is, and what would have to change.

use dunlin_model::advice::{Explanation, HOSTS_MAX, HostVerdict, PlannedMove};
use dunlin_model::decision::{Effect, Grounds, MoveCost};
use dunlin_model::ha::condition::Condition;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::migration::{Migration, MigrationCause, MigrationFigures, MigrationPhase};
use dunlin_model::numbers::{cpus, plural};
use dunlin_model::vm::{HOST_DOWN, Vm, VmPhase};
use dunlin_model::{Kind, Name};
use dunlin_scheduler::explain::remedies;
use dunlin_scheduler::make_room::{Bounds, RoomMove, make_room_by_balancer};
use dunlin_scheduler::place::Placer;
use dunlin_scheduler::policy::Weights;
use dunlin_scheduler::score::score;
use dunlin_scheduler::spare::TRIES_MAX;
use dunlin_scheduler::{
    HostIdx, Location, Reason, Request, Snapshot, Standby, place_with_spare, why_not, why_not_spare,
};
use dunlin_state::State;

use super::FleetView;
use super::facts::{effect, load};
use super::plans::drain_plan;
use crate::levelling::gain_milli;
use crate::placement::asked_by;
use crate::{mirror, record};

/// Number of hosts in the advice, those that lack least: a few are enough to act on.
const REMEDIES_MAX: usize = 5;

fn empty(fleet: &FleetView<'_>, kind: Kind, name: &Name) -> Explanation {
    Explanation {
        kind,
        name: name.clone(),
        revision: fleet.state.revision(),
        facts: Vec::new(),
        decided: None,
        now: None,
        hosts: Vec::new(),
        would_help: Vec::new(),
        make_room: Vec::new(),
    }
}

/// Why a VM is where it is, or why it waits. For a VM that does not exist yet: where it would go.
pub fn explain_vm(fleet: &FleetView<'_>, vm: &Vm) -> Explanation {
    let mut explanation = empty(fleet, Kind::Vm, &vm.metadata.name);
    explanation.facts = vm_facts(fleet, vm);
    explanation.facts.extend(fleet.state.vm_conditions(vm, fleet.now).iter().map(fact));
    explanation.facts.extend(network_facts(fleet, vm));
    let migration = last_move(fleet, vm);
    let chosen = migration.and_then(|m| m.status.chosen.as_deref()).or(vm.status.chosen.as_deref());
    explanation.decided = chosen.cloned();
    let mut snapshot = fleet.mirror();
    let request = mirror::start_request(fleet.state, &mut snapshot, vm);
    // What a VM has itself, such as the last free cores or GPU, must not rule out its host.
    if let Some((own, at)) = request.vm.and_then(|own| Some((own, snapshot.vm(own).at?)))
        && why_not(&snapshot, &request, at.host).is_some()
    {
        snapshot.take(own);
    }
    decide(&mut snapshot, &request, &mut explanation);
    explanation
}

/// For each network of the VM that hosts lack, the reason of the first.
fn network_facts(fleet: &FleetView<'_>, vm: &Vm) -> Vec<String> {
    let missing =
        fleet.state.missing_networks(vm).into_iter().map(|name| format!("network {name} does not exist"));
    let lacking = vm.status.ports.iter().filter_map(|port| {
        let hosts = fleet.state.hosts_of_network(fleet.state.network_named(&port.network)?);
        let (host, state) = hosts.into_iter().find(|(_, state)| !state.problem.is_empty())?;
        Some(format!("network {} is missing on host {host}: {}", port.network, state.problem))
    });
    missing.chain(lacking).collect()
}

fn fact(condition: &Condition) -> String {
    format!("{:?}: {}", condition.kind, condition.message)
}

fn decide(snapshot: &mut Snapshot, request: &Request, explanation: &mut Explanation) {
    let mut standby = Standby::default();
    explanation.now = Some(record::of(&place_with_spare(snapshot, request, &mut standby)));
    if explanation.now.as_ref().is_some_and(|now| now.winner.is_none()) {
        explanation.would_help = would_help(snapshot, request);
        explanation.make_room = moves_for_room(snapshot, request);
    }
    let weights = Weights::from(&snapshot.policy);
    explanation.hosts =
        snapshot.hosts().map(|(host, _)| verdict(snapshot, &weights, request, host)).collect();
    let best_first = |a: &HostVerdict, b: &HostVerdict| {
        (b.fits, b.score).cmp(&(a.fits, a.score)).then(a.host.cmp(&b.host))
    };
    explanation.hosts.sort_by(best_first);
    explanation.hosts.truncate(HOSTS_MAX);
    // Room for failures is only checked for the best hosts, as in the decision itself.
    for verdict in explanation.hosts.iter_mut().filter(|verdict| verdict.fits).take(TRIES_MAX) {
        let host = snapshot.host_named(&verdict.host);
        if let Some(text) = host.and_then(|host| why_not_spare(snapshot, request, host, &mut standby)) {
            (verdict.fits, verdict.score) = (false, 0);
            (verdict.reason, verdict.text) = (format!("{:?}", Reason::SpareHosts), text);
        }
    }
    explanation.hosts.sort_by(best_first);
}

/// Whether a host could take the VM and how suitable it is, or why it cannot.
fn verdict(snapshot: &Snapshot, weights: &Weights, request: &Request, host: HostIdx) -> HostVerdict {
    let name = snapshot.host(host).name.clone();
    match why_not(snapshot, request, host) {
        Some(no) => {
            let text = no.left.map_or(no.text.clone(), |(left, unit)| format!("{}{left}{unit})", no.text));
            let text = text.replace("most free", "free");
            HostVerdict { host: name, fits: false, score: 0, reason: format!("{:?}", no.reason), text }
        }
        None => {
            let score = i64::try_from(score(snapshot, weights, request, host)).unwrap_or(i64::MAX);
            HostVerdict { host: name, fits: true, score, reason: String::new(), text: String::new() }
        }
    }
}

/// What would have to change, on the hosts that lack least.
fn would_help(snapshot: &Snapshot, request: &Request) -> Vec<String> {
    let found = remedies(snapshot, request, REMEDIES_MAX).into_iter();
    found
        .map(|remedy| {
            format!(
                "host {} could take the VM if this were solved: {}",
                snapshot.host(remedy.host).name,
                remedy.text
            )
        })
        .collect()
}

/// Moves of other VMs that would make room for this one.
fn moves_for_room(snapshot: &mut Snapshot, request: &Request) -> Vec<PlannedMove> {
    let Some(plan) = make_room_by_balancer(snapshot, &mut Placer::new(), request, &Bounds::default()) else {
        return Vec::new();
    };
    let name = |location: Location| snapshot.host(location.host).name.clone();
    let planned = |step: &RoomMove| {
        let row = snapshot.vm(step.vm);
        let size = snapshot.guest_mib(row.profile) + row.local_disk_mib;
        let reason = format!("makes room on {}", name(step.from));
        let cost = MoveCost { send_mib: size, ..MoveCost::default() };
        PlannedMove {
            wave: step.wave,
            vm: row.name.clone(),
            from: name(step.from),
            to: name(step.to),
            grounds: Grounds { reason, predicted: Effect::default(), cost },
        }
    };
    plan.moves.iter().map(planned).collect()
}

fn vm_facts(fleet: &FleetView<'_>, vm: &Vm) -> Vec<String> {
    let mut facts = vec![phase_fact(fleet, vm)];
    if !vm.status.message.is_empty() {
        facts.push(vm.status.message.clone());
    }
    facts.extend(obstacles(fleet, vm));
    if let VmPhase::Running | VmPhase::Paused = vm.status.phase {
        let loads = fleet.observed.loads();
        facts.push(load(loads.of(vm.metadata.uid).as_ref(), fleet.now));
        facts.extend(
            loads.doubt(vm.metadata.uid).map(|doubt| format!("has no usable measurement: {doubt:?}")),
        );
    }
    if let Some(why) = fleet.state.held(vm.metadata.uid).filter(|_| vm.status.phase.holds_reservation()) {
        facts.push(format!("cannot be migrated: {why}"));
    }
    if let Some(migration) = last_move(fleet, vm) {
        let why = migration.spec.grounds.as_ref().map(|grounds| format!(": {}", grounds.reason));
        facts.push(format!(
            "came here by migration {} ({}){}",
            migration.metadata.name,
            cause(migration),
            why.unwrap_or_default()
        ));
    }
    facts.extend(vm.spec.device_counts().into_iter().map(|(class, count)| {
        let status = fleet.state.device_class_status(class);
        let (free, total) = (status.free, status.total);
        format!("requests {count} of device class {class} ({free} of {total} free); `dunlin host devices` shows who has them")
    }));
    facts.extend(vm.spec.placement.rules.iter().map(|rule| match rule.weight {
        None => format!("must be {rule}"),
        Some(weight) => format!("should be {rule} if possible, with weight {weight}"),
    }));
    facts
}

/// Phase and host of a VM, and what it asks for.
fn phase_fact(fleet: &FleetView<'_>, vm: &Vm) -> String {
    let asks = format!("requests {} and {} MiB", plural(vm.spec.cpus, "vCPU"), vm.spec.mem_mib);
    match (&vm.status.host_name, vm.status.phase) {
        (Some(host), phase) => format!("is {phase} on host {host}; {asks}"),
        (None, _) if fleet.state.vm(vm.metadata.uid).is_none() => format!("does not exist yet; {asks}"),
        (None, phase) => format!("is {phase}; {asks}"),
    }
}

/// What keeps a VM from starting, or from running on.
fn obstacles(fleet: &FleetView<'_>, vm: &Vm) -> Vec<String> {
    let mut facts = Vec::new();
    if vm.status.host.is_none()
        && vm.status.phase != VmPhase::Pending
        && let Some(why) = fleet.state.volume_objection(vm)
    {
        facts.push(format!("cannot start now: {why}"));
    }
    if let (HOST_DOWN, Some(host)) = (vm.status.reason.as_str(), &vm.status.host_name)
        && vm.status.phase != VmPhase::Deleting
    {
        let name = &vm.metadata.name;
        facts.push(format!(
            "waits for host {host}. If that machine is off for good: `dunlin host remove {host} --force`, then `dunlin vm start {name}`"
        ));
    }
    facts
}

fn cause(migration: &Migration) -> &'static str {
    match migration.spec.cause {
        MigrationCause::User => "requested by a user",
        MigrationCause::Drain => "to drain its host",
        MigrationCause::Balance => "to balance the load",
    }
}

/// The migration that brought a VM to its current host.
fn last_move<'a>(fleet: &FleetView<'a>, vm: &Vm) -> Option<&'a Migration> {
    let came = fleet.state.migrations().filter(|m| {
        m.spec.vm == vm.metadata.uid
            && m.status.phase == MigrationPhase::Done
            && m.status.to == vm.status.host
    });
    let last = came.max_by_key(|m| m.status.history.last().map(|(_, at)| *at))?;
    (last.status.incarnation == vm.status.incarnation).then_some(last)
}

/// What a host has allocated, what it runs, and which VMs it takes.
pub fn explain_host(fleet: &FleetView<'_>, host: &Host) -> Explanation {
    let mut explanation = empty(fleet, Kind::Host, &host.metadata.name);
    let snapshot = fleet.mirror();
    let state = match (host.status.phase, host.spec.cordoned) {
        (HostPhase::Up, false) => "is Up and accepts VMs".to_owned(),
        (HostPhase::Up, true) => "is Up and cordoned: it accepts no new VMs".to_owned(),
        (phase, _) => format!("is {phase:?}: it accepts no VMs"),
    };
    explanation.facts.push(state);
    explanation.facts.extend(State::host_conditions(host).iter().map(fact));
    if let Some(at) = snapshot.find_host(host.metadata.uid) {
        explanation.facts.extend(room_facts(&snapshot, at));
    }
    explanation.facts.push(carried(fleet, host));
    explanation.facts.extend(place_facts(host));
    explanation.facts.extend(host.spec.resources.iter().map(|(resource, has)| {
        let taken = dunlin_state::reserve::taken(fleet.state, host.metadata.uid, resource);
        format!("has {has} of {resource}, of which {taken} are taken")
    }));
    explanation.facts.push(leaving(fleet, host));
    for migration in fleet.state.host_migrations(host.metadata.uid) {
        let status = &migration.status;
        let to = status.to_name.as_ref().map_or("a host not chosen yet".to_owned(), ToString::to_string);
        let (vm, phase, why) = (&migration.spec.vm_name, status.phase, cause(migration));
        explanation.facts.push(format!("VM {vm} is being migrated to {to} ({phase}; {why})"));
    }
    for task in fleet.state.active_tasks().filter(|task| task.spec.uid == host.metadata.uid.0) {
        explanation.facts.push(format!(
            "{} {}: {}",
            task.spec.act.as_str(),
            task.status.phase,
            task.status.message
        ));
    }
    explanation
}

fn room_facts(snapshot: &Snapshot, at: HostIdx) -> Vec<String> {
    let (row, room) = (snapshot.host(at), snapshot.room(at));
    let vcpus = |milli: u64| milli / 1_000;
    vec![
        format!(
            "has {} CPUs and may allocate {} vCPUs: {} are allocated, {} are free",
            vcpus(row.physical.cpu_milli),
            vcpus(row.total.cpu_milli),
            vcpus(room.used.cpu_milli),
            vcpus(room.free.cpu_milli)
        ),
        format!(
            "has {} MiB of memory and may allocate {} MiB: {} are allocated, {} are free",
            row.physical.mem_mib, row.total.mem_mib, room.used.mem_mib, room.free.mem_mib
        ),
    ]
}

fn carried(fleet: &FleetView<'_>, host: &Host) -> String {
    let uid = host.metadata.uid;
    let (mut vms, mut measured, mut wanted) = (0_u64, 0_u64, 0);
    for vm in fleet.state.host_vms(uid) {
        vms += 1;
        if let Some(load) = fleet.observed.loads().of(vm.metadata.uid) {
            measured += 1;
            wanted += load.cpu_mean_milli;
        }
    }
    let has = host.status.capabilities.cpus;
    let vms = plural(vms, "VM");
    format!("has {vms}, of which {measured} are measured: they need {} of its {has} CPUs", cpus(wanted))
}

/// Whether a host could be drained now, in words.
fn leaving(fleet: &FleetView<'_>, host: &Host) -> String {
    let plan = drain_plan(fleet, &[host]);
    let waves = plan.moves.iter().map(|found| found.wave).max().unwrap_or(0);
    let movable = plan.moves.len() as u64;
    match plan.misfits.first() {
        None if movable == plan.vms => {
            let (vms, waves) = (plural(movable, "VM"), plural(waves, "wave"));
            format!("can be drained now: {vms} in {waves}, in about {} s", plan.total_ms.div_ceil(1_000))
        }
        None => format!(
            "cannot be drained now: {} of {} cannot be migrated",
            plan.vms - movable,
            plural(plan.vms, "VM")
        ),
        Some(first) => format!("cannot be drained now: VM {}: {}", first.vm, first.text),
    }
}

fn place_facts(host: &Host) -> Vec<String> {
    let named = |what: &str, name: &Option<Name>| name.as_ref().map(|name| format!("is in {what} {name}"));
    let taint = |(key, value): (&String, &String)| format!("refuses VMs that do not tolerate {key}={value}");
    let places = [named("rack", &host.spec.rack), named("zone", &host.spec.zone)];
    places.into_iter().flatten().chain(host.spec.taints.iter().map(taint)).collect()
}

/// How the copy of memory went, if the hypervisor has reported that.
fn course(figures: &MigrationFigures) -> Option<String> {
    let MigrationFigures { passes, dirty_mib_s, sent_mib_s, throttle_percent, .. } = figures;
    let went = format!(
        "copied the memory in {passes} passes; the guest wrote {dirty_mib_s} MiB/s, and {sent_mib_s} MiB/s were sent"
    );
    let slowed = format!(", so its vCPUs were slowed down by {throttle_percent} percent");
    (*passes > 0).then(|| if *throttle_percent > 0 { went + &slowed } else { went })
}

/// Why the balancer wanted a migration, which effect it expected, and which one was measured.
fn grounds_facts(grounds: &Grounds, observed: Option<&Effect>) -> Vec<String> {
    let cost = &grounds.cost;
    let settle_min = dunlin_scheduler::history::SETTLE_MS / 60_000;
    let measured = match observed {
        Some(observed) => format!("observed: {}", effect(observed)),
        None if gain_milli(&grounds.predicted) == 0 => {
            "it promises no lower overload itself, so its effect is not measured".to_owned()
        }
        None => format!("its effect is measured {settle_min} min after it finishes"),
    };
    vec![
        grounds.reason.clone(),
        format!("predicted: {}", effect(&grounds.predicted)),
        format!(
            "expected to send {} MiB in {} ms, with a downtime of {} ms",
            cost.send_mib, cost.total_ms, cost.downtime_ms
        ),
        measured,
    ]
}

/// Why a VM is migrated, why to this host, and what came of it.
pub fn explain_migration(fleet: &FleetView<'_>, migration: &Migration) -> Explanation {
    let mut explanation = empty(fleet, Kind::Migration, &migration.metadata.name);
    let (spec, status) = (&migration.spec, &migration.status);
    let name =
        |name: &Option<Name>| name.as_ref().map_or("a host not chosen yet".to_owned(), ToString::to_string);
    let (from, to, why) = (name(&status.from_name), name(&status.to_name), cause(migration));
    explanation.facts.push(format!("moves VM {} from {from} to {to}: {why}", spec.vm_name));
    if let Some(grounds) = &spec.grounds {
        explanation.facts.extend(grounds_facts(grounds, status.effect.as_ref()));
    }
    if let Some(figures) = &status.figures {
        explanation.facts.push(format!(
            "sent {} MiB in {} ms; the downtime was {} ms",
            (figures.transferred_bytes + figures.disk_bytes) >> 20,
            figures.total_ms,
            figures.downtime_ms
        ));
        explanation.facts.extend(course(figures));
    }
    explanation.facts.push(match status.message.as_str() {
        "" => format!("is {}", status.phase),
        message => format!("is {}: {message}", status.phase),
    });
    explanation.decided = status.chosen.as_deref().cloned();
    if let (MigrationPhase::Planned, Some(vm)) = (status.phase, fleet.state.vm(spec.vm))
        && let Some(from) = status.from
    {
        let mut snapshot = fleet.mirror();
        let request = asked_by(&mut snapshot, vm, from, spec);
        decide(&mut snapshot, &request, &mut explanation);
    }
    explanation
}
