//! Lets a failover go before a maintenance, whose reboots could take its leader and whose drains could take its room.

use dunlin_model::Timestamp;
use dunlin_model::host::Host;
use dunlin_model::vm::Vm;

use crate::advise::FleetView;
use crate::ha::order::is_stranded;

/// The failover that is under way, as what is waited for.
pub(super) fn awaited(fleet: &FleetView<'_>) -> Option<String> {
    let state = fleet.state;
    let is_failing = |host: &&Host| {
        let (id, lease) = (host.metadata.uid, &host.status.lease);
        let is_silent = fleet.observed.sight(state, id).view().is_none() && !lease.has_heartbeat;
        (is_silent || lease.is_revoked()) && state.unfenced_vms(id).next().is_some()
    };
    let host =
        state.hosts().find(is_failing).map(|host| format!("the failover of host {}", host.metadata.name));
    host.or_else(|| {
        let vm = state.active_vms().find(|vm| vm.status.open_outage().is_some() && !is_stranded(vm))?;
        Some(format!("the restart of VM {}", vm.metadata.name))
    })
}

/// Why a maintenance that began at that time has to give its hosts back.
pub(super) fn failure(fleet: &FleetView<'_>, began: Timestamp) -> Option<String> {
    let is_new = |vm: &Vm| vm.status.open_outage().is_some() && vm.status.since >= began;
    let vm = fleet.state.active_vms().find(|vm| is_new(vm) && is_stranded(vm))?;
    Some(format!("VM {} has lost its host, and finds no other", vm.metadata.name))
}
