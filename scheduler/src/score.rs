//! Scores, which decide between the hosts that fit. All calculations use integers, so that every run gives the same result.
//!
//! The score of a host is the sum of several scores, each from 0 to [`TERM_MAX`] (more is better) and multiplied by its weight in the
//! policy. Those in [`standing`] depend only on the profile and the host, so an index may store them. Those in [`passing`] also depend on
//! the request and on other VMs.

use serde::{Deserialize, Serialize};

use crate::filter::choose_nodes;
use crate::policy::{STANDING, TERM_MAX, Term, Weights};
use crate::request::Request;
use crate::snapshot::{
    Amounts, HostIdx, Level, Location, Place, Profile, ProfileIdx, Role, Site, Snapshot, Want,
};

/// One of the scores of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermScore {
    /// Name of the score.
    pub term: Term,
    /// 0 to [`TERM_MAX`].
    pub value: u64,
    /// Its weight.
    pub weight: u16,
}

/// The sum of all scores that depend only on the profile and the host. The host has to fit.
#[must_use]
pub fn standing(snapshot: &Snapshot, weights: &Weights, profile: ProfileIdx, host: HostIdx) -> u64 {
    standing_at(snapshot, weights, profile, host, &snapshot.site(host))
}

/// The same for callers that already have the site of the host: most policies need no other data of it.
#[must_use]
pub fn standing_at(
    snapshot: &Snapshot,
    weights: &Weights,
    profile: ProfileIdx,
    host: HostIdx,
    site: &Site,
) -> u64 {
    let shape = snapshot.profile(profile);
    let counted = STANDING.iter().zip(weights.standing).filter(|(_, weight)| *weight > 0);
    let sum: u64 =
        counted.map(|(term, weight)| weight * term_of(snapshot, *term, profile, shape, (host, site))).sum();
    if weights.prefers == 0 || shape.prefers.is_empty() {
        return sum;
    }
    sum + weights.prefers * prefers(snapshot, shape, host)
}

fn term_of(
    snapshot: &Snapshot,
    term: Term,
    profile: ProfileIdx,
    shape: &Profile,
    (host, site): (HostIdx, &Site),
) -> u64 {
    let left = || site.free.minus(shape.amounts);
    match term {
        Term::Spread => left_free(left(), site.total),
        Term::Pack => snapshot.worths().tight(left(), site.total),
        Term::PowerSaving => TERM_MAX * u64::from(site.busy),
        Term::Load => idle(snapshot, host),
        Term::Slots => snapshot.worths().slots_kept(shape.amounts, site.free),
        Term::Snug => snapshot.worths().snug(left(), site.total),
        Term::WholeShapes => snapshot.worths().kept_whole(shape.amounts, site.free),
        Term::WholeNodes => whole_nodes(snapshot, profile, host),
        Term::RoomToGrow if shape.grows => room_to_grow(snapshot, shape, host),
        Term::RoomToGrow if snapshot.gatherings() == 0 => 0,
        Term::RoomToGrow => TERM_MAX * u64::from(!site.gathers || is_half_free(left(), site.total)),
        Term::Images => images(snapshot, shape, host),
        Term::Prefers => prefers(snapshot, shape, host),
        Term::Affinity | Term::NearSource => 0,
    }
}

fn share(part: u64, whole: u64) -> u64 {
    part.min(whole).saturating_mul(TERM_MAX).checked_div(whole).unwrap_or(0)
}

/// Free share of CPU and memory after the VM was added, on average, in thousandths.
fn left_free(left: Amounts, total: Amounts) -> u64 {
    u64::midpoint(share(left.cpu_milli, total.cpu_milli), share(left.mem_mib, total.mem_mib))
}

/// Idle share of the physical CPUs in the last measurement, in thousandths. Half if there is none.
fn idle(snapshot: &Snapshot, host: HostIdx) -> u64 {
    let row = snapshot.host(host);
    row.load.map_or(TERM_MAX / 2, |load| TERM_MAX - share(load.cpu_mean_milli, row.physical.cpu_milli))
}

/// How little is left on the NUMA nodes that the VM would get: nodes are filled before others are used.
fn whole_nodes(snapshot: &Snapshot, profile: ProfileIdx, host: HostIdx) -> u64 {
    let Some(nodes) = choose_nodes(snapshot, profile, host).filter(|nodes| !nodes.is_empty()) else {
        return 0;
    };
    let part = snapshot.profile(profile).node_part(nodes.len());
    let (row, room) = (snapshot.host(host), snapshot.room(host));
    let tight = |node: usize| {
        let left = room.nodes_free[node].minus(part);
        TERM_MAX - share(left.cpu_milli, row.nodes[node].cpu_milli)
    };
    nodes.nodes().map(tight).sum::<u64>() / u64::from(nodes.len())
}

/// Is half of the host free for VMs that have to share it, including those still to come? No more is reserved: the group may be complete
/// already, and even a small group would then block a whole host. That would allow only some 0.1 % more VMs.
fn is_half_free(left: Amounts, total: Amounts) -> bool {
    share(left.cpu_milli, total.cpu_milli).min(share(left.mem_mib, total.mem_mib)) >= TERM_MAX / 2
}

/// How many VMs of this size still fit, compared with the largest host of the cluster when empty.
fn room_to_grow(snapshot: &Snapshot, shape: &Profile, host: HostIdx) -> u64 {
    let room = snapshot.room(host);
    let whole = shape.amounts.times_in(&room.free);
    let most = shape.amounts.times_in(&snapshot.largest());
    let Some(count) = shape.node_count().filter(|_| !room.nodes_free.is_empty()) else {
        return share(whole, most);
    };
    let part = shape.node_part(count);
    let by_node = room.nodes_free.iter().map(|left| part.times_in(left));
    // If a VM spans several nodes, the one with the least room decides.
    let slots = if count == 1 { by_node.sum() } else { by_node.min().unwrap_or(0) };
    share(whole.min(slots), most)
}

fn images(snapshot: &Snapshot, shape: &Profile, host: HostIdx) -> u64 {
    if shape.images.is_empty() {
        return 0;
    }
    let have = &snapshot.host(host).images;
    let there = shape.images.iter().filter(|image| have.binary_search(image).is_ok()).count();
    share(there as u64, shape.images.len() as u64)
}

/// The satisfied share of the preferences for host labels, by weight.
fn prefers(snapshot: &Snapshot, shape: &Profile, host: HostIdx) -> u64 {
    let facts = &snapshot.class(snapshot.host(host).class).facts;
    let weight =
        |wishes: &mut dyn Iterator<Item = &(_, u16)>| wishes.map(|(_, weight)| u64::from(*weight)).sum();
    let met = weight(&mut shape.prefers.iter().filter(|(fact, _)| facts.binary_search(fact).is_ok()));
    share(met, weight(&mut shape.prefers.iter()))
}

/// The scores that also depend on the request and on other VMs: preferences about other VMs, and the distance from the source.
#[must_use]
pub fn passing(snapshot: &Snapshot, request: &Request, host: HostIdx) -> u64 {
    let weights = snapshot.weights();
    weights.affinity * affinity(snapshot, request, host)
        + weights.near_source * near_source(snapshot, request, host)
}

/// An upper bound for [`passing`] on hosts that share neither host nor rack with a VM that a preference refers to, nor the rack of the
/// source.
#[must_use]
pub fn passing_rest_max(snapshot: &Snapshot, request: &Request) -> u64 {
    let (mut met, mut all) = (0, 0);
    for rule in &snapshot.ties(request.ties).rules {
        let Some(weight) = rule.soft.map(u64::from) else { continue };
        let nowhere = (rule.level, u32::MAX);
        let (_, anywhere) = crate::filter::others(snapshot, request.vm, Role::Carrier, rule, nowhere);
        let lost = rule.want == Want::Together && rule.level != Level::Zone && anywhere > 0;
        all += weight;
        met += weight * u64::from(!lost);
    }
    let near = if request.from.is_some() { TERM_MAX / 2 } else { 0 };
    snapshot.weights().affinity * share(met, all) + snapshot.weights().near_source * near
}

/// The value of [`passing`] on all hosts of a rack, for a VM that does not migrate and has only preferences about racks.
pub(crate) fn passing_in_rack(snapshot: &Snapshot, request: &Request, rack: u32) -> u64 {
    snapshot.weights().affinity * affinity_at(snapshot, request, |level| (level, rack))
}

/// The satisfied share of the preferences about other VMs, by weight. 0 if there are none.
fn affinity(snapshot: &Snapshot, request: &Request, host: HostIdx) -> u64 {
    affinity_at(snapshot, request, |level| snapshot.place(level, host))
}

fn affinity_at(snapshot: &Snapshot, request: &Request, place: impl Fn(Level) -> Place) -> u64 {
    let (mut met, mut all) = (0, 0);
    for rule in &snapshot.ties(request.ties).rules {
        let Some(weight) = rule.soft.map(u64::from) else { continue };
        let (here, anywhere) =
            crate::filter::others(snapshot, request.vm, Role::Carrier, rule, place(rule.level));
        let holds = match rule.want {
            Want::Together => here > 0 || anywhere == 0,
            Want::Apart | Want::OtherValuesApart => here == 0,
        };
        all += weight;
        met += weight * u64::from(holds);
    }
    share(met, all)
}

fn near_source(snapshot: &Snapshot, request: &Request, host: HostIdx) -> u64 {
    let Some(from) = request.from else { return 0 };
    let same = |level| snapshot.place(level, from) == snapshot.place(level, host);
    match (same(Level::Rack), same(Level::Zone)) {
        (true, _) => TERM_MAX,
        (false, true) => TERM_MAX / 2,
        (false, false) => 0,
    }
}

/// The part of the score that comes from the VM's own preferences, for host labels and about other VMs.
pub(crate) fn preferences(snapshot: &Snapshot, request: &Request, host: HostIdx) -> u64 {
    let (weights, shape) = (snapshot.weights(), snapshot.profile(request.profile));
    weights.prefers * prefers(snapshot, shape, host) + weights.affinity * affinity(snapshot, request, host)
}

/// The value of [`preferences`] on a host that meets them all.
pub(crate) fn preferences_max(snapshot: &Snapshot, request: &Request) -> u64 {
    let has_labels = !snapshot.profile(request.profile).prefers.is_empty();
    let has_rules = snapshot.ties(request.ties).rules.iter().any(|rule| rule.soft.is_some());
    let weights = snapshot.weights();
    TERM_MAX * (weights.prefers * u64::from(has_labels) + weights.affinity * u64::from(has_rules))
}

/// The total score. The host has to fit.
#[must_use]
pub fn score(snapshot: &Snapshot, weights: &Weights, request: &Request, host: HostIdx) -> u64 {
    standing(snapshot, weights, request.profile, host) + passing(snapshot, request, host)
}

/// All scores that have a weight, for the explanation of a decision.
#[must_use]
pub fn terms(snapshot: &Snapshot, request: &Request, host: HostIdx) -> Vec<TermScore> {
    let shape = snapshot.profile(request.profile);
    let site = snapshot.site(host);
    let value = |term| match term {
        Term::Affinity => affinity(snapshot, request, host),
        Term::NearSource => near_source(snapshot, request, host),
        _ => term_of(snapshot, term, request.profile, shape, (host, &site)),
    };
    let counted = snapshot.policy.weights.iter().filter(|(_, weight)| **weight > 0);
    let all = counted.map(|(term, weight)| TermScore { term: *term, value: value(*term), weight: *weight });
    all.filter(|term| term.value > 0).collect()
}

/// The place that the VM would get on the host. None if it does not fit on the host's NUMA nodes.
#[must_use]
pub fn location(snapshot: &Snapshot, profile: ProfileIdx, host: HostIdx) -> Option<Location> {
    Some(Location { host, nodes: choose_nodes(snapshot, profile, host)? })
}
