//! Hosts: joining, sessions, capabilities, cordons, removal.

mod join;
mod losses;
mod roles;

pub(crate) use join::join;

use dunlin_model::bmc::Bmc;
use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::event::EventLevel;
use dunlin_model::host::{Host, HostPhase, HostSpec, Stranger};
use dunlin_model::local_pool::is_local;
use dunlin_model::task::{Act, Task};
use dunlin_model::vm::{HOST_TROUBLE, Vm};
use dunlin_model::{ErrorCode, HostId, Incarnation, Invalid, Kind, Labels, Level, Revision, Secret, meta};

use crate::draft::{Draft, refuse_stale};
use crate::reason::show_host_down;
use crate::vm::lost;
use crate::{Rejected, State, certificates, migration};

/// Advice in refusals to remove a host. It names the condition, because a VM whose guest still ran there could run twice.
const FORCE: &str = "If the machine is off for good, use --force";

pub(crate) fn open_session(
    draft: &mut Draft,
    id: HostId,
    session: u64,
    agent_version: &str,
    capabilities: &HostCapabilities,
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    if session <= host.status.session {
        let message = format!(
            "host {}: the last session was {}, so session {session} is out of date",
            host.metadata.name, host.status.session
        );
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    // After a restore, a host may be new only to the backup, and have guests that the cluster does not know.
    let is_new = host.status.session == 0 && draft.state.restored_at() > Incarnation::default();
    host.status.unheard |= is_new && draft.state.level() >= Level::STRANGERS;
    host.status.session = session;
    agent_version.clone_into(&mut host.status.agent_version);
    take_over(draft, &mut host, capabilities);
    if host.status.phase != HostPhase::Up {
        host.status.phase = HostPhase::Up;
        host.status.since = draft.now();
        host.status.message = String::new();
        let message = format!("its agent {agent_version} holds session {session}");
        draft.event(EventLevel::Normal, "HostUp", &host, message);
    }
    draft.put(host);
    update_waiting_vms(draft, id);
    Ok(())
}

pub(crate) fn close_session(
    draft: &mut Draft,
    id: HostId,
    session: u64,
    message: &str,
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    if session != host.status.session || host.status.phase != HostPhase::Up {
        return Ok(());
    }
    host.status.phase = HostPhase::Down;
    host.status.since = draft.now();
    if host.status.standby.is_some() {
        "it is off to save power".clone_into(&mut host.status.message);
    } else if draft.state.level() >= Level::CONTROLLER_HEALTH && draft.state.is_maintained(&host) {
        "it is down for its maintenance".clone_into(&mut host.status.message);
        draft.event(EventLevel::Normal, "HostRestarting", &host, &host.status.message);
    } else {
        message.clone_into(&mut host.status.message);
        draft.event(EventLevel::Warning, "HostDown", &host, message);
    }
    draft.put(host);
    update_waiting_vms(draft, id);
    Ok(())
}

/// Stores what a host reports of itself. Adds an event when a problem of the host or of a storage pool there begins or ends.
fn take_over(draft: &mut Draft, host: &mut Host, capabilities: &HostCapabilities) {
    match (host.status.capabilities.trouble.as_str(), capabilities.trouble.as_str()) {
        (before, now) if before == now => {}
        (_, "") => {
            draft.event(EventLevel::Normal, "HostWell", host, "it no longer reports a problem");
        }
        (_, now) => draft.event(EventLevel::Warning, HOST_TROUBLE, host, now),
    }
    for (name, now) in &capabilities.pools {
        let before = host.status.capabilities.pools.get(name);
        if before.is_none() && is_local(name) {
            // Every host has the pool `local`, so its first appearance is no event.
            continue;
        }
        match (before.is_some_and(HostPool::is_ready), now.is_ready()) {
            (true, false) => {
                let message = format!("storage pool {name}: {}", now.problem);
                draft.event(EventLevel::Warning, "PoolLost", host, message);
            }
            (false, true) => {
                draft.event(EventLevel::Normal, "PoolReady", host, format!("storage pool {name}"));
            }
            _ => {}
        }
    }
    let before = std::mem::replace(&mut host.status.capabilities, capabilities.clone().into());
    crate::device_class::follow_inventory(draft, host, &before.devices);
}

/// Updates the VMs that have something on this host: whether they show that it is down depends on it. See [`Draft::put`].
fn update_waiting_vms(draft: &mut Draft, host: HostId) {
    let here: Vec<Vm> = draft.state.vms_touching(host).cloned().collect();
    for vm in here {
        let mut told = vm.clone();
        show_host_down(draft.state, &mut told);
        if told != vm {
            draft.put(told);
        }
    }
    draft.answer(Kind::Host, host.0);
}

/// The host, if `session` is its current session. Reports of an older one are out of date.
pub(crate) fn in_session(draft: &mut Draft, id: HostId, session: u64) -> Result<Host, Rejected> {
    let host = draft.take::<Host>(id)?;
    if session == host.status.session {
        return Ok(host);
    }
    let message = format!("host {}: session {session} is not the current one", host.metadata.name);
    Err(Rejected::new(ErrorCode::WrongState, message))
}

/// Stores the guests of a host that the cluster does not know since it was restored from a backup.
pub(crate) fn note_unknown_guests(
    draft: &mut Draft,
    id: HostId,
    session: u64,
    found: &[Stranger],
) -> Result<(), Rejected> {
    let mut host = in_session(draft, id, session)?;
    // Guests that were adopted meanwhile are known.
    let is_unknown = |one: &&Stranger| {
        draft.state.vm(one.vm).is_none_or(|vm| draft.state.incarnation_in_backup(vm).is_some())
    };
    let before =
        std::mem::replace(&mut host.status.strangers, found.iter().filter(is_unknown).cloned().collect());
    host.status.unheard = false;
    draft.put(host);
    if draft.state.level() >= Level::RECORDED_SETTINGS {
        update_outlived_vms(draft, before.iter().chain(found));
        update_waiting_vms(draft, id);
    }
    Ok(())
}

/// Stores the VMs of these guests anew, for their reasons, and those that hold their addresses and have to give them up.
fn update_outlived_vms<'a>(draft: &mut Draft, guests: impl Iterator<Item = &'a Stranger>) {
    let mut uids = std::collections::BTreeSet::new();
    for guest in guests {
        let claims = guest
            .addresses
            .iter()
            .map(|one| crate::claims::Claim::Address(one.network.clone(), one.ip.into()));
        uids.extend(claims.flat_map(|claim| draft.state.holders(&claim)).chain([guest.vm]));
    }
    let vms: Vec<Vm> = uids.into_iter().filter_map(|uid| draft.state.vm(uid)).cloned().collect();
    vms.into_iter().for_each(|vm| draft.put(vm));
}

pub(crate) fn set_capabilities(
    draft: &mut Draft,
    id: HostId,
    session: u64,
    capabilities: &HostCapabilities,
) -> Result<(), Rejected> {
    let mut host = in_session(draft, id, session)?;
    let before = host.status.capabilities.trouble.clone();
    take_over(draft, &mut host, capabilities);
    let is_news = before != host.status.capabilities.trouble;
    draft.put(host);
    if is_news {
        update_waiting_vms(draft, id);
    }
    Ok(())
}

pub(crate) fn update(
    draft: &mut Draft,
    id: HostId,
    read: Revision,
    labels: &Labels,
    mut spec: HostSpec,
) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    refuse_stale(host.clone(), read)?;
    meta::validate_labels(labels)?;
    spec.validate()?;
    keep_password(&mut spec, &host.spec)?;
    host.metadata.labels.clone_from(labels);
    if host.spec.bmc != spec.bmc {
        host.spec.bmc.clone_from(&spec.bmc);
        host.status.bmc = None;
        host.metadata.generation = host.metadata.generation.next();
        draft.event(EventLevel::Normal, "HostChanged", &host, "its BMC was changed");
    }
    let cordoned = spec.cordoned;
    let spec = HostSpec { cordoned: host.spec.cordoned, ..spec };
    if host.spec != spec {
        host.spec = spec;
        host.metadata.generation = host.metadata.generation.next();
        // Events are replicated, so below that feature level the text must be that of older releases.
        let message = match draft.state.level() >= Level::RESOURCES {
            true => "its rack, zone, taints or resources were changed",
            false => "its rack, zone or taints were changed",
        };
        draft.event(EventLevel::Normal, "HostChanged", &host, message);
    }
    draft.put(host);
    set_cordon(draft, id, cordoned)
}

/// Replaces the placeholder of a BMC's password by the stored one. Not if it would then be sent elsewhere, or less safely: whoever may
/// change a host must not learn it that way.
fn keep_password(spec: &mut HostSpec, stored: &HostSpec) -> Result<(), Invalid> {
    let Some(bmc) = spec.bmc.as_mut().filter(|bmc| bmc.password.expose() == Secret::REDACTED) else {
        return Ok(());
    };
    let way = |bmc: &Bmc| (bmc.address.clone(), bmc.ca.clone(), bmc.insecure, bmc.cipher_suite);
    let kept = stored.bmc.as_ref().filter(|stored| way(stored) == way(bmc));
    let problem =
        "is the placeholder of a hidden value, but none is stored for this address and these settings";
    bmc.password = kept
        .ok_or_else(|| Invalid::new("spec.bmc.password", problem, "the password itself"))?
        .password
        .clone();
    Ok(())
}

pub(crate) fn set_cordon(draft: &mut Draft, id: HostId, cordoned: bool) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    if host.spec.cordoned != cordoned {
        if !cordoned && draft.state.is_shutting_down(id) {
            let message = format!("host {} is being shut down; wait until it is off", host.metadata.name);
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
        host.spec.cordoned = cordoned;
        host.metadata.generation = host.metadata.generation.next();
        let (reason, message) = if cordoned {
            ("HostCordoned", "it takes no new VM")
        } else {
            ("HostUncordoned", "it takes new VMs again")
        };
        draft.event(EventLevel::Normal, reason, &host, message);
        draft.put(host);
    }
    Ok(())
}

/// Marks a host as Down after its certificates were revoked.
pub(crate) fn revoked(draft: &mut Draft, id: HostId) -> Result<(), Rejected> {
    let mut host = draft.take::<Host>(id)?;
    host.status.phase = HostPhase::Down;
    host.status.since = draft.now();
    host.status.message = "it was revoked; it comes back only with a new token".to_owned();
    let message = "its certificates are refused from now on";
    draft.event(EventLevel::Warning, "HostRevoked", &host, message);
    draft.put(host);
    update_waiting_vms(draft, id);
    Ok(())
}

/// Has the host anything that exists nowhere else?
pub(crate) fn has_own_data(state: &State, host: &Host) -> bool {
    !losses::of(state, host).is_empty()
}

/// Refuses to remove a host that is moving a disk. The owner of that disk may have nothing else there, and would wait for ever.
fn refuse_moving(state: &State, host: &Host) -> Result<(), Rejected> {
    let is_here = |task: &&Task| {
        let order = state.order_of(task.metadata.uid);
        matches!(task.spec.act, Act::MoveDisk { .. })
            && order.is_some_and(|order| order.host == host.metadata.uid)
    };
    let Some(task) = state.active_tasks().find(is_here) else { return Ok(()) };
    let (name, what, task) = (&host.metadata.name, &task.spec.name, &task.metadata.name);
    let message =
        format!("host {name} is moving a disk of {what} (task {task}); wait for that task. {FORCE}");
    Err(needs_force(host, message))
}

fn needs_force(host: &Host, message: String) -> Rejected {
    let mut refusal = Rejected::new(ErrorCode::InUse, message).about(Kind::Host, host.metadata.name.as_str());
    refusal.details.hint = Some(FORCE.to_owned());
    refusal
}

/// A forced removal is the admin's word that no guest of this host runs any more: its VMs become Failed, and a guest
/// that was handed over to it is handed back to the source that still holds it.
pub(crate) fn remove(draft: &mut Draft, id: HostId, force: bool) -> Result<(), Rejected> {
    let host = draft.take::<Host>(id)?;
    let name = host.metadata.name.clone();
    let here: Vec<Vm> = draft.state.vms_touching(id).cloned().collect();
    let moves = draft.state.host_migrations(id).count();
    let lost = losses::of(draft.state, &host);
    let counts = draft.state.level() >= Level::HOST_LOSSES && !lost.is_empty();
    if !force && (!here.is_empty() || moves > 0 || counts) {
        let mut message = format!(
            "host {name} still has {} VMs (running or with disks) and {moves} migrations; drain it first. {FORCE}",
            here.len()
        );
        if !lost.is_empty() {
            message.push_str(&format!(". This would be lost with it: {}", losses::summary(&lost)));
        }
        return Err(needs_force(&host, message));
    }
    crate::holders::warn_of_deletion(draft, host.clone());
    if !force {
        refuse_moving(draft.state, &host)?;
    }
    migration::host_removed(draft, id)?;
    take_from_vms(draft, here, &host);
    certificates::refuse_host(draft, id);
    let message = match force {
        true if counts => format!("removed by force, and with it {}", losses::summary(&lost)),
        true => "removed by force".to_owned(),
        false => "removed".to_owned(),
    };
    draft.event(EventLevel::Normal, "HostRemoved", &host, message);
    draft.remove(Kind::Host, id.0);
    lost::host_removed(draft, id, &name);
    update_waiting_vms(draft, id);
    // The answer is the host, not the last VM that was changed.
    draft.answer(Kind::Host, id.0);
    Ok(())
}

/// Takes from these VMs what they had on a removed host: their guests, and disks that were taken out of their spec.
fn take_from_vms(draft: &mut Draft, vms: Vec<Vm>, host: &Host) {
    let (id, name) = (host.metadata.uid, host.metadata.name.as_str());
    for vm in vms {
        // The end of its migration may have changed the VM.
        let Some(mut vm) = draft.state.vm(vm.metadata.uid).cloned() else { continue };
        let kept = vm.status.kept_disks.len();
        vm.status.kept_disks.retain(|_, disk| disk.host != id);
        if vm.status.host == Some(id) {
            lost::lose(draft, &mut vm, name);
        } else if vm.status.kept_disks.len() == kept {
            continue;
        }
        draft.put(vm);
    }
}
