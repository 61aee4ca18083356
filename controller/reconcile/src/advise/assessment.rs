//! Finds the VMs whose stored protection differs from the forecast.

use std::collections::BTreeSet;

use dunlin_model::host::HostPhase;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{Level, VmId};
use dunlin_state::protection::{DURING_MAINTENANCE, Gap};
use dunlin_state::{Command, HaChange, State};

use super::FleetView;
use super::forecast::{Outlooks, is_unheard};

/// Most VMs in one command, so that it stays a small part of a log entry.
const VMS_PER_COMMAND_MAX: usize = 256;

/// What the leader remembers: the VMs that were unprotected in the last round.
#[derive(Debug, Default)]
pub struct Assessor {
    suspected: BTreeSet<VmId>,
}

impl Assessor {
    /// All commands to propose now. A loss of protection counts when two rounds have found it: a migration holds room on two hosts.
    pub fn step(&mut self, fleet: &FleetView<'_>) -> Vec<Command> {
        let (state, before) = (fleet.state, std::mem::take(&mut self.suspected));
        // Such a host is back or down in a moment, as after the restart of its agent or an election.
        let is_in_flux = state.hosts().any(|host| is_unheard(fleet, host));
        if state.level() < Level::ASSESSMENTS || state.suspension(fleet.now).is_some() || is_in_flux {
            return Vec::new();
        }
        let is_maintaining = state.maintenance().is_some();
        let (mut outlooks, mut changes) = (Outlooks::new(fleet), Vec::new());
        for vm in state.active_vms().filter(|vm| vm.spec.ha.is_some() && is_settled(state, vm)) {
            let (uid, why) = (vm.metadata.uid, outlooks.of(vm).and_then(Result::err));
            let is_planned = is_maintaining
                && vm.status.unprotected.as_ref().is_none_or(|before| before.starts_with(DURING_MAINTENANCE));
            let why = why.map(|why| if is_planned { format!("{DURING_MAINTENANCE}{why}") } else { why });
            self.suspected.extend(why.is_some().then_some(uid));
            if why != vm.status.unprotected && (why.is_none() || before.contains(&uid)) {
                changes.push((uid, why));
            }
        }
        changes
            .chunks(VMS_PER_COMMAND_MAX)
            .map(|vms| Command::Ha(HaChange::Assessed { vms: vms.to_vec() }))
            .collect()
    }
}

/// Does the VM run on a host that is up, with nothing under way that changes its protection in a moment?
fn is_settled(state: &State, vm: &Vm) -> bool {
    let host = vm.status.host.and_then(|host| state.host(host));
    matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused)
        && host.is_some_and(|host| host.status.phase == HostPhase::Up)
        && vm.status.migration.is_none()
        && state.gap(vm) != Some(Gap::Unconfirmed)
}
