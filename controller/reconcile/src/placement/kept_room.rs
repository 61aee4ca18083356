//! Keeps the room that the balancer can make for a restart from the VMs that come after it.
//!
//! A later VM has to fit twice: now, and after the migrations and the restart. So it starts at once unless it would be in the way.

use std::collections::BTreeSet;

use dunlin_model::Timestamp;
use dunlin_model::cluster::BalanceMode;
use dunlin_model::migration::{Migration, MigrationCause};
use dunlin_model::vm::Vm;
use dunlin_scheduler::make_room::{Bounds, make_room_by_balancer};
use dunlin_scheduler::snapshot::NodeSet;
use dunlin_scheduler::{HostIdx, Location, Placer, Snapshot, filter, score};
use dunlin_state::State;

use crate::ha::{order, restart};
use crate::mirror;

/// How long after a failure or a migration the balancer's next wave may still come, ms: a few of its rounds.
const NEXT_WAVE_MS: u64 = 60_000;
/// Most restarts for which one step searches for room. Each search takes milliseconds, and the balancer plans for as many.
const SEARCHES_MAX: usize = 4;

/// The room that is kept in one step of placement.
#[derive(Debug, Default)]
pub(super) struct KeptRoom<'a> {
    /// The restarts for which no room has been sought yet. The first is last.
    restarts: Vec<&'a Vm>,
    searches: usize,
    /// The cluster after the migrations, and after the restarts that they make room for.
    future: Option<Snapshot>,
    /// The hosts that are fuller then.
    hosts: BTreeSet<HostIdx>,
}

impl<'a> KeptRoom<'a> {
    /// For the restarts that only lack room, as long as the balancer can be expected to make it.
    pub(super) fn new(state: &'a State, now: Timestamp, has_obstacle: impl Fn(&Vm) -> bool) -> Self {
        let mut restarts: Vec<&Vm> = restart::pending(state).collect();
        let Some(since) = restarts.iter().map(|vm| vm.status.since).min() else { return Self::default() };
        let is_auto = state.cluster().is_some_and(|c| c.spec.balance.mode_at(now) == BalanceMode::Auto);
        if !state.migrations().any(|m| precedes_room(m, since, now, is_auto)) {
            restarts.retain(|vm| is_auto && now.millis_since(vm.status.since) < NEXT_WAVE_MS);
        }
        restarts.retain(|vm| !has_obstacle(vm));
        restarts.sort_by_key(|vm| std::cmp::Reverse((order::rank(vm), vm.status.since, vm.metadata.uid)));
        Self { restarts, ..Self::default() }
    }

    /// Is any room kept?
    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    /// The hosts on which the VM would take the room of a restart before it. Call it for VMs in the order in which they get a host.
    pub(super) fn closed_to(&mut self, state: &State, snapshot: &Snapshot, vm: &Vm) -> Vec<HostIdx> {
        let precedence = |vm: &Vm| (order::rank(vm), !order::is_restart(vm));
        while let Some(restart) = self.restarts.pop_if(|restart| precedence(restart) < precedence(vm)) {
            if self.searches < SEARCHES_MAX && !is_placed(snapshot, restart) {
                self.searches += 1;
                self.keep_for(state, snapshot, restart);
            }
        }
        let Some(future) = self.future.as_mut().filter(|future| !is_placed(future, vm)) else {
            return Vec::new();
        };
        let request = mirror::start_request(state, future, vm);
        self.hosts.iter().copied().filter(|host| filter::refuse(future, &request, *host).is_some()).collect()
    }

    /// Notes that the VM starts on this host.
    pub(super) fn accept(&mut self, state: &State, vm: &Vm, host: HostIdx) {
        let Some(future) = &mut self.future else { return };
        let request = mirror::start_request(state, future, vm);
        if let Some(location) = score::location(future, request.profile, host) {
            future.accept(&request, location);
        }
    }

    fn keep_for(&mut self, state: &State, snapshot: &Snapshot, restart: &Vm) {
        let future = self.future.get_or_insert_with(|| after_migrations(state, snapshot));
        let mut request = mirror::start_request(state, future, restart);
        mirror::close_other_cpus(state, future, restart, &mut request);
        let Some(plan) = make_room_by_balancer(future, &mut Placer::new(), &request, &Bounds::default())
        else {
            return;
        };
        plan.moves.iter().for_each(|step| future.move_to(step.vm, step.to));
        future.accept(&request, plan.location);
        self.hosts.extend(plan.moves.iter().map(|step| step.to.host).chain([plan.location.host]));
        self.hosts.extend(mirror::queued(state, snapshot).iter().map(|step| step.to));
    }
}

/// The cluster after all migrations. The source of one that is handed over has still promised the room, which no row accounts for.
fn after_migrations(state: &State, snapshot: &Snapshot) -> Snapshot {
    let handed_over = state.active_migrations().filter_map(|m| {
        let from = state.host(m.status.from?)?;
        let (vm, host) = (snapshot.find_vm(m.spec.vm)?, snapshot.find_host(from.metadata.uid)?);
        (snapshot.vm(vm).at?.host != host).then(|| (vm, Location { host, nodes: NodeSet::default() }, from))
    });
    let (handed_over, mut fleet) = (Vec::from_iter(handed_over), snapshot.clone());
    handed_over.iter().for_each(|(vm, source, _)| fleet.hold(*vm, *source));
    handed_over.iter().for_each(|(_, _, from)| fleet.set_reserved(from));
    handed_over.iter().for_each(|(vm, ..)| fleet.release(*vm));
    fleet.after(&mirror::queued(state, snapshot))
}

fn is_placed(snapshot: &Snapshot, vm: &Vm) -> bool {
    snapshot.find_vm(vm.metadata.uid).is_some_and(|at| snapshot.vm(at).at.is_some())
}

/// Is this a recent move that makes room for the restarts that have waited since then, or one that the balancer has to end first?
fn precedes_room(migration: &Migration, since: Timestamp, now: Timestamp, is_auto: bool) -> bool {
    let Migration { metadata, spec, status } = migration;
    let predicted = spec.grounds.as_ref().map(|grounds| &grounds.predicted);
    let makes_room = predicted.is_some_and(|effect| effect.pain_after_milli >= effect.pain_before_milli);
    let is_recent = status.history.last().is_some_and(|(_, at)| now.millis_since(*at) < NEXT_WAVE_MS);
    spec.cause == MigrationCause::Balance
        && if metadata.created < since { is_auto } else { makes_room }
        && (is_recent || !status.phase.is_terminal())
}
