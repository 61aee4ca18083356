//! Recommends the defaults of new clusters to an upgraded one, which treats libvirt's clients and imports as release 0.4 did.

use dunlin_model::Level;
use dunlin_state::State;

use super::{Finding, Grade, say};

pub(super) fn defaults(state: &State, found: &mut Vec<Finding>) {
    let Some(cluster) = state.cluster() else { return };
    if state.level() >= Level::PINNING && !cluster.spec.import_pinning {
        let what = "VMs from domain XML and imports lose their dedicated CPUs, huge pages and NUMA nodes";
        let advice = "run `dunlin cluster set --import-pinning on` (see `dunlin manual numa`)";
        say(found, Grade::Warning, "pinning", "cluster", what.to_owned(), advice);
    }

    if state.level() >= Level::TRANSFERS && !cluster.spec.strict_projects {
        let what = "a file or a selector can move another project's objects with only a warning";
        let advice = "run `dunlin cluster set --strict-projects on` (see `dunlin manual projects`)";
        say(found, Grade::Warning, "isolation", "cluster", what.to_owned(), advice);
    }

    if state.level() >= Level::STRICT_LIBVIRT && !cluster.spec.strict_libvirt {
        let what = "libvirt's clients get the rules of release 0.4 instead of libvirtd's";
        let advice = "run `dunlin cluster set --strict-libvirt on` (see `dunlin manual libvirt`)";
        say(found, Grade::Warning, "version", "cluster", what.to_owned(), advice);
    }
}
