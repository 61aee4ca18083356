//! Stores where the VMs of failed hosts would start. The result for one placement remains valid for the next, except for hosts whose VMs
//! have changed, so several placements cost little more than the first.
//!
//! Returns only the first hosts that must not fail, and one VM of theirs. VMs that would not fit on any remaining host, even an empty one,
//! are left out, because no reserve would help them.

use std::collections::{BTreeMap, BTreeSet};

use crate::admit::{Gap, SETS_MAX, at_stake, gap, next_set, sets, slots_suffice, try_fullest};
use crate::evacuate::{Assignment, Certainty, Table, Way};
use crate::snapshot::{Amounts, HostIdx, LabelIdx, Numa, Room, Rule, Snapshot, VmIdx};

/// Fixed cost of each check of a cluster, for copying it and counting slots, expressed as a number of tried sets of hosts.
const LOOK_COST: usize = 32;

/// Results for one snapshot, which remain valid while VMs are placed on it.
#[derive(Clone, Debug, Default)]
pub struct Standby {
    /// For each set of hosts that may fail, where their VMs would start.
    shown: BTreeMap<Vec<HostIdx>, Restart>,
    /// The state of the hosts at that time.
    rooms: Vec<Room>,
    cost: usize,
}

/// Where VMs would start if some hosts failed.
#[derive(Clone, Debug, Default)]
struct Restart {
    /// The capacity that they would use on each host.
    starts: BTreeMap<HostIdx, Amounts>,
    links: Links,
}

/// Labels and rules by which VMs can exclude each other from a place.
#[derive(Clone, Debug, Default)]
struct Links {
    carried: BTreeSet<LabelIdx>,
    ruled: BTreeSet<LabelIdx>,
}

impl Links {
    fn add(&mut self, snapshot: &Snapshot, vm: VmIdx) {
        let ties = snapshot.ties(snapshot.vm(vm).ties);
        self.carried.extend(&ties.labels);
        self.ruled.extend(ties.rules.iter().filter(|rule| rule.is_hard()).map(|rule: &Rule| rule.label));
    }

    fn meet(&self, other: &Self) -> bool {
        !self.ruled.is_disjoint(&other.carried) || !self.carried.is_disjoint(&other.ruled)
    }
}

/// What has changed since the results were stored.
#[derive(Debug, Default)]
struct Since {
    hosts: BTreeSet<HostIdx>,
    /// Hosts on which named resources or NUMA nodes were used, and not only CPU and memory.
    finer: BTreeSet<HostIdx>,
    links: Links,
}

impl Standby {
    /// The cost so far, as a number of tried sets of hosts.
    #[must_use]
    pub const fn cost(&self) -> usize {
        self.cost
    }

    /// Hosts for whose VMs no places are found, if any `failures` hosts may fail. None if there are none.
    pub(super) fn gap(&mut self, snapshot: &Snapshot, failures: u32) -> Option<Gap> {
        let (hosts, size) = at_stake(snapshot, failures);
        self.cost += LOOK_COST;
        if size == 0 || slots_suffice(snapshot, size) {
            return None;
        }
        if sets(hosts.len() as u64, size as u64) > SETS_MAX {
            return try_fullest(snapshot, hosts, size, None).1;
        }
        let since = self.follow(snapshot);
        self.shown.retain(|set, restart| restart.holds(set, &since, snapshot));
        let mut fleet = snapshot.clone();
        let mut picked: Vec<usize> = (0..size).collect();
        loop {
            let set: Vec<HostIdx> = picked.iter().map(|at| hosts[*at]).collect();
            if !self.shown.contains_key(&set) {
                let mut table = Table::new(fleet, &set, Way::Restart);
                let tied = table.tied();
                table.leave_out(tied);
                let found = table.assign();
                fleet = table.restore();
                self.cost += 1;
                if found.certainty != Certainty::Fits {
                    return Some(gap(
                        snapshot,
                        &set,
                        &found.left[..1],
                        found.certainty == Certainty::DoesNotFit,
                    ));
                }
                self.shown.insert(set, Restart::new(snapshot, &found));
            }
            if !next_set(&mut picked, hosts.len()) {
                return None;
            }
        }
    }

    /// Updates the stored state of the hosts, and returns what has changed.
    fn follow(&mut self, snapshot: &Snapshot) -> Since {
        self.rooms.resize(snapshot.host_slots(), Room::default());
        let mut since = Since::default();
        for (host, _) in snapshot.hosts() {
            let (room, known) = (snapshot.room(host), &mut self.rooms[host.at()]);
            if room == known {
                continue;
            }
            since.hosts.insert(host);
            let other = |vms: &[VmIdx], vm: &VmIdx| vms.binary_search(vm).is_err();
            let came = room.vms.iter().filter(|vm| other(&known.vms, vm));
            let went = known.vms.iter().filter(|vm| other(&room.vms, vm));
            for vm in came.chain(went).filter(|vm| snapshot.get_vm(**vm).is_some()) {
                since.links.add(snapshot, *vm);
                let profile = snapshot.profile(snapshot.vm(*vm).profile);
                if !profile.named.is_empty() || profile.numa != Numa::Float {
                    since.finer.insert(host);
                }
            }
            known.clone_from(room);
        }
        since
    }
}

impl Restart {
    fn new(snapshot: &Snapshot, found: &Assignment) -> Self {
        let mut restart = Self::default();
        for (vm, location) in &found.locations {
            let more = restart.starts.entry(location.host).or_default();
            *more = more.plus(snapshot.profile(snapshot.vm(*vm).profile).amounts);
            restart.links.add(snapshot, *vm);
        }
        restart
    }

    /// If these hosts fail, could all VMs still start where the result says?
    fn holds(&self, set: &[HostIdx], since: &Since, snapshot: &Snapshot) -> bool {
        let fits = |host: &HostIdx| {
            let has = |more: &Amounts| !since.finer.contains(host) && more.fits(&snapshot.room(*host).free);
            !set.contains(host) && self.starts.get(host).is_none_or(has)
        };
        !self.links.meet(&since.links) && since.hosts.iter().all(fits)
    }
}
