//! After a restore: guests that were started or changed after the backup was taken, so that the state does not know them as they are.
//!
//! Only its host can say what happened to such a VM, and may have the only copy of its disks. So nothing is done to it, and
//! it is started nowhere else, until somebody adopts it (`vm adopt`).

use std::collections::BTreeSet;

use dunlin_model::host::Host;
use dunlin_model::observed::{ObservedVm, Process, UnmanagedVm};
use dunlin_model::vm::{Disk, Nic, OUTLIVED, Vm, VmPhase, VmSpec};
use dunlin_model::volume::Volume;
use dunlin_model::{HostId, Kind, Level, Name, VmId, VolumeId};
use dunlin_state::{State, outlived_message};

use super::observed::{Observed, has_process};

/// Was this guest started or changed after the backup from which the cluster was restored? Not if the host only remembers its incarnation.
pub fn is_newer_than_backup(state: &State, seen: &ObservedVm) -> bool {
    if seen.incarnation >= state.restored_at() || only_received(seen) {
        return false;
    }
    let has_something = has_process(seen) || seen.has_volumes || seen.saved.is_some();
    let Some(vm) = state.vm(seen.vm) else { return has_something };
    let Some(in_backup) = state.incarnation_in_backup(vm) else { return false };
    let was_started = seen.incarnation > in_backup && has_something;
    let was_changed = seen.incarnation >= in_backup
        && seen.settings.is_some_and(|recorded| state.differs_from_backup(seen.vm, recorded));
    (was_started || was_changed) && vm.status.phase != VmPhase::Deleting
}

/// Is this the incoming copy of a migration that a restored cluster does not know? Nobody will ever tell it to run.
pub(super) fn is_abandoned_copy(state: &State, seen: &ObservedVm) -> bool {
    seen.incarnation < state.restored_at() && only_received(seen)
}

/// Is this only the incoming copy of a migration that never ran? Then its source has everything.
fn only_received(seen: &ObservedVm) -> bool {
    match &seen.process {
        Process::Incoming => true,
        Process::None | Process::Ended { ever_ran: false, .. } => seen.receive.is_some(),
        _ => false,
    }
}

/// The unmanaged guests of a host, without any that was adopted a moment ago.
pub fn unmanaged<'a>(
    state: &'a State,
    observed: &'a Observed,
    host: HostId,
) -> impl Iterator<Item = &'a UnmanagedVm> {
    observed.sight(state, host).view().into_iter().flat_map(move |view| {
        view.unmanaged.iter().filter(move |guest| {
            let elsewhere = |vm: &Vm| vm.status.host.is_some_and(|on| on != host);
            state.vm(guest.vm).is_none_or(elsewhere)
                || view.vm(guest.vm).is_some_and(|seen| is_newer_than_backup(state, seen))
        })
    })
}

/// The VMs of a host that were started or changed after the backup.
pub(super) fn newer_than_backup<'a>(
    state: &'a State,
    observed: &'a Observed,
    host: HostId,
) -> impl Iterator<Item = &'a ObservedVm> {
    let view = observed.sight(state, host).view();
    let seen = view.into_iter().flat_map(|view| view.vms.values());
    seen.map(|seen| &**seen).filter(move |seen| is_newer_than_backup(state, seen))
}

/// Names of the guests that a host has and the state does not know, or knows only as a restored backup had them. They would
/// be lost with the host.
pub fn unknown_guests(state: &State, observed: &Observed, host: HostId) -> BTreeSet<String> {
    let later = newer_than_backup(state, observed, host).map(|seen| seen.name.to_string());
    unmanaged(state, observed, host).map(|guest| guest.name.clone()).chain(later).collect()
}

/// Does the host with a newer state of the VM describe it as of the same project?
#[must_use]
pub fn is_of_its_project(state: &State, observed: &Observed, vm: &Vm) -> bool {
    let host = state.outlived_on(vm).map(|host| host.metadata.uid);
    let mut guests = host.into_iter().flat_map(|host| unmanaged(state, observed, host));
    let spec = guests.find(|guest| guest.vm == vm.metadata.uid).and_then(|guest| guest.spec.as_ref());
    spec.is_some_and(|spec| spec.project == vm.spec.project)
}

/// Who may have a volume that has no VM, as text for a message. None if nobody does, or if it has a VM: the state checks that.
#[must_use]
pub fn unknown_user(state: &State, observed: &Observed, volume: &Volume) -> Option<String> {
    if !volume.status.vms.is_empty() {
        return None;
    }
    state
        .unknown_user(volume)
        .or_else(|| state.hosts().find_map(|host| user_on(state, observed, host, volume)))
}

/// The guest on this host that has the volume, whoever has started it.
fn user_on(state: &State, observed: &Observed, host: &Host, volume: &Volume) -> Option<String> {
    let has_it = |spec: &VmSpec| volumes_of(spec).contains(&volume.metadata.uid);
    let mut guests = unmanaged(state, observed, host.metadata.uid);
    let found = guests.find(|guest| guest.spec.as_ref().is_some_and(has_it))?;
    let (guest, host) = (&found.name, &host.metadata.name);
    Some(format!(
        "guest {guest} on host {host} has it, which the cluster does not manage. To take the guest over: dunlin vm adopt {guest}"
    ))
}

/// The volumes of a guest as its host describes it. Hosts name volumes, and the folders of their files, by uid.
pub(super) fn volumes_of(spec: &VmSpec) -> BTreeSet<VolumeId> {
    let named = spec.disks.iter().filter_map(Disk::volume).map(Name::as_str);
    let in_paths = spec.paths().flat_map(|path| path.split(['/', '.']));
    named.chain(in_paths).filter_map(|text| text.parse().ok()).collect()
}

/// Why a VM must not start, because of guests that a restored backup does not know, files of a deleted VM, or a device class.
/// None if nothing prevents it.
pub(super) fn objection(state: &State, observed: &Observed, vm: &Vm) -> Option<(String, String)> {
    let of_volume = || Some(("VolumeInUse".to_owned(), state.volume_objection(vm)?));
    let of_files = || Some(("RemovingDisks".to_owned(), state.awaited_removal(vm.metadata.uid, &vm.spec)?));
    let of_class =
        || Some(("DeviceClassRefused".to_owned(), state.check_device_classes(&vm.spec).err()?.message));
    may_run(state, observed, vm).or_else(of_volume).or_else(of_files).or_else(of_class)
}

/// Where a VM may run that the state knows only from the backup.
fn may_run(state: &State, observed: &Observed, vm: &Vm) -> Option<(String, String)> {
    state.incarnation_in_backup(vm)?;
    let is_there = |host: &HostId| {
        observed.sight(state, *host).vm(vm.metadata.uid).is_some_and(|seen| is_newer_than_backup(state, seen))
    };
    let reporter = observed.reporters(vm.metadata.uid).find(is_there).and_then(|host| state.host(host));
    if let Some(host) = reporter.or_else(|| state.outlived_on(vm)) {
        return Some((OUTLIVED.to_owned(), outlived_message(vm, host)));
    }
    Some((
        "Unheard".to_owned(),
        unheard_host(state, observed, vm.metadata.uid).filter(|_| state.is_unconfirmed(vm))?,
    ))
}

/// Names a host that may run the VM, and is neither connected nor known to be off: it has not reported its guests, or this one was among them.
fn unheard_host(state: &State, observed: &Observed, vm: VmId) -> Option<String> {
    let is_away = |host: &&Host| {
        observed.sight(state, host.metadata.uid).view().is_none() && host.status.lease.powered_off.is_none()
    };
    state.hosts().filter(is_away).find_map(|Host { metadata, status, .. }| {
        // Only from that level on does the state keep what hosts have reported.
        let why = if state.level() < Level::STRANGERS || status.session == 0 || status.unheard {
            "has not connected since a backup was restored"
        } else {
            status.strangers.iter().any(|guest| guest.vm == vm).then_some("has reported it too, and is not connected")?
        };
        let host = &metadata.name;
        Some(format!(
            "it may run on host {host}, which {why}. If that host is off: dunlin host confirm-off {host}. If it is gone for good: dunlin host remove {host} --force"
        ))
    })
}

/// The host with the newest state of a VM that is newer than the backup. A host that the VM has left may still have an older one.
#[must_use]
pub fn newest_host(state: &State, observed: &Observed, vm: VmId) -> Option<HostId> {
    let reports = observed.reporters(vm).filter_map(|host| Some((host, observed.sight(state, host).vm(vm)?)));
    let newer = reports.filter(|(_, seen)| is_newer_than_backup(state, seen));
    newer.max_by_key(|(_, seen)| (is_active(seen), seen.incarnation)).map(|(host, _)| host)
}

/// A guest that is active on one host is on no other.
const fn is_active(seen: &ObservedVm) -> bool {
    matches!(seen.process, Process::Running | Process::Paused)
}

/// Why a guest that is newer than the backup must not be adopted on this host yet. `project`: the one that an admin has chosen for it.
#[must_use]
pub fn adoption_objection(
    state: &State,
    observed: &Observed,
    host: HostId,
    seen: &ObservedVm,
    project: Option<&Name>,
) -> Option<String> {
    let runs_it = |other| observed.sight(state, other).vm(seen.vm).is_some_and(is_active);
    let lacking = || {
        let spec = unmanaged(state, observed, host).find(|guest| guest.vm == seen.vm)?.spec.as_ref()?;
        lacks(state, seen, spec, project)
            .into_iter()
            .next()
            .filter(|_| state.level() >= Level::RECORDED_SETTINGS)
    };
    match newest_host(state, observed, seen.vm)
        .filter(|newest| *newest != host)
        .and_then(|newest| state.host(newest))
    {
        Some(newest) => Some(format!("host {} has a newer state of it", newest.metadata.name)),
        None if is_active(seen) => lacking(),
        None if observed.reporters(seen.vm).any(runs_it) => Some("it runs on another host".to_owned()),
        None => unheard_host(state, observed, seen.vm).or_else(lacking),
    }
}

/// What a guest needs that the backup does not have, each with a remedy. The spec is that of its host, which names volumes by uid: their
/// names may mean others now.
pub(super) fn lacks(state: &State, seen: &ObservedVm, spec: &VmSpec, chosen: Option<&Name>) -> Vec<String> {
    let project = chosen.unwrap_or(&spec.project);
    let identity = seen.settings.and_then(|recorded| recorded.project).filter(|_| *project == spec.project);
    if state.has_lost_name(project, identity) {
        return vec![format!(
            "its project {project} is missing, and the backup has an earlier one of that name: delete that and create it again, or adopt the guest into another project"
        )];
    }
    if state.object_named(Kind::Project, project).is_none() {
        return vec![format!("its project {project} is missing: create it again")];
    }
    let missing = |what: &str, name: &Name| {
        format!("its {what} {name} is missing in project {project}: create it again")
    };
    let volume = |disk: &Disk| match state.volume(disk.volume()?.as_str().parse().ok()?) {
        None => Some(format!(
            "the volume of its disk {} is missing: run `dunlin pool recover` on its pool",
            disk.name
        )),
        Some(volume) if volume.spec.project != *project => {
            // A volume cannot leave its VM's project alone.
            let is_attached =
                state.vm(seen.vm).is_some_and(|vm| volume.status.vms.contains(&vm.metadata.name));
            let noun = if is_attached { "vm" } else { "volume" };
            Some(format!(
                "its volume {} belongs to project {}: give it to {project} with `dunlin {noun} transfer`",
                volume.metadata.name, volume.spec.project
            ))
        }
        Some(_) => None,
    };
    let groups = spec.nics.iter().flat_map(|nic| &nic.groups);
    let groups = groups.filter(|group| state.refuse_missing_group("", project, group).is_err());
    // Only a NIC with an assigned address is surely on a managed network.
    let networks = spec.nics.iter().filter(|nic| nic.last_ip.is_some()).filter_map(Nic::network_name);
    let networks =
        networks.filter(|name| !state.network_named(name).is_some_and(|one| one.spec.is_open_to(project)));
    let volumes = spec.disks.iter().filter_map(volume);
    volumes
        .chain(groups.map(|name| missing("security group", name)))
        .chain(networks.map(|name| missing("network", name)))
        .collect()
}
