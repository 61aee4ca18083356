//! Finds the VMs that have lost their protection by one write, so that its response can say so.

use dunlin_model::HostId;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_scheduler::{Snapshot, place};
use dunlin_state::State;
use dunlin_state::protection::Gap;

use super::FleetView;
use super::forecast::{Outlooks, usable_room};
use crate::mirror;

/// Most VMs that a warning names.
const NAMED_MAX: usize = 3;

/// A warning about the `wanted` VMs that were protected in the state `before`, and are not once the write has taken effect.
/// `going_off`: a host whose power it is about to take.
pub fn exposure(
    before: &State,
    after: &FleetView<'_>,
    going_off: Option<HostId>,
    wanted: impl Fn(&Vm) -> bool,
) -> Option<String> {
    let earlier = FleetView { state: before, kept: None, ..*after };
    let (mut then, mut now) =
        (Outlooks::new(&earlier), Outlooks::with(after, foreseen(before, after, going_off)));
    let lost = |old: &Vm| {
        let vm = after.state.vm(old.metadata.uid).filter(|vm| wanted(vm))?;
        // These change again in a moment.
        if vm.status.migration.is_some() || after.state.gap(vm) == Some(Gap::Unconfirmed) {
            return None;
        }
        let why = now.of(vm)?.err().or_else(|| gap_at_next_start(after.state, old, vm))?;
        then.of(old)?.is_ok().then(|| (vm.metadata.name.to_string(), why))
    };
    let mut lost: Vec<_> =
        before.active_vms().filter(|vm| vm.status.lease.is_some()).filter_map(lost).collect();
    lost.sort();
    let (first, why) = lost.first()?;
    if lost.len() == 1 {
        return Some(format!("VM {first} is no longer protected by high availability: {why}"));
    }
    let mut names: Vec<String> = lost.iter().take(NAMED_MAX).map(|(name, _)| name.clone()).collect();
    names.extend((lost.len() > NAMED_MAX).then(|| format!("and {} more", lost.len() - NAMED_MAX)));
    Some(format!("VMs {} are no longer protected by high availability; for {first}: {why}", names.join(", ")))
}

fn gap_at_next_start(state: &State, old: &Vm, vm: &Vm) -> Option<String> {
    let next = vm.spec.next.as_deref().filter(|_| vm.spec.next != old.spec.next)?;
    let gap = state.gap(&Vm { spec: next.clone().with_policy_of(&vm.spec).into(), ..vm.clone() })?;
    Some(format!("from its next start on, {gap}: {}", gap.advice()))
}

/// The cluster once the VMs that the write has started have their hosts.
fn foreseen(before: &State, after: &FleetView<'_>, going_off: Option<HostId>) -> Snapshot {
    let (state, mut snapshot) = (after.state, usable_room(after));
    if let Some(host) = going_off.and_then(|host| state.host(host)) {
        mirror::set_up(&mut snapshot, host, false);
    }
    let is_pending = |vm: &Vm| vm.status.phase == VmPhase::Pending;
    for vm in
        state.active_vms().filter(|vm| is_pending(vm) && !before.vm(vm.metadata.uid).is_some_and(is_pending))
    {
        let request = snapshot.start(&mirror::to_be_started(state, vm));
        if let Some(location) = place(&snapshot, &request).location() {
            snapshot.accept(&request, location);
        }
    }
    snapshot
}
