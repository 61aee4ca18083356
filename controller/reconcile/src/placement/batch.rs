//! The rest of a storm of starts, placed in further steps on the snapshot of its first one.
//!
//! A snapshot costs time for every VM of the cluster, so one for each step would make a storm quadratic. An old snapshot only ever binds
//! VMs, which `apply` checks again. Whatever finds no host in it is tried on a new one.

use std::collections::VecDeque;

use dunlin_model::vm::Vm;
use dunlin_model::{Object, Revision, Timestamp, VmId};
use dunlin_state::{Command, State};

use super::{Places, obstacle};
use crate::observed::Observed;

/// A snapshot is used for so long at most, ms: loads and free disk space change without a write.
const AGE_MAX_MS: u64 = 10_000;
/// In a large cluster it is used for so long for each host, ms. A storm takes longer there and each snapshot costs more, so with a fixed
/// age their cost would be quadratic.
const AGE_PER_HOST_MS: u64 = 40;

/// VMs that wait for their step, and the room that those before them have left.
#[derive(Debug)]
pub(crate) struct Batch {
    places: Places,
    /// Each with its revision: one that has changed since is left to the next batch.
    queue: VecDeque<(VmId, Revision)>,
    begun: Timestamp,
    /// The state of the last step.
    state: State,
}

impl Batch {
    /// None if no VM is left.
    pub(super) fn new<'a>(
        places: Places,
        rest: impl Iterator<Item = &'a Vm>,
        state: &State,
        now: Timestamp,
    ) -> Option<Self> {
        let queue: VecDeque<_> = rest.map(|vm| (vm.metadata.uid, vm.metadata.revision)).collect();
        (!queue.is_empty()).then(|| Self { places, queue, begun: now, state: state.clone() })
    }

    /// Binds the next VMs. Returns the batch unless it has ended, or is out of date.
    pub(super) fn step(
        mut self,
        state: &State,
        observed: &Observed,
        now: Timestamp,
        commands: &mut Vec<Command>,
    ) -> Option<Self> {
        let age_max_ms = AGE_MAX_MS.max(AGE_PER_HOST_MS * self.places.snapshot.host_count() as u64);
        if now.millis_since(self.begun) > age_max_ms || !self.still_holds(state) {
            return None;
        }
        self.state = state.clone();
        self.places.spent = self.places.standby.cost();
        let before = commands.len();
        while !self.places.is_step_full(commands.len() - before) {
            let (uid, revision) = self.queue.pop_front()?;
            let Some(vm) = state.vm(uid).filter(|vm| vm.metadata.revision == revision) else { continue };
            if obstacle(state, observed, vm).is_some() || self.places.bind(state, vm, commands).is_some() {
                return None;
            }
            let is_lost = |command: &Command| matches!(command, Command::BindVm { host, .. } if observed.sight(state, *host).view().is_none());
            if commands.pop_if(|command| is_lost(command)).is_some() {
                return None;
            }
        }
        Some(self)
    }

    /// Has nothing changed that the snapshot must know, or that must not wait for the batch?
    fn still_holds(&self, state: &State) -> bool {
        let Ok(mut changes) = state.changes_after(self.state.revision()) else { return false };
        changes.all(|change| match &*change.object {
            Object::Vm(vm) => vm.spec.ha.is_none() || vm.status.host.is_some(),
            Object::Host(host) => {
                let before = self.state.host(host.metadata.uid).filter(|_| !change.deleted);
                before.is_some_and(|before| {
                    before.metadata.generation == host.metadata.generation
                        && before.status.phase == host.status.phase
                })
            }
            Object::Cluster(_) | Object::Migration(_) => false,
            _ => true,
        })
    }
}
