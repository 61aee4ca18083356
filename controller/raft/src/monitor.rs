//! Watches the core: reports who leads, and when and why the core has stopped; allows an election when the leader has been silent; logs
//! when the log's disk hangs; asks for snapshots by size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_model::ControllerId;
use dunlin_model::causes::chain;
use dunlin_model::cluster::ElectionReason;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::backlog::Backlog;
use super::handle::{Raft, metrics_of};
use super::patience::Patience;
use super::snapshot::SnapshotDir;
use super::state_machine::Pending;
use super::types::RaftMetrics;
use super::{Leader, Machine, SnapshotPolicy, StopReason, Timers};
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
    /// On the leader: why it has stood for election.
    pub reason: Option<ElectionReason>,
}

pub(super) struct Monitor<M: Machine> {
    pub(super) raft: Raft<M>,
    pub(super) pending: Arc<Pending<M>>,
    pub(super) bytes_since_snapshot: Arc<AtomicU64>,
    pub(super) snapshots: SnapshotDir,
    pub(super) policy: SnapshotPolicy,
    pub(super) backlog: Backlog,
    pub(super) timers: Timers,
    /// Why this controller would stand for election now.
    pub(super) reason: watch::Sender<ElectionReason>,
}

impl<M: Machine> Monitor<M> {
    /// Starts to watch the core. Returns who leads, and why the core has stopped, as they change.
    pub(super) fn start(self) -> (watch::Receiver<Leadership>, watch::Receiver<Option<StopReason>>) {
        let (leadership, leading) = watch::channel(Leadership::default());
        let (stopped, stopping) = watch::channel(None);
        tokio::spawn(async move {
            self.run(&leadership).await;
            let reason = match &metrics_of(&self.raft).running_state {
                Ok(()) | Err(Fatal::Stopped) => StopReason::Asked,
                Err(fatal) => StopReason::Failed(chain(fatal)),
            };
            if let StopReason::Failed(cause) = &reason {
                tracing::error!(cause, "the replicated core failed");
            }
            leadership.send_replace(Leadership::default());
            stopped.send_replace(Some(reason));
            self.pending.stop();
        });
        (leading, stopping)
    }

    /// Runs until the core stops.
    async fn run(&self, leadership: &watch::Sender<Leadership>) {
        let mut metrics = self.raft.metrics();
        let mut ticks = interval(Duration::from_millis(self.timers.heartbeat_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut patience, mut hung, mut followed) = (Patience::new(&self.timers), None, None);
        let mut led_term = None;
        loop {
            self.log_disk(&mut hung);
            let seen = metrics_of(&self.raft);
            patience.observe((seen.vote, seen.last_quorum_acked, seen.last_leader_contact));
            let leader = seen.current_leader.filter(|leader| *leader != seen.id);
            let may_stand = leader.is_none() || patience.has_run_out();
            // A leader may be elected again without following another in between, as after a failed transfer.
            if led_term.take_if(|term| *term != seen.current_term).is_some() {
                self.note_reason(ElectionReason::NoLeader);
            }
            if seen.state == ServerState::Leader && leads_ready(&seen) {
                led_term = Some(seen.current_term);
            }
            match leader {
                Some(leader) if may_stand => self.note_reason(ElectionReason::Silent(ControllerId(leader))),
                Some(_) if followed.replace(seen.vote) != Some(seen.vote) => {
                    self.note_reason(ElectionReason::NoLeader);
                }
                _ => {}
            }
            if self.raft.runtime_config().is_elect_enabled() != may_stand {
                self.raft.runtime_config().elect(may_stand);
            }
            publish(leadership, self.leadership(&seen, patience.has_run_out()));
            tokio::select! {
                changed = metrics.wait_until(|now| has_other_role(&seen, now)) => if changed.is_err() { return },
                _ = ticks.tick() => {
                    patience.tick();
                    self.ask_for_snapshot(&seen).await;
                }
            }
        }
    }

    fn note_reason(&self, reason: ElectionReason) {
        use ElectionReason::{Ended, Silent, Transferred};
        self.reason.send_if_modified(|known| {
            // A leader that has ended or handed over is silent too.
            let is_explained = matches!((*known, reason), (Ended(gone) | Transferred(gone), Silent(silent)) if gone == silent);
            !is_explained && std::mem::replace(known, reason) != reason
        });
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

    /// `is_unanswered`: no quorum has answered for as long as the others wait for a leader.
    fn leadership(&self, seen: &RaftMetrics, is_unanswered: bool) -> Leadership {
        let (membership, leads) = (seen.membership_config.membership(), seen.state == ServerState::Leader);
        let is_cut_off = leads && is_unanswered && membership.voter_ids().count() > 1;
        // The others may have replaced this controller, which would have to write that to its disk before it noticed.
        let is_silenced = is_cut_off && self.backlog.hangs().is_some();
        let leader = seen.current_leader.filter(|_| !is_silenced);
        let leader = leader
            .and_then(|id| Some(Leader { id: ControllerId(id), member: membership.get_node(&id)?.clone() }));
        let is_me = leads && leads_ready(seen) && !is_cut_off;
        Leadership { leader, is_me, term: seen.current_term, reason: is_me.then(|| *self.reason.borrow()) }
    }

    async fn ask_for_snapshot(&self, seen: &RaftMetrics) {
        let [applied, covered] = [seen.last_applied, seen.snapshot].map(|id| id.map_or(0, |id| id.index));
        let bytes = self.bytes_since_snapshot.load(Ordering::Relaxed);
        if self.policy.is_due(applied.saturating_sub(covered), bytes, self.snapshots.bytes()) {
            // A stopped core is noticed by the loop.
            drop(self.raft.trigger().snapshot().await);
        }
    }
}

fn publish(leadership: &watch::Sender<Leadership>, now: Leadership) {
    leadership.send_if_modified(|before| {
        let changed = *before != now;
        if changed {
            let id = |leader: &Option<Leader>| leader.as_ref().map(|leader| leader.id.0);
            if now.leader.is_some() && id(&now.leader) != id(&before.leader) {
                metrics::LEADERS.inc();
            }
            tracing::info!(leader = id(&now.leader), now.is_me, now.term, "leadership");
            *before = now;
        }
        changed
    });
}

/// Has something changed that must not wait for the next tick?
fn has_other_role(before: &RaftMetrics, now: &RaftMetrics) -> bool {
    let role =
        |seen: &RaftMetrics| (seen.vote, seen.state, leads_ready(seen), *seen.membership_config.log_id());
    role(before) != role(now)
}

/// A leader may act once it has applied an entry of its own term: everything committed before is applied then.
pub(super) fn leads_ready(metrics: &RaftMetrics) -> bool {
    metrics.last_applied.is_some_and(|applied| applied.leader_id.term == metrics.current_term)
}
