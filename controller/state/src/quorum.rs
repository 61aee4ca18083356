//! Which controllers are down, and which of them run on the machine of a host.

use dunlin_model::ControllerId;
use dunlin_model::cluster::{Controller, ElectionReason};
use dunlin_model::event::EventLevel;
use dunlin_model::host::Host;
use dunlin_model::task::Act;

use crate::draft::Draft;
use crate::protection::has_credible_bmc;
use crate::{Rejected, State, cluster};

impl State {
    fn controllers(&self) -> &[Controller] {
        self.cluster().map_or(&[], |cluster| &cluster.status.controllers)
    }

    /// The controllers on the same machine as a host, judged by the address or name in their endpoints.
    pub fn controllers_on<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = ControllerId> {
        self.controllers().iter().filter(|controller| is_on(controller, host)).map(|controller| controller.id)
    }

    /// Does a controller run on the same machine?
    #[must_use]
    pub fn runs_controller(&self, host: &Host) -> bool {
        self.controllers_on(host).next().is_some()
    }

    pub(crate) fn runs_all_controllers(&self, host: &Host) -> bool {
        self.controllers().iter().all(|controller| is_on(controller, host))
    }

    /// The controllers that the leader has not reached for a while.
    pub fn down_controllers(&self) -> impl Iterator<Item = ControllerId> {
        self.cluster().into_iter().flat_map(|cluster| cluster.status.down_controllers.iter().copied())
    }

    /// The controllers whose machines are about to go: they run their maintenance program, are being switched off, or may be fenced.
    pub fn departing_controllers(&self) -> impl Iterator<Item = ControllerId> {
        let is_switched_off = |host: &Host| {
            self.active_tasks().any(|task| {
                task.spec.uid == host.metadata.uid.0
                    && matches!(task.spec.act, Act::Power { action, .. } if action.switches_off())
            })
        };
        let is_fenced = |host: &Host| {
            host.status.lease.is_revoked()
                && has_credible_bmc(host)
                && self.unfenced_vms(host.metadata.uid).next().is_some()
        };
        let hosts = self.hosts().filter(|host| self.runs_controller(host));
        hosts
            .filter(move |host| self.is_maintained(host) || is_switched_off(host) || is_fenced(host))
            .flat_map(|host| self.controllers_on(host))
    }

    /// Would the controllers lose their quorum with the machine of this host, while those in `down` do not work?
    #[must_use]
    pub fn needs_for_quorum(&self, host: &Host, down: &[ControllerId]) -> bool {
        let is_left = |controller: &&Controller| !is_on(controller, host) && !down.contains(&controller.id);
        let all = self.controllers();
        self.runs_controller(host) && all.iter().filter(is_left).count() * 2 <= all.len()
    }
}

fn is_on(controller: &Controller, host: &Host) -> bool {
    let (capabilities, Some(machine)) = (&host.status.capabilities, controller.machine()) else {
        return false;
    };
    let first_label = |name: &str| name.split('.').next().unwrap_or(name).to_ascii_lowercase();
    match machine.parse() {
        Ok(address) => capabilities.address == machine || capabilities.other_addresses.contains(&address),
        Err(_) => {
            [capabilities.address.as_str(), capabilities.hostname.as_str(), host.metadata.name.as_str()]
                .into_iter()
                .any(|name| first_label(name) == first_label(machine))
        }
    }
}

/// Adds the event of an election. Only a silent leader is a warning: one whose process stays away is reported as down.
pub(crate) fn note_election(
    draft: &mut Draft,
    id: ControllerId,
    term: u64,
    reason: ElectionReason,
) -> Result<(), Rejected> {
    let cluster = cluster::take_cluster(draft)?;
    let (level, event, why) = match reason {
        ElectionReason::NoLeader => (EventLevel::Normal, "LeaderElected", "there was no leader".to_owned()),
        ElectionReason::Ended(before) => {
            (EventLevel::Normal, "LeaderEnded", format!("the process of controller {before} has ended"))
        }
        ElectionReason::Silent(before) => {
            (EventLevel::Warning, "LeaderSilent", format!("controller {before} fell silent"))
        }
        ElectionReason::Transferred(before) => {
            (EventLevel::Normal, "LeaderTransferred", format!("controller {before} has handed over"))
        }
    };
    draft.event(level, event, &cluster, format!("controller {id} leads in term {term}: {why}"));
    // An event is stored only with a change.
    draft.put_anew(cluster);
    Ok(())
}

/// Stores that a controller is lost or back.
pub(crate) fn set_down(draft: &mut Draft, id: ControllerId, is_down: bool) -> Result<(), Rejected> {
    let mut cluster = cluster::take_cluster(draft)?;
    let (all, down) = (&cluster.status.controllers, &mut cluster.status.down_controllers);
    let is_member = all.iter().any(|controller| controller.id == id);
    if !(if is_down { is_member && down.insert(id) } else { down.remove(&id) }) {
        return Ok(());
    }
    let working = format!("{} of {} work", all.len() - down.len(), all.len());
    let state = &*draft.state;
    let is_planned = state
        .hosts()
        .any(|host| state.is_maintained(host) && state.controllers_on(host).any(|own| own == id));
    let (level, reason, what) = match (is_down, is_planned) {
        (true, false) => (EventLevel::Warning, "ControllerDown", "does not respond"),
        (true, true) => {
            (EventLevel::Normal, "ControllerRestarting", "is down for the maintenance of its machine")
        }
        (false, _) => (EventLevel::Normal, "ControllerUp", "is back"),
    };
    draft.event(level, reason, &cluster, format!("controller {id} {what}; {working}"));
    draft.put(cluster);
    Ok(())
}
