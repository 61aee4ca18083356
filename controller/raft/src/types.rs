//! The types of openraft with this crate's parameters, and how they are written as messages.
//!
//! DECISION: an entry's payload is an encoded [`wire::Pack`], bytes from the moment its proposer packed it until a
//! state machine applies it. The cache, the disk and every follower share those bytes; nothing is encoded twice, and
//! cloning an entry costs one reference count. Every controller, the proposer included, decodes before it applies, so
//! a command that does not survive its own encoding cannot make the leader differ from its followers.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use dunlin_model::ControllerId;
use dunlin_proto::v1 as wire;
use openraft::type_config::alias;
use prost::bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Member;

openraft::declare_raft_types!(
/// What the consensus crate is generic over.
pub(super) Types:
    D = Pack,
    R = (),
    NodeId = u64,
    Node = Member,
    );

pub(super) type Entry = alias::EntryOf<Types>;
pub(super) type LeaderId = alias::CommittedLeaderIdOf<Types>;
pub(super) type LogId = alias::LogIdOf<Types>;
pub(super) type Vote = alias::VoteOf<Types>;
pub(super) type Membership = openraft::Membership<u64, Member>;
pub(super) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub(super) type Snapshot = alias::SnapshotOf<Types, SnapshotData>;
pub(super) type RaftMetrics = openraft::RaftMetrics<Types>;
pub(super) type MetricsWatch = alias::WatchReceiverOf<Types, RaftMetrics>;

/// The commands of one entry: an encoded [`wire::Pack`].
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Pack {
    #[serde(skip)]
    pub(super) bytes: Bytes,
}

impl fmt::Display for Pack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl fmt::Debug for Pack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pack({} bytes)", self.bytes.len())
    }
}

/// A snapshot file that is being sent or received.
#[derive(Debug)]
pub(super) struct SnapshotData {
    pub(super) file: tokio::fs::File,
    /// Path of a file that is being received. Installing the snapshot renames it.
    pub(super) incoming: Option<Incoming>,
}

/// A file that is being received. It is removed when this is dropped, unless somebody keeps it: the core drops a snapshot
/// that it no longer needs, or whose sender has begun a newer one.
#[derive(Debug)]
pub(super) struct Incoming(pub(super) PathBuf);

impl Incoming {
    pub(super) fn keep(mut self) -> PathBuf {
        std::mem::take(&mut self.0)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if !self.0.as_os_str().is_empty() {
            // What cannot be removed now is removed at the next start.
            let _ = std::fs::remove_file(&self.0);
        }
    }
}

/// The members, with ids of the model.
pub(super) fn members(membership: &Membership) -> BTreeMap<ControllerId, Member> {
    membership.nodes().map(|(id, member)| (ControllerId(*id), member.clone())).collect()
}

/// Why a message or record cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("it is not a record: {0}")]
    Envelope(prost::DecodeError),
    #[error("it has version {found}, but this release reads version {known}")]
    Version { found: u32, known: u32 },
    #[error("its checksum does not match")]
    Checksum,
    #[error("its body cannot be read: {0}")]
    Body(prost::DecodeError),
    #[error("it lacks {0}")]
    Missing(&'static str),
    #[error("its membership cannot be read: {0}")]
    Membership(String),
}

pub(super) fn log_id_to_wire(id: &LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(super) fn log_id_from_wire(id: wire::LogId) -> LogId {
    LogId::new(LeaderId { term: id.term, node_id: id.leader }, id.index)
}

pub(super) fn vote_to_wire(vote: &Vote) -> wire::RaftVote {
    wire::RaftVote { term: vote.leader_id.term, candidate: vote.leader_id.node_id, committed: vote.committed }
}

pub(super) fn vote_from_wire(vote: wire::RaftVote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.candidate)
    } else {
        Vote::new(vote.term, vote.candidate)
    }
}

pub(super) fn entry_to_wire(entry: &Entry) -> wire::LogEntry {
    use wire::log_entry::Payload;
    let payload = match &entry.payload {
        openraft::EntryPayload::Blank => Payload::Blank(true),
        openraft::EntryPayload::Normal(pack) => Payload::Pack(pack.bytes.clone()),
        openraft::EntryPayload::Membership(membership) => {
            Payload::Membership(membership_to_json(membership).into())
        }
    };
    wire::LogEntry { id: Some(log_id_to_wire(&entry.log_id)), payload: Some(payload) }
}

pub(super) fn entry_from_wire(entry: wire::LogEntry) -> Result<Entry, DecodeError> {
    use wire::log_entry::Payload;
    let log_id = log_id_from_wire(entry.id.ok_or(DecodeError::Missing("its log id"))?);
    let payload = match entry.payload.ok_or(DecodeError::Missing("a payload that this release knows"))? {
        Payload::Blank(_) => openraft::EntryPayload::Blank,
        Payload::Pack(bytes) => openraft::EntryPayload::Normal(Pack { bytes }),
        Payload::Membership(json) => openraft::EntryPayload::Membership(membership_from_json(&json)?),
    };
    Ok(Entry { log_id, payload })
}

/// `snapshot_id` tells a file or a transfer from others of the same log position.
pub(super) fn meta_to_wire(meta: &SnapshotMeta, snapshot_id: String) -> wire::SnapshotMeta {
    wire::SnapshotMeta {
        last_log: meta.last_log_id.as_ref().map(log_id_to_wire),
        membership_log: meta.last_membership.log_id().as_ref().map(log_id_to_wire),
        membership: membership_to_json(meta.last_membership.membership()),
        snapshot_id,
    }
}

pub(super) fn meta_from_wire(meta: &wire::SnapshotMeta) -> Result<SnapshotMeta, DecodeError> {
    let membership = membership_from_json(&meta.membership)?;
    Ok(SnapshotMeta {
        last_log_id: meta.last_log.map(log_id_from_wire),
        last_membership: StoredMembership::new(meta.membership_log.map(log_id_from_wire), membership),
    })
}

fn membership_to_json(membership: &Membership) -> Vec<u8> {
    serde_json::to_vec(membership)
        .expect("a membership is sets and maps with number keys, which JSON can write")
}

fn membership_from_json(json: &[u8]) -> Result<Membership, DecodeError> {
    serde_json::from_slice(json).map_err(|e| DecodeError::Membership(e.to_string()))
}
