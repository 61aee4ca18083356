//! The bindings of a storm of starts. They are planned together and proposed host by host, so that a host gets its VMs in one desired set.
//!
//! `apply` checks each binding again. If it refuses one, or one is out of date, the rest are planned anew.

use std::collections::{BTreeMap, VecDeque};

use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{Generation, HostId, Object, Revision, Timestamp, VmId};
use dunlin_state::{Command, Lookup, State};

use super::{PLACED_PER_STEP_MAX, obstacle};
use crate::ha::order;
use crate::observed::Observed;

/// Most bindings that are planned together. Migrations wait for their next step meanwhile.
pub(super) const BINDINGS_MAX: usize = 8_192;
/// A plan is followed for so long at most, ms: other VMs may have come to their turn, and hosts may never report.
const AGE_MAX_MS: u64 = 10_000;
/// Most VMs that start at a time. More would flood shared storage with new disks and the leader with reports, and none would start sooner.
const STARTING_MAX: usize = PLACED_PER_STEP_MAX + 64;
/// A start that takes longer waits for something of its own, such as an image, and no longer holds up others, ms.
const START_COUNTS_MS: u64 = 10_000;

/// Bindings that wait for their step.
#[derive(Debug)]
pub(crate) struct Batch {
    queue: VecDeque<Command>,
    has_restarts: bool,
    /// Those of the hosts when the plan was made.
    generations: BTreeMap<HostId, Generation>,
    begun: Timestamp,
    /// The revision of the last step.
    revision: Revision,
}

impl Batch {
    pub(super) fn new(mut bindings: Vec<Command>, state: &State, now: Timestamp) -> Self {
        bindings.sort_by_cached_key(|command| {
            binding(command).map(|(vm, host)| (state.vm(vm).map(order::rank), host))
        });
        let generations = state.hosts().map(|host| (host.metadata.uid, host.metadata.generation)).collect();
        let has_restarts =
            bindings.iter().filter_map(|command| state.vm(binding(command)?.0)).any(order::is_restart);
        Self { queue: bindings.into(), has_restarts, generations, begun: now, revision: state.revision() }
    }

    /// Binds the next VMs, unless the hosts are behind. Returns the batch unless it has ended, or is out of date.
    pub(super) fn step(
        mut self,
        state: &State,
        observed: &Observed,
        now: Timestamp,
        is_paused: bool,
        commands: &mut Vec<Command>,
    ) -> Option<Self> {
        if !self.follow(state) || now.millis_since(self.begun) > AGE_MAX_MS {
            return None;
        }

        // Restarts are then planned without the others.
        if is_paused {
            return (!self.has_restarts).then_some(self);
        }
        if must_wait(state, now, self.queue.len().min(PLACED_PER_STEP_MAX)) {
            return Some(self);
        }
        for _ in 0..PLACED_PER_STEP_MAX {
            let command = self.queue.pop_front()?;
            let (vm, host) = binding(&command)?;
            let may_start = state.vm(vm).is_some_and(|vm| {
                vm.status.phase == VmPhase::Pending && obstacle(state, observed, vm).is_none()
            });
            if !may_start || observed.sight(state, host).view().is_none() {
                return None;
            }
            commands.push(command);
        }
        Some(self)
    }

    /// Follows the changes since the last step. False if the plan must know one, or if a VM must get its room first.
    fn follow(&mut self, state: &State) -> bool {
        let Ok(mut changes) = state.changes_after(std::mem::replace(&mut self.revision, state.revision()))
        else {
            return false;
        };
        let last = self.queue.back().and_then(|command| state.vm(binding(command)?.0)).map(order::rank);
        changes.all(|change| match &*change.object {
            Object::Vm(vm) if vm.status.phase == VmPhase::Pending => {
                !order::is_restart(vm) && Some(order::rank(vm)) >= last
            }
            Object::Vm(vm) => !vm.status.is_evicted(),
            Object::Host(host) => {
                let is_edited = self.generations.get(&host.metadata.uid) != Some(&host.metadata.generation);
                !is_edited && host.status.lease.revoked_in.is_empty()
            }
            Object::Cluster(_) => false,
            _ => true,
        })
    }
}

/// Would too many VMs be starting with so many more?
pub(super) fn must_wait(state: &State, now: Timestamp, more: usize) -> bool {
    let starting = state.lookup::<Vm>(Lookup::Phase(VmPhase::Starting as usize));
    let recent = starting.filter(|vm| now.millis_since(vm.status.since) < START_COUNTS_MS);
    more > 0 && recent.count() + more > STARTING_MAX
}

pub(super) fn binding(command: &Command) -> Option<(VmId, HostId)> {
    match command {
        Command::BindVm { vm, host, .. } => Some((*vm, *host)),
        _ => None,
    }
}
