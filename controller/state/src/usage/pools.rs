//! How much of each storage pool is promised, over all projects: the sizes of the volumes in it and of the disks that VMs have there.

use std::collections::BTreeMap;

use dunlin_model::Name;
use dunlin_model::local_pool::local_pool;
use dunlin_model::project::Used;
use dunlin_model::vm::{VmSpec, VmStatus};
use imbl::OrdMap;

use super::held_mib;
use crate::State;

/// What the disks of a VM use of each pool, with those that were taken out of it and are kept. Volumes count by themselves.
pub(super) fn taken(state: &State, spec: &VmSpec, status: &VmStatus) -> BTreeMap<Name, u64> {
    let of_spec = spec.disks.iter().map(|disk| (disk.pool.as_ref(), held_mib(state, status, disk)));
    let on_hosts = status.kept_disks.values().map(|kept| (None, kept.size_mib));
    let in_pools = status.kept_in_pools.values().map(|kept| (Some(&kept.pool), kept.size_mib));
    // By their requested sizes alone: the images that a next spec names may come and go, and the sums would not follow.
    let next = super::counted_next(state, spec)
        .into_iter()
        .flat_map(|next| &next.disks)
        .filter(|disk| disk.volume().is_none());
    let growth = next.map(|disk| {
        let has_mib =
            spec.disks.iter().find(|has| has.name == disk.name).map_or(0, |has| held_mib(state, status, has));
        (disk.pool.as_ref(), disk.asked_mib().unwrap_or(0).saturating_sub(has_mib))
    });
    let mut pools_mib = BTreeMap::new();
    for (pool, mib) in of_spec.chain(on_hosts).chain(in_pools).chain(growth).filter(|(_, mib)| *mib > 0) {
        let sum: &mut u64 = pools_mib.entry(pool.cloned().unwrap_or_else(local_pool)).or_default();
        *sum = sum.saturating_add(mib);
    }
    pools_mib
}

/// Adds what an object uses to the sums, or subtracts it.
pub(super) fn count(state: &mut State, taken: &Used, comes: bool) {
    for (pool, mib) in &taken.pools_mib {
        let before = state.promised_in(pool);
        let now = if comes { before.saturating_add(*mib) } else { before.saturating_sub(*mib) };
        if now == 0 {
            state.promised.remove(pool);
        } else {
            state.promised.insert(pool.clone(), now);
        }
    }
}

/// Sums up anew what each project uses.
pub(crate) fn recount(usage: &OrdMap<Name, Used>) -> OrdMap<Name, u64> {
    let mut promised: OrdMap<Name, u64> = OrdMap::new();
    for (pool, mib) in usage.values().flat_map(|used| &used.pools_mib) {
        let sum = promised.get(pool).copied().unwrap_or(0);
        promised.insert(pool.clone(), sum.saturating_add(*mib));
    }
    promised
}

impl State {
    /// What the disks of a VM with this spec would use of each pool, MiB.
    #[must_use]
    pub fn taken_of_pools(&self, spec: &VmSpec) -> BTreeMap<Name, u64> {
        taken(self, spec, &VmStatus::default())
    }

    /// The size of all volumes in a pool and of all disks that VMs have there, MiB.
    #[must_use]
    pub fn promised_in(&self, pool: &Name) -> u64 {
        self.promised.get(pool).copied().unwrap_or(0)
    }
}
