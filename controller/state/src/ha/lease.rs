//! The epochs of hosts, and which guests run under a lease.

use dunlin_model::event::EventLevel;
use dunlin_model::ha::lease::{GuardedGuest, HostLease, LeaseDaemon};
use dunlin_model::host::Host;
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Generation, HostId, Level, VmId};

use crate::draft::Draft;
use crate::vm::refuse_moved;
use crate::{Rejected, State, host};

/// Refuses a proposal that was made for another epoch.
pub(super) fn refuse_other_epoch(host: &Host, epoch: u64) -> Result<(), Rejected> {
    if host.status.lease.epoch == epoch {
        return Ok(());
    }
    let message = format!("host {}: epoch {epoch} is not the current one", host.metadata.name);
    Err(Rejected::new(ErrorCode::WrongState, message))
}

pub(super) fn confirm(
    draft: &mut Draft,
    id: HostId,
    session: u64,
    epoch: u64,
    daemon: Option<LeaseDaemon>,
) -> Result<(), Rejected> {
    let mut host = host::in_session(draft, id, session)?;
    if daemon.is_some() {
        refuse_other_epoch(&host, epoch)?;
        if host.status.lease.is_revoked() {
            return Ok(());
        }
        (host.status.lease.confirmed_epoch, host.status.lease.longest_s) = (epoch, None);
    }
    host.status.lease.daemon = daemon;
    let unguarded: Vec<Vm> = draft.state.leased_vms(id).filter(|_| daemon.is_none()).cloned().collect();
    if !unguarded.is_empty() {
        draft.event(
            EventLevel::Warning,
            "LeaseDaemonLost",
            &host,
            "its VMs keep running, but are not protected",
        );
    }
    draft.put(host);
    for mut vm in unguarded {
        vm.status.lease = None;
        draft.put(vm);
    }
    Ok(())
}

pub(super) fn set_heartbeat(
    draft: &mut Draft,
    id: HostId,
    session: u64,
    goes_on: bool,
) -> Result<(), Rejected> {
    let mut host = host::in_session(draft, id, session)?;
    host.status.lease.has_heartbeat = goes_on;
    draft.put(host);
    Ok(())
}

pub(super) fn confirm_guest(
    draft: &mut Draft,
    id: HostId,
    epoch: u64,
    generation: Generation,
    guest: &GuardedGuest,
) -> Result<(), Rejected> {
    refuse_other_epoch(&draft.take::<Host>(id)?, epoch)?;
    let mut vm = draft.take::<Vm>(guest.vm)?;
    refuse_moved(&vm, generation, guest.incarnation)?;
    // Both hosts of a migration have to guard the guest, and only one has said so.
    if vm.status.host != Some(id) || vm.status.migration.is_some() || !can_guard(draft.state, &vm) {
        let message = format!("VM {} cannot be protected on that host now", vm.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    vm.status.lease = Some(guest.lease.clone());
    draft.put(vm);
    Ok(())
}

/// Has the host of the VM a lease daemon, and a lease that it may renew?
fn can_guard(state: &State, vm: &Vm) -> bool {
    let lease = vm.status.host.and_then(|host| state.host(host)).map(|host| &host.status.lease);
    lease.is_some_and(|lease| lease.daemon.is_some() && !lease.is_revoked())
}

/// Protects a VM from its start on. Its host then does not let the vCPUs run before the guest is guarded.
pub(super) fn require(draft: &mut Draft, uid: VmId) {
    let vm = draft.state.vm(uid).filter(|vm| vm.spec.ha.is_some() && can_guard(draft.state, vm));
    let Some(mut vm) = vm.cloned() else { return };
    vm.status.lease = draft.state.wanted_lease(&vm);
    draft.put(vm);
}

/// After a hand-over a VM stays protected, if its new host can guard it.
pub(super) fn carry_over(draft: &mut Draft, uid: VmId) {
    let vm = draft.state.vm(uid).filter(|vm| vm.status.lease.is_some() && !can_guard(draft.state, vm));
    let Some(mut vm) = vm.cloned() else { return };
    vm.status.lease = None;
    draft.put(vm);
}

/// Gives a host that has opened a session a new epoch, if its old one cannot be renewed. The same desired set that has the new epoch tells
/// the host which of its guests were taken from it.
pub(super) fn host_is_back(draft: &mut Draft, id: HostId) {
    let Some(mut host) = draft.state.host(id).cloned() else { return };
    host.status.lease.has_heartbeat = false;
    let (before, floor) = (&host.status.lease, draft.state.restored_at().0);
    if before.epoch < floor && draft.state.level() >= Level::HIGH_AVAILABILITY {
        // Storage pools may have revocations from the history that was lost with the restore.
        host.status.lease = HostLease { epoch: floor, confirmed_epoch: floor, ..HostLease::default() };
    } else if before.is_revoked() {
        let HostLease { epoch, confirmed_epoch, longest_s, daemon, power_cycles, .. } = before.clone();
        host.status.lease = HostLease {
            epoch: epoch + 1,
            confirmed_epoch,
            longest_s,
            daemon,
            power_cycles,
            ..HostLease::default()
        };
        let message = "it has a new lease, and ends the guests that were taken from it";
        draft.event(EventLevel::Normal, "HostRejoined", &host, message);
    }
    draft.put(host);
}

/// Starts a new epoch everywhere after the length of leases was changed. Until a host confirms it, the leader waits for the longer lease.
pub(crate) fn change_length(draft: &mut Draft, before_s: u32) {
    if draft.state.ha_settings().lease_s == before_s {
        return;
    }
    let hosts: Vec<Host> = draft.state.hosts().cloned().collect();
    for mut host in hosts {
        let lease = &mut host.status.lease;
        lease.longest_s = lease.longest_s.max(Some(before_s));
        // A host that is being fenced gets its new epoch when it is back.
        lease.epoch += u64::from(!lease.is_revoked());
        draft.put(host);
    }
}
