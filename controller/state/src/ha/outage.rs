//! The outage of a VM: from the moment when it is taken from a failed host until it runs on another one.

use dunlin_model::event::EventLevel;
use dunlin_model::ha::{Outage, OutageCause};
use dunlin_model::host::Host;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{ErrorCode, Incarnation, Timestamp, VmId};

use crate::Rejected;
use crate::draft::Draft;
use crate::protection::{LeaderChange, RestartBound};

/// Notes why a VM leaves its host. If it was still recovering from another outage, that one goes on, with both promises added up.
pub(super) fn begin(
    draft: &mut Draft,
    vm: &mut Vm,
    (host, cause): (&Host, OutageCause),
    since: Timestamp,
    promised_ms: Option<u64>,
) {
    let (since, promised_ms) = match vm.status.open_outage() {
        Some(first) => {
            (first.since, first.promised_ms.zip(promised_ms).map(|(first, second)| first + second))
        }
        None => (since, promised_ms),
    };
    let (host, incarnation) = (host.metadata.name.clone(), vm.status.incarnation);
    draft.event(EventLevel::Warning, "VmFenced", &*vm, format!("host {host} {}", cause.text()));
    let (ended, failed_starts, failed_on) = Default::default();
    vm.status.outage =
        Some(Outage { cause, host, incarnation, since, promised_ms, ended, failed_starts, failed_on }.into());
}

/// Lets a VM that has no host any more start on any. It gets the last copy of its UEFI variables, and may use the room of spare hosts.
pub(super) fn set_free(draft: &mut Draft, vm: &mut Vm) {
    drop_memory(draft, vm);
    vm.status.volumes_on = None;
    vm.status.restarts = vm.status.restarts.max(1);
}

/// Makes snapshots of the disks alone of those whose memory is on the failed host.
fn drop_memory(draft: &mut Draft, vm: &Vm) {
    let is_on_host = |snapshot: &&Snapshot| {
        snapshot.status.host.is_some() && snapshot.status.phase != SnapshotPhase::Creating
    };
    for mut snapshot in
        draft.state.snapshots_of(vm.metadata.uid).filter(is_on_host).cloned().collect::<Vec<_>>()
    {
        let host = snapshot.status.host_name.take();
        (snapshot.status.host, snapshot.spec.memory, snapshot.status.size.memory_bytes) = (None, false, 0);
        snapshot.metadata.generation = snapshot.metadata.generation.next();
        if let Some(host) = host.filter(|_| snapshot.status.phase == SnapshotPhase::Ready) {
            let message = format!("its memory was on host {host}; a revert now brings back the disks alone");
            draft.event(EventLevel::Warning, "SnapshotMemoryLost", &snapshot, message);
        }
        draft.put(snapshot);
    }
}

pub(super) fn evict(
    draft: &mut Draft,
    uid: VmId,
    incarnation: Incarnation,
    lost_ms: u64,
) -> Result<(), Rejected> {
    let mut vm = draft.take::<Vm>(uid)?;
    let host = vm.status.host.and_then(|host| draft.state.host(host)).cloned();
    let is_same =
        vm.status.incarnation == incarnation && vm.status.migration.is_none() && !vm.status.is_evicted();
    let Some(host) = host.filter(|_| is_same && draft.state.tie(&vm).is_none()) else {
        let message = format!("VM {} cannot be taken from its host now", vm.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    };
    let since = Timestamp(draft.now().0.saturating_sub(lost_ms));
    let bounds = draft.state.restart_bounds(&host, LeaderChange::Never);
    let promised_ms = bounds.get(&uid).and_then(RestartBound::storage_loss_ms);
    begin(draft, &mut vm, (&host, OutageCause::StorageLost), since, promised_ms);
    draft.put(vm);
    Ok(())
}

/// Follows a report about a VM in an outage: its evicted guest has ended, or it runs again.
pub(super) fn follow(draft: &mut Draft, uid: VmId) {
    let Some((vm, outage)) = draft.state.vm(uid).and_then(|vm| Some((vm, vm.status.open_outage()?))) else {
        return;
    };
    let (mut vm, mut outage) = (vm.clone(), outage.clone());
    if vm.status.host.is_none() && draft.state.tie(&vm).is_none() {
        set_free(draft, &mut vm);
    }
    if matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused)
        && vm.status.incarnation > outage.incarnation
    {
        let took_ms = draft.now().millis_since(outage.since);
        let is_late = outage.promised_ms.is_some_and(|promised_ms| took_ms > promised_ms);
        let promise = outage
            .promised_ms
            .map_or_else(String::new, |ms| format!("; {} s were promised", ms.div_ceil(1_000)));
        let message = format!(
            "it runs again {}.{} s after the failure of host {}{promise}",
            took_ms / 1_000,
            took_ms % 1_000 / 100,
            outage.host
        );
        draft.event(
            if is_late { EventLevel::Warning } else { EventLevel::Normal },
            "VmRecovered",
            &vm,
            message,
        );
        outage.ended = Some(draft.now());
        vm.status.outage = Some(outage.into());
    }
    draft.put(vm);
}
