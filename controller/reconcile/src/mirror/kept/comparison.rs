//! For tests: compares a kept snapshot with a new one.

use std::collections::BTreeSet;

use dunlin_model::Timestamp;
use dunlin_scheduler::Snapshot;
use dunlin_scheduler::snapshot::{FactIdx, HostIdx, ProfileIdx, VmRow};
use dunlin_state::State;

use super::Mirror;
use crate::Observed;

impl Mirror {
    /// Updates the snapshot in place wherever that is possible, and panics unless a rebuild has the same rows.
    pub(crate) fn assert_like_rebuild(&mut self, state: &State, observed: &Observed, now: Timestamp) {
        self.updates_left = usize::MAX;
        self.update(state, observed, now);
        let new = Self::new(state, observed, now);
        let (kept, rebuilt) = (rows(&self.with_history(state, observed)), rows(&new.snapshot));
        assert_eq!(Vec::from_iter(kept.difference(&rebuilt)), Vec::from_iter(rebuilt.difference(&kept)));
        assert_eq!(self.unheard, new.unheard);
    }
}

/// Without the numbers of VMs and interned values, which depend on the order of changes.
fn rows(snapshot: &Snapshot) -> BTreeSet<String> {
    let sums =
        format!("{:?}", (snapshot.asked(), snapshot.in_use(), snapshot.hosts_used(), snapshot.gatherings()));
    let hosts = snapshot.hosts().map(|(at, _)| host(snapshot, at));
    hosts.chain(snapshot.vms().map(|(_, row)| vm(snapshot, row))).chain([sums]).collect()
}

fn host(snapshot: &Snapshot, at: HostIdx) -> String {
    let (row, room) = (snapshot.host(at), snapshot.room(at));
    let class = snapshot.class(row.class);
    let named = row.named.iter().map(|(resource, _)| snapshot.resource(*resource)).zip(&room.named_free);
    let vms = room.vms.iter().map(|vm| snapshot.vm(*vm).uid);
    format!(
        "{:?} {:?} {:?}",
        (at, &row.name, row.state, row.cordoned, row.total, row.disk_room_mib, row.images.len()),
        (facts(snapshot, &class.facts), facts(snapshot, &class.taints), snapshot.domain(row.rack)),
        (room.used, room.free, room.arriving_mib, BTreeSet::from_iter(named), BTreeSet::from_iter(vms)),
    )
}

fn vm(snapshot: &Snapshot, row: &VmRow) -> String {
    let ties = snapshot.ties(row.ties);
    let labels: BTreeSet<&str> = ties.labels.iter().map(|label| snapshot.label(*label)).collect();
    format!(
        "{:?} {:?} {:?}",
        (&row.name, row.at, row.held, row.movable, &row.tied, &row.pins, row.no_balancing),
        (row.local_disk_mib, row.taken_mib, row.counted_on, row.sent, row.load, row.moved_ms),
        (profile(snapshot, row.profile), profile(snapshot, row.moving), labels, ties.rules.len()),
    )
}

fn profile(snapshot: &Snapshot, at: ProfileIdx) -> String {
    let profile = snapshot.profile(at);
    let needs: BTreeSet<_> = profile.needs.iter().map(|need| facts(snapshot, &need.any_of)).collect();
    format!("{:?} {needs:?}", profile.amounts)
}

fn facts(snapshot: &Snapshot, facts: &[FactIdx]) -> BTreeSet<String> {
    facts.iter().map(|fact| format!("{:?}", snapshot.fact(*fact))).collect()
}
