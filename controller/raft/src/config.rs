//! Configuration of one controller of the replicated core.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_model::{ClusterId, ControllerId, Invalid};
use dunlin_pki::Clock;
use serde::{Deserialize, Serialize};

use super::Wire;

/// One controller as the others reach it. Part of the replicated membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Where the raft transport listens: `host:port`.
    pub raft: String,
    /// Address for clients and agents: `https://host:port`. Stored here, but not used by this crate.
    #[serde(default)]
    pub api: String,
    /// Random number of the store that the controller votes with. With another store, it has lost what it acknowledged.
    /// None: not known yet. The core sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<u64>,
}

/// Configuration of one controller.
#[derive(Clone, Debug)]
pub struct Config {
    /// Number of this controller, from 1. It is never used again.
    pub id: ControllerId,
    /// The cluster that it must belong to. None: whatever the store says. An empty store takes the id that `init`
    /// generates, or that of the first controller that calls.
    pub cluster: Option<ClusterId>,
    /// The data directory, which only this controller may use. Created if missing.
    pub data_dir: PathBuf,
    /// Where the raft transport listens.
    pub listen: SocketAddr,
    /// Where the others reach this controller. The membership follows a change. Empty: it announces no address.
    pub advertised: Member,
    /// Certificates for connections between controllers, and whom to trust. None: no TLS, only for tests of this crate.
    pub wire: Option<Wire>,
    /// Heartbeat and election.
    pub timers: Timers,
    /// When the log is compacted.
    pub snapshots: SnapshotPolicy,
    /// How long a proposal or a linearizable read may take.
    pub deadline: Duration,
    /// The clock that gives commands their time.
    pub clock: Clock,
}

impl Config {
    /// The defaults for controller `id` in `data_dir`.
    #[must_use]
    pub fn new(id: ControllerId, data_dir: impl Into<PathBuf>, listen: SocketAddr) -> Self {
        Self {
            id,
            cluster: None,
            data_dir: data_dir.into(),
            listen,
            advertised: Member::default(),
            wire: None,
            timers: Timers::default(),
            snapshots: SnapshotPolicy::default(),
            deadline: Duration::from_secs(5),
            clock: Clock::system(),
        }
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        let Timers { heartbeat_ms, election_min_ms, election_max_ms, leader_timeout_ms } = self.timers;
        if self.id.0 == 0 {
            return Err(Invalid::new("id", "0", "1 and up"));
        }
        if !(10..=10_000).contains(&heartbeat_ms) {
            return Err(Invalid::new("timers.heartbeat_ms", heartbeat_ms.to_string(), "10 to 10000"));
        }
        if election_min_ms < heartbeat_ms * 2 || election_max_ms <= election_min_ms {
            let got = format!("{election_min_ms} to {election_max_ms} ms");
            return Err(Invalid::new("timers.election", got, "a range starting at two heartbeats or more"));
        }
        if leader_timeout_ms < election_max_ms {
            return Err(Invalid::new(
                "timers.leader_timeout_ms",
                leader_timeout_ms.to_string(),
                "the longest election timeout or more",
            ));
        }
        if self.snapshots.every_entries == 0 || self.snapshots.every_bytes == 0 {
            return Err(Invalid::new("snapshots.every", "0", "1 and up"));
        }
        Ok(())
    }
}

/// Heartbeat and election timers, milliseconds.
///
/// The socket of a leader whose process dies closes, which is noticed at once. A leader that falls silent (power, cable, SIGSTOP, a disk
/// that hangs) is replaced after `leader_timeout_ms`, if a quorum no longer hears it either (pre-vote).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    /// Interval of a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// The shortest time between two attempts to be elected.
    pub election_min_ms: u64,
    /// The longest. For so long after its last message, a leader also has a lease: its followers refuse every candidate.
    pub election_max_ms: u64,
    /// How long a follower waits for a silent leader, and a leader for a quorum. Longer on a machine whose timers run late.
    pub leader_timeout_ms: u64,
}

impl Default for Timers {
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 450, leader_timeout_ms: 1_500 }
    }
}

/// When a snapshot is taken at the earliest, and how much log is kept behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// A snapshot every so many log entries (an entry carries up to some hundreds of commands).
    pub every_entries: u64,
    /// ... or as soon as so many bytes of commands were applied since the last one.
    pub every_bytes: u64,
    /// Entries kept although a snapshot covers them, so that a follower that was briefly away catches up by log.
    pub keep_entries: u64,
}

/// A snapshot waits until the log has grown by one byte for so many of the last one. Its cost for each write then stays the same, however
/// large the state is, and replaying that log takes about as long as reading the snapshot.
const SNAPSHOT_BYTES_PER_LOG_BYTE: u64 = 8;

impl SnapshotPolicy {
    /// Is a snapshot due after so many entries and bytes, if the last one had this size?
    pub(super) const fn is_due(&self, entries: u64, bytes: u64, last_bytes: u64) -> bool {
        (entries >= self.every_entries || bytes >= self.every_bytes)
            && bytes >= last_bytes / SNAPSHOT_BYTES_PER_LOG_BYTE
    }
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self { every_entries: 10_000, every_bytes: 64 << 20, keep_entries: 1_000 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_is_written_less_often() {
        let is_due = |entries, log_mib: u64, last_mib: u64| {
            SnapshotPolicy::default().is_due(entries, log_mib << 20, last_mib << 20)
        };
        assert_eq!([is_due(9_999, 2, 1), is_due(10_000, 2, 1), is_due(500, 64, 1)], [false, true, true]);
        assert_eq!([is_due(500_000, 127, 1_024), is_due(500_000, 128, 1_024)], [false, true]);
    }
}
