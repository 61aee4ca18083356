//! Reports the machines that controllers have turned away, so that one which runs is not taken for one that is off.

use std::collections::BTreeMap;

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::refusal::{RefusalCause, Refused};
use dunlin_model::{Identity, Role};
use dunlin_state::State;

use super::{Finding, Grade, Member, say};

/// Most findings about addresses that belong to no known machine. Anybody can cause them.
const UNKNOWN_MAX: usize = 10;

/// The last refusal of each identity at each address, by any controller.
pub(super) struct Refusals<'a>(BTreeMap<(Option<&'a Identity>, &'a str), &'a Refused>);

impl<'a> Refusals<'a> {
    pub(super) fn of(members: &'a [Member]) -> Self {
        let mut all: Vec<_> =
            members.iter().flat_map(|one| &one.report).flat_map(|report| &report.refused).collect();
        all.sort_by_key(|refused| std::cmp::Reverse(refused.age_ms));
        Self(
            all.into_iter()
                .map(|refused| ((refused.identity.as_ref(), refused.address.as_str()), refused))
                .collect(),
        )
    }

    /// Why a host does not get in, if it has tried.
    pub(super) fn of_host(&self, host: &Host) -> Option<RefusalCause> {
        let identity = Identity::Host(host.metadata.uid);
        let is_its = |refused: &&&Refused| match &refused.identity {
            Some(theirs) => *theirs == identity && refused.cause != RefusalCause::Copy,
            None => refused.address == host.status.capabilities.address,
        };
        self.0.values().filter(is_its).min_by_key(|refused| refused.age_ms).map(|refused| refused.cause)
    }
}

/// The refusals that explain no host which is down: copies, other histories of the cluster, and machines that are not recognised.
pub(super) fn refusals(state: &State, members: &[Member], found: &mut Vec<Finding>) {
    let all = Refusals::of(members);
    for (identity, refused) in all.0.values().filter_map(|one| Some((one.identity.as_ref()?, one))) {
        let (grade, check) = match refused.cause {
            RefusalCause::Copy if identity.role() == Role::Host => (Grade::Warning, "host"),
            RefusalCause::Copy => (Grade::Warning, "quorum"),
            RefusalCause::BeforeRestore | RefusalCause::Restored | RefusalCause::NotInBackup => {
                (Grade::Warning, "restore")
            }
            _ => continue,
        };
        let Some(about) = original(state, identity, refused.cause) else { continue };
        let what = format!("the machine at {} is turned away: {}", refused.address, refused.cause.problem());
        say(found, grade, check, &about, what, refused.cause.remedy(identity.role()));
    }
    // While all hosts are there, it was somebody's client.
    if state.hosts().all(|host| host.status.phase == HostPhase::Up || all.of_host(host).is_some()) {
        return;
    }
    let is_host = |address: &str| state.hosts().any(|host| host.status.capabilities.address == address);
    let unknown = all.0.values().filter(|one| one.identity.is_none() && !is_host(&one.address));
    for Refused { address, cause, .. } in unknown.take(UNKNOWN_MAX) {
        let what = format!("may be a host that is down, and cannot connect: {}", cause.problem());
        say(
            found,
            Grade::Warning,
            "certificate",
            &format!("machine {address}"),
            what,
            cause.remedy(Role::Host),
        );
    }
}

/// The machine that has this identity in the cluster. Its address is named beside that of a copy.
fn original(state: &State, identity: &Identity, cause: RefusalCause) -> Option<String> {
    match identity {
        Identity::Controller(id) if cause != RefusalCause::Copy => Some(format!("controller {id}")),
        Identity::Controller(id) => {
            let known = state.cluster()?.status.controllers.iter().find(|known| known.id == *id)?;
            Some(format!("controller {id} at {}", known.endpoint))
        }
        Identity::Host(uid) if cause == RefusalCause::NotInBackup => {
            state.host(*uid).is_none().then(|| format!("host {uid}"))
        }
        Identity::Host(uid) => {
            let host = state.host(*uid)?;
            Some(format!("host {} at {}", host.metadata.name, host.status.capabilities.address))
        }
        Identity::Admin(_) => None,
    }
}
