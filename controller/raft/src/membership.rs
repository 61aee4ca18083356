//! Adds and removes controllers, and hands over the leadership.
//!
//! ```text
//!  add_learner ──> it gets a snapshot or the log ──> behind() is small ──> change_membership ──> it votes
//!  hand_over(to) ──> writes wait ──> `to` has the whole log ──Stand──> this leader grants its vote ──> `to` leads
//! ```

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use dunlin_model::ControllerId;
use openraft::ChangeMembers;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::{Instant, timeout, timeout_at};

use super::proposer::leader_of;
use super::replica::CAUGHT_UP_ENTRIES;
use super::types::RaftMetrics;
use super::{Machine, Member, MembershipError, Replica};

/// How many deadlines a membership change may take, since it may come right after an election.
const MEMBERSHIP_DEADLINES: u32 = 4;

/// Pause between the first and the second request to stand for election: an election with its syncs. Every further pause is
/// twice as long as the one before, so that another controller can win if `to` cannot.
const STAND_AGAIN: Duration = Duration::from_millis(150);

/// How long writes wait at most until the next leader has the whole log. It lacks [`CAUGHT_UP_ENTRIES`] at most.
const LEVEL_WITHIN: Duration = Duration::from_secs(1);

impl<M: Machine> Replica<M> {
    /// Adds a controller that receives the log but does not vote. Its store must be empty. Leader only.
    pub async fn add_learner(&self, id: ControllerId, member: Member) -> Result<(), MembershipError> {
        if !self.metrics().members.contains_key(&id) {
            self.inner.network.forget(id.0);
        }
        let change = async { self.inner.raft.add_learner(id.0, member, false).await.map(drop) };
        self.change(change).await
    }

    /// How many entries a controller is behind; `None` while it has not been reached. Leader only.
    #[must_use]
    pub fn behind(&self, id: ControllerId) -> Option<u64> {
        behind(&self.inner.raft.metrics().borrow(), id)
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
        let change = async { self.inner.raft.change_membership(voters, false).await.map(drop) };
        self.change(change).await
    }

    /// Removes controllers that do not vote. Leader only.
    pub async fn remove_learners(&self, learners: &[ControllerId]) -> Result<(), MembershipError> {
        let learners = ChangeMembers::RemoveNodes(learners.iter().map(|id| id.0).collect());
        let change = async { self.inner.raft.change_membership(learners, false).await.map(drop) };
        self.change(change).await
    }

    /// Hands the leadership to `to`, a voter that is close behind. Leader only. Returns once another controller leads, and
    /// which: if two stand at the same time, that may not be `to`.
    ///
    /// Writes wait meanwhile (Ongaro, "Consensus: Bridging Theory and Practice", 3.10): a candidate that lacks one entry of
    /// this leader gets no vote from it, and yet ends its term.
    pub async fn hand_over(&self, to: ControllerId) -> Result<ControllerId, MembershipError> {
        let until = Instant::now() + self.inner.deadline;
        let expired = || MembershipError::Deadline { millis: self.deadline_ms() };
        let _still = timeout_at(until, self.inner.slots.all()).await.map_err(|_| expired())?;
        let mut leadership = self.leadership();
        let me = self.inner.identity.me;
        let mut pause = STAND_AGAIN;
        while Instant::now() < until {
            // The first time, and whenever this controller was elected again.
            if leads(&self.inner.raft.metrics().borrow()) {
                self.make_way(to).await?;
                pause = STAND_AGAIN;
            }
            // Another controller may have become the leader while this one waited for the slots. Nobody is to stand against it.
            let other = leadership.borrow().leader.as_ref().map(|leader| leader.id).filter(|id| *id != me);
            if let Some(leader) = other {
                return Ok(leader);
            }
            self.ask_to_stand(to).await.map_err(MembershipError::Refused)?;
            let other = leadership.wait_for(|now| now.leader.as_ref().is_some_and(|leader| leader.id != me));
            if let Ok(Ok(now)) = timeout_at(until.min(Instant::now() + pause), other).await
                && let Some(leader) = &now.leader
            {
                return Ok(leader.id);
            }
            pause *= 2;
        }
        Err(expired())
    }

    /// Waits until `to` has the whole log. Then has as many other voters stand for election as `to` needs beside this
    /// leader: while the lease of a leader runs, followers refuse every candidate, unless they have stood themselves.
    async fn make_way(&self, to: ControllerId) -> Result<(), MembershipError> {
        let mut seen = self.inner.raft.metrics();
        // A leader that was just elected does not know yet how far `to` is.
        let level = seen.wait_for(|seen| !leads(seen) || behind(seen, to) == Some(0));
        if timeout(LEVEL_WITHIN, level).await.is_err() {
            let message = format!("controller {to} did not catch up within {} ms", LEVEL_WITHIN.as_millis());
            return Err(MembershipError::Refused(message));
        }
        if !leads(&self.inner.raft.metrics().borrow()) {
            return Ok(());
        }
        let voters = self.metrics().voters;
        let mut wanted = (voters.len() / 2 + 1).saturating_sub(2);
        for other in voters.into_iter().filter(|id| ![to, self.inner.identity.me].contains(id)) {
            if wanted == 0 {
                break;
            }
            match self.ask_to_stand(other).await {
                Ok(()) => wanted -= 1,
                Err(reason) => tracing::info!(reason, "transferring the leadership without its vote"),
            }
        }
        Ok(())
    }

    async fn ask_to_stand(&self, id: ControllerId) -> Result<(), String> {
        let members = self.metrics().members;
        let member = members.get(&id).ok_or_else(|| format!("controller {id} is not a member"))?;
        let stood = self.inner.network.peer(id.0, &member.raft).stand().await;
        stood.map_err(|status| format!("controller {id} did not stand for election: {}", status.message()))
    }

    async fn change(
        &self,
        change: impl Future<Output = Result<(), RaftError<u64, ClientWriteError<u64, Member>>>>,
    ) -> Result<(), MembershipError> {
        let deadline = self.inner.deadline * MEMBERSHIP_DEADLINES;
        let change = async {
            let _change = self.inner.changes.one().await;
            change.await
        };
        let Ok(changed) = tokio::time::timeout(deadline, change).await else {
            let millis = self.deadline_ms() * u64::from(MEMBERSHIP_DEADLINES);
            return Err(MembershipError::Deadline { millis });
        };
        changed.map_err(|error| match error {
            RaftError::Fatal(_) => MembershipError::Stopped,
            RaftError::APIError(ClientWriteError::ForwardToLeader(hint)) => {
                MembershipError::NotLeader { leader: leader_of(&self.inner.raft, &hint) }
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_),
            )) => MembershipError::InProgress,
            RaftError::APIError(error) => MembershipError::Refused(error.to_string()),
        })
    }
}

fn leads(seen: &RaftMetrics) -> bool {
    seen.replication.is_some()
}

fn behind(seen: &RaftMetrics, id: ControllerId) -> Option<u64> {
    let matched = seen.replication.as_ref()?.get(&id.0).copied()??;
    Some(seen.last_log_index.unwrap_or(0).saturating_sub(matched.index))
}
