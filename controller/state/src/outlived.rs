//! VMs of which their host has a newer state than the backup from which the cluster was restored.
//!
//! The host is sent nothing about such a VM until it is adopted. So the VM shows a reason, and orders for its guest and its disks are refused.

use dunlin_model::host::{GuestAddress, Host, Stranger};
use dunlin_model::vm::{OUTLIVED, Vm, VmPhase};
use dunlin_model::{ErrorCode, Incarnation, Kind, Level, VmId};

use crate::command::Write;
use crate::{Rejected, State};

/// A host that has a newer state of the VM, and what it has reported.
fn reported<'a>(state: &'a State, vm: &Vm) -> Option<(&'a Host, &'a Stranger)> {
    if !state.is_unconfirmed(vm) || state.level() < Level::RECORDED_SETTINGS {
        return None;
    }
    state.hosts().find_map(|host| {
        Some((host, host.status.strangers.iter().find(|guest| guest.vm == vm.metadata.uid)?))
    })
}

/// The same host, if the VM shows it. One that waits for a host shows the scheduler's reason.
fn newer_on<'a>(state: &'a State, vm: &Vm) -> Option<&'a Host> {
    let is_settled = !matches!(vm.status.phase, VmPhase::Pending | VmPhase::Deleting);
    reported(state, vm).filter(|_| is_settled).map(|(host, _)| host)
}

/// Names a host that may have a newer state of the VM, since it has not reported yet.
fn unheard_host(state: &State, vm: &Vm) -> Option<String> {
    if !state.is_unconfirmed(vm) || state.level() < Level::RECORDED_SETTINGS {
        return None;
    }
    let host = &state.hosts().find(|host| host.status.unheard)?.metadata.name;
    Some(format!("it may run on host {host}, which has not reported since a backup was restored"))
}

/// The guest may belong to another project by now. Mere files of it cannot be adopted, and go with the VM.
fn refuse_deletion(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let adoptable = reported(state, vm).filter(|(_, guest)| guest.project.is_some() || guest.undescribed);
    let why = adoptable.map(|(host, _)| outlived_message(vm, host)).or_else(|| unheard_host(state, vm));
    let Some(why) = why.filter(|_| vm.status.phase != VmPhase::Deleting) else { return Ok(()) };
    Err(Rejected::new(ErrorCode::WrongState, format!("VM {} cannot be deleted yet: {why}", vm.metadata.name)))
}

/// The addresses of the guests that wait for their adoption, except for those of one VM.
pub(crate) fn addresses(state: &State, except: VmId) -> impl Iterator<Item = &GuestAddress> {
    let hosts = (state.restored_at() != Incarnation::default()).then(|| state.hosts()).into_iter().flatten();
    hosts
        .flat_map(|host| &host.status.strangers)
        .filter(move |guest| guest.vm != except)
        .flat_map(|guest| &guest.addresses)
}

/// Why a VM waits for its adoption, and what to do.
#[must_use]
pub fn outlived_message(vm: &Vm, host: &Host) -> String {
    let (name, host) = (&vm.metadata.name, &host.metadata.name);
    format!(
        "host {host} has a newer state of this VM than the restored backup. To continue from there: dunlin vm adopt {name}"
    )
}

/// Sets or clears the reason.
pub(crate) fn show(state: &State, vm: &mut Vm) {
    let is_shown = vm.status.reason == OUTLIVED
        && vm.status.phase != VmPhase::Pending
        && state.level() >= Level::RECORDED_SETTINGS;
    match newer_on(state, vm) {
        Some(host) if is_shown || vm.status.reason.is_empty() => {
            OUTLIVED.clone_into(&mut vm.status.reason);
            vm.status.message = outlived_message(vm, host);
        }
        None if is_shown => {
            vm.status.reason.clear();
            vm.status.message.clear();
        }
        _ => {}
    }
}

/// What a write needs of a VM.
#[derive(Clone, Copy)]
enum Need {
    /// That its guest follows. A VM without a host only waits for its adoption.
    Orders,
    /// To read or change its disks, which may have the data of another project by now.
    Disks,
    Deletion,
}

fn need(state: &State, write: &Write) -> Option<(VmId, Need)> {
    Some(match write {
        Write::DeleteVm { uid } | Write::DeleteVmWithVolumes { uid } => (*uid, Need::Deletion),
        Write::UpdateVm { uid, .. } | Write::SetPower { uid, .. } => (*uid, Need::Orders),
        Write::CreateMigration { spec, .. } => (spec.vm, Need::Disks),
        Write::DecideRecommendation { uid, approve: true, .. } => {
            (state.open_recommendations().find(|open| open.metadata.uid == *uid)?.spec.vm, Need::Disks)
        }
        Write::CreateSnapshot { spec, .. } => (spec.vm, Need::Disks),
        Write::DeleteSnapshot { uid } => (state.snapshot(*uid)?.spec.vm, Need::Disks),
        Write::CloneVm { from, .. } => (*from, Need::Disks),
        Write::RestoreVm { write, .. } => (need(state, write.inner())?.0, Need::Disks),
        Write::CreateTask { spec, .. } | Write::StartWorkflow { spec, .. } => {
            (spec.kind == Kind::Vm).then_some((VmId(spec.uid), Need::Disks))?
        }
        // What these contain is checked when it is applied. A backup is, whenever it begins to read.
        Write::Checked { .. }
        | Write::WithImages { .. }
        | Write::Object(_)
        // These change only the state.
        | Write::AdoptVm { .. }
        | Write::ReleaseVm { .. }
        | Write::RenameVm { .. }
        | Write::Transfer { .. }
        | Write::UpdateSnapshot { .. }
        | Write::CreateVm { .. }
        | Write::CreateVms { .. }
        | Write::CancelMigration { .. }
        | Write::CancelTask { .. }
        | Write::PauseTask { .. }
        | Write::DecideRecommendation { approve: false, .. }
        | Write::UpdateHost { .. }
        | Write::RemoveHost { .. }
        | Write::CreateImage { .. }
        | Write::UpdateImage { .. }
        | Write::DeleteImage { .. }
        | Write::UpdateCluster { .. }
        | Write::CreateToken { .. }
        | Write::Rights(_) => return None,
    })
}

/// Refuses a write that needs what only the host knows.
pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let Some((vm, need)) = need(state, write).and_then(|(uid, need)| Some((state.vm(uid)?, need))) else {
        return Ok(());
    };
    match need {
        Need::Deletion => refuse_deletion(state, vm),
        Need::Disks => refuse_disk_access(state, vm),
        Need::Orders => match newer_on(state, vm).filter(|_| vm.status.host.is_some()) {
            Some(host) => Err(takes_no_orders(vm, &outlived_message(vm, host))),
            None => Ok(()),
        },
    }
}

/// Refuses to read or change the disks of a VM that is newer than the backup, or may be.
pub(crate) fn refuse_disk_access(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let why = match reported(state, vm) {
        Some((host, _)) => Some(outlived_message(vm, host)),
        None if vm.status.host.is_none() => unheard_host(state, vm),
        None => None,
    };
    why.map_or(Ok(()), |why| Err(takes_no_orders(vm, &why)))
}

fn takes_no_orders(vm: &Vm, why: &str) -> Rejected {
    Rejected::new(ErrorCode::WrongState, format!("VM {} takes no orders: {why}", vm.metadata.name))
}

impl State {
    /// Refuses to reach into the guest of a VM, by a console or its guest agent, unless it is certain that it is still of the VM's project.
    pub fn refuse_foreign_guest(&self, vm: &Vm) -> Result<(), Rejected> {
        // What it lacks may be its project, if another one has that name.
        let is_own =
            |guest: &Stranger| guest.project.as_ref() == Some(&vm.spec.project) && guest.lacks.is_empty();
        let why = match reported(self, vm) {
            Some((_, guest)) if is_own(guest) => None,
            Some((host, _)) => Some(outlived_message(vm, host)),
            None => {
                let host = vm.status.place().or(vm.status.last_host).and_then(|host| self.host(host));
                unheard_host(self, vm).filter(|_| host.is_some_and(|host| host.status.unheard))
            }
        };
        why.map_or(Ok(()), |why| Err(takes_no_orders(vm, &why)))
    }
}
