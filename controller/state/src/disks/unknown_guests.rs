//! Guests that may have a volume without the cluster knowing, because they got it after the backup from which the cluster was restored.
//!
//! Every host reports the guests that the state does not know (`HostStatus::strangers`). Until it has, anything may run
//! there. What a host that is down has reported remains true.

use dunlin_model::host::{Host, HostPhase, Stranger};
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, Incarnation, Name};

use super::volume::why;
use crate::{Rejected, State};

impl State {
    /// Who may have a volume without the cluster knowing, and what to do about it. None: nobody.
    #[must_use]
    pub fn unknown_user(&self, volume: &Volume) -> Option<String> {
        if self.restored_at() == Incarnation::default() {
            return None;
        }
        self.hosts().find_map(|host| user_on(host, volume)).or_else(|| self.lost_transfer(volume))
    }

    /// The project that the volume has moved to since the restored backup, by its record in its pool. The report of a host that is down
    /// may be out of date, unless only that host has the volume.
    #[must_use]
    pub fn recorded_project(&self, volume: &Volume) -> Option<&Name> {
        let is_current = |host: &&Host| {
            host.status.phase == HostPhase::Up || volume.status.host == Some(host.metadata.uid)
        };
        let hosts = (self.restored_at() > Incarnation::default()).then(|| self.hosts());
        let hosts = hosts.into_iter().flatten().filter(is_current);
        hosts
            .filter_map(|host| host.status.capabilities.transferred_volumes.get(&volume.metadata.uid.0))
            .find(|project| **project != volume.spec.project)
    }

    /// The same as text for a message. The members of one project must not learn the name of the other.
    fn lost_transfer(&self, volume: &Volume) -> Option<String> {
        let why = "it has moved to another project since the restored backup was taken; `dunlin doctor` has the remedy";
        self.recorded_project(volume).map(|_| why.to_owned())
    }

    /// Why no further VM may get the volume, whatever the state says of its users.
    fn hindrance(&self, volume: &Volume) -> Option<String> {
        if volume.spec.shareable { self.lost_transfer(volume) } else { self.unknown_user(volume) }
    }

    /// Why a VM must not start now: somebody else may write to one of its volumes. None if nobody does.
    #[must_use]
    pub fn volume_objection(&self, vm: &Vm) -> Option<String> {
        let mut volumes = vm.spec.disks.iter().filter_map(|disk| self.volume_named(disk.volume()?));
        volumes.find_map(|volume| {
            let (name, status) = (&volume.metadata.name, &volume.status);
            // A guest may turn out to have a volume that the backup gives to another VM.
            let is_exclusive = !status.read_only && !volume.spec.shareable;
            let mut others = status.vms.iter().filter(|other| is_exclusive && **other != vm.metadata.name);
            let known = others.next().map(|other| why(self, other, name));
            Some(format!("volume {name}: {}", known.or_else(|| self.hindrance(volume))?))
        })
    }
}

/// The unknown guest on this host that may have the volume, as text for a message.
fn user_on(host: &Host, volume: &Volume) -> Option<String> {
    let (name, status) = (&host.metadata.name, &host.status);
    let gone = || format!("If that host is gone for good: dunlin host remove {name} --force");
    // Volumes in the storage of another host cannot be reached from this one.
    let may_reach = volume.status.host.is_none_or(|on| on == host.metadata.uid);
    if status.unheard && may_reach {
        return Some(format!(
            "a VM on host {name} may have it: since a backup was restored, that host has not said what it runs. {}",
            gone()
        ));
    }
    let has = |one: &&Stranger| one.volumes.contains(&volume.metadata.uid);
    let may_have = |one: &&Stranger| one.undescribed && may_reach;
    let all = &status.strangers;
    let (guest, verb) = match all.iter().find(has) {
        Some(guest) => (&guest.name, "has it"),
        None => (&all.iter().find(may_have)?.name, "may have it"),
    };
    let who = format!("guest {guest} on host {name} {verb}, which the cluster does not manage");
    Some(match status.phase {
        HostPhase::Up => format!("{who}. To take the guest over: dunlin vm adopt {guest}"),
        HostPhase::Joining | HostPhase::Down => format!("{who}, and the host is down. {}", gone()),
    })
}

/// Refuses to give a running VM another volume that an unknown guest may have. For a VM that does not run, this is checked when it starts.
pub(crate) fn refuse(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let has = |disk: &Disk| vm.spec.disks.iter().any(|had| had.volume() == disk.volume());
    let new =
        spec.disks.iter().filter(|disk| !has(disk)).filter_map(|disk| state.volume_named(disk.volume()?));
    for volume in new.filter(|_| vm.status.host.is_some()) {
        if let Some(user) = state.hindrance(volume) {
            let (vm, volume) = (&vm.metadata.name, &volume.metadata.name);
            let message = format!("VM {vm} runs and cannot have volume {volume} now: {user}");
            return Err(Rejected::new(ErrorCode::InUse, message));
        }
    }
    Ok(())
}
