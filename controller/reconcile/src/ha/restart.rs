//! Finds room for the restart of a VM that still has a host. Placement, eviction, the forecast and power saving all use this.

use std::collections::BTreeMap;

use dunlin_model::VmId;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::vm::{Vm, VmPhase, VncPort};
use dunlin_scheduler::{HostIdx, Reason, Snapshot, place};
use dunlin_state::{Lookup, State};

use super::order::{is_restart, rank};

/// Takes the VM from its host in the snapshot, and gives it room on another one. Returns what keeps the others from taking it;
/// [`Reason::Closed`] stands for its display port.
pub(crate) fn reserve(snapshot: &mut Snapshot, state: &State, vm: &Vm) -> Result<(), Vec<Reason>> {
    if let Some(at) = snapshot.find_vm(vm.metadata.uid) {
        snapshot.take(at);
    }
    let own = vm.status.host.and_then(|host| snapshot.find_host(host));
    let mut vm = vm.clone();
    (vm.status.volumes_on, vm.status.restarts) = (None, 1);
    let mut request = snapshot.start(&vm);
    let mut closed = port_rivals(snapshot, state, &vm);
    let has_rivals = !closed.is_empty();
    closed.extend(own);
    closed.sort_unstable();
    closed.dedup();
    (request.closed, request.closed_for) = (closed, Reason::Closed);
    let decision = place(snapshot, &request);
    let all = decision.refused.iter().map(|group| group.reason);
    let reasons = || all.filter(|reason| has_rivals || *reason != Reason::Closed).collect::<Vec<_>>();
    snapshot.accept(&request, decision.location().ok_or_else(reasons)?);
    Ok(())
}

/// The hosts on which another VM has the fixed port of this one's display.
pub(crate) fn port_rivals(snapshot: &Snapshot, state: &State, vm: &Vm) -> Vec<HostIdx> {
    let Some(own) = vm.spec.vnc.as_ref().filter(|vnc| vnc.port != VncPort::Auto) else { return Vec::new() };
    let is_rival = |other: &&Vm| {
        other.status.host != vm.status.host
            && other.spec.vnc.as_ref().is_some_and(|vnc| (vnc.port, &vnc.listen) == (own.port, &own.listen))
    };
    state
        .lookup(Lookup::FixedDisplay)
        .filter(is_rival)
        .filter_map(|other| snapshot.find_host(other.status.host?))
        .collect()
}

/// The VMs of a host that are taken from it if it fails, in the order in which they get room.
fn restarted<'a>(state: &'a State, host: &Host) -> Vec<&'a Vm> {
    let leased = state.host_vms(host.metadata.uid).filter(|vm| vm.status.lease.is_some());
    let mut vms: Vec<&Vm> = leased.filter(|vm| state.tie(vm).is_none()).collect();
    vms.sort_by_key(|vm| (rank(vm), vm.metadata.uid));
    vms
}

/// The VMs that would find no room if this host failed, each with the reasons. The snapshot stays as it is.
pub(crate) fn stranded(snapshot: &mut Snapshot, state: &State, host: &Host) -> BTreeMap<VmId, Vec<Reason>> {
    let vms = restarted(state, host);
    let known = vms.iter().filter_map(|vm| snapshot.find_vm(vm.metadata.uid));
    let places: Vec<_> = known.filter_map(|at| Some((at, snapshot.vm(at).at?))).collect();
    places.iter().for_each(|(at, _)| snapshot.take(*at));
    let stranded = vms
        .into_iter()
        .filter_map(|vm| Some((vm.metadata.uid, reserve(snapshot, state, vm).err()?)))
        .collect();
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
    let revoked = state.lookup::<Host>(Lookup::Revoked).flat_map(|host| {
        let is_revoked =
            |vm: &&Vm| vm.status.lease.iter().any(|lease| host.status.lease.revoked_in.contains(&lease.pool));
        restarted(state, host).into_iter().filter(is_revoked)
    });
    let troubled =
        state.lookup::<Host>(Lookup::PoolProblem).flat_map(|host| state.host_vms(host.metadata.uid));
    revoked.chain(troubled.filter(|vm| vm.status.is_evicted()))
}

/// May a highly available VM soon need room on another host? Its own has failed, and may be fenced at any moment.
pub(crate) fn is_impending(state: &State) -> bool {
    let down = state.hosts().filter(|host| host.status.phase == HostPhase::Down);
    down.flat_map(|host| state.host_vms(host.metadata.uid)).any(|vm| vm.spec.ha.is_some())
        || leaving(state).next().is_some()
}

/// The VMs that have lost their host, and have no other one yet.
pub(crate) fn pending(state: &State) -> impl Iterator<Item = &Vm> {
    state.lookup::<Vm>(Lookup::Phase(VmPhase::Pending as usize)).filter(|vm| is_restart(vm))
}
