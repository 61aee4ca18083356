//! Evicts the protected VMs of a host that has lost a storage pool which other hosts have.

use std::collections::BTreeMap;

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Name};
use dunlin_state::protection::Barrier;
use dunlin_state::{HaChange, State};

/// For how long a pool has to be lost on one host alone, ms. If it is down everywhere, the others have reported that long before.
const LOST_MS: u64 = 40_000;

/// Since when each host has been without a pool that others have.
#[derive(Debug, Default)]
pub(super) struct LostPools(BTreeMap<(HostId, Name), u64>);

impl LostPools {
    /// The evictions that are due.
    pub(super) fn step(&mut self, state: &State, now_ms: u64) -> Vec<HaChange> {
        let mut before = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        for host in
            state.hosts().filter(|host| host.status.phase == HostPhase::Up && host.status.reserved.vms > 0)
        {
            let lost = host.status.capabilities.pools.iter().filter(|(_, seen)| !seen.problem.is_empty());
            for (pool, _) in
                lost.filter(|(pool, _)| state.hosts().any(|other| can_take_over(state, other, pool)))
            {
                let key = (host.metadata.uid, pool.clone());
                let since_ms = before.remove(&key).unwrap_or(now_ms);
                self.0.insert(key, since_ms);
                let lost_ms = now_ms - since_ms;
                let vms = state
                    .host_vms(host.metadata.uid)
                    .filter(|vm| lost_ms >= LOST_MS && is_evictable(state, vm, pool));
                changes.extend(vms.map(|vm| HaChange::Evict {
                    vm: vm.metadata.uid,
                    incarnation: vm.status.incarnation,
                    lost_ms,
                }));
            }
        }
        changes
    }
}

fn can_take_over(state: &State, host: &Host, pool: &Name) -> bool {
    !host.spec.cordoned
        && state.has_pool(host, pool)
        && state.pool_named(pool).is_some_and(|pool| !pool.spec.maintenance)
}

/// Killing a guest does not stop the writes that its host has queued. Only locks keep those out.
fn is_evictable(state: &State, vm: &Vm, pool: &Name) -> bool {
    let is_idle = vm.status.migration.is_none() && vm.status.task.is_none() && !vm.status.is_evicted();
    is_idle
        && vm.spec.pools().contains(pool)
        && state.gap(vm).is_none()
        && state.barrier(vm) == Barrier::Locks
}
