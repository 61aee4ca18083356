//! VMs of which their host has a newer state than the backup from which the cluster was restored.
//!
//! The host is sent nothing about such a VM until it is adopted. So the VM shows a reason, and orders for its guest and its disks are refused.

mod refusals;

use dunlin_model::host::{GuestAddress, Host, HostPhase, Stranger};
use dunlin_model::vm::{OUTLIVED, Vm, VmPhase};
use dunlin_model::{Incarnation, Level, VmId};

pub(crate) use self::refusals::refuse;
use crate::State;

/// A host that has a newer state of the VM, and what it has reported.
fn report<'a>(state: &'a State, vm: &Vm) -> Option<(&'a Host, &'a Stranger)> {
    state.incarnation_in_backup(vm)?;
    state.hosts().find_map(|host| {
        Some((host, host.status.strangers.iter().find(|guest| guest.vm == vm.metadata.uid)?))
    })
}

/// The same host, if the VM shows it. One that waits for a host shows the scheduler's reason.
fn newer_on<'a>(state: &'a State, vm: &Vm) -> Option<&'a Host> {
    let is_settled = !matches!(vm.status.phase, VmPhase::Pending | VmPhase::Deleting);
    report(state, vm)
        .filter(|_| is_settled && state.level() >= Level::RECORDED_SETTINGS)
        .map(|(host, _)| host)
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
    let (name, phase, host) = (&vm.metadata.name, host.status.phase, &host.metadata.name);
    let remedy = match phase {
        HostPhase::Up => format!("To continue from there: dunlin vm adopt {name}"),
        HostPhase::Joining | HostPhase::Down => format!(
            "Bring that host back, and adopt the VM. If it is gone for good, `dunlin host remove {host} --force` leaves the VM as the backup has it"
        ),
    };
    format!("host {host} has a newer state of this VM than the restored backup. {remedy}")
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

impl State {
    /// The host that has reported a newer state of the VM. That holds while the host is down.
    #[must_use]
    pub fn outlived_on(&self, vm: &Vm) -> Option<&Host> {
        report(self, vm).map(|(host, _)| host)
    }
}
