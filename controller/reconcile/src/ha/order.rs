//! The order in which highly available VMs get a host: by priority, after the VMs that they name, and only so many at a time.

use std::cmp::Reverse;

use dunlin_model::Timestamp;
use dunlin_model::host::HostPhase;
use dunlin_model::observed::Process;
use dunlin_model::vm::{Power, Vm, VmPhase};
use dunlin_state::protection::STARTS_PER_HOST;
use dunlin_state::vm::STARTS_AFTER;
use dunlin_state::{Lookup, State};

use crate::Observed;

/// A VM waits so long for those that it starts after, ms. By then they are overdue even on NFS, and it may be of use without them.
const PREDECESSORS_MAX_MS: u64 = 180_000;
/// A restart holds up others for so long at most, ms. One that takes longer waits for locks or an image, and does not load its host.
const PACED_MS: u64 = 6_000;
/// Pause after the first start that has failed, ms. Each further one doubles it.
const RETRY_MIN_MS: u64 = 1_000;
/// The longest such pause, ms.
const RETRY_MAX_MS: u64 = 120_000;

/// The key by which waiting VMs are sorted: the highest priority first, and VMs without high availability last.
pub(crate) fn rank(vm: &Vm) -> Reverse<Option<u32>> {
    Reverse(vm.spec.ha.as_ref().map(|ha| ha.priority))
}

/// Reason and message if the VM has to wait for another one to run.
pub(crate) fn predecessor(
    state: &State,
    observed: &Observed,
    vm: &Vm,
    now: Timestamp,
) -> Option<(String, String)> {
    if now.millis_since(vm.status.since) >= PREDECESSORS_MAX_MS {
        return None;
    }
    let is_awaited = |other: &&Vm| match other.status.phase {
        _ if other.spec.power == Power::Stopped => false,
        VmPhase::Pending | VmPhase::Starting => true,
        // After a power cut the state says Running until the host of the VM is back.
        VmPhase::Running | VmPhase::Paused => {
            let seen = other.status.host.and_then(|host| observed.sight(state, host).vm(other.metadata.uid));
            other.status.is_evicted()
                || seen.is_none_or(|seen| matches!(seen.process, Process::None | Process::Ended { .. }))
        }
        _ => false,
    };
    let name = &state.predecessors(vm).find(is_awaited)?.metadata.name;
    Some((STARTS_AFTER.to_owned(), format!("it starts after VM {name}, which does not run yet")))
}

/// Has the VM been refused a start, rather than waiting for its turn?
pub(crate) fn is_stranded(vm: &Vm) -> bool {
    vm.status.phase == VmPhase::Pending && !["", STARTS_AFTER].contains(&vm.status.reason.as_str())
}

/// Does the VM pause after a restart that has failed?
pub(crate) fn is_backing_off(vm: &Vm, now: Timestamp) -> bool {
    vm.status.open_outage().and_then(|outage| outage.failed_starts).is_some_and(|failed| {
        let pause_ms = RETRY_MIN_MS.saturating_mul(2_u64.saturating_pow(failed.saturating_sub(1)));
        now.millis_since(vm.status.since) < pause_ms.min(RETRY_MAX_MS)
    })
}

/// Is this a start after a failure, of which many may come at once?
pub(crate) fn is_restart(vm: &Vm) -> bool {
    vm.status.open_outage().is_some() || vm.spec.ha.is_some() && vm.status.restarts > 0
}

/// How many more restarts may begin now. If all began at once, those with a high priority would queue behind others on their hosts.
pub(crate) fn restart_slots(state: &State, now: Timestamp) -> usize {
    let hosts =
        state.hosts().filter(|host| host.status.phase == HostPhase::Up && !host.spec.cordoned).count();
    let is_under_way = |vm: &&Vm| now.millis_since(vm.status.since) < PACED_MS && is_restart(vm);
    let starting = state.lookup(Lookup::Phase(VmPhase::Starting as usize));
    (hosts.max(1) * STARTS_PER_HOST).saturating_sub(starting.filter(is_under_way).count())
}
