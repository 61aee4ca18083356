//! The placement of one VM: which host it gets, why, and why not another one.

use std::collections::BTreeMap;
use std::fmt;

use dunlin_model::numbers::plural;
use dunlin_model::{HostId, Name};
use serde::{Deserialize, Serialize};

use crate::explain::{No, told};
use crate::filter::{self, Reason};
use crate::request::Request;
use crate::score::{TermScore, location, score, terms};
use crate::snapshot::{HostIdx, Location, Snapshot};

/// The result of a placement, with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The best host with its score. None if no host fits.
    pub winner: Option<Scored>,
    /// The second best host.
    pub runner_up: Option<Scored>,
    /// Number of hosts that fit.
    pub fitting: u32,
    /// Hosts that do not fit, grouped by reason, the largest group first.
    pub refused: Vec<Refusal>,
    /// Revision of the state that the decision is based on.
    pub revision: u64,
    /// Name of the placement policy.
    pub policy: String,
}

/// A host that fits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scored {
    /// UID of the host.
    pub host: HostId,
    /// Its name.
    pub name: Name,
    /// Sum of all scores, each multiplied by its weight.
    pub score: u64,
    /// The scores that are not 0.
    pub terms: Vec<TermScore>,
    /// The place on the host, with the indexes of the snapshot.
    pub location: Location,
}

/// Hosts that were excluded for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The reason, for programs.
    pub reason: Reason,
    /// Number of hosts.
    pub hosts: u32,
    /// The reason for people: "not enough memory (need 512 MiB, most free 300 MiB)".
    pub text: String,
}

impl Decision {
    /// The chosen host.
    #[must_use]
    pub fn host(&self) -> Option<HostId> {
        self.winner.as_ref().map(|winner| winner.host)
    }

    /// The place on that host.
    #[must_use]
    pub fn location(&self) -> Option<Location> {
        self.winner.as_ref().map(|winner| winner.location)
    }

    /// The reason of the largest group, for programs. `NoHosts` if there are no hosts.
    #[must_use]
    pub fn reason(&self) -> String {
        // If the only host that a VM can be on lacks its network, it says nothing that the others are not that host.
        let is_pin = |group: &&Refusal| {
            matches!(group.reason, Reason::OtherHostAsked | Reason::SavedElsewhere | Reason::VolumesElsewhere)
        };
        let network = self
            .refused
            .iter()
            .find(|group| !is_pin(group))
            .filter(|group| group.reason == Reason::NetworkMissing);
        network.or(self.refused.first()).map_or("NoHosts".to_owned(), |first| format!("{:?}", first.reason))
    }

    /// All groups in one line: "2 hosts: not enough memory (need 512 MiB, most free 300 MiB); 1 host: cordoned".
    #[must_use]
    pub fn explain(&self) -> String {
        if self.refused.is_empty() && self.fitting == 0 {
            return "the cluster has no hosts".to_owned();
        }
        let groups: Vec<String> = self.refused.iter().map(ToString::to_string).collect();
        groups.join("; ")
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", plural(self.hosts, "host"), self.text)
    }
}

/// Why a group of hosts was excluded.
type Cause = (Reason, String);

/// Number of hosts in a group, and the most that one of them has left of what is short, with its unit.
type Size = (u32, Option<(u64, &'static str)>);

/// Chooses a host for one VM by evaluating all hosts, and gives all reasons. The same snapshot and request always give the same result; of
/// equal hosts the one with the lower index is chosen. [`Placer`](crate::Placer) chooses the same host at a cost that does not grow with
/// the cluster.
#[must_use]
pub fn place(snapshot: &Snapshot, request: &Request) -> Decision {
    let mut groups: BTreeMap<Cause, Size> = BTreeMap::new();
    let mut best: [Option<(u64, HostIdx)>; 2] = [None, None];
    let mut fitting = 0;
    for (host, _) in snapshot.hosts() {
        if let Some(reason) = filter::refuse(snapshot, request, host) {
            let no = told(snapshot, request, host, reason);
            let group = groups.entry((no.reason, no.text)).or_default();
            group.0 += 1;
            group.1 = group.1.max(no.left);
            continue;
        }
        fitting += 1;
        let found = (score(snapshot, snapshot.weights(), request, host), host);
        if best[0].is_none_or(|(score, _)| found.0 > score) {
            best = [Some(found), best[0]];
        } else if best[1].is_none_or(|(score, _)| found.0 > score) {
            best[1] = Some(found);
        }
    }
    let [winner, runner_up] = best.map(|found| scored(snapshot, request, found?));
    let mut refused: Vec<Refusal> = groups.into_iter().map(grouped).collect();
    refused.sort_by_key(|group| std::cmp::Reverse(group.hosts));
    let policy = snapshot.policy.name.clone();
    Decision { winner, runner_up, fitting, refused, revision: snapshot.revision, policy }
}

/// Why the VM cannot be on that host. None if it can: then the scores say why another host was chosen.
#[must_use]
pub fn why_not(snapshot: &Snapshot, request: &Request, host: HostIdx) -> Option<No> {
    filter::refuse(snapshot, request, host).map(|reason| told(snapshot, request, host, reason))
}

/// A host that fits, with all of its scores.
#[must_use]
pub fn scored(snapshot: &Snapshot, request: &Request, (score, host): (u64, HostIdx)) -> Option<Scored> {
    let row = snapshot.host(host);
    let (location, terms) = (location(snapshot, request.profile, host)?, terms(snapshot, request, host));
    Some(Scored { host: row.uid, name: row.name.clone(), score, terms, location })
}

fn grouped(((reason, text), (hosts, left)): (Cause, Size)) -> Refusal {
    let text = left.map_or(text.clone(), |(left, unit)| format!("{text}{left}{unit})"));
    Refusal { reason, hosts, text }
}
