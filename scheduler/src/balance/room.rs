//! Makes room for VMs that wait for a host, by the migrations that [`make_room`](crate::make_room) finds among those the balancer may make.
//!
//! A VM gets all the migrations that it needs, or none. They promise no gain, so they are not judged. The host that it is to get takes no
//! other VM in the same plan. Nothing is remembered: after each wave the search finds the rest, which is the cheapest way by then.

use std::collections::BTreeSet;

use dunlin_model::VmId;

use super::search::{Choice, Search};
use super::{Purpose, Why};
use crate::filter::{self, Reason};
use crate::make_room::{Bounds, Permit, RoomPlan, make_room_with};
use crate::place::Placer;
use crate::request::Request;
use crate::snapshot::{HostIdx, HostState, Location, Snapshot, VmIdx};
use crate::spare::{Standby, why_not_spare};
use crate::waves::Step;

/// VMs that wait only for room, and what else decides how it is made.
#[derive(Clone, Debug, Default)]
pub struct Waiting {
    /// Their requests, in the order in which they get a host. Each may cost a search of some milliseconds, so the caller chooses a few.
    pub requests: Vec<Request>,
    /// VMs that are to stay, because a user has dismissed their move.
    pub dismissed: BTreeSet<VmId>,
    /// Those that are restarted after a failure. They may exceed the hourly limit, and move VMs that have moved recently.
    pub restarts: BTreeSet<VmIdx>,
}

/// The cluster as it will be when the migrations so far have ended, and the VMs that they make room for have started.
struct Future {
    fleet: Snapshot,
    placer: Placer,
    standby: Standby,
    /// For each VM, whether it may be migrated, at least for a restart.
    movable: Vec<bool>,
}

impl Search {
    /// Carries out migrations after which waiting VMs fit. Returns them with their reasons.
    pub(super) fn make_room(&mut self, waiting: &Waiting) -> Vec<(Choice, String)> {
        let mut chosen = Vec::new();
        if waiting.requests.is_empty() {
            return chosen;
        }
        let mut future = self.future(waiting);
        let mut refused: Vec<Request> = Vec::new();
        for request in &waiting.requests {
            let anybody = Request { vm: None, ..request.clone() };
            if refused.contains(&anybody) {
                continue;
            }
            let is_restart = request.vm.is_some_and(|vm| waiting.restarts.contains(&vm));
            let Some((place, moves)) = self.carry_room_for(&mut future, request, is_restart, chosen.len())
            else {
                refused.push(anybody);
                continue;
            };
            for choice in moves {
                future.fleet.put(choice.vm, choice.location);
                future.movable[choice.vm.at()] = false;
                chosen.push((choice, self.reason_for_room(&choice, place.host)));
            }
            future.fleet.accept(request, place);
            self.reserved.insert(place.host);
        }
        chosen
    }

    /// Carries out the migrations for one VM, after `made` others. Returns them with the place that the VM gets.
    fn carry_room_for(
        &mut self,
        future: &mut Future,
        request: &Request,
        is_restart: bool,
        made: usize,
    ) -> Option<(Location, Vec<Choice>)> {
        let moves_max = if is_restart { self.moves_max } else { self.spare_moves };
        let lifted = is_restart.then(|| std::mem::take(&mut self.banned));
        let plan = self.room_for(future, request, is_restart, moves_max.saturating_sub(made));
        let carried = plan.and_then(|plan| Some((plan.location, self.carry_room(&plan)?)));
        self.banned.extend(lifted.into_iter().flatten());
        carried
    }

    fn future(&self, waiting: &Waiting) -> Future {
        let now = &self.table.fleet;
        let mut movable = vec![false; now.vm_slots()];
        for (vm, row) in now.vms() {
            movable[vm.at()] =
                row.at.is_some_and(|at| matches!(self.rests(vm, at.host), None | Some(Why::Resting)))
                    && self.cost(vm).is_some()
                    && !waiting.dismissed.contains(&row.uid);
        }
        Future { fleet: now.after(&[]), placer: Placer::new(), standby: Standby::default(), movable }
    }

    /// A plan after which the VM starts. It has no migrations if there is room already.
    fn room_for(
        &self,
        future: &mut Future,
        request: &Request,
        is_restart: bool,
        moves_max: usize,
    ) -> Option<RoomPlan> {
        let Future { fleet, placer, standby, movable } = future;
        if let Some(pick) = placer.place(fleet, request) {
            return Some(RoomPlan { moves: Vec::new(), location: pick.location, cost_mib: 0 });
        }
        if moves_max == 0 || is_host_woken(fleet, request) {
            return None;
        }
        let rests = |vm| self.table.fleet.vm(vm).at.is_some_and(|at| self.rests(vm, at.host).is_some());
        let may_leave = &|vm: VmIdx| movable[vm.at()] && (is_restart || !rests(vm));
        let permit = Permit { may_leave, may_enter: &|vm, to| self.may_enter(vm, to) };
        let bounds = Bounds::default();
        let moves_max = bounds.moves_max.min(u32::try_from(moves_max).unwrap_or(u32::MAX));
        let plan = make_room_with(fleet, placer, request, &Bounds { moves_max, ..bounds }, permit)?;
        plan.moves.iter().for_each(|step| fleet.put(step.vm, step.to));
        let lacks_spare = why_not_spare(fleet, request, plan.location.host, standby).is_some();
        plan.moves.iter().rev().for_each(|step| fleet.put(step.vm, step.from));
        (!lacks_spare).then_some(plan)
    }

    /// The memory in use does not exclude a host that others have to leave first anyway.
    fn may_enter(&self, vm: VmIdx, to: HostIdx) -> bool {
        let is_full = self.table.fleet.room(to).free.mem_mib < self.table.promised_mib(vm);
        self.is_open_to(Step { vm, to }) && (is_full || self.table.shortage_with_mib(vm, to) == 0)
    }

    /// Carries out all migrations of the plan, or none if one of them is not possible now.
    fn carry_room(&mut self, plan: &RoomPlan) -> Option<Vec<Choice>> {
        let mut moves = Vec::new();
        for step in &plan.moves {
            let Some(choice) = self.without_gain(Step { vm: step.vm, to: step.to.host }, step.from.host)
            else {
                plan.moves[..moves.len()].iter().rev().for_each(|done| self.carry_back(done.vm, done.from));
                return None;
            };
            self.carry(&choice);
            moves.push(Choice { purpose: Purpose::Room, ..choice });
        }
        Some(moves)
    }
}

/// Would a host in standby take the VM? Power saving wakes it then, and no VM has to move.
fn is_host_woken(fleet: &Snapshot, request: &Request) -> bool {
    let mut asleep = fleet.hosts().filter(|(_, row)| row.state == HostState::Asleep);
    asleep.any(|(host, _)| filter::refusals(fleet, request, host) == [Reason::Asleep])
}

#[cfg(test)]
mod tests;
