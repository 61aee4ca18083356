//! What is refused until a newer guest is adopted. Its VM and volumes may belong to another project by now than the backup says.

use dunlin_model::host::{Host, Stranger};
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, HostId, Kind, Level, VmId, VolumeId};

use super::{newer_on, outlived_message, report};
use crate::command::{ObjectWrite, Write};
use crate::{Rejected, State};

/// What a write needs.
#[derive(Clone, Copy)]
enum Need {
    /// That the guest follows. A VM without a host only waits for its adoption.
    Orders(VmId),
    /// To read or change its disks.
    Disks(VmId),
    /// That the VM is still of its project.
    Project(VmId),
    Deletion(VmId),
    Volume(VolumeId),
    /// To forget what the host has reported.
    Removal(HostId),
}

fn need(state: &State, write: &Write) -> Option<Need> {
    Some(match write {
        Write::DeleteVm { uid } | Write::DeleteVmWithVolumes { uid } | Write::ReleaseVm { uid } => Need::Deletion(*uid),
        Write::UpdateVm { uid, .. } | Write::SetPower { uid, .. } => Need::Orders(*uid),
        Write::RenameVm { uid, .. } => Need::Project(*uid),
        Write::CreateMigration { spec, .. } => Need::Disks(spec.vm),
        Write::DecideRecommendation { uid, approve: true, .. } => {
            Need::Disks(state.open_recommendations().find(|open| open.metadata.uid == *uid)?.spec.vm)
        }
        Write::CreateSnapshot { spec, .. } => Need::Disks(spec.vm),
        Write::DeleteSnapshot { uid } => Need::Disks(state.snapshot(*uid)?.spec.vm),
        Write::CloneVm { from, .. } => Need::Disks(*from),
        Write::RestoreVm { write, .. } => match write.inner() {
            Write::UpdateVm { uid, .. } => Need::Disks(*uid),
            _ => return None,
        },
        Write::CreateTask { spec, .. } | Write::StartWorkflow { spec, .. } => match spec.kind {
            Kind::Vm => Need::Disks(VmId(spec.uid)),
            Kind::Volume => Need::Volume(VolumeId(spec.uid)),
            _ => return None,
        },
        Write::Object(ObjectWrite::Update { uid, object }) if object.kind() == Kind::Volume => {
            Need::Volume(VolumeId(*uid))
        }
        Write::RemoveHost { uid, .. } => Need::Removal(*uid),
        // The writes inside these are checked when they are applied, and a backup whenever it begins to read.
        Write::Checked { .. }
        | Write::WithImages { .. }
        | Write::Object(_)
        // These reach no guest and no disk.
        | Write::AdoptVm { .. }
        | Write::Transfer { .. }
        | Write::UpdateSnapshot { .. }
        | Write::CreateVm { .. }
        | Write::CreateVms { .. }
        | Write::CancelMigration { .. }
        | Write::CancelTask { .. }
        | Write::PauseTask { .. }
        | Write::DecideRecommendation { approve: false, .. }
        | Write::UpdateHost { .. }
        | Write::CreateImage { .. }
        | Write::UpdateImage { .. }
        | Write::DeleteImage { .. }
        | Write::UpdateCluster { .. }
        | Write::CreateToken { .. }
        | Write::Rights(_) => return None,
    })
}

/// Refuses a write that needs what only a host knows. Older controllers do not, so below the feature level the leader
/// [does it](State::refuse_unreplicated).
pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let need = need(state, write).filter(|_| state.level() >= Level::RECORDED_SETTINGS);
    need.map_or(Ok(()), |need| refuse_need(state, need))
}

fn refuse_need(state: &State, need: Need) -> Result<(), Rejected> {
    let checked = match need {
        Need::Orders(uid) => state.vm(uid).map(|vm| refuse_orders(state, vm)),
        Need::Disks(uid) => state.vm(uid).map(|vm| state.refuse_disk_access(vm)),
        Need::Project(uid) => state.vm(uid).map(|vm| state.refuse_foreign_guest(vm)),
        Need::Deletion(uid) => state.vm(uid).map(|vm| refuse_deletion(state, vm)),
        Need::Volume(uid) => state.volume(uid).map(|volume| state.refuse_volume_access(volume)),
        Need::Removal(uid) => state.host(uid).map(|host| refuse_removal(state, host)),
    };
    checked.unwrap_or(Ok(()))
}

fn refuse_orders(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let host = newer_on(state, vm).filter(|_| vm.status.host.is_some());
    takes_no_orders(vm, host.map(|host| outlived_message(vm, host)))
}

fn takes_no_orders(vm: &Vm, why: Option<String>) -> Result<(), Rejected> {
    let Some(why) = why else { return Ok(()) };
    Err(Rejected::new(ErrorCode::WrongState, format!("VM {} takes no orders: {why}", vm.metadata.name)))
}

/// Names a host that may have a newer state of the VM, since it has not reported yet.
fn unheard_host(state: &State, vm: &Vm) -> Option<String> {
    if !state.is_unconfirmed(vm) {
        return None;
    }
    let host = &state.hosts().find(|host| host.status.unheard)?.metadata.name;
    Some(format!("it may run on host {host}, which has not reported since a backup was restored"))
}

/// Mere files of a guest cannot be adopted, and go with the VM.
fn refuse_deletion(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let adoptable = report(state, vm).filter(|(_, guest)| guest.project.is_some() || guest.undescribed);
    let why = adoptable.map(|(host, _)| outlived_message(vm, host)).or_else(|| unheard_host(state, vm));
    let Some(why) = why.filter(|_| vm.status.phase != VmPhase::Deleting) else { return Ok(()) };
    Err(Rejected::new(ErrorCode::WrongState, format!("VM {} cannot be deleted yet: {why}", vm.metadata.name)))
}

/// Without the host's report, its guests' VMs and volumes would be their former projects' again, with the data of the present ones.
fn refuse_removal(state: &State, host: &Host) -> Result<(), Rejected> {
    let moved = |guest: &Stranger| {
        let project = guest.project.as_ref()?;
        let vm = state
            .vm(guest.vm)
            .filter(|vm| state.incarnation_in_backup(vm).is_some() && vm.spec.project != *project);
        let mut volumes = guest.volumes.iter().filter_map(|uid| state.volume(*uid));
        let (noun, name) = match vm {
            Some(vm) => ("vm", &vm.metadata.name),
            None => ("volume", &volumes.find(|volume| volume.spec.project != *project)?.metadata.name),
        };
        Some(format!(
            "host {} has reported that {name} is of project {project} by now; first run `dunlin {noun} transfer {name} --to {project}`",
            host.metadata.name
        ))
    };
    host.status
        .strangers
        .iter()
        .find_map(moved)
        .map_or(Ok(()), |why| Err(Rejected::new(ErrorCode::InUse, why)))
}

impl State {
    /// Refuses a write that reaches such disks, below the feature level at which applying it does that.
    pub fn refuse_unreplicated(&self, write: &Write) -> Result<(), Rejected> {
        if let Write::Checked { write, .. } = write {
            return self.refuse_unreplicated(write);
        }
        match need(self, write).filter(|_| self.level() < Level::RECORDED_SETTINGS) {
            Some(need @ (Need::Disks(_) | Need::Volume(_))) => refuse_need(self, need),
            _ => Ok(()),
        }
    }

    /// Refuses to read or change the disks of a VM that is newer than the backup, or may be.
    pub fn refuse_disk_access(&self, vm: &Vm) -> Result<(), Rejected> {
        let why = match report(self, vm) {
            Some((host, _)) => Some(outlived_message(vm, host)),
            None => unheard_host(self, vm).filter(|_| vm.status.host.is_none()),
        };
        takes_no_orders(vm, why)?;
        let mut volumes = vm.spec.disks.iter().filter_map(|disk| self.volume_named(disk.volume()?));
        volumes.try_for_each(|volume| self.refuse_volume_access(volume))
    }

    /// Refuses to read or change a volume that such a guest has, or may have. While a VM of the state runs with it, only a guest of another
    /// project counts, so that a host which stays away does not stop all backups.
    pub fn refuse_volume_access(&self, volume: &Volume) -> Result<(), Rejected> {
        let Some(why) = self.unknown_user(volume) else { return Ok(()) };
        let is_foreign = |guest: &Stranger| {
            guest.volumes.contains(&volume.metadata.uid)
                && guest.project.as_ref() != Some(&volume.spec.project)
        };
        let runs =
            volume.status.vms.iter().filter_map(|vm| self.vm_named(vm)).any(|vm| vm.status.host.is_some());
        if runs && !self.hosts().flat_map(|host| &host.status.strangers).any(is_foreign) {
            return Ok(());
        }
        let message = format!("volume {} can neither be read nor changed now: {why}", volume.metadata.name);
        Err(Rejected::new(ErrorCode::InUse, message))
    }

    /// Refuses what only the project of a guest may do, such as opening its console, unless it is certain that this is the VM's project.
    pub fn refuse_foreign_guest(&self, vm: &Vm) -> Result<(), Rejected> {
        // What it lacks may be its project, if another one has that name.
        let is_own =
            |guest: &Stranger| guest.project.as_ref() == Some(&vm.spec.project) && guest.lacks.is_empty();
        let why = match report(self, vm) {
            Some((_, guest)) if is_own(guest) => None,
            Some((host, _)) => Some(outlived_message(vm, host)),
            None => {
                let host = vm.status.place().or(vm.status.last_host).and_then(|host| self.host(host));
                unheard_host(self, vm).filter(|_| host.is_some_and(|host| host.status.unheard))
            }
        };
        takes_no_orders(vm, why)
    }
}
