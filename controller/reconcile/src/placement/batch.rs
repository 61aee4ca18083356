//! The rest of a storm of starts, placed in further steps on the snapshot of its first one.
//!
//! A snapshot costs time for every VM of the cluster, so one for each step would make a storm quadratic. An old snapshot only ever binds
//! VMs, which `apply` checks again. Whatever finds no host in it is tried on a new one.

use std::collections::VecDeque;

use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Object, Revision, Timestamp, VmId};
use dunlin_state::{Command, State};

use super::{PLACED_PER_STEP_MAX, Places, obstacle, unheard};
use crate::observed::Observed;

/// A snapshot is used for so long at most, ms: loads and free disk space change without a write.
const AGE_MAX_MS: u64 = 10_000;
/// In a large cluster it is used for so long for each host, ms. A storm takes longer there and each snapshot costs more, so with a fixed
/// age their cost would be quadratic.
const AGE_PER_HOST_MS: u64 = 40;
/// The next step waits while more VMs than this are bound and not reported yet. Otherwise a storm floods the leader with reports, its pings
/// are late, and agents give up their sessions.
const UNREPORTED_MAX: usize = PLACED_PER_STEP_MAX;

/// VMs that wait for their step, and the room that those before them have left.
#[derive(Debug)]
pub(crate) struct Batch {
    places: Places,
    /// Each with its revision: one that has changed since is left to the next batch.
    queue: VecDeque<(VmId, Revision)>,
    /// VMs that were bound, and that their hosts have not reported yet.
    unreported: Vec<(VmId, HostId)>,
    begun: Timestamp,
    age_max_ms: u64,
    /// The state of the last step.
    state: State,
}

impl Batch {
    /// `commands` are those of the first step. None if no VM is left.
    pub(super) fn new<'a>(
        places: Places,
        commands: &[Command],
        rest: impl Iterator<Item = &'a Vm>,
        state: &State,
        now: Timestamp,
    ) -> Option<Self> {
        let queue: VecDeque<_> = rest.map(|vm| (vm.metadata.uid, vm.metadata.revision)).collect();
        let age_max_ms = AGE_MAX_MS.max(AGE_PER_HOST_MS * places.snapshot.host_count() as u64);
        let unreported = bound(commands).collect();
        (!queue.is_empty()).then(|| Self {
            places,
            queue,
            unreported,
            begun: now,
            age_max_ms,
            state: state.clone(),
        })
    }

    /// Binds the next VMs, unless the hosts are behind. Returns the batch unless it has ended, or is out of date.
    pub(super) fn step(
        mut self,
        state: &State,
        observed: &Observed,
        now: Timestamp,
        commands: &mut Vec<Command>,
    ) -> Option<Self> {
        if !self.follow(state) || now.millis_since(self.begun) > self.age_max_ms {
            return None;
        }
        self.unreported.retain(|(vm, host)| {
            let is_bound = state.vm(*vm).is_some_and(|vm| vm.status.host == Some(*host));
            is_bound && observed.sight(state, *host).view().is_some_and(|view| view.vm(*vm).is_none())
        });
        if self.unreported.len() > UNREPORTED_MAX {
            return Some(self);
        }
        self.places.unheard = unheard(&self.places.snapshot, state, observed);
        self.places.spent = self.places.standby.cost();
        let before = commands.len();
        while !self.places.is_step_full(commands.len() - before) {
            let (uid, revision) = self.queue.pop_front()?;
            let Some(vm) = state.vm(uid).filter(|vm| vm.metadata.revision == revision) else { continue };
            if obstacle(state, observed, vm).is_some() || self.places.bind(state, vm, commands).is_some() {
                return None;
            }
        }
        self.unreported.extend(bound(&commands[before..]));
        Some(self)
    }

    /// Follows the changes since the last step. False if the snapshot must know one, or if one must not wait for the batch.
    fn follow(&mut self, state: &State) -> bool {
        let last = std::mem::replace(&mut self.state, state.clone());
        let Ok(mut changes) = state.changes_after(last.revision()) else { return false };
        changes.all(|change| match &*change.object {
            Object::Vm(vm) => vm.spec.ha.is_none() || vm.status.host.is_some(),
            Object::Host(host) => {
                let Some(before) = last.host(host.metadata.uid).filter(|_| !change.deleted) else {
                    return false;
                };
                // Not at once: hosts come and go when the leader is overloaded, and a snapshot for each would keep it so.
                if before.status.phase != host.status.phase {
                    self.age_max_ms = AGE_MAX_MS;
                }
                before.metadata.generation == host.metadata.generation
            }
            Object::Cluster(_) | Object::Migration(_) => false,
            _ => true,
        })
    }
}

fn bound(commands: &[Command]) -> impl Iterator<Item = (VmId, HostId)> {
    commands.iter().filter_map(|command| match command {
        Command::BindVm { vm, host, .. } => Some((*vm, *host)),
        _ => None,
    })
}
