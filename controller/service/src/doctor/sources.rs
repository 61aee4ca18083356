//! Checks that the maps of sources lead somewhere.

use std::collections::BTreeSet;

use dunlin_model::Name;
use dunlin_state::State;

use super::networks::some;
use super::{Finding, Grade, say};

pub(super) fn sources(state: &State, found: &mut Vec<Finding>) {
    let is_no_pool = |name: &&Name| state.pool_named(name).is_none();
    for source in state.sources() {
        let (name, spec) = (&source.metadata.name, &source.spec);
        let mapped = spec.map.values().filter(|name| state.network_named(name).is_none());
        let missing: BTreeSet<&Name> = mapped.chain(&spec.pool).filter(is_no_pool).collect();
        if !missing.is_empty() {
            let what =
                format!("it names networks or pools that do not exist: {}", some(&Vec::from_iter(missing)));
            let advice = format!("create them, or choose others with `dunlin source set {name}`");
            say(found, Grade::Warning, "network", &format!("source {name}"), what, &advice);
        }
    }
}
