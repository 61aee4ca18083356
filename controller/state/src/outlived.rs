//! VMs of which their host has a newer state than the backup from which the cluster was restored.
//!
//! The host is sent nothing about such a VM until it is adopted. So the VM shows a reason, and orders for its guest are refused.

use dunlin_model::host::Host;
use dunlin_model::vm::{OUTLIVED, Vm, VmPhase};
use dunlin_model::{ErrorCode, Kind, Level, VmId};

use crate::command::Write;
use crate::{Rejected, State};

/// The host that has the VM according to the backup, if it has a newer state of it.
fn newer_on<'a>(state: &'a State, vm: &Vm) -> Option<&'a Host> {
    let host = state.host(vm.status.host.or(vm.status.volumes_on)?)?;
    let is_newer = host.status.strangers.iter().any(|guest| guest.vm == vm.metadata.uid);
    // A VM that waits for a host shows the scheduler's reason, and deleting needs no adoption.
    let is_settled = !matches!(vm.status.phase, VmPhase::Pending | VmPhase::Deleting);
    (is_newer && is_settled && state.level() >= Level::RECORDED_SETTINGS).then_some(host)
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
