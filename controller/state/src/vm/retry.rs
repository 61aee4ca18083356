//! A start that fails after the loss of a host is repeated. The host has reported its end, so no guest is left of it.

use dunlin_model::Level;
use dunlin_model::event::EventLevel;
use dunlin_model::vm::{Power, Vm, VmPhase};

use super::{VmEvent, enter, unbind};
use crate::draft::Draft;
use crate::{Rejected, State};

/// Most hosts that are remembered to have failed. With more, the cause is hardly a host.
const FAILED_ON_MAX: usize = 8;

/// Is the VM being restarted after the failure of its host?
pub(super) fn applies(state: &State, vm: &Vm) -> bool {
    state.level() >= Level::REPEATED_RESTARTS
        && vm.spec.ha.is_some()
        && vm.spec.power != Power::Stopped
        && vm.status.phase == VmPhase::Starting
        && vm.status.open_outage().is_some()
}

pub(super) fn start_failed(draft: &mut Draft, vm: &mut Vm, why: &str) -> Result<(), Rejected> {
    let Some((mut outage, host)) = vm.status.open_outage().cloned().zip(vm.status.host_name.clone()) else {
        return Ok(());
    };
    let message = format!("its start on host {host} has failed, and is tried again: {why}");
    if outage.failed_starts.is_none() {
        draft.event(EventLevel::Warning, "VmStartRefused", &*vm, &message);
    }
    // All hosts that can take it have had their turn.
    if outage.failed_on.contains(&host) || outage.failed_on.len() >= FAILED_ON_MAX {
        outage.failed_on.clear();
    }
    outage.failed_on.push(host);
    outage.failed_starts = Some(outage.failed_starts.unwrap_or(0).saturating_add(1));
    enter(draft, vm, VmEvent::Restart)?;
    unbind(vm);
    (vm.status.outage, vm.status.reason, vm.status.message) =
        (Some(outage.into()), "StartRefused".to_owned(), message);
    Ok(())
}
