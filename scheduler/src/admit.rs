//! Checks whether any k hosts can fail at once and all their VMs can start on the other hosts.
//!
//! Contains the check and the restart plans. "Yes" is proven, "no" names hosts whose VMs could not start elsewhere, and everything else is
//! reported as unknown. VMs that could not start on any other host, even an empty one, are listed separately, and no room is counted for
//! them.
//!
//! ```text
//! few sets of k hosts    each is tried: an assignment is its restart plan          exact
//! many sets              slots: VMs rounded up to sizes that double, rooms cut     "yes" is certain, "no" is never claimed,
//!                        into slots of each size, the k worst hosts of each size   but the k fullest hosts are tried as well
//! ```
//!
//! Why counting slots is a proof: sizes of which each divides the next pack without waste, largest first. With every VM rounded up to
//! `unit * 2^s`, all of them fit if and only if, for each s, the VMs of size s and above need no more slots of that size than the remaining
//! hosts have. If k hosts fail, their VMs need slots, and their own slots are lost. The k hosts for which the sum of both is largest are
//! the worst case. Rounding can only turn a "yes" into "unknown".

use std::collections::BTreeSet;

use dunlin_model::{HostId, VmId};
use serde::{Deserialize, Serialize};

use crate::evacuate::{Certainty, Misfit, Table, Way, is_open, misfit, misfits};
use crate::filter::{Reason, takes_when_empty};
use crate::request::Request;
use crate::snapshot::{Amounts, HostIdx, Numa, ProfileIdx, Snapshot, VmIdx, VmRow};

/// Most sets of hosts that are tried one by one. This takes a few seconds in the largest clusters, and milliseconds in small ones.
pub(crate) const SETS_MAX: u64 = 5_000;

/// Number of slot sizes. The largest VM may be 2^15 times as large as the smallest.
const SIZES_MAX: usize = 16;

/// Most proportions of slots that are tried. One for which the proof works is enough.
const SHAPES_MAX: usize = 8;

/// The result of the check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// Revision of the state that was checked.
    pub revision: u64,
    /// Number of hosts that may fail at once.
    pub failures: u32,
    /// Yes, no, or not known.
    pub answer: Answer,
    /// How the answer was found.
    pub proof: Proof,
    /// Where the VMs of each host would start, if only one host may fail. Empty for more: there would be too many sets of hosts.
    pub plans: Vec<RestartPlan>,
    /// Hosts that must not fail together, with the VMs that could not start. For one failure these are all such hosts, otherwise the first
    /// set that was found.
    pub gaps: Vec<Gap>,
    /// VMs that could not start on any other host, whatever room there is: their disks are only on their host, or no other host is
    /// suitable.
    pub tied: Vec<Misfit>,
}

/// Can any k hosts fail? Clients may match on these values, so none are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// All VMs can start elsewhere, whichever hosts fail.
    Yes,
    /// The hosts in [`Admission::gaps`] must not fail.
    No,
    /// Neither could be shown.
    Unknown,
}

/// How the answer was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Proof {
    /// Every set of hosts was tried.
    Exact,
    /// By counting slots.
    Slots,
}

/// Where the VMs of one host would start if it failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPlan {
    /// The host that fails.
    pub host: HostId,
    /// Each VM with its new host, the largest VM first.
    pub starts: Vec<(VmId, HostId)>,
}

/// Hosts whose VMs could not all start elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The hosts that fail.
    pub hosts: Vec<HostId>,
    /// Whether that is certain: all assignments were tried, or each of these VMs fits on no host.
    pub certain: bool,
    /// The VMs that could not start.
    pub misfits: Vec<Misfit>,
}

/// Checks whether any `failures` hosts can fail at once.
#[must_use]
pub fn admit(snapshot: &Snapshot, failures: u32) -> Admission {
    let (hosts, size) = at_stake(snapshot, failures);
    let mut admission = Admission {
        revision: snapshot.revision,
        failures,
        answer: Answer::Yes,
        proof: Proof::Exact,
        plans: Vec::new(),
        gaps: Vec::new(),
        tied: Vec::new(),
    };
    if size == 0 {
        return admission;
    }
    let tied = tied(snapshot);
    admission.tied = tied.iter().map(|vm| ends(snapshot, *vm)).collect();
    if sets(hosts.len() as u64, size as u64) > SETS_MAX {
        admission.proof = Proof::Slots;
        if !slots_suffice(snapshot, size) {
            let (answer, gap) = try_fullest(snapshot, hosts, size, Some(&tied));
            (admission.answer, admission.gaps) = (answer, gap.into_iter().collect());
        }
        return admission;
    }
    try_all(snapshot, &hosts, size, &tied, &mut admission);
    admission
}

/// Is it proven that any `failures` hosts can fail, with another one left that takes VMs?
#[must_use]
pub fn may_fail(snapshot: &Snapshot, failures: u32) -> bool {
    let open = snapshot.hosts().filter(|(host, _)| is_open(snapshot, *host)).count();
    failures == 0
        || open > failures as usize
            && (slots_suffice(snapshot, failures as usize) || admit(snapshot, failures).answer == Answer::Yes)
}

/// The hosts that may fail, and how many of them at once. Hosts without VMs are included, because their room is lost when they fail.
pub(crate) fn at_stake(snapshot: &Snapshot, failures: u32) -> (Vec<HostIdx>, usize) {
    let counts = |host: &HostIdx| is_open(snapshot, *host) || !snapshot.room(*host).vms.is_empty();
    let hosts: Vec<HostIdx> = snapshot.hosts().map(|(host, _)| host).filter(counts).collect();
    let size = usize::try_from(failures).unwrap_or(usize::MAX).min(hosts.len());
    (hosts, size)
}

/// VMs that could start on no other host than their own.
fn tied(snapshot: &Snapshot) -> BTreeSet<VmIdx> {
    let (mut tied, mut suspect) = (BTreeSet::new(), BTreeSet::new());
    for (vm, row) in snapshot.vms() {
        let Some(at) = row.at.filter(|_| row.held.is_none()) else { continue };
        if is_pinned(row) {
            tied.insert(vm);
            continue;
        }
        let request = Request::start(snapshot, vm);
        let takes =
            |host| host != at.host && is_open(snapshot, host) && takes_when_empty(snapshot, &request, host);
        if !snapshot.hosts().any(|(host, _)| takes(host)) {
            suspect.insert(at.host);
        }
    }
    // The other VMs on the same host fail with it, and may be what keeps other hosts from taking the VM. So they are removed before the
    // check.
    let mut fleet = if suspect.is_empty() { Snapshot::default() } else { snapshot.clone() };
    for host in suspect {
        let table = Table::new(fleet, &[host], Way::Restart);
        tied.append(&mut table.tied());
        fleet = table.restore();
    }
    tied
}

/// Is the VM bound to its present host?
fn is_pinned(row: &VmRow) -> bool {
    let at = row.at.map(|at| at.host);
    row.pins.iter().any(|pin| pin.host.is_none() || pin.host == at)
}

/// A VM that cannot start elsewhere, with the reason.
fn ends(snapshot: &Snapshot, vm: VmIdx) -> Misfit {
    let row = snapshot.vm(vm);
    let reason = match row.pins.first().map(|pin| pin.reason) {
        Some(Reason::OtherHostAsked) => "it must run on that host",
        Some(Reason::SavedElsewhere) => "its saved memory is only there",
        Some(_) => "its disks are only there",
        None => "no other host could run it, even if empty",
    };
    misfit(snapshot, vm, (true, reason.to_owned()))
}

/// The number of sets of `size` hosts.
pub(crate) fn sets(of: u64, size: u64) -> u64 {
    (0..size).fold(1_u64, |sets, at| sets.saturating_mul(of - at) / (at + 1))
}

/// Changes `picked` to the next set in lexicographic order. False if there is none.
pub(crate) fn next_set(picked: &mut [usize], of: usize) -> bool {
    let size = picked.len();
    let Some(at) = (0..size).rev().find(|at| picked[*at] + (size - at) < of) else { return false };
    picked[at] += 1;
    for after in at + 1..size {
        picked[after] = picked[after - 1] + 1;
    }
    true
}

fn try_all(
    snapshot: &Snapshot,
    hosts: &[HostIdx],
    size: usize,
    tied: &BTreeSet<VmIdx>,
    admission: &mut Admission,
) {
    let mut fleet = snapshot.clone();
    let mut picked: Vec<usize> = (0..size).collect();
    loop {
        let set: Vec<HostIdx> = picked.iter().map(|at| hosts[*at]).collect();
        let mut table = Table::new(fleet, &set, Way::Restart);
        table.leave_out(tied.clone());
        let found = table.assign();
        fleet = table.restore();
        if found.certainty == Certainty::Fits {
            if size == 1 && !found.locations.is_empty() {
                let start = |(vm, location): &(VmIdx, crate::snapshot::Location)| {
                    (snapshot.vm(*vm).uid, snapshot.host(location.host).uid)
                };
                let starts = found.locations.iter().map(start).collect();
                admission.plans.push(RestartPlan { host: snapshot.host(set[0]).uid, starts });
            }
        } else {
            let certain = found.certainty == Certainty::DoesNotFit;
            admission.answer = match admission.answer {
                Answer::No => Answer::No,
                _ if certain => Answer::No,
                _ => Answer::Unknown,
            };
            admission.gaps.push(gap(snapshot, &set, &found.left, certain));
            if size > 1 && certain {
                admission.gaps.drain(..admission.gaps.len() - 1);
                return;
            }
        }
        if !next_set(&mut picked, hosts.len()) {
            return;
        }
    }
}

pub(crate) fn gap(snapshot: &Snapshot, set: &[HostIdx], left: &[VmIdx], certain: bool) -> Gap {
    let misfits = misfits(snapshot, set, left, Way::Restart);
    Gap { hosts: set.iter().map(|host| snapshot.host(*host).uid).collect(), certain, misfits }
}

/// Tries the failure of the k hosts with the most VMs. If their VMs cannot start elsewhere the answer is no, otherwise nothing is shown.
/// VMs that could not start on any other host are left out; they are determined here if `tied` is None.
pub(crate) fn try_fullest(
    snapshot: &Snapshot,
    mut hosts: Vec<HostIdx>,
    size: usize,
    tied: Option<&BTreeSet<VmIdx>>,
) -> (Answer, Option<Gap>) {
    let weight = |host: &HostIdx| {
        let used = snapshot.room(*host).used;
        std::cmp::Reverse((used.mem_mib + used.huge_mib, used.cpu_milli))
    };
    hosts.sort_by_key(|host| (weight(host), *host));
    hosts.truncate(size);
    let mut table = Table::new(snapshot.clone(), &hosts, Way::Restart);
    let tied = tied.cloned().unwrap_or_else(|| table.tied());
    table.leave_out(tied);
    let found = table.assign();
    match found.certainty {
        Certainty::DoesNotFit => (Answer::No, Some(gap(snapshot, &hosts, &found.left, true))),
        _ => (Answer::Unknown, None),
    }
}

/// Does only the size of the VM matter? That is not so if it has rules about other VMs, devices or NUMA nodes.
fn is_plain(snapshot: &Snapshot, row: &VmRow) -> bool {
    let (profile, ties) = (snapshot.profile(row.profile), snapshot.ties(row.ties));
    let ruled =
        ties.rules.iter().any(crate::snapshot::Rule::is_hard) || crate::filter::is_named(snapshot, ties);
    !ruled && profile.named.is_empty() && profile.numa == Numa::Float
}

/// Does counting slots prove that any `size` hosts can fail?
pub(crate) fn slots_suffice(snapshot: &Snapshot, size: usize) -> bool {
    let mut profiles: Vec<(u32, ProfileIdx)> =
        snapshot.mix().map(|(profile, count)| (count, profile)).collect();
    profiles.sort_unstable_by_key(|(count, profile)| (std::cmp::Reverse(*count), *profile));
    // VMs that may start only on certain hosts cannot be counted in slots either.
    let counted = |row: &VmRow| row.pins.is_empty() && is_plain(snapshot, row);
    if !snapshot.vms().filter(|(_, row)| row.at.is_some() && !is_pinned(row)).all(|(_, row)| counted(row)) {
        return false;
    }
    let shapes: Vec<ProfileIdx> = profiles.iter().map(|(_, profile)| *profile).collect();
    let largest =
        shapes.iter().fold(Amounts::default(), |so_far, shape| so_far.most(snapshot.profile(*shape).amounts));
    let takes_all = |host: &HostIdx| {
        let row = snapshot.host(*host);
        // With overcommit, a host may have enough room in total but too little for a single VM.
        let in_one = row.for_one(row.total) == row.total || row.for_one(largest) == largest;
        is_open(snapshot, *host)
            && in_one
            && shapes.iter().all(|shape| crate::filter::class_takes(snapshot, *shape, *host))
    };
    let takers: Vec<HostIdx> = snapshot.hosts().map(|(host, _)| host).filter(takes_all).collect();
    let units = shapes.iter().take(SHAPES_MAX).map(|shape| snapshot.profile(*shape).amounts).chain([largest]);
    units.into_iter().any(|unit| {
        Slots::new(snapshot, unit, largest).is_some_and(|slots| slots.prove(snapshot, &takers, size))
    })
}

/// Slots with the same proportions, in sizes that double.
struct Slots {
    /// Size of the smallest slots.
    unit: Amounts,
}

impl Slots {
    /// Slots with the proportions of `shape`, of which the largest holds `largest`. None if that is not possible.
    fn new(_: &Snapshot, shape: Amounts, largest: Amounts) -> Option<Self> {
        let holds = |slot: &Amounts| largest.fits(slot);
        let mut slot = shape;
        // Doubles the slot until the largest VM fits, then halves it once for each further size to get the smallest slot.
        for _ in 0..SIZES_MAX {
            if holds(&slot) {
                break;
            }
            slot = slot.plus(slot);
        }
        if !holds(&slot) {
            return None;
        }
        let mut unit = slot;
        for _ in 1..SIZES_MAX {
            let half = unit.half();
            if half.plus(half) != unit || half == Amounts::default() {
                break;
            }
            unit = half;
        }
        Some(Self { unit })
    }

    /// The slot size that a VM needs. None if it fits into none.
    fn size_of(&self, amounts: Amounts) -> Option<usize> {
        let mut slot = self.unit;
        for size in 0..SIZES_MAX {
            if amounts.fits(&slot) {
                return Some(size);
            }
            slot = slot.plus(slot);
        }
        None
    }

    fn prove(&self, snapshot: &Snapshot, takers: &[HostIdx], failures: usize) -> bool {
        let mut rooms = vec![0_u64; snapshot.host_slots()];
        for host in takers {
            rooms[host.at()] = self.unit.count_in(snapshot.room(*host).free);
        }
        // For each host, the VMs of each size; later the VMs of at least that size, counted in slots of that size.
        let mut needs = vec![[0_u64; SIZES_MAX]; snapshot.host_slots()];
        for (_, row) in snapshot.vms().filter(|(_, row)| !is_pinned(row)) {
            let amounts = snapshot.profile(row.profile).amounts;
            let Some(size) = self.size_of(amounts) else { return false };
            for location in [row.at, row.held].into_iter().flatten() {
                needs[location.host.at()][size] += 1;
            }
        }
        (0..SIZES_MAX).all(|size| {
            let slots = |host: usize| rooms[host] >> size;
            let need = |host: usize| -> u64 {
                (size..SIZES_MAX).map(|larger| needs[host][larger] << (larger - size)).sum()
            };
            let all: u64 = (0..rooms.len()).map(slots).sum();
            let mut harm: Vec<u64> = (0..rooms.len()).map(|host| need(host) + slots(host)).collect();
            let needed: u64 = (0..rooms.len()).map(need).sum();
            harm.sort_unstable_by(|a, b| b.cmp(a));
            let worst: u64 = harm.iter().take(failures).sum();
            needed == 0 || worst <= all
        })
    }
}
