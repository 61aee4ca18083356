//! Packs waiting commands into log entries.
//!
//! DECISION: one entry carries every command that is waiting, because each entry costs three controllers a sync and a message. There is no
//! batching timer: a command goes out alone at once if no entry is in flight, and commands that arrive meanwhile share the next one.
//!
//! The leader's own work (sessions, leases, restarts, hand-overs) waits in another lane than that of callers, and a pack is filled from
//! both in turn. So however many callers wait, the leader's next command is in the next entry.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::ControllerId;
use dunlin_pki::Clock;
use dunlin_proto::v1 as wire;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader, RaftError};
use prost::Message;
use prost::bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{sleep, timeout};

use super::handle::{Raft, metrics_of};
use super::state_machine::{Pending, Waiter};
use super::types::{Pack, Types};
use super::{Leader, Machine, ProposeError};
use crate::metrics;

/// Longest command, bytes of JSON. A command is a change of one object; a megabyte is no change, but a payload.
pub(super) const COMMAND_BYTES_MAX: usize = 1 << 20;

/// A pack is closed once it has this many bytes: a follower takes it in one message and writes it within a millisecond.
const PACK_BYTES: usize = 192 << 10;

/// ... or this many commands, so that no caller waits for the decoding of more.
const PACK_COMMANDS: usize = 512;

/// Pause before a pack is offered again to a leader that no quorum has answered lately. Heartbeats are five times as far apart.
const LEASE_PAUSE: Duration = Duration::from_millis(20);

/// The permit for the one entry in flight. An entry costs three controllers a millisecond of CPU whatever it carries, so while one is in
/// flight, everybody else waits for the next, and shares it.
pub(super) struct Slot(Semaphore);

impl Slot {
    pub(super) const fn new() -> Self {
        Self(Semaphore::const_new(1))
    }

    /// Waits until nothing is in flight. Proposals wait until the permit is dropped.
    pub(super) async fn take(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("nobody closes it")
    }
}

/// One queue for the leader's own commands, and one for those of callers.
pub(super) struct Lanes<T> {
    pub(super) leader: T,
    pub(super) callers: T,
}

/// Both ends of both lanes.
pub(super) fn lanes<T>() -> (Lanes<mpsc::Sender<T>>, Lanes<mpsc::Receiver<T>>) {
    let (leader, callers) = (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
    (Lanes { leader: leader.0, callers: callers.0 }, Lanes { leader: leader.1, callers: callers.1 })
}

impl<T> Lanes<mpsc::Receiver<T>> {
    /// None when nobody will send anything any more.
    async fn recv(&mut self) -> Option<T> {
        tokio::select! {
            Some(next) = self.leader.recv() => Some(next),
            Some(next) = self.callers.recv() => Some(next),
            else => None,
        }
    }

    /// What waits now, from both lanes in turn.
    fn waiting(&mut self) -> impl Iterator<Item = T> {
        let (mut first, mut second) = (&mut self.leader, &mut self.callers);
        std::iter::from_fn(move || {
            let next = first.try_recv().or_else(|_| second.try_recv()).ok();
            std::mem::swap(&mut first, &mut second);
            next
        })
    }
}

/// Number of proposals that may wait for an entry in each lane. Further callers wait until there is room in the queue.
pub(super) const QUEUE: usize = 4_096;

/// Bytes that a command takes in a pack beside its JSON.
const COMMAND_OVERHEAD: usize = 16;

/// One command on its way to a pack.
pub(super) struct Proposal<M: Machine> {
    pub(super) only_in_term: Option<u64>,
    pub(super) json: Vec<u8>,
    pub(super) waiter: Waiter<M>,
}

/// Runs until every sender of `proposals` is gone or the core has stopped.
pub(super) async fn run<M: Machine>(
    raft: Raft<M>,
    pending: Arc<Pending<M>>,
    slot: Arc<Slot>,
    mut proposals: Lanes<mpsc::Receiver<Proposal<M>>>,
    (deadline, clock): (Duration, Clock),
) {
    let mut held = None;
    for sequence in 1.. {
        let first = if held.is_some() { held } else { proposals.recv().await };
        let Some(first) = first else { return };
        let _in_flight = slot.take().await;
        let (bytes, waiters, left_over) = gather(first, &mut proposals.waiting(), &pending, sequence, &clock);
        metrics::PACKS.inc();
        metrics::COMMANDS.add(waiters.len() as u64);
        held = left_over;
        pending.insert(sequence, waiters);
        // Without a quorum, or when the entry came back inside a snapshot, no response may ever arrive.
        let written = timeout(deadline, write(&raft, Pack { bytes })).await;
        if let Err(error) = written.unwrap_or(Err(ProposeError::Unavailable)) {
            for waiter in pending.take(sequence).into_iter().flatten() {
                drop(waiter.send(Err(error.clone())));
            }
        }
    }
}

/// Writes a pack to the log, and waits until it is applied.
async fn write<M: Machine>(raft: &Raft<M>, pack: Pack) -> Result<(), ProposeError> {
    loop {
        match raft.client_write(pack.clone()).await {
            Ok(_) => return Ok(()),
            Err(RaftError::APIError(error)) if lacks_lease(&error) => sleep(LEASE_PAUSE).await,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(hint))) => {
                return Err(ProposeError::NotLeader { leader: leader_of(raft, &hint) });
            }
            // It was removed from this log, but another controller may still have it and commit it.
            Err(RaftError::APIError(_)) => return Err(ProposeError::Unavailable),
            Err(RaftError::Fatal(_)) => return Err(ProposeError::Stopped),
        }
    }
}

/// Has the leader refused a write only because no quorum has answered it lately?
pub(super) fn lacks_lease(error: &ClientWriteError<Types>) -> bool {
    matches!(error, ClientWriteError::ForwardToLeader(hint) if hint.reason == ForwardReason::LeaseExpired)
}

/// Packs waiting proposals, up to the limits. Also returns the proposal that would have exceeded them.
fn gather<M: Machine>(
    first: Proposal<M>,
    proposals: &mut impl Iterator<Item = Proposal<M>>,
    pending: &Pending<M>,
    sequence: u64,
    clock: &Clock,
) -> (Bytes, Vec<Waiter<M>>, Option<Proposal<M>>) {
    let mut commands = Vec::new();
    let mut waiters = Vec::new();
    let mut bytes = 0;
    let mut next = Some(first);
    let mut left_over = None;
    while let Some(Proposal { only_in_term, json, waiter }) = next.take() {
        if waiter.is_closed() && !commands.is_empty() {
            // Its caller has given up, and was told that the outcome is unknown. Not proposing it is a possible outcome.
            next = proposals.next();
            continue;
        }
        let cost = json.len() + COMMAND_OVERHEAD;
        if !commands.is_empty() && bytes + cost > PACK_BYTES {
            left_over = Some(Proposal { only_in_term, json, waiter });
            break;
        }
        bytes += cost;
        commands.push(wire::PackedCommand { json: json.into(), only_in_term });
        waiters.push(waiter);
        if commands.len() < PACK_COMMANDS && bytes < PACK_BYTES {
            next = proposals.next();
        }
    }
    let pack = wire::Pack {
        proposer: pending.proposer,
        run: pending.run,
        sequence,
        time_ms: clock.now().0,
        commands,
    };
    (pack.encode_to_vec().into(), waiters, left_over)
}

/// The leader that the core names, as a type of this crate.
pub(super) fn leader_of<M: Machine>(raft: &Raft<M>, hint: &ForwardToLeader<Types>) -> Option<Leader> {
    let id = hint.leader_id?;
    let known = || metrics_of(raft).membership_config.membership().get_node(&id).cloned();
    let member = hint.leader_node.clone().or_else(known)?;
    Some(Leader { id: ControllerId(id), member })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_lane_waits_for_the_other() {
        let (to, mut from) = lanes();
        (0..4).for_each(|number| to.callers.try_send(number).unwrap());
        (10..12).for_each(|number| to.leader.try_send(number).unwrap());
        assert_eq!(from.waiting().collect::<Vec<_>>(), [10, 0, 11, 1, 2, 3]);
    }
}
