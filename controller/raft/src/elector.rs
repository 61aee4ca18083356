//! Replaces a leader whose process has died, without waiting until its silence is noticed.
//!
//! A killed process closes its sockets at once. When a connection from the leader closes, and a fresh connection to it
//! is refused, it is dead, and this controller stands for election. Anything less certain (a timeout, a leader that
//! accepts again) is left to `patience`.
//!
//! ```text
//!  leader's connection closes ──> connect to it ──accepted, timeout──> leave it to patience
//!                                      │refused: its lease ends here
//!                                      v
//!                     wait rank x STAGGER, stand ──> somebody leads ──> done
//!                                      ^                  │nobody yet
//!                                      └──── ROUND ───────┘
//! ```
//! Every round begins with a pre-vote, so it changes nothing unless a quorum has given the leader up too.

use std::io::ErrorKind;
use std::time::Duration;

use dunlin_model::ControllerId;
use dunlin_model::cluster::ElectionReason;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::Machine;
use super::handle::{Raft, metrics_of};
use super::monitor::leads_ready;
use super::types::{RaftMetrics, Vote};

/// Pause between two controllers that stand in the first round: longer than a vote with its fsync takes on a decent disk.
/// Every round takes twice as long as the one before, in case the machine is too busy for it.
const STAGGER: Duration = Duration::from_millis(20);

/// Pause between the first and the second round of one controller.
const ROUND: Duration = Duration::from_millis(80);

/// After this many rounds it is left to the election timers.
const ROUNDS: u32 = 5;

/// How long the leader may take to accept a connection. A refusal comes within a millisecond.
const PROBE: Duration = Duration::from_millis(100);

/// A dying process closes its connections and its listener one after the other. So an accepted probe is repeated after
/// these pauses before it counts.
const PROBE_PAUSES: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(30), Duration::from_millis(60)];

/// Runs until the transport has stopped. `reason` is set before this controller stands.
pub(super) async fn run<M: Machine>(
    raft: Raft<M>,
    mut gone: mpsc::UnboundedReceiver<u64>,
    reason: watch::Sender<ElectionReason>,
) {
    while let Some(controller) = gone.recv().await {
        let Some(lost) = Lost::of(&metrics_of(&raft), controller) else { continue };
        if !lost.replace(&raft, &reason).await {
            tracing::info!(controller, "the leader's connection closed, but it was not replaced");
        }
    }
}

/// A leader that may be lost.
struct Lost {
    me: u64,
    leader: u64,
    vote: Vote,
    address: String,
    /// Number of other voters with lower ids, which stand before this controller.
    rank: u32,
}

impl Lost {
    /// None if `controller` does not lead, or if this one has no vote.
    fn of(metrics: &RaftMetrics, controller: u64) -> Option<Self> {
        let me = metrics.id;
        if metrics.current_leader != Some(controller) || controller == me {
            return None;
        }
        let membership = metrics.membership_config.membership();
        let address = membership.get_node(&controller)?.raft.clone();
        let rank = membership.voter_ids().filter(|id| *id != controller && *id < me).count();
        membership.voter_ids().any(|id| id == me).then_some(Self {
            me,
            leader: controller,
            vote: metrics.vote,
            address,
            rank: u32::try_from(rank).unwrap_or(0),
        })
    }

    /// Stands for election until somebody else leads. Returns false if the leader accepts connections, or if no round brought another.
    async fn replace<M: Machine>(&self, raft: &Raft<M>, reason: &watch::Sender<ElectionReason>) -> bool {
        let mut gave_way_to = None;
        for round in 0..ROUNDS {
            if !refuses(&self.address).await {
                return false;
            }
            // A transfer from the leader to itself ends its lease on this controller, and does nothing else.
            if raft
                .handle_transfer_leader(TransferLeaderRequest::new(self.vote, self.leader, None))
                .await
                .is_err()
            {
                return true;
            }
            sleep(STAGGER * self.rank * (1 << round)).await;
            let metrics = metrics_of(raft);
            if self.is_replaced(&metrics) {
                return true;
            }
            let favoured = self.favoured(&metrics);
            if favoured.is_some() && favoured != gave_way_to {
                gave_way_to = favoured;
            } else {
                tracing::info!(leader = self.leader, "standing for election");
                reason.send_replace(ElectionReason::Ended(ControllerId(self.leader)));
                if raft.trigger().elect(true).await.is_err() {
                    return true;
                }
            }
            let mut metrics = raft.metrics();
            let replaced = metrics.wait_until(|metrics| self.is_replaced(metrics));
            if timeout(ROUND * (1 << round), replaced).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Another candidate that has this controller's vote. It may win within this round. Standing against it would end its
    /// leadership at once, when its log has one entry more, so that nobody else could win any more.
    fn favoured(&self, metrics: &RaftMetrics) -> Option<(u64, u64)> {
        let candidate = metrics.vote.leader_id;
        let another = !metrics.vote.committed && ![self.leader, self.me].contains(&candidate.node_id);
        another.then_some((candidate.term, candidate.node_id))
    }

    /// Does somebody else lead? This controller itself counts only once it has committed something, because until then a
    /// candidate that stood at the same time may replace it.
    fn is_replaced(&self, metrics: &RaftMetrics) -> bool {
        let another = metrics.current_leader.filter(|leader| *leader != self.leader);
        another.is_some_and(|leader| leader != self.me || leads_ready(metrics))
    }
}

/// Does nobody listen at this address? False if that is not certain.
async fn refuses(address: &str) -> bool {
    for pause in PROBE_PAUSES {
        sleep(pause).await;
        match timeout(PROBE, TcpStream::connect(address)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return false,
        }
    }
    false
}
