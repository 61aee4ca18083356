//! Chooses the hosts on which VMs start, and the destinations of migrations. Each step uses one snapshot: room that was
//! given to one VM is taken for the rest of the step.

mod batch;
mod clone_host;
mod destinations;
mod gang;
mod kept_room;
mod start_order;
mod waiting;

use std::cell::LazyCell;
use std::collections::BTreeSet;

use dunlin_model::migration::{Migration, MigrationPhase};
use dunlin_model::task::Act;
use dunlin_model::vm::{LOST_WITH_HOST, Vm, VmPhase};
use dunlin_model::{Timestamp, VmId};
use dunlin_scheduler::{HostIdx, Placer, Reason, Request, Snapshot, Standby, keep_spare, place};
use dunlin_state::{Command, State};

use super::ha::{order, restart};
use super::mirror::Mirror;
use super::unknown_guests::objection;
use super::{Observed, backup_repeat, mirror, record};
use batch::Batch;
pub use clone_host::suits_clone;
pub(crate) use destinations::asked_by;
pub use gang::{GangError, place_together};
use kept_room::KeptRoom;
use start_order::Turns;
use waiting::Waiting;

/// Number of VMs that get a host in one step, or are told that there is none: as many as fit into one log batch. The rest
/// follow in the next step. A VM that asks for the same as one that was refused costs next to nothing, and does not count.
pub const PLACED_PER_STEP_MAX: usize = 256;
/// How much work it may be in one step to keep room for failures of hosts, as [`Standby`] counts it: some tenths of a
/// second on a thousand hosts. Guests that are being handed over wait for the next step meanwhile.
const STANDBY_COST_MAX: usize = 2_000;
/// How long a leader counts as new, ms. By then, hosts that are up have reported what runs there.
const NEW_MS: u64 = 10_000;
/// From this many hosts times VMs on, the VMs of one snapshot are placed by an index. It gives fewer details about hosts that do not fit.
const INDEXED_FROM: usize = 10_000;

/// What placement keeps from one step to the next.
#[derive(Debug, Default)]
pub(super) struct Placement {
    pub(super) waiting: Waiting,
    pub(super) batch: Option<Batch>,
    pub(super) mirror: Option<Mirror>,
}

impl Placement {
    /// Finds hosts for VMs that wait, except those that were tried in vain, and destinations for migrations.
    pub(super) fn step(
        &mut self,
        state: &State,
        observed: &Observed,
        now: Timestamp,
        is_paused: bool,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        self.batch =
            self.batch.take().and_then(|batch| batch.step(state, observed, now, is_paused, &mut commands));
        let (mut pending, delayed) = match self.batch.is_none() && commands.is_empty() {
            true => in_order(state, observed, now, &mut self.waiting, &mut commands),
            false => (Vec::new(), Vec::new()),
        };
        pending.retain(|vm| !is_paused || order::is_restart(vm));
        let planned: Vec<&Migration> = state
            .active_migrations()
            .filter(|m| m.status.phase == MigrationPhase::Planned && !m.status.cancel)
            .collect();
        if pending.is_empty() && planned.is_empty() {
            return commands;
        }
        let mirror = Mirror::current(&mut self.mirror, state, observed, now);
        let mut places = Places::new(mirror, pending.len());
        places.kept = KeptRoom::new(state, now, |vm| obstacle(state, observed, vm).is_some());
        let has_restarts = pending.iter().any(|vm| order::is_restart(vm));
        let (holders, mut pending) = (holders(state, delayed), pending.into_iter());
        let has_holders = !holders.is_empty();
        let mut starts = places.start(state, observed, now, (&mut pending, holders), &mut self.waiting);
        let mut moves = Vec::new();
        destinations::reserve_all(state, observed, planned, &places.unheard, places.snapshot, &mut moves);
        let bound = starts.iter().filter_map(batch::binding).count();
        let must_wait = !has_restarts && bound == starts.len() && batch::must_wait(state, now, bound);
        if !is_paused && !has_holders && (bound == PLACED_PER_STEP_MAX || must_wait) {
            places.plan_ahead(state, observed, pending, &mut starts);
            self.batch = Batch::new(std::mem::take(&mut starts), state, now).step(
                state,
                observed,
                now,
                is_paused,
                &mut starts,
            );
        }
        commands.extend(starts.into_iter().chain(moves));
        commands
    }
}

/// Binds each waiting VM or says why it has no host, as if no VM had to wait for its turn. For forecasts on a copy of the state.
#[must_use]
pub fn place_at_once(state: &State, observed: &Observed, now: Timestamp) -> Vec<Command> {
    let mut pending: Vec<&Vm> = state.active_vms().filter(|vm| vm.status.phase == VmPhase::Pending).collect();
    pending.sort_by_key(|vm| (vm.spec.start_order.as_ref().map(|start| start.order), precedence(vm)));
    let (mut mirror, mut commands) = (None, Vec::new());
    let mut places = Places::new(Mirror::current(&mut mirror, state, observed, now), pending.len());
    for vm in pending {
        let refusal = obstacle(state, observed, vm).or_else(|| {
            places
                .bind(state, vm, &mut commands)
                .map(|(_, reason, message)| (reason.clone(), message.clone()))
        });
        let (vm, generation) = (vm.metadata.uid, vm.metadata.generation);
        commands.extend(refusal.map(|(reason, message)| Command::ExplainPending {
            vm,
            generation,
            reason,
            message,
        }));
    }
    commands
}

/// The order in which highly available VMs get room, as the forecast assumes it.
fn precedence(vm: &Vm) -> impl Ord + use<> {
    (order::rank(vm), vm.metadata.uid)
}

/// The VMs whose restart is still to come, and whose room those after them must not take. The first is last.
fn holders<'a>(state: &'a State, delayed: Vec<&'a Vm>) -> Vec<&'a Vm> {
    let mut all: Vec<&Vm> =
        delayed.into_iter().filter(|vm| order::is_restart(vm)).chain(restart::leaving(state)).collect();
    all.sort_by_key(|vm| std::cmp::Reverse(precedence(vm)));
    all
}

/// The VMs that may get a host now, in the order in which they do, and those whose turn has not come. These are told what they wait for.
fn in_order<'a>(
    state: &'a State,
    observed: &Observed,
    now: Timestamp,
    waiting: &mut Waiting,
    commands: &mut Vec<Command>,
) -> (Vec<&'a Vm>, Vec<&'a Vm>) {
    let open: Vec<&Vm> = waiting.open(state, now).filter(|vm| vm.status.migration.is_none()).collect();
    let (pending, busy): (Vec<&Vm>, Vec<&Vm>) =
        open.into_iter().partition(|vm| state.disk_task(vm).is_none());
    explain_busy(state, now, &busy, waiting, commands);
    let turns = Turns::new(state, observed, &pending, now);
    let (mut pending, delayed): (Vec<&Vm>, Vec<&Vm>) = pending.into_iter().partition(|vm| {
        let objection = turns
            .objection(vm, now)
            .or_else(|| order::predecessor(state, observed, vm, now))
            .or_else(|| backup_repeat::objection(state, observed, vm, now));
        let Some((reason, message)) = objection else { return !order::is_backing_off(vm, now) };
        commands.extend(waiting.explain(vm, reason, message, now));
        false
    });
    // A VM that reboots into a new process has only just given up its room, cores and devices, and gets them back.
    let rebooting = LazyCell::new(|| -> BTreeSet<VmId> {
        state.active_tasks().filter(|task| task.status.cold).map(|task| VmId(task.spec.uid)).collect()
    });
    pending.sort_by_cached_key(|vm| {
        (order::rank(vm), !rebooting.contains(&vm.metadata.uid), vm.status.since, vm.metadata.uid)
    });
    pace_restarts(state, now, &mut pending);
    (pending, delayed)
}

/// Leaves out the VMs from the first restart on that has to wait for others to start. Those behind it must not take its room.
fn pace_restarts(state: &State, now: Timestamp, pending: &mut Vec<&Vm>) {
    let mut restarts = pending.iter().enumerate().filter(|(_, vm)| order::is_restart(vm)).peekable();
    if restarts.peek().is_some()
        && let Some((first, _)) = restarts.nth(order::restart_slots(state, now))
    {
        pending.truncate(first);
    }
}

/// Says on VMs that they wait for a task that moves or reads their disks. That may take hours.
fn explain_busy(
    state: &State,
    now: Timestamp,
    busy: &[&Vm],
    waiting: &mut Waiting,
    commands: &mut Vec<Command>,
) {
    for vm in busy {
        let Some(task) = state.disk_task(vm) else { continue };
        let (reason, what) = match &task.spec.act {
            Act::Backup { .. } => ("DisksRead", "backs up its disks"),
            act if act.is_of_moves() => ("DiskMoves", "moves one of its disks"),
            _ => continue,
        };
        let message = format!("task {} {what}", task.metadata.name);
        commands.extend(waiting.explain(vm, reason.to_owned(), message, now));
    }
}

/// Why a VM must not start now, however much room there is: reason and message.
pub(crate) fn obstacle(state: &State, observed: &Observed, vm: &Vm) -> Option<(String, String)> {
    let lost = state.lost(vm).map(|lost| (LOST_WITH_HOST.to_owned(), lost.join("; ")));
    lost.or_else(|| objection(state, observed, vm))
        .or_else(|| maintenance(state, vm))
        .or_else(|| crate::site::unread_claims(state, observed, vm))
}

/// Reason and message if a storage pool that the VM needs is in maintenance.
fn maintenance(state: &State, vm: &Vm) -> Option<(String, String)> {
    let vm = mirror::to_be_started(state, vm);
    let mut pools = vm.spec.pools().into_iter().filter_map(|name| state.pool_named(name));
    let name = &pools.find(|pool| pool.spec.maintenance)?.metadata.name;
    Some(("PoolMaintenance".to_owned(), format!("storage pool {name} is in maintenance")))
}

/// A request that was refused in this step, with reason and message. The same request gets the same answer.
type Refusal = (Request, String, String);

/// The hosts, with the room that is left in this step.
#[derive(Debug)]
struct Places<'a> {
    snapshot: &'a mut Snapshot,
    /// The VMs whose rows this step has changed.
    planned: &'a mut BTreeSet<VmId>,
    placer: Option<Placer>,
    unheard: Vec<HostIdx>,
    kept: KeptRoom<'a>,
    standby: Standby,
    /// The cost of `standby` for the first VM, which has to look at all hosts.
    first_cost: Option<usize>,
    refusals: Vec<Refusal>,
}

impl<'a> Places<'a> {
    fn new(mirror: &'a mut Mirror, vms: usize) -> Self {
        let (unheard, Mirror { snapshot, planned, .. }) = (mirror.unheard(), mirror);
        let placer = (snapshot.host_count() * vms >= INDEXED_FROM).then(Placer::new);
        Self {
            snapshot,
            planned,
            placer,
            unheard,
            kept: KeptRoom::default(),
            standby: Standby::default(),
            first_cost: None,
            refusals: Vec::new(),
        }
    }

    /// Binds as many VMs as one step takes, or says why they wait.
    fn start<'v>(
        &mut self,
        state: &State,
        observed: &Observed,
        now: Timestamp,
        (pending, mut holders): (&mut impl Iterator<Item = &'v Vm>, Vec<&Vm>),
        waiting: &mut Waiting,
    ) -> Vec<Command> {
        // A VM that has no place now may have one as soon as all hosts have reported. So it is not told that there is none, and is tried again.
        let early = !self.unheard.is_empty() && now.millis_since(observed.since()) < NEW_MS;
        let has_holders = !holders.is_empty();
        let mut commands = Vec::new();
        while self.refusals.len().max(commands.len()) < PLACED_PER_STEP_MAX
            && self.has_time()
            && let Some(vm) = pending.next()
        {
            while let Some(holder) = holders.pop_if(|holder| precedence(holder) < precedence(vm)) {
                // It is told that there is no room when its turn has come.
                let _ = restart::reserve(self.snapshot, state, holder);
                self.planned.insert(holder.metadata.uid);
                self.placer = None;
            }
            let (reason, message) = match obstacle(state, observed, vm) {
                Some(obstacle) => obstacle,
                None => match self.bind(state, vm, &mut commands) {
                    Some(_) if early => continue,
                    Some((_, reason, message)) => (reason.clone(), message.clone()),
                    None => continue,
                },
            };
            commands.extend(waiting.explain(vm, reason, message, now));
            // A VM that finds no room beside these may find some without any change that `waiting` follows.
            if !has_holders && self.kept.is_empty() {
                waiting.refused(vm);
            }
        }
        commands
    }

    /// Adds bindings for later steps, up to the first VM that cannot start. That one may still find room if the plan is dropped.
    fn plan_ahead<'v>(
        &mut self,
        state: &State,
        observed: &Observed,
        pending: impl Iterator<Item = &'v Vm>,
        bindings: &mut Vec<Command>,
    ) {
        for vm in pending.take(batch::BINDINGS_MAX - bindings.len()) {
            if !self.has_time()
                || obstacle(state, observed, vm).is_some()
                || self.bind(state, vm, bindings).is_some()
            {
                return;
            }
        }
    }

    /// May this step spend more on keeping room for failures?
    fn has_time(&self) -> bool {
        self.first_cost.is_none_or(|first| self.standby.cost() - first < STANDBY_COST_MAX)
    }

    /// Closes the hosts on which the restart of the VM has failed or would fail, if another one can take it.
    fn avoid_failed_hosts(&self, state: &State, vm: &Vm, request: &mut Request) {
        let Some(outage) = vm.status.open_outage() else { return };
        let mut avoided = restart::port_rivals(self.snapshot, state, vm);
        let failed = outage.failed_on.iter().filter_map(|name| state.host_named(name));
        avoided.extend(failed.filter_map(|host| self.snapshot.find_host(host.metadata.uid)));
        if avoided.is_empty() {
            return;
        }
        let mut avoiding = request.clone();
        avoiding.closed.extend(avoided);
        avoiding.closed.sort_unstable();
        avoiding.closed.dedup();
        if place(self.snapshot, &avoiding).host().is_some() {
            *request = avoiding;
        }
    }

    /// Binds a VM to a host, or says why there is none for it.
    fn bind(&mut self, state: &State, vm: &Vm, commands: &mut Vec<Command>) -> Option<&Refusal> {
        self.planned.insert(vm.metadata.uid);
        let mut request = mirror::start_request(state, self.snapshot, vm);
        (request.closed, request.closed_for) = (self.unheard.clone(), Reason::Unheard);
        let kept = self.kept.closed_to(state, self.snapshot, vm);
        if !kept.is_empty() {
            let closed = BTreeSet::from_iter(self.unheard.iter().copied().chain(kept));
            (request.closed, request.closed_for) = (closed.into_iter().collect(), Reason::Closed);
        }
        mirror::close_other_cpus(state, self.snapshot, vm, &mut request);
        self.avoid_failed_hosts(state, vm, &mut request);
        let anybody = Request { vm: None, ..request.clone() };
        let known = self.refusals.iter().position(|(refused, ..)| *refused == anybody);
        let at = match known {
            Some(at) => at,
            None => {
                let decision = match &mut self.placer {
                    Some(placer) => placer.decide(self.snapshot, &request),
                    None => place(self.snapshot, &request),
                };
                let decision = keep_spare(self.snapshot, &request, decision, &mut self.standby);
                self.first_cost.get_or_insert(self.standby.cost());
                if let Some((host, location)) = decision.host().zip(decision.location()) {
                    self.snapshot.accept(&request, location);
                    self.kept.accept(state, vm, location.host);
                    let (uid, generation) = (vm.metadata.uid, vm.metadata.generation);
                    let (incarnation, why) = (vm.status.incarnation, Some(record::boxed(&decision)));
                    commands.push(Command::BindVm { vm: uid, generation, incarnation, host, why });
                    // VMs that must be together with this one may have a place now.
                    self.refusals.retain(|(refused, ..)| self.snapshot.ties(refused.ties).is_empty());
                    return None;
                }
                self.refusals.push((anybody, decision.reason(), decision.explain()));
                self.refusals.len() - 1
            }
        };
        Some(&self.refusals[at])
    }
}
