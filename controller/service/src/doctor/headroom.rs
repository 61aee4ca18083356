//! Recommends the memory headroom of a new cluster to one that has none, and finds hosts that have more VMs than the settings allow.

use dunlin_model::Level;
use dunlin_model::cluster::ClusterSpec;
use dunlin_model::headroom::Headroom;
use dunlin_model::numbers::listed;
use dunlin_state::State;
use dunlin_state::reserve::{is_overfilled, overfilled_by};

use super::{Finding, Grade, say};

pub(super) fn headroom(state: &State, found: &mut Vec<Finding>) {
    let Some(cluster) = state.cluster().filter(|_| state.level() >= Level::MEMORY_HEADROOM) else { return };
    let reserve_mib = cluster.spec.host_reserve_mib;
    // An admin who has raised the fixed reserve has thought about it.
    if !cluster.spec.headroom.is_default() || reserve_mib > ClusterSpec::default().host_reserve_mib {
        return;
    }
    let Headroom { host_reserve_percent, vm_overhead_mib } = Headroom::RECOMMENDED;
    let what = format!(
        "VMs may fill a host up to its last {reserve_mib} MiB, and its kernel may then kill some of them"
    );
    let recommended = ClusterSpec { headroom: Headroom::RECOMMENDED, ..cluster.spec.clone() };
    let caveat =
        overfilled_by(state, &recommended).map(|warning| format!("; but {warning}")).unwrap_or_default();
    let advice = format!(
        "run `dunlin cluster set --host-reserve-percent {host_reserve_percent} --vm-overhead-mib {vm_overhead_mib}`{caveat}"
    );
    say(found, Grade::Warning, "host", "cluster", what, &advice);
}

pub(super) fn overfilled(state: &State, found: &mut Vec<Finding>) {
    let Some(cluster) = state.cluster() else { return };
    let hosts = state.hosts().filter(|host| is_overfilled(&cluster.spec, host));
    if let Some(names) = listed(hosts.map(|host| &host.metadata.name)) {
        let what =
            format!("these hosts have more VMs than fit, so one that stops may not start again: {names}");
        let advice = "move VMs away, or allow more with `dunlin cluster set`";
        say(found, Grade::Warning, "host", "cluster", what, advice);
    }
}
