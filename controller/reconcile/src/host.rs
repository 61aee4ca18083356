//! Marks hosts as Down when their agent has had no session for a while.
//!
//! That alone starts no VM elsewhere, because nobody knows that it has ended: see [`crate::ha`]. `show_host_down` in
//! `controller/state/src/reason.rs` decides what VMs show meanwhile.

use std::collections::BTreeSet;

use dunlin_model::host::HostPhase;
use dunlin_model::{HostId, Kind, Timestamp};
use dunlin_state::{Command, State};

use super::Observed;

/// How long an agent may be disconnected before its host counts as Down, ms: longer than an agent's restart and than the
/// search for a new leader, so that neither looks like an outage.
pub(super) const SESSION_GRACE_MS: u64 = 8_000;
/// A new leader waits so long for each host of the cluster, ms, if that is longer. All agents come at once, and to mark those at the end
/// of the queue as Down, with their VMs, would slow them further.
const RETURN_PER_HOST_MS: u64 = 12;

/// Checks these hosts. Returns those that are Up without a session, since time alone makes them Down.
pub(super) fn step(
    state: &State,
    observed: &Observed,
    now: Timestamp,
    hosts: &BTreeSet<HostId>,
    commands: &mut Vec<Command>,
) -> BTreeSet<HostId> {
    let return_ms = SESSION_GRACE_MS.max(RETURN_PER_HOST_MS * state.count(Kind::Host) as u64);
    let mut absent = BTreeSet::new();
    for host in
        hosts.iter().filter_map(|uid| state.host(*uid)).filter(|host| host.status.phase == HostPhase::Up)
    {
        let (uid, session) = (host.metadata.uid, host.status.session);
        let held = observed.host(uid).is_some_and(|view| view.session >= session);
        if held {
            continue;
        }
        absent.insert(uid);
        let lost_at = observed.lost_at(uid);
        let away_ms = now.millis_since(lost_at);
        let grace_ms = if lost_at == observed.since() { return_ms } else { SESSION_GRACE_MS };
        if away_ms > grace_ms {
            let message = format!("its agent has not been connected for {} s", away_ms / 1_000);
            commands.push(Command::CloseSession { host: uid, session, message });
        }
    }
    absent
}
