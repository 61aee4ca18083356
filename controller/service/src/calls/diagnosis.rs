//! The status of every controller, and the checks of `dunlin doctor`, which any controller can run.

use std::collections::BTreeMap;

use dunlin_model::refusal::Refused;
use dunlin_model::rights::Verb;
use dunlin_model::{ControllerId, ErrorCode, Fault, HostId, Kind, Level, Timestamp};
use dunlin_state::Command;
use dunlin_state::rights::Scope;
use futures_util::future::join_all;

use super::call::{CALL_DEADLINE, Call};
use super::members::Progress;
use super::node::Node;
use super::others::PeerCluster;
use super::{access, blobs};
use crate::doctor::{self, ControllerReport, Finding, Grade, HostReport, Member};
use crate::{clock, fault};

/// The percentile of sync times that is reported, per mille: people notice the slowest of a hundred.
const SYNC_PER_MILLE: usize = 990;

/// How long a client's request may take to arrive, ms. A smaller difference between its clock and ours is not reported.
const WAY_MS: i64 = 5_000;

/// Most images without data that are reported. All controllers are asked for each.
const LOST_IMAGES_MAX: usize = 20;

/// The status of a controller, as it reports it itself.
#[derive(Clone, Debug)]
pub struct Inspection {
    pub controller: ControllerId,
    pub version: String,
    pub level: Level,
    pub now: Timestamp,
    pub leads: bool,
    pub leader: Option<ControllerId>,
    pub last_log: u64,
    pub applied: u64,
    /// Time that 99 of 100 recent syncs of the log took at most, us.
    pub sync_p99_us: u64,
    /// From how many syncs that is computed.
    pub syncs: u64,
    pub free_bytes: u64,
    pub certificate_expires: Option<Timestamp>,
    pub public_certificate_expires: Option<Timestamp>,
    /// On the leader: the agents that have a session.
    pub hosts: Vec<HostInspection>,
    /// Its store is not the one that the other controllers know.
    pub lost_store: bool,
    /// For how long a write to the disk of its log has been hanging, ms; 0: none is.
    pub disk_hangs_ms: u64,
    /// Why its audit log cannot be written; empty while it can.
    pub audit_trouble: String,
    pub resident_bytes: u64,
    /// 0 if unknown.
    pub machine_memory_bytes: u64,
    /// How long it has been slowing new work; 0 if it is not.
    pub overloaded_ms: u64,
    /// According to its own options; empty if unknown.
    pub raft_endpoint: String,
    /// The machines that it has turned away lately.
    pub refused: Vec<Refused>,
}

/// An agent as its session shows it.
#[derive(Clone, Copy, Debug)]
pub struct HostInspection {
    pub host: HostId,
    pub level: Level,
    /// How far its clock is ahead of the leader's, ms. None: not known yet.
    pub ahead_ms: Option<i64>,
    pub round_trip_ms: u64,
    pub silent_ms: u64,
    /// Memory in use on its machine, MiB; 0 if unknown.
    pub mem_used_mib: u64,
}

/// The status of this controller, for callers who may read the cluster.
pub fn inspect(node: &Node, call: &Call) -> Result<Inspection, Fault> {
    may(node, call)?;
    Ok(own(node))
}

fn may(node: &Node, call: &Call) -> Result<(), Fault> {
    let right = (Verb::Read, Kind::Cluster, Scope::Fleet);
    access::authorise(node, &call.caller, &node.replica.read(), right, "controllers").map(drop)
}

fn own(node: &Node) -> Inspection {
    let raft = node.replica.metrics();
    let (sync_p99_us, syncs) = dunlin_raft::metrics::FSYNC.recent_us(SYNC_PER_MILLE).unwrap_or_default();
    let hosts = node.sessions.seen().into_iter().map(|(host, seen)| HostInspection {
        host,
        level: seen.level,
        ahead_ms: seen.ahead_ms,
        round_trip_ms: seen.round_trip_ms,
        silent_ms: seen.silent_ms,
        mem_used_mib: node.meters.load(host.0).map_or(0, |load| load.mem_mib),
    });
    let leads = node.leading().is_some();
    let overloaded = node.sessions.backpressure.overloaded_for(tokio::time::Instant::now());
    let hangs = raft.disk_hangs.map_or(0, |hangs| u64::try_from(hangs.as_millis()).unwrap_or(u64::MAX));
    Inspection {
        controller: node.config.id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: node.config.level,
        now: clock::now(),
        leads,
        leader: node.leader(),
        last_log: raft.last_log.unwrap_or(0),
        applied: raft.last_applied.unwrap_or(0),
        sync_p99_us: u64::from(sync_p99_us),
        syncs: syncs as u64,
        free_bytes: node.disk_reserve.free_bytes().unwrap_or(u64::MAX),
        public_certificate_expires: node
            .keys
            .public
            .as_ref()
            .and_then(dunlin_pki::PublicCertificate::expires),
        certificate_expires: node.keys.keyring.ring().shown.map(|shown| shown.expires),
        hosts: if leads { hosts.collect() } else { Vec::new() },
        raft_endpoint: node.config.raft_endpoint.clone(),
        refused: node.keys.refusals.recent(),
        lost_store: raft.lost_store,
        disk_hangs_ms: hangs,
        audit_trouble: node.audit.trouble(),
        resident_bytes: dunlin_metrics::resident_bytes().unwrap_or(0),
        machine_memory_bytes: dunlin_metrics::machine_memory_bytes().unwrap_or(0),
        overloaded_ms: u64::try_from(overloaded.as_millis()).unwrap_or(u64::MAX),
    }
}

/// Asks all controllers for their status, and returns what is wrong. `asker_now`: the time on the client's clock, if it was sent.
pub async fn diagnose(node: &Node, call: &Call, asker_now: Option<Timestamp>) -> Result<Vec<Finding>, Fault> {
    may(node, call)?;
    let asker_ahead_ms = asker_now.map(|now| {
        let ahead_ms = signed(now.0).saturating_sub(signed(clock::now().0));
        if ahead_ms.saturating_abs() > WAY_MS { ahead_ms } else { 0 }
    });
    let raft = node.replica.metrics();
    let endpoints: BTreeMap<_, _> =
        node.controllers().into_iter().map(|known| (known.id, known.endpoint)).collect();
    let ask = raft.members.iter().map(|(id, member)| {
        let (id, votes) = (*id, raft.voters.contains(id));
        let endpoint = endpoints.get(&id).unwrap_or(&member.api);
        async move {
            let (report, cluster) =
                tokio::join!(report(node, call, id, endpoint), node.others.peer_cluster(endpoint));
            let has_other_authority = cluster == PeerCluster::OtherAuthority;
            Member { id, votes, raft_endpoint: member.raft.clone(), report, has_other_authority }
        }
    });
    let members = join_all(ask).await;
    let (view, now) = (node.replica.read(), clock::now());
    node.scan(move || doctor::judge(&view, &members, now, asker_ahead_ms)).await
}

/// On the leader: acknowledges a present warning, or takes an acknowledgement back.
pub(super) async fn acknowledge(
    node: &Node,
    term: u64,
    id: String,
    undo: bool,
    report: Progress<'_>,
) -> Result<(), Fault> {
    let is_known =
        node.replica.read().cluster().is_some_and(|cluster| cluster.status.acknowledged.contains(&id));
    if !is_known {
        let findings = diagnose(node, &Call::own(node.keys.me(), CALL_DEADLINE), None).await?;
        if !findings.iter().any(|one| one.id == id && one.grade == Grade::Warning) {
            let message = format!("no warning has the id {id:?}; `dunlin doctor -o wide` shows the ids");
            return Err(Fault::new(ErrorCode::NotFound, message));
        }
    }
    let done = format!("warning {id} is {}", if undo { "reported again" } else { "acknowledged" });
    let proposed =
        node.replica.propose_in_term(term, &Command::Acknowledge { id, is_acknowledged: !undo }).await;
    proposed.map_err(|error| fault::not_proposed(&error))?.map_err(fault::rejected)?;
    report(done);
    Ok(())
}

async fn report(node: &Node, call: &Call, id: ControllerId, endpoint: &str) -> Option<ControllerReport> {
    let asked = clock::now().0;
    let seen = if id == node.config.id { own(node) } else { node.others.inspect(endpoint, call).await? };
    let took_ms = clock::now().0.saturating_sub(asked);
    let hosts = seen.hosts.into_iter().map(|host| HostReport {
        host: host.host,
        level: host.level,
        ahead_ms: host.ahead_ms.map(|ahead_ms| least_ahead(ahead_ms, host.round_trip_ms)),
        silent_ms: host.silent_ms,
        mem_used_mib: host.mem_used_mib,
    });
    let ahead_ms = signed(seen.now.0).saturating_sub(signed(asked + took_ms / 2));
    Some(ControllerReport {
        version: seen.version,
        level: seen.level,
        leads: seen.leads,
        leader: seen.leader,
        applied: seen.applied,
        ahead_ms: least_ahead(ahead_ms, took_ms),
        sync_p99_us: (seen.syncs > 0).then_some(seen.sync_p99_us),
        syncs: seen.syncs,
        disk_hangs_ms: seen.disk_hangs_ms,
        audit_trouble: seen.audit_trouble,
        resident_bytes: seen.resident_bytes,
        machine_memory_bytes: seen.machine_memory_bytes,
        overloaded_ms: seen.overloaded_ms,
        raft_endpoint: seen.raft_endpoint,
        refused: seen.refused,
        lost_images: if id == node.config.id {
            blobs::lost_images(node, LOST_IMAGES_MAX).await
        } else {
            Vec::new()
        },
        lost_store: seen.lost_store,
        free_bytes: seen.free_bytes,
        certificate: seen.certificate_expires,
        public_certificate: seen.public_certificate_expires,
        hosts: hosts.collect(),
    })
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

/// How far a clock is ahead at least: the measurement may be wrong by half of the round trip.
fn least_ahead(ahead_ms: i64, round_trip_ms: u64) -> i64 {
    let unsure = i64::try_from(round_trip_ms.div_ceil(2)).unwrap_or(i64::MAX);
    ahead_ms.signum() * ahead_ms.saturating_abs().saturating_sub(unsure).max(0)
}
