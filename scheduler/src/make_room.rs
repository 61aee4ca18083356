//! Makes room for a VM that fits nowhere: finds the cheapest set of migrations after which it fits.
//!
//! There are two searches, and the cheaper result is used. The first one considers hosts that only lack room, those that lack the least
//! first. From each it migrates the VMs that free the most for their cost to places that are free now, so that all migrations can start at
//! once. The second one searches for few migrations, some of which have to wait for others (`chain`), and is exhaustive within its limits.

mod chain;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use chain::{CHAIN_MOVES_MAX, CHAIN_STEPS_MAX};
use chain::{Chain, into_waves};

use crate::filter::{ASKED, CLASS, COPIES, Filter, STATE, TIES, refuse, refuse_by};
use crate::place::Placer;
use crate::request::Request;
use crate::score::location;
use crate::snapshot::{Amounts, HostIdx, Location, Snapshot, VmIdx};

/// Default overhead of a migration, in MiB to send: its downtime and the work of two hosts to prepare it count as much as sending a GiB.
pub const MOVE_OVERHEAD_MIB: u64 = 1_024;

/// Most destinations that are tried for a VM which the caller keeps from the best ones. Few hosts are ruled out for any one VM.
const DESTINATIONS_MAX: usize = 8;

/// The migrations that the caller allows, among those that the filters allow.
#[derive(Clone, Copy)]
pub(crate) struct Permit<'a> {
    pub(crate) may_leave: &'a dyn Fn(VmIdx) -> bool,
    pub(crate) may_enter: &'a dyn Fn(VmIdx, HostIdx) -> bool,
}

/// Limits of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Most migrations in a plan.
    pub moves_max: u32,
    /// Most hosts that are tried.
    pub hosts_max: u32,
    /// Highest total cost of the migrations, MiB.
    pub cost_max_mib: u64,
    /// Overhead of a migration, in MiB to send. A high value gives few migrations, 0 gives the least data.
    pub overhead_mib: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        // More migrations for a single VM would take too long.
        Self { moves_max: 16, hosts_max: 64, cost_max_mib: u64::MAX, overhead_mib: MOVE_OVERHEAD_MIB }
    }
}

/// Migrations in waves, and the place for the VM after them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomPlan {
    /// In an order in which the destination of each has room.
    pub moves: Vec<RoomMove>,
    /// The place for the VM afterwards.
    pub location: Location,
    /// Total cost: the data of all migrations and their overheads, MiB.
    pub cost_mib: u64,
}

/// A migration that makes room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomMove {
    /// The VM.
    pub vm: VmIdx,
    /// Its old place.
    pub from: Location,
    /// Its new place.
    pub to: Location,
    /// Number of the wave, from 1. The migrations of a wave start together, after the previous wave has ended.
    pub wave: u32,
}

/// Data that the migration of a VM sends, MiB: its memory, and disks that have to be copied.
#[must_use]
pub fn move_bytes_mib(snapshot: &Snapshot, vm: VmIdx) -> u64 {
    let row = snapshot.vm(vm);
    let amounts = snapshot.profile(row.profile).amounts;
    let memory = row.load.map_or(amounts.mem_mib, |load| load.mem_mib.min(amounts.mem_mib));
    memory + amounts.huge_mib + row.local_disk_mib
}

/// Cost of a migration with its overhead, MiB.
fn move_cost_mib(snapshot: &Snapshot, vm: VmIdx, overhead_mib: u64) -> u64 {
    (move_bytes_mib(snapshot, vm) + overhead_mib).max(1)
}

/// The cheapest plan that was found. None if there is none within the limits. The snapshot is unchanged afterwards.
pub fn make_room(
    snapshot: &mut Snapshot,
    placer: &mut Placer,
    request: &Request,
    bounds: &Bounds,
) -> Option<RoomPlan> {
    make_room_with(
        snapshot,
        placer,
        request,
        bounds,
        Permit { may_leave: &|_| true, may_enter: &|_, _| true },
    )
}

/// The same without the VMs that are exempt from balancing. The plan has no migrations if there is room already.
pub fn make_room_by_balancer(
    snapshot: &mut Snapshot,
    placer: &mut Placer,
    request: &Request,
    bounds: &Bounds,
) -> Option<RoomPlan> {
    if let Some(pick) = placer.place(snapshot, request) {
        return Some(RoomPlan { moves: Vec::new(), location: pick.location, cost_mib: 0 });
    }
    let exempt: BTreeSet<VmIdx> =
        snapshot.vms().filter(|(_, row)| row.no_balancing).map(|(vm, _)| vm).collect();
    let permit = Permit { may_leave: &|vm| !exempt.contains(&vm), may_enter: &|_, _| true };
    make_room_with(snapshot, placer, request, bounds, permit)
}

/// The same with only the migrations that are permitted.
pub(crate) fn make_room_with(
    snapshot: &mut Snapshot,
    placer: &mut Placer,
    request: &Request,
    bounds: &Bounds,
    permit: Permit<'_>,
) -> Option<RoomPlan> {
    let best = at_once(snapshot, placer, request, bounds, permit);
    in_turn(snapshot, request, bounds, permit, best.as_ref().map(|best| best.cost_mib)).or(best)
}

/// A plan of few migrations, some of which wait for others, that costs less than `below_mib`.
fn in_turn(
    snapshot: &mut Snapshot,
    request: &Request,
    bounds: &Bounds,
    permit: Permit<'_>,
    below_mib: Option<u64>,
) -> Option<RoomPlan> {
    let hosts = could_take(snapshot, request, &[ASKED, STATE, CLASS, COPIES]);
    let mut search = Chain {
        snapshot,
        request,
        permit,
        overhead_mib: bounds.overhead_mib,
        moves_max: bounds.moves_max.min(CHAIN_MOVES_MAX),
        below_mib: below_mib.unwrap_or_else(|| bounds.cost_max_mib.saturating_add(1)),
        steps: 0,
        best: None,
    };
    for (_, host) in hosts.into_iter().take(bounds.hosts_max as usize) {
        search.toward(host);
    }
    let mut plan = search.best?;
    into_waves(snapshot, &mut plan.moves);
    Some(plan)
}

/// A plan of migrations that all start at once.
fn at_once(
    snapshot: &mut Snapshot,
    placer: &mut Placer,
    request: &Request,
    bounds: &Bounds,
    permit: Permit<'_>,
) -> Option<RoomPlan> {
    let mut best: Option<RoomPlan> = None;
    let hosts = could_take(snapshot, request, &[ASKED, STATE, CLASS, COPIES, TIES]);
    for (_, host) in hosts.into_iter().take(bounds.hosts_max as usize) {
        let cost_max_mib = best.as_ref().map_or(bounds.cost_max_mib, |best| best.cost_mib.saturating_sub(1));
        let mut trial =
            Trial { snapshot, placer, request, host, bounds, permit, moves: Vec::new(), cost_mib: 0 };
        for nodes in trial.aims() {
            if let Some(plan) = trial.plan(nodes, cost_max_mib)
                && best.as_ref().is_none_or(|best| plan.cost_mib < best.cost_mib)
            {
                best = Some(plan);
            }
            trial.undo();
        }
    }
    best
}

/// Hosts that are large enough and that these filters accept. Those that lack the least come first.
fn could_take(snapshot: &Snapshot, request: &Request, groups: &[&[Filter]]) -> Vec<(u64, HostIdx)> {
    let need = snapshot.profile(request.profile).amounts;
    let open = |host| groups.iter().all(|group| refuse_by(group, snapshot, request, host).is_none());
    let could = snapshot.hosts().filter(|(host, row)| need.fits(&row.total) && open(*host));
    let mut hosts: Vec<(u64, HostIdx)> =
        could.map(|(host, row)| (lack(need.minus(snapshot.room(host).free), row.total), host)).collect();
    hosts.sort_unstable();
    hosts
}

/// How much is short, as the sum of the shares of the host, in millionths.
fn lack(short: Amounts, total: Amounts) -> u64 {
    let parts = short.each().into_iter().zip(total.each());
    parts.map(|((_, part), (_, whole))| part.saturating_mul(1_000_000) / whole.max(1)).sum()
}

struct Trial<'a> {
    snapshot: &'a mut Snapshot,
    placer: &'a mut Placer,
    request: &'a Request,
    host: HostIdx,
    bounds: &'a Bounds,
    permit: Permit<'a>,
    moves: Vec<RoomMove>,
    cost_mib: u64,
}

impl Trial<'_> {
    /// The parts of the host in which room is to be made: the whole host, or each NUMA node for a VM that has to be on a single one.
    fn aims(&self) -> Vec<Option<usize>> {
        let nodes = self.snapshot.host(self.host).nodes.len();
        if self.snapshot.profile(self.request.profile).node_count() == Some(1) && nodes > 0 {
            return (0..nodes).map(Some).collect();
        }
        vec![None]
    }

    fn cost(&self, vm: VmIdx) -> u64 {
        move_cost_mib(self.snapshot, vm, self.bounds.overhead_mib)
    }

    fn plan(&mut self, node: Option<usize>, cost_max_mib: u64) -> Option<RoomPlan> {
        let mut stuck: Vec<VmIdx> = Vec::new();
        while refuse(self.snapshot, self.request, self.host).is_some() {
            if self.moves.len() >= self.bounds.moves_max as usize {
                return None;
            }
            let victim = self.victim(node, &stuck)?;
            let cost = self.cost(victim);
            if self.cost_mib + cost > cost_max_mib || !self.send_away(victim) {
                stuck.push(victim);
                continue;
            }
            self.cost_mib += cost;
        }
        self.prune();
        let location = location(self.snapshot, self.request.profile, self.host)?;
        Some(RoomPlan { moves: self.moves.clone(), location, cost_mib: self.cost_mib })
    }

    /// What is still short in that part.
    fn short(&self, node: Option<usize>) -> Amounts {
        let profile = self.snapshot.profile(self.request.profile);
        let room = self.snapshot.room(self.host);
        let whole = profile.amounts.minus(room.free);
        match node {
            Some(node) => whole.most(profile.node_part(1).minus(room.nodes_free[node]).into()),
            None => whole,
        }
    }

    /// The VM that frees the most of what is short for its cost. One that frees enough by itself is preferred.
    fn victim(&self, node: Option<usize>, stuck: &[VmIdx]) -> Option<VmIdx> {
        let short = self.short(node);
        let total = self.snapshot.host(self.host).total;
        let wanted = lack(short, total).max(1);
        let mut best: Option<(bool, u64, VmIdx)> = None;
        for vm in self.snapshot.room(self.host).vms.iter().copied().filter(|vm| !stuck.contains(vm)) {
            let row = self.snapshot.vm(vm);
            let Some(at) = row.at.filter(|at| at.host == self.host) else { continue };
            let apart =
                node.is_some_and(|node| !at.nodes.is_empty() && !at.nodes.nodes().any(|other| other == node));
            let stays = !row.movable || row.held.is_some() || !(self.permit.may_leave)(vm);
            if stays || apart || Some(vm) == self.request.vm {
                continue;
            }
            let left = lack(short.minus(self.snapshot.profile(row.profile).amounts), total);
            let gain = wanted.saturating_sub(left).max(u64::from(short == Amounts::default()));
            if gain == 0 {
                continue;
            }
            let cost = self.cost(vm);
            let all = left == 0;
            // VMs that free enough are compared only by their cost, the others by gain per cost.
            let merit = if all { u64::MAX - cost } else { gain.saturating_mul(1_000) / cost };
            if best.is_none_or(|(best_all, most, _)| (all, merit) > (best_all, most)) {
                best = Some((all, merit, vm));
            }
        }
        best.map(|(_, _, vm)| vm)
    }

    fn send_away(&mut self, vm: VmIdx) -> bool {
        let Some((from, to)) = self.snapshot.vm(vm).at.zip(self.destination(vm)) else { return false };
        self.snapshot.put(vm, to);
        self.moves.push(RoomMove { vm, from, to, wave: 1 });
        true
    }

    /// The best place for the VM that is permitted.
    fn destination(&mut self, vm: VmIdx) -> Option<Location> {
        let mut request = Request::to_move(self.snapshot, vm);
        while request.closed.len() < DESTINATIONS_MAX {
            let to = self.placer.place(self.snapshot, &request)?.location;
            if (self.permit.may_enter)(vm, to.host) {
                return Some(to);
            }
            request.closed.push(to.host);
            request.closed.sort_unstable();
        }
        None
    }

    /// Undoes migrations that turned out to be unnecessary, the most expensive first.
    fn prune(&mut self) {
        let mut dear: Vec<RoomMove> = self.moves.clone();
        dear.sort_by_key(|step| std::cmp::Reverse(self.cost(step.vm)));
        for step in dear {
            self.snapshot.put(step.vm, step.from);
            let needed = refuse(self.snapshot, self.request, self.host).is_some();
            if needed {
                self.snapshot.put(step.vm, step.to);
            } else {
                self.cost_mib -= self.cost(step.vm);
                self.moves.retain(|kept| kept.vm != step.vm);
            }
        }
    }

    fn undo(&mut self) {
        for step in std::mem::take(&mut self.moves).into_iter().rev() {
            self.snapshot.put(step.vm, step.from);
        }
        self.cost_mib = 0;
    }
}

#[cfg(test)]
mod tests;
