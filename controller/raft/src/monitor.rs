//! Watches the core: reports who leads, and when and why the core has stopped; logs when the log's disk hangs; asks for snapshots by size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_model::ControllerId;
use dunlin_model::causes::chain;
use openraft::ServerState;
use openraft::error::Fatal;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::SnapshotPolicy;
use super::backlog::Backlog;
use super::snapshot::SnapshotDir;
use super::state_machine::Pending;
use super::types::{Raft, RaftMetrics};
use super::{Config, Leader, Machine, StopReason};
use crate::metrics;

/// Who leads, as far as this controller knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if known.
    pub leader: Option<Leader>,
    /// Whether this controller leads, and its view contains everything that earlier leaders committed.
    pub is_me: bool,
    /// The current term. Pass it to [`Replica::propose_in_term`](super::Replica::propose_in_term).
    pub term: u64,
}

/// Starts to watch the core. Returns who leads, and why the core has stopped, as they change.
pub(super) fn watch<M: Machine>(
    raft: &Raft,
    pending: Arc<Pending<M>>,
    bytes_since_snapshot: Arc<AtomicU64>,
    snapshots: SnapshotDir,
    backlog: &Backlog,
    config: &Config,
) -> (watch::Receiver<Leadership>, watch::Receiver<Option<StopReason>>) {
    let (leadership, leading) = watch::channel(Leadership::default());
    let (stopped, stopping) = watch::channel(None);
    let monitor = Monitor {
        raft: raft.clone(),
        pending,
        leadership,
        stopped,
        bytes_since_snapshot,
        snapshots,
        policy: config.snapshots,
        silence_ms: config.timers.election_max_ms + config.timers.election_min_ms,
        backlog: backlog.clone(),
        period: Duration::from_millis(config.timers.heartbeat_ms),
    };
    tokio::spawn(monitor.run());
    (leading, stopping)
}

struct Monitor<M: Machine> {
    raft: Raft,
    pending: Arc<Pending<M>>,
    leadership: watch::Sender<Leadership>,
    stopped: watch::Sender<Option<StopReason>>,
    bytes_since_snapshot: Arc<AtomicU64>,
    snapshots: SnapshotDir,
    policy: SnapshotPolicy,
    /// A leader that no quorum has answered for this long, ms, no longer counts as one.
    silence_ms: u64,
    backlog: Backlog,
    period: Duration,
}

impl<M: Machine> Monitor<M> {
    /// Runs until the core stops.
    async fn run(self) {
        let mut changes = self.raft.server_metrics();
        let mut ticks = interval(self.period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut ready_term = None;
        let mut hung = None;
        loop {
            self.log_disk(&mut hung);
            let seen = self.raft.metrics().borrow().clone();
            if seen.state == ServerState::Leader && leads_ready(&seen) {
                ready_term = Some(seen.current_term);
            }
            self.publish(&seen, ready_term);
            let gaining = seen.state == ServerState::Leader && ready_term != Some(seen.current_term);
            let mut metrics = self.raft.metrics();
            let term = seen.current_term;
            let settled = move |m: &RaftMetrics| {
                m.current_term != term || m.state != ServerState::Leader || leads_ready(m)
            };
            let ready = async { metrics.wait_for(settled).await.is_err() };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { break },
                stopped = ready, if gaining => if stopped { break },
                _ = ticks.tick() => self.ask_for_snapshot().await,
            }
        }
        let reason = match &self.raft.metrics().borrow().running_state {
            Ok(()) | Err(Fatal::Stopped) => StopReason::Asked,
            Err(fatal) => StopReason::Failed(chain(fatal)),
        };
        if let StopReason::Failed(cause) = &reason {
            tracing::error!(cause, "the replicated core failed");
        }
        self.leadership.send_replace(Leadership::default());
        self.stopped.send_replace(Some(reason));
        self.pending.stop();
    }

    /// Logs when the disk begins to hang, and when it works again.
    fn log_disk(&self, hung: &mut Option<Duration>) {
        let hangs = self.backlog.hangs();
        match (*hung, hangs) {
            (None, Some(_)) => tracing::error!(
                "the disk of the log has not responded for a second: this controller cannot be the leader until it does"
            ),
            (Some(lasted), None) => tracing::warn!(?lasted, "the disk of the log works again"),
            _ => {}
        }
        *hung = hangs;
    }

    fn publish(&self, seen: &RaftMetrics, ready_term: Option<u64>) {
        let alone = seen.membership_config.membership().voter_ids().count() == 1;
        // The others may have replaced this controller, which would have to write that to its disk before it noticed.
        let silenced = !alone && seen.state == ServerState::Leader && self.backlog.hangs().is_some();
        let leader = seen.current_leader.filter(|_| !silenced).and_then(|id| {
            let member = seen.membership_config.membership().get_node(&id)?.clone();
            Some(Leader { id: ControllerId(id), member })
        });
        let answered = alone || seen.millis_since_quorum_ack.is_some_and(|millis| millis < self.silence_ms);
        let is_me = seen.state == ServerState::Leader
            && ready_term == Some(seen.current_term)
            && answered
            && !silenced;
        let now = Leadership { leader, is_me, term: seen.current_term };
        self.leadership.send_if_modified(|before| {
            let changed = *before != now;
            if changed {
                let id = |leader: &Option<Leader>| leader.as_ref().map(|leader| leader.id);
                if now.leader.is_some() && id(&now.leader) != id(&before.leader) {
                    metrics::LEADERS.inc();
                }
                tracing::info!(
                    leader = now.leader.as_ref().map(|leader| leader.id.0),
                    now.is_me,
                    now.term,
                    "leadership"
                );
                *before = now;
            }
            changed
        });
    }

    async fn ask_for_snapshot(&self) {
        let RaftMetrics { last_applied, snapshot, .. } = *self.raft.metrics().borrow();
        let [applied, covered] = [last_applied, snapshot].map(|id| id.map_or(0, |id| id.index));
        let bytes = self.bytes_since_snapshot.load(Ordering::Relaxed);
        if self.policy.is_due(applied.saturating_sub(covered), bytes, self.snapshots.bytes()) {
            // A stopped core is noticed by the loop.
            drop(self.raft.trigger().snapshot().await);
        }
    }
}

/// A leader may act once it has applied an entry of its own term: everything committed before is applied then.
pub(super) fn leads_ready(metrics: &RaftMetrics) -> bool {
    metrics.last_applied.is_some_and(|applied| applied.leader_id.term == metrics.current_term)
}
