//! Decides whether a clone can start on the host that has its data, which saves copying them again.

use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Timestamp};
use dunlin_state::{Command, State};

use super::Places;
use crate::Observed;
use crate::mirror::Mirror;

/// Whether `host` can take the clone now. If the clone has preferences, the host must also be the scheduler's first choice.
#[must_use]
pub fn suits_clone(state: &State, observed: &Observed, now: Timestamp, clone: &Vm, host: HostId) -> bool {
    let mut mirror = Mirror::new(state, observed, now);
    let mut places = Places::new(&mut mirror, 1);
    // Clones that wait for this host can go nowhere else.
    for earlier in
        state.active_vms().filter(|vm| vm.status.host.is_none() && vm.status.copies_on() == Some(host))
    {
        places.bind(state, earlier, &mut Vec::new());
    }
    let placement = &clone.spec.placement;
    if placement.prefers.is_empty() && placement.rules.iter().all(|rule| rule.weight.is_none()) {
        let closed =
            places.snapshot.hosts().filter(|(at, row)| row.uid != host || places.unheard.contains(at));
        places.unheard = closed.map(|(at, _)| at).collect();
    }
    let mut commands = Vec::new();
    places.bind(state, clone, &mut commands);
    matches!(commands[..], [Command::BindVm { host: chosen, .. }] if chosen == host)
}
