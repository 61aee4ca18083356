//! Revokes the lease of a silent host, and takes its VMs from it once it is proven that they have stopped there.

use std::collections::BTreeSet;

use dunlin_model::event::EventLevel;
use dunlin_model::ha::OutageCause;
use dunlin_model::host::Host;
use dunlin_model::numbers::plural;
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::{Power, RestartPolicy, Vm, VmPhase};
use dunlin_model::{ErrorCode, HostId, Kind, Level, Name, Timestamp, VmId};

use super::lease::refuse_other_epoch;
use super::outage;
use crate::draft::Draft;
use crate::protection::{Barrier, LeaderChange};
use crate::vm::{VmEvent, enter, unbind};
use crate::{Rejected, State, act, disk_move, host, pool};

/// Reason of a VM that was taken from its host, and is not restarted because of its restart policy.
const FENCED: &str = "HostFenced";

pub(super) fn revoke(
    draft: &mut Draft,
    id: HostId,
    (session, epoch): (u64, u64),
    pool: &Name,
    silent_ms: u64,
) -> Result<(), Rejected> {
    let mut host = host::in_session(draft, id, session)?;
    refuse_other_epoch(&host, epoch)?;
    let lease = &mut host.status.lease;
    if !lease.revoked_in.insert(pool.clone()) {
        return Ok(());
    }
    lease.silent_since.get_or_insert(Timestamp(draft.now().0.saturating_sub(silent_ms)));
    let message = format!("it has been silent for {} s, also in storage pool {pool}", silent_ms / 1_000);
    draft.event(EventLevel::Warning, "LeaseRevoked", &host, &message);
    take_down(draft, host, &message)
}

/// Stores the host as Down. That ends its session, so that it cannot return without a new epoch.
fn take_down(draft: &mut Draft, host: Host, message: &str) -> Result<(), Rejected> {
    let (id, session) = (host.metadata.uid, host.status.session);
    draft.put(host);
    host::close_session(draft, id, session, message)?;
    pool::settle(draft);
    draft.answer(Kind::Host, id.0);
    Ok(())
}

pub(super) fn expire(
    draft: &mut Draft,
    id: HostId,
    epoch: u64,
    pool: &Name,
    watchdog: bool,
    barred: &BTreeSet<VmId>,
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    refuse_other_epoch(&host, epoch)?;
    if !host.status.lease.revoked_in.contains(pool) {
        let message =
            format!("the lease of host {} is not revoked in storage pool {pool}", host.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    let proven = Barrier::after_expiry(&host.status.lease, watchdog);
    let is_proven = |vm: &&Vm| {
        vm.status.lease.as_ref().is_some_and(|lease| lease.pool == *pool)
            && draft.state.is_stopped(vm, proven, barred.contains(&vm.metadata.uid))
    };
    let vms: Vec<VmId> = draft.state.unfenced_vms(id).filter(is_proven).map(|vm| vm.metadata.uid).collect();
    if vms.is_empty() {
        return Ok(());
    }
    host.status.lease.fenced.extend(&vms);
    let message = format!("its lease in storage pool {pool} has run out for {}", plural(vms.len(), "VM"));
    draft.event(EventLevel::Warning, "HostFenced", &host, message);
    draft.put(host.clone());
    pool::barred(draft, id, barred);
    take_vms(draft, &host, &vms, OutageCause::LeaseExpired)?;
    if host.status.lease.confirmed_off && draft.state.unfenced_vms(id).next().is_none() {
        let host = draft.take::<Host>(id)?;
        powered_off(draft, host, OutageCause::ConfirmedOff)?;
    }
    Ok(())
}

/// Notes that a host is off, and takes from it all VMs that can start elsewhere. Returns their number.
pub(super) fn powered_off(draft: &mut Draft, mut host: Host, cause: OutageCause) -> Result<usize, Rejected> {
    let id = host.metadata.uid;
    if host.status.lease.powered_off.is_none() {
        (host.status.lease.powered_off, host.status.lease.has_heartbeat) = (Some(draft.now()), false);
        if host.status.standby.is_none() {
            draft.event(EventLevel::Warning, "HostFenced", &host, format!("it {}", cause.text()));
        }
    }
    // Whatever ran there since the backup of a restored cluster has ended.
    host.status.unheard &= draft.state.level() < Level::RECORDED_SETTINGS;
    take_down(draft, host.clone(), "its power is off")?;
    let vms: Vec<VmId> = draft.state.host_vms(id).map(|vm| vm.metadata.uid).collect();
    take_vms(draft, &host, &vms, cause)?;
    Ok(vms.len() - draft.state.host_vms(id).count())
}

fn take_vms(draft: &mut Draft, host: &Host, vms: &[VmId], cause: OutageCause) -> Result<(), Rejected> {
    let id = host.metadata.uid;
    // An outage counts from when this leader missed the host, which is after any election.
    let bounds = draft.state.restart_bounds(host, LeaderChange::Never);
    end_disk_moves(draft, id)?;
    for uid in vms {
        let vm =
            draft.state.vm(*uid).filter(|vm| vm.status.host == Some(id) && draft.state.tie(vm).is_none());
        let Some(mut vm) = vm.cloned() else { continue };
        let since = host.status.lease.silent_since.unwrap_or(draft.now());
        // Nothing was promised about the time that an admin takes.
        let bound = bounds.get(uid).filter(|_| cause != OutageCause::ConfirmedOff);
        outage::begin(
            draft,
            &mut vm,
            (host, cause),
            since,
            bound.map(crate::protection::RestartBound::total_ms),
        );
        if !draft.state.is_switching(&vm) {
            release(draft, &mut vm)?;
        }
        draft.put(vm);
    }
    draft.answer(Kind::Host, id.0);
    Ok(())
}

/// Fails the disk moves of fenced VMs in the same command. Later the host might be back, and disagree about which file is the disk.
fn end_disk_moves(draft: &mut Draft, host: HostId) -> Result<(), Rejected> {
    let moves =
        draft.state.active_tasks().filter(|task: &&Task| matches!(task.spec.act, Act::MoveDisk { .. }));
    let orders = moves.filter_map(|task| Some((task.metadata.uid, draft.state.order_of(task.metadata.uid)?)));
    let lost: Vec<_> =
        orders.filter(|(_, order)| order.host == host && draft.state.is_fenced(host, order.vm)).collect();
    for (task, order) in lost {
        act::progress(draft, task, TaskPhase::Failed, 0, "its host was fenced", None)?;
        disk_move::ended(draft, task, Some(order))?;
    }
    Ok(())
}

/// Unbinds a VM from its fenced host. It waits for another one, if it is to run and to be restarted.
fn release(draft: &mut Draft, vm: &mut Vm) -> Result<(), Rejected> {
    if vm.status.phase != VmPhase::Deleting {
        let event = match (vm.spec.power, vm.spec.restart) {
            (Power::Stopped, _) => VmEvent::Ended,
            (_, RestartPolicy::OnCrash) => VmEvent::Restart,
            (_, RestartPolicy::Never) => VmEvent::Fail,
        };
        enter(draft, vm, event)?;
        if event == VmEvent::Fail {
            FENCED.clone_into(&mut vm.status.reason);
            "its host was fenced, and its restart policy is never".clone_into(&mut vm.status.message);
        }
    }
    unbind(vm);
    outage::set_free(draft, vm);
    Ok(())
}

/// Settles a VM whose migration has ended, or gone back, after one of its hosts was fenced.
pub(super) fn after_hand_over(draft: &mut Draft, uid: VmId, source: Option<HostId>) -> Result<(), Rejected> {
    let Some(mut vm) = draft.state.vm(uid).cloned() else { return Ok(()) };
    let is_fenced = vm.status.place().is_some_and(|host| draft.state.is_fenced(host, uid));
    if is_fenced && draft.state.tie(&vm).is_none() {
        match vm.status.host {
            Some(_) => release(draft, &mut vm)?,
            None => outage::set_free(draft, &mut vm),
        }
    } else if vm.status.host.is_some() && vm.status.open_outage().is_some() {
        // The guest goes on where it was.
        vm.status.outage = None;
    } else if let Some(host) = source.and_then(|source| lost_with(draft.state, &vm, source)).cloned() {
        let lease = &host.status.lease;
        let cause = match lease.powered_off {
            None => OutageCause::LeaseExpired,
            Some(_) if lease.confirmed_off => OutageCause::ConfirmedOff,
            Some(_) => OutageCause::PoweredOff,
        };
        let since = lease.silent_since.unwrap_or(draft.now());
        outage::begin(draft, &mut vm, (&host, cause), since, None);
        outage::set_free(draft, &mut vm);
    }
    draft.put(vm);
    Ok(())
}

/// The source of a migration, if it failed before it had sent the whole guest. The VM is then restarted like those that were still bound to it.
fn lost_with<'a>(state: &'a State, vm: &Vm, source: HostId) -> Option<&'a Host> {
    let is_lost = state.level() >= Level::REPEATED_RESTARTS
        && vm.status.phase == VmPhase::Pending
        && state.is_fenced(source, vm.metadata.uid)
        && state.tie(vm).is_none();
    state.host(source).filter(|_| is_lost)
}
