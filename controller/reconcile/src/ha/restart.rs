//! Finds room for the restart of a VM that still has a host. Placement, eviction, the forecast and power saving all use this.

use std::collections::BTreeMap;

use dunlin_model::VmId;
use dunlin_model::host::Host;
use dunlin_model::vm::Vm;
use dunlin_scheduler::{Reason, Snapshot, place};
use dunlin_state::State;

use super::order::rank;

/// Takes the VM from its host in the snapshot, and gives it room on another one. Returns what keeps most hosts from taking it.
pub(crate) fn reserve(snapshot: &mut Snapshot, vm: &Vm) -> Result<(), Option<Reason>> {
    if let Some(at) = snapshot.find_vm(vm.metadata.uid) {
        snapshot.take(at);
    }
    let own = vm.status.host.and_then(|host| snapshot.find_host(host));
    let mut vm = vm.clone();
    (vm.status.volumes_on, vm.status.restarts) = (None, 1);
    let mut request = snapshot.start(&vm);
    (request.closed, request.closed_for) = (own.into_iter().collect(), Reason::Closed);
    let decision = place(snapshot, &request);
    let reason =
        || decision.refused.iter().map(|group| group.reason).find(|reason| *reason != Reason::Closed);
    snapshot.accept(&request, decision.location().ok_or_else(reason)?);
    Ok(())
}

/// The VMs of a host that are taken from it if it fails, in the order in which they get room.
fn restarted<'a>(state: &'a State, host: &Host) -> Vec<&'a Vm> {
    let leased = state.host_vms(host.metadata.uid).filter(|vm| vm.status.lease.is_some());
    let mut vms: Vec<&Vm> = leased.filter(|vm| state.tie(vm).is_none()).collect();
    vms.sort_by_key(|vm| (rank(vm), vm.metadata.uid));
    vms
}

/// The VMs that would find no room if this host failed, each with the reason. The snapshot stays as it is.
pub(crate) fn stranded(
    snapshot: &mut Snapshot,
    state: &State,
    host: &Host,
) -> BTreeMap<VmId, Option<Reason>> {
    let vms = restarted(state, host);
    let known = vms.iter().filter_map(|vm| snapshot.find_vm(vm.metadata.uid));
    let places: Vec<_> = known.filter_map(|at| Some((at, snapshot.vm(at).at?))).collect();
    places.iter().for_each(|(at, _)| snapshot.take(*at));
    let stranded =
        vms.into_iter().filter_map(|vm| Some((vm.metadata.uid, reserve(snapshot, vm).err()?))).collect();
    places.iter().for_each(|(at, _)| snapshot.take(*at));
    places.iter().for_each(|(at, location)| snapshot.put(*at, *location));
    stranded
}

/// The number of VMs in the cluster that would find no room if their host failed.
pub(crate) fn count_stranded(snapshot: &mut Snapshot, state: &State) -> usize {
    state.hosts().map(|host| stranded(snapshot, state, host).len()).sum()
}

/// The VMs that are about to need another host: their lease is revoked, or their host ends them for lost storage.
pub(crate) fn leaving(state: &State) -> impl Iterator<Item = &Vm> {
    let revoked = state.hosts().filter(|host| !host.status.lease.revoked_in.is_empty()).flat_map(|host| {
        let is_revoked =
            |vm: &&Vm| vm.status.lease.iter().any(|lease| host.status.lease.revoked_in.contains(&lease.pool));
        restarted(state, host).into_iter().filter(is_revoked)
    });
    let has_lost_pool =
        |host: &&Host| host.status.capabilities.pools.values().any(|seen| !seen.problem.is_empty());
    let troubled = state.hosts().filter(has_lost_pool).flat_map(|host| state.host_vms(host.metadata.uid));
    revoked.chain(troubled.filter(|vm| vm.status.is_evicted()))
}
