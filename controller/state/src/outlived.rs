//! VMs of which their host has a newer state than the backup from which the cluster was restored.
//!
//! The host is sent nothing about such a VM until it is adopted. So the VM shows a reason, and orders for its guest are refused.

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

/// The guest may belong to another project by now. Mere files of it cannot be adopted, and go with the VM.
fn refuse_deletion(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let adoptable = reported(state, vm).filter(|(_, guest)| guest.project.is_some() || guest.undescribed);
    let is_silent = |host: &&Host| host.status.unheard && state.level() >= Level::RECORDED_SETTINGS;
    let why = match adoptable {
        _ if !state.is_unconfirmed(vm) || vm.status.phase == VmPhase::Deleting => return Ok(()),
        Some((host, _)) => outlived_message(vm, host),
        None => match state.hosts().find(is_silent).map(|host| &host.metadata.name) {
            Some(host) => {
                format!("it may run on host {host}, which has not reported since a backup was restored")
            }
            None => return Ok(()),
        },
    };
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

/// Refuses a write that the guest would have to follow.
pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    let uid = match write {
        Write::DeleteVm { uid } | Write::DeleteVmWithVolumes { uid, .. } => {
            return state.vm(*uid).map_or(Ok(()), |vm| refuse_deletion(state, vm));
        }
        Write::UpdateVm { uid, .. } | Write::SetPower { uid, .. } => *uid,
        Write::CreateMigration { spec, .. } => spec.vm,
        Write::CreateSnapshot { spec, .. } => spec.vm,
        Write::CreateTask { spec, .. } | Write::StartWorkflow { spec, .. } if spec.kind == Kind::Vm => {
            VmId(spec.uid)
        }
        _ => return Ok(()),
    };
    let Some(vm) = state.vm(uid).filter(|vm| vm.status.host.is_some()) else { return Ok(()) };
    let Some(host) = newer_on(state, vm) else { return Ok(()) };
    let message = format!("VM {} takes no orders: {}", vm.metadata.name, outlived_message(vm, host));
    Err(Rejected::new(ErrorCode::WrongState, message))
}
