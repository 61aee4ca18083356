//! The forecast: for how long each VM can be away if its host dies now, or why it would not come back.

use std::collections::BTreeMap;

use dunlin_model::HostId;
use dunlin_model::ha::forecast::{FORECAST_VMS_MAX, HaForecast, VmForecast};
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::vm::Vm;
use dunlin_scheduler::{Reason, Snapshot, place};
use dunlin_state::State;
use dunlin_state::protection::{Barrier, RestartBound, has_credible_bmc};

use super::FleetView;
use crate::ha::order::rank;

/// The forecast for those VMs with a host that are `wanted`.
pub fn forecast(fleet: &FleetView<'_>, wanted: impl Fn(&Vm) -> bool) -> HaForecast {
    let state = fleet.state;
    let mut all: Vec<&Vm> =
        state.active_vms().filter(|vm| vm.status.phase.holds_reservation() && wanted(vm)).collect();
    all.sort_by(|a, b| {
        a.spec.ha.is_none().cmp(&b.spec.ha.is_none()).then(a.metadata.name.cmp_in_lists(&b.metadata.name))
    });
    let more = all.len().saturating_sub(FORECAST_VMS_MAX) as u64;
    all.truncate(FORECAST_VMS_MAX);
    let (mut snapshot, mut by_host) = (None, BTreeMap::<HostId, BTreeMap<_, _>>::new());
    let one = |vm: &Vm| {
        let host = state.host(vm.status.host?)?;
        let outlook = match state.gap(vm) {
            Some(gap) => Err(format!("{gap}: {}", gap.advice())),
            None => {
                let make = || of_host(fleet, snapshot.get_or_insert_with(|| fleet.mirror()), host);
                by_host.entry(host.metadata.uid).or_insert_with(make).get(&vm.metadata.uid)?.clone()
            }
        };
        Some(VmForecast {
            vm: vm.metadata.name.clone(),
            host: host.metadata.name.clone(),
            priority: vm.spec.ha.as_ref().map(|ha| ha.priority),
            bound_s: outlook.as_ref().ok().map(|bound| bound.total_ms().div_ceil(1_000)),
            why: outlook.map_or_else(|why| why, |bound| parts(&bound, host)),
        })
    };
    let vms = all.into_iter().filter_map(one).collect();
    HaForecast {
        revision: state.revision(),
        lease_s: state.ha_settings().lease_s,
        notes: notes(state),
        vms,
        more,
    }
}

fn notes(state: &State) -> Vec<String> {
    let is_alone = state.cluster().is_some_and(|cluster| cluster.status.controllers.len() == 1);
    let alone = "the cluster has one controller: while that is down, nothing is restarted";
    is_alone.then(|| alone.to_owned()).into_iter().collect()
}

/// The bound of each protected VM of a host, or why it would not be restarted.
fn of_host(
    fleet: &FleetView<'_>,
    snapshot: &mut Snapshot,
    host: &Host,
) -> BTreeMap<dunlin_model::VmId, Result<RestartBound, String>> {
    let bounds = fleet.state.restart_bounds(host);
    if let Some(why) = obstacle(fleet, host) {
        return bounds.into_keys().map(|vm| (vm, Err(why.clone()))).collect();
    }
    let mut vms: Vec<(&Vm, RestartBound)> =
        bounds.into_iter().filter_map(|(vm, bound)| Some((fleet.state.vm(vm)?, bound))).collect();
    vms.sort_by_key(|(vm, _)| rank(vm));
    let known = vms.iter().filter_map(|(vm, _)| snapshot.find_vm(vm.metadata.uid));
    let places: Vec<_> = known.filter_map(|at| Some((at, snapshot.vm(at).at?))).collect();
    places.iter().for_each(|(at, _)| snapshot.take(*at));
    let outlooks = vms
        .into_iter()
        .map(|(vm, bound)| (vm.metadata.uid, restart(snapshot, vm, host).map(|()| bound)))
        .collect();
    // The next host fails in the cluster as it is.
    places.iter().for_each(|(at, _)| snapshot.take(*at));
    places.iter().for_each(|(at, location)| snapshot.put(*at, *location));
    outlooks
}

/// Places the VM as the leader would after the death of its host.
fn restart(snapshot: &mut Snapshot, vm: &Vm, host: &Host) -> Result<(), String> {
    let mut vm = vm.clone();
    (vm.status.volumes_on, vm.status.restarts) = (None, 1);
    let mut request = snapshot.start(&vm);
    (request.closed, request.closed_for) =
        (snapshot.find_host(host.metadata.uid).into_iter().collect(), Reason::Unheard);
    let decision = place(snapshot, &request);
    let refusal = || {
        format!("no other host could take it ({}): see `dunlin cluster set --spare-hosts`", decision.reason())
    };
    snapshot.accept(&request, decision.location().ok_or_else(refusal)?);
    Ok(())
}

/// Why this host would not be fenced at all.
fn obstacle(fleet: &FleetView<'_>, host: &Host) -> Option<String> {
    let (state, name) = (fleet.state, &host.metadata.name);
    if let Some(until) = state.ha_settings().suspension(fleet.now) {
        return Some(format!(
            "high availability is suspended until {until}: end that with `dunlin ha resume`"
        ));
    }
    let (controllers, lost) =
        (state.cluster().map_or(0, |cluster| cluster.status.controllers.len()), state.controllers_on(host));
    if lost > 0 && (controllers - lost) * 2 <= controllers {
        return Some(format!(
            "the controllers would lose their quorum with host {name}: run three of them, on three machines"
        ));
    }
    let expected: Vec<&Host> = state.hosts().filter(|other| state.is_expected(other)).collect();
    let left = expected
        .iter()
        .filter(|other| other.status.phase == HostPhase::Up && other.metadata.uid != host.metadata.uid);
    (left.count() * 2 < expected.len())
        .then(|| format!("more than half of the hosts would be silent with {name}: bring the others back, or run `dunlin host confirm-off`"))
}

/// What a bound consists of.
fn parts(bound: &RestartBound, host: &Host) -> String {
    let [detect, fence, locks, start] =
        [bound.detect_ms, bound.fence_ms, bound.locks_ms, bound.start_ms].map(|ms| ms.div_ceil(1_000));
    let proof = match bound.barrier {
        Barrier::Locks => "until its lease runs out",
        Barrier::Watchdog => "until its lease and its watchdog run out",
        Barrier::PowerOff => "for its BMC, which has to answer",
    };
    let sooner = if bound.barrier < Barrier::PowerOff && has_credible_bmc(host) {
        " (less if its BMC answers)"
    } else {
        ""
    };
    let locks =
        if locks > 0 { format!(", {locks} s more until the storage frees its locks") } else { String::new() };
    format!("{detect} s to find the host dead, {fence} s {proof}{sooner}{locks}, {start} s to start")
}
