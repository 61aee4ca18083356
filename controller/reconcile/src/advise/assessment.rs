//! Finds the VMs whose stored protection differs from the forecast.

use std::collections::BTreeSet;

use dunlin_model::host::HostPhase;
use dunlin_model::vm::{Vm, VmPhase};
use dunlin_model::{Level, Revision, Timestamp, VmId};
use dunlin_state::protection::{DURING_MAINTENANCE, Gap};
use dunlin_state::{Command, HaChange, State};

use super::FleetView;
use super::forecast::{Outlooks, is_unheard};
use crate::Observed;
use crate::memory::counts_as;

/// Most VMs in one command, so that it stays a small part of a log entry.
const VMS_PER_COMMAND_MAX: usize = 256;

/// Without a change the forecast is repeated after this time, ms: the room on hosts also depends on what they measure.
const REPEAT_AFTER_MS: u64 = 60_000;

/// What the leader remembers between two rounds.
#[derive(Debug, Default)]
pub struct Assessor {
    /// The VMs that were unprotected in the last round.
    suspected: BTreeSet<VmId>,
    /// What the last round was based on, if another one would find nothing to do.
    basis: Option<Basis>,
}

#[derive(Debug)]
struct Basis {
    revision: Revision,
    observed: Observed,
    at: Timestamp,
}

impl Basis {
    fn still_holds(&self, fleet: &FleetView<'_>) -> bool {
        let mut changed = fleet.observed.since_then(&self.observed);
        self.revision == fleet.state.revision()
            && fleet.now.millis_since(self.at) < REPEAT_AFTER_MS
            && fleet.observed.is_fencing_held() == self.observed.is_fencing_held()
            && changed.all(|(_, old, new)| old.zip(new).is_some_and(|(old, new)| counts_as(old, new)))
    }
}

impl Assessor {
    /// All commands to propose now. A loss of protection counts when two rounds have found it: a migration holds room on two hosts.
    pub fn step(&mut self, fleet: &FleetView<'_>) -> Vec<Command> {
        if self.basis.as_ref().is_some_and(|basis| basis.still_holds(fleet)) {
            return Vec::new();
        }
        let (state, before) = (fleet.state, std::mem::take(self).suspected);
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
        if changes.is_empty() && self.suspected == before {
            self.basis =
                Some(Basis { revision: state.revision(), observed: fleet.observed.clone(), at: fleet.now });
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

#[cfg(test)]
mod tests {
    use dunlin_model::HostId;
    use dunlin_model::ha::lease::LeaseReport;

    use super::*;

    #[test]
    fn a_forecast_is_repeated_only_after_a_change_or_a_minute() {
        let (state, host, mut observed) = (State::new(), HostId(uuid::Uuid::nil()), Observed::default());
        observed.open(host, 1, Timestamp(0));
        let basis = Basis { revision: state.revision(), observed: observed.clone(), at: Timestamp(0) };
        let holds = |now_ms, change: &dyn Fn(&mut Observed)| {
            let mut observed = observed.clone();
            change(&mut observed);
            basis.still_holds(&FleetView {
                state: &state,
                observed: &observed,
                now: Timestamp(now_ms),
                kept: None,
            })
        };
        assert!(holds(REPEAT_AFTER_MS - 1, &|it| it.take_unmanaged(host, 1, Vec::new())));
        assert!(!holds(REPEAT_AFTER_MS, &|_| {}));
        assert!(!holds(1, &|it| it.set_fencing_held(true)));
        assert!(!holds(1, &|it| it.take_lease(host, 1, LeaseReport::default())));
        assert!(!holds(1, &|it| it.close(host, 1, Timestamp(1))));
        let later = Basis { revision: state.revision().next(), ..basis };
        assert!(!later.still_holds(&FleetView {
            state: &state,
            observed: &observed,
            now: Timestamp(1),
            kept: None
        }));
    }
}
