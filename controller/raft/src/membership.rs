//! Adds and removes controllers, and hands over the leadership.
//!
//! ```text
//!  add_learner ──> it gets a snapshot or the log ──> behind() is small ──> change_membership ──> it votes
//!  hand_over(to) ──> writes wait ──> `to` has the whole log ──TransferLeader──> it stands, and no lease is in its way ──> `to` leads
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_model::ControllerId;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::handle::metrics_of;
use super::proposer::{lacks_lease, leader_of};
use super::replica::CAUGHT_UP_ENTRIES;
use super::types::{RaftMetrics, Types};
use super::{Machine, Member, MembershipError, Replica};

/// How many deadlines a membership change may take, since it may come right after an election.
const MEMBERSHIP_DEADLINES: u32 = 4;

/// Pause before a change of the members is tried again that came too early.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How long writes wait at most until the next leader has the whole log. It lacks [`CAUGHT_UP_ENTRIES`] at most.
const LEVEL_WITHIN: Duration = Duration::from_secs(1);

/// A controller that has acknowledged no heartbeat for so long is cut off: the longest leader timeout.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

impl<M: Machine> Replica<M> {
    /// Adds a controller that receives the log but does not vote. Its store must be empty. Leader only.
    pub async fn add_learner(&self, id: ControllerId, member: Member) -> Result<(), MembershipError> {
        if !self.metrics().members.contains_key(&id) {
            self.inner.network.forget(id.0);
        }
        self.change(ChangeMembers::AddNodes([(id.0, member)].into())).await
    }

    /// How many entries a controller is behind; `None` while it has not been reached. Leader only.
    #[must_use]
    pub fn behind(&self, id: ControllerId) -> Option<u64> {
        behind(&metrics_of(&self.inner.raft), id)
    }

    /// The other controllers that have not acknowledged a heartbeat lately, or not yet in this term. Empty unless this one leads.
    #[must_use]
    pub fn cut_off(&self) -> BTreeSet<ControllerId> {
        let seen = metrics_of(&self.inner.raft);
        let others = seen.heartbeat.iter().flatten().filter(|(id, _)| **id != seen.id);
        let silent = others.filter(|(_, at)| at.is_none_or(|at| at.elapsed() > CUT_OFF_AFTER));
        silent.map(|(id, _)| ControllerId(*id)).collect()
    }

    /// Is a controller so few entries behind that they arrive within a moment?
    #[must_use]
    pub fn is_close(behind: u64) -> bool {
        behind <= CAUGHT_UP_ENTRIES
    }

    /// Makes exactly `voters` vote; each must be a voter or learner already. Controllers that no longer vote leave the
    /// cluster. Leader only.
    pub async fn change_membership(&self, voters: &[ControllerId]) -> Result<(), MembershipError> {
        let voters: BTreeSet<u64> = voters.iter().map(|id| id.0).collect();
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Removes controllers that do not vote. Leader only.
    pub async fn remove_learners(&self, learners: &[ControllerId]) -> Result<(), MembershipError> {
        self.change(ChangeMembers::RemoveNodes(learners.iter().map(|id| id.0).collect())).await
    }

    /// Hands the leadership to `to`, a voter that is close behind. Leader only. Returns once another controller leads, and
    /// which: if two stand at the same time, that may not be `to`.
    ///
    /// Writes wait meanwhile (Ongaro, "Consensus: Bridging Theory and Practice", 3.10): a candidate that lacks one entry of
    /// this leader gets no vote from it, and yet ends its term.
    pub async fn hand_over(&self, to: ControllerId) -> Result<ControllerId, MembershipError> {
        let until = Instant::now() + self.inner.deadline;
        let expired = || MembershipError::Deadline { millis: self.deadline_ms() };
        let _still = timeout_at(until, self.inner.slot.take()).await.map_err(|_| expired())?;
        timeout_at(until, self.transfer(to)).await.map_err(|_| expired())?
    }

    async fn transfer(&self, to: ControllerId) -> Result<ControllerId, MembershipError> {
        let (mut metrics, mut leadership) = (self.inner.raft.metrics(), self.leadership());
        let mut tried_in_term = None;
        loop {
            // Another controller may have become the leader while this one waited for the entry in flight.
            let now = leadership.borrow_and_update().clone();
            if let Some(leader) = now.leader.filter(|leader| leader.id != self.inner.identity.me) {
                return Ok(leader.id);
            }
            // The first time, and whenever this controller was elected again.
            if now.is_me && tried_in_term.replace(now.term) != Some(now.term) {
                let level =
                    metrics.wait_until(|seen| seen.replication.is_none() || behind(seen, to) == Some(0));
                if timeout(LEVEL_WITHIN, level).await.is_err() {
                    let message =
                        format!("controller {to} did not catch up within {} ms", LEVEL_WITHIN.as_millis());
                    return Err(MembershipError::Refused(message));
                }
                self.inner
                    .raft
                    .trigger()
                    .transfer_leader(to.0)
                    .await
                    .map_err(|_| MembershipError::Stopped)?;
            }
            leadership.changed().await.map_err(|_| MembershipError::Stopped)?;
        }
    }

    async fn change(&self, change: ChangeMembers<u64, Member>) -> Result<(), MembershipError> {
        let deadline = self.inner.deadline * MEMBERSHIP_DEADLINES;
        let change = async {
            let _change = self.inner.changes.one().await;
            loop {
                match self.inner.raft.change_membership(change.clone(), false).await {
                    Err(RaftError::APIError(error)) if is_too_early(&error) => sleep(RETRY_PAUSE).await,
                    changed => return changed.map(drop),
                }
            }
        };
        let Ok(changed) = tokio::time::timeout(deadline, change).await else {
            let millis = self.deadline_ms() * u64::from(MEMBERSHIP_DEADLINES);
            return Err(MembershipError::Deadline { millis });
        };
        changed.map_err(|error| match error {
            RaftError::Fatal(_) => MembershipError::Stopped,
            RaftError::APIError(
                ClientWriteError::ForwardToLeader(hint) | ClientWriteError::LogEntryDiscarded(hint),
            ) => MembershipError::NotLeader { leader: leader_of(&self.inner.raft, &hint) },
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_),
            )) => MembershipError::InProgress,
            RaftError::APIError(error) => MembershipError::Refused(error.to_string()),
        })
    }
}

/// Has this leader just been elected, or is it waiting for a quorum to respond?
fn is_too_early(error: &ClientWriteError<Types>) -> bool {
    lacks_lease(error)
        || matches!(
            error,
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_))
        )
}

fn behind(seen: &RaftMetrics, id: ControllerId) -> Option<u64> {
    let matched = seen.replication.as_ref()?.get(&id.0).copied()??;
    Some(seen.last_log_index.unwrap_or(0).saturating_sub(matched.index))
}
