//! Recommends the memory headroom of a new cluster to one that has none.

use dunlin_model::Level;
use dunlin_model::cluster::ClusterSpec;
use dunlin_model::headroom::Headroom;
use dunlin_state::State;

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
    let advice = format!(
        "run `dunlin cluster set --host-reserve-percent {host_reserve_percent} --vm-overhead-mib {vm_overhead_mib}`"
    );
    say(found, Grade::Warning, "host", "cluster", what, &advice);
}
