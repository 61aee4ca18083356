//! The reason that a VM shows when its host is down or has a problem, or when its disks were lost with a host.

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::migration::UNSEEN;
use dunlin_model::vm::{HOST_DOWN, HOST_TROUBLE, Vm, VmPhase};
use dunlin_model::{HostId, Level};

use crate::State;
use crate::disks::lost;

/// Sets or clears the reason and message of a VM: that a host it needs is Down, so that its status may be out of date, that
/// its host has a problem, or that its disks are lost.
pub(crate) fn show_host_down(state: &State, vm: &mut Vm) {
    let Some(host) = down(state, vm) else {
        if vm.status.reason == HOST_DOWN && !has_schedulers_reason(state, vm) {
            vm.status.reason.clear();
            vm.status.message.clear();
        }
        crate::outlived::show(state, vm);
        show_host_trouble(state, vm);
        lost::tell(state, vm);
        return;
    };
    let (name, since) = (&host.metadata.name, host.status.since);
    HOST_DOWN.clone_into(&mut vm.status.reason);
    let handed_over = state.migration_of(vm).filter(|migration| migration.status.reason == UNSEEN);
    vm.status.message = if let Some(migration) = handed_over {
        format!("host {name} is down since {since}; {}", migration.status.message)
    } else if vm.status.phase == VmPhase::Deleting {
        format!(
            "host {name} is down since {since}; what it has of the VM is removed when it is back. If it never will be: dunlin host remove {name} --force"
        )
    } else {
        format!(
            "host {name} is down since {since}; this is what was last seen, and the guest may still run there"
        )
    };
}

fn show_host_trouble(state: &State, vm: &mut Vm) {
    let has_process = matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused);
    let host = vm.status.host.filter(|_| has_process).and_then(|host| state.host(host));
    let host = host.filter(|host| !host.status.capabilities.trouble.is_empty());
    let is_told = vm.status.reason == HOST_TROUBLE;
    match host {
        Some(host) if is_told || vm.status.reason.is_empty() => {
            HOST_TROUBLE.clone_into(&mut vm.status.reason);
            vm.status.message = format!("host {}: {}", host.metadata.name, host.status.capabilities.trouble);
        }
        None if is_told => {
            vm.status.reason.clear();
            vm.status.message.clear();
        }
        _ => {}
    }
}

/// The first host that the VM needs and that is Down.
pub(crate) fn down<'a>(state: &'a State, vm: &Vm) -> Option<&'a Host> {
    let mut hosts = waits_for(vm).filter_map(|host| state.host(host));
    hosts.find(|host| host.status.phase == HostPhase::Down)
}

/// Whether a VM's reason is why the scheduler found no host for it, which may be `HostDown` too.
pub(crate) fn has_schedulers_reason(state: &State, vm: &Vm) -> bool {
    vm.status.phase == VmPhase::Pending && state.level() >= Level::REPEATED_RESTARTS
}

/// The hosts that a VM needs: the one it is bound to and, to be deleted, those with its disks or saved memory.
fn waits_for(vm: &Vm) -> impl Iterator<Item = HostId> {
    let saved = vm.status.saved.as_ref().map(|saved| saved.host);
    let deleting = vm.status.phase == VmPhase::Deleting;
    let disks = [vm.status.volumes_on, saved].into_iter().flatten().filter(move |_| deleting);
    vm.status.host.into_iter().chain(disks)
}
