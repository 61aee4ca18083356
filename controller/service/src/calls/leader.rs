//! Passes questions on to the leader from any controller, and gives reads a state that is new enough.
//!
//! ```text
//!  here leads ------------> answer it
//!  another leads ---------> pass it on, once ----> its answer
//!  nobody, or it moved ---> wait for a leader ---> again, until the deadline
//! ```
//! Trying again after a lost answer is safe: every write has an idempotency key, from the client or made before the first try.

use std::time::Duration;

use dunlin_model::{ControllerId, ErrorCode, Fault};
use dunlin_raft::fleet::View;
use futures_util::future::BoxFuture;

use super::call::Call;
use super::node::Node;
use super::question::{Answer, Question};
use crate::fault;

/// How long to wait for a change of the leadership before trying again: about a heartbeat.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How new the state must be that a read uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// It contains everything that was confirmed before the read began.
    #[default]
    Linearizable,
    /// This controller's copy, however old it is.
    Stale,
}

/// Has the leader answer a question, whichever controller that is.
pub async fn ask<A>(node: &Node, call: &Call, question: &Question) -> Result<A, Fault>
where
    A: TryFrom<Answer>,
{
    let another = |_| Fault::new(ErrorCode::Internal, "the leader's response does not match the request");
    carried(node, call, question).await?.try_into().map_err(another)
}

/// Boxed, and apart from [`ask`], so that it is compiled once and not for every type of answer.
fn carried<'a>(
    node: &'a Node,
    call: &'a Call,
    question: &'a Question,
) -> BoxFuture<'a, Result<Answer, Fault>> {
    Box::pin(until_settled(node, call, question))
}

async fn until_settled(node: &Node, call: &Call, question: &Question) -> Result<Answer, Fault> {
    let mut leadership = node.replica.leadership();
    loop {
        let now = leadership.borrow_and_update().clone();
        let result = match now.leader {
            _ if now.is_me => call.within(question.answer(node, &call.caller)).await,
            Some(leader) if leader.id != node.config.id => {
                let endpoint = node.endpoint_of(&leader);
                if call.forwarded {
                    // The controller that passed it on looks for the leader again. If each passed it on, it could follow a changing leader
                    // for ever.
                    return Err(not_leader(format!("the leader is controller {}, at {endpoint}", leader.id)));
                }
                let answer = node.others.ask(&endpoint, call, question);
                call.within(unless_replaced(node, leader.id, answer)).await
            }
            _ => Err(not_leader("there is no leader at the moment".into())),
        };
        match result {
            Err(fault) if moved(&fault) && call.left() > RETRY_PAUSE => {
                tracing::debug!(code = %fault.code, message = fault.message, "looking for the leader again");
                // Ends with a change or after the pause. Either way the loop looks again.
                let _ = tokio::time::timeout(RETRY_PAUSE, leadership.changed()).await;
            }
            settled => return settled,
        }
    }
}

/// Waits for the answer of `leader`, unless another controller becomes the leader: then the answer may never come.
async fn unless_replaced(
    node: &Node,
    leader: ControllerId,
    answer: impl Future<Output = Result<Answer, Fault>>,
) -> Result<Answer, Fault> {
    let mut leadership = node.replica.leadership();
    let replaced = leadership.wait_for(|now| now.leader.as_ref().is_some_and(|now| now.id != leader));
    tokio::select! {
        biased;
        answer = answer => answer,
        _ = replaced => Err(not_leader(format!("controller {leader} is no longer the leader"))),
    }
}

fn not_leader(message: String) -> Fault {
    Fault::new(ErrorCode::NotLeader, message)
}

/// Whether the error means that another controller leads, or none.
pub(super) fn moved(fault: &Fault) -> bool {
    matches!(fault.code, ErrorCode::NotLeader | ErrorCode::Unavailable)
}

/// The state for a read.
pub(super) async fn view(node: &Node, call: &Call, consistency: Consistency) -> Result<View, Fault> {
    if consistency == Consistency::Stale {
        return Ok(node.replica.read());
    }
    let mut leadership = node.replica.leadership();
    loop {
        let result =
            call.within(async { node.replica.linearizable().await.map_err(|e| fault::not_read(&e)) }).await;
        match result {
            Err(fault) if moved(&fault) && call.left() > RETRY_PAUSE && !node.closing.is_cancelled() => {
                let _ = tokio::time::timeout(RETRY_PAUSE, leadership.changed()).await;
            }
            settled => return settled,
        }
    }
}
