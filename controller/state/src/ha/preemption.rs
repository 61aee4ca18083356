//! Shuts a host out of a SAN to which it has lost all paths, so that its protected VMs can restart elsewhere.
//!
//! Killing a guest is not enough, since its queued writes would reach the LUN once a path is back. The host stays up. It registers with the
//! LUN again in the epoch that comes with the evictions, once those guests have ended.

use std::collections::BTreeSet;

use dunlin_model::event::EventLevel;
use dunlin_model::host::Host;
use dunlin_model::numbers::plural;
use dunlin_model::{HostId, Name};

use super::lease::refuse_other_epoch;
use super::outage;
use crate::command::Eviction;
use crate::draft::Draft;
use crate::{Rejected, pool};

pub(super) fn begin(
    draft: &mut Draft,
    id: HostId,
    epoch: u64,
    pools: &BTreeSet<Name>,
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    refuse_other_epoch(&host, epoch)?;
    host.status.lease.preempted_in.extend(pools.iter().cloned());
    draft.put(host);
    Ok(())
}

pub(super) fn end(
    draft: &mut Draft,
    id: HostId,
    epoch: u64,
    barred: &BTreeSet<Name>,
    evictions: &[Eviction],
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    refuse_other_epoch(&host, epoch)?;
    let lease = &mut host.status.lease;
    lease.preempted_in.clear();
    // A host that is being fenced loses its VMs by that, and gets its new epoch when it is back.
    if lease.is_revoked() {
        draft.put(host);
        return Ok(());
    }
    lease.epoch += 1;
    draft.put(host.clone());
    let mut evicted = BTreeSet::new();
    for &Eviction { vm, incarnation, lost_ms } in evictions {
        let is_safe = draft.state.vm(vm).is_some_and(|vm| {
            vm.status.host == Some(id) && draft.state.preempting_pools(vm).all(|pool| barred.contains(pool))
        });
        // A VM that has changed meanwhile stays.
        if is_safe && outage::evict(draft, vm, incarnation, lost_ms).is_ok() {
            evicted.insert(vm);
        }
    }
    if !evicted.is_empty() {
        let message =
            format!("it has lost a SAN, which now refuses its writes for {}", plural(evicted.len(), "VM"));
        draft.event(EventLevel::Warning, "HostPreempted", &host, message);
    }
    pool::barred(draft, id, &evicted);
    Ok(())
}
