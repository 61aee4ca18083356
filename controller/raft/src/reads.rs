//! Confirms that this controller still leads, once for all waiting readers.

use std::time::Duration;

use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{mpsc, oneshot};

use super::handle::Raft;
use super::proposer::leader_of;
use super::{Machine, ReadError};

/// Pause after a round that found no quorum. A controller that starts is found within one pause.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Number of readers that may wait for a confirmation. Further ones wait until there is room in the queue.
const QUEUE: usize = 4_096;

type Answer = Result<u64, ReadError>;

/// Returns read indexes that a quorum has confirmed.
#[derive(Clone)]
pub(super) struct ReadIndex {
    asking: mpsc::Sender<oneshot::Sender<Answer>>,
}

impl ReadIndex {
    /// Starts the task that asks the quorum. It ends when the last clone of the handle is dropped.
    pub(super) fn start<M: Machine>(raft: Raft<M>, deadline: Duration) -> Self {
        let (asking, mut asked) = mpsc::channel::<oneshot::Sender<Answer>>(QUEUE);
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            // A round answers everybody who asked before it began. Who asks during it waits for the next one.
            while asked.recv_many(&mut waiting, QUEUE).await > 0 {
                let answer = confirm(&raft, deadline).await;
                for reader in waiting.drain(..) {
                    drop(reader.send(answer.clone()));
                }
            }
        });
        Self { asking }
    }

    /// One past the log index that must be applied before a read, confirmed by a quorum after the call.
    pub(super) async fn confirm(&self) -> Answer {
        let (reader, answer) = oneshot::channel();
        self.asking.send(reader).await.map_err(|_| ReadError::Stopped)?;
        answer.await.map_err(|_| ReadError::Stopped)?
    }
}

async fn confirm<M: Machine>(raft: &Raft<M>, deadline: Duration) -> Answer {
    let expired = ReadError::Deadline { millis: u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX) };
    let started = tokio::time::Instant::now();
    loop {
        let Ok(result) =
            tokio::time::timeout_at(started + deadline, raft.get_read_log_id(ReadPolicy::ReadIndex)).await
        else {
            return Err(expired);
        };
        match result {
            Ok((id, _)) => return Ok(id.log_id().index + 1),
            Err(RaftError::Fatal(_)) => return Err(ReadError::Stopped),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(hint))) => {
                return Err(ReadError::NotLeader { leader: leader_of(raft, &hint) });
            }
            // After a slow disk or a lost packet, another round may succeed. The pause is for rounds that end at once,
            // because nobody is there.
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        }
    }
}
