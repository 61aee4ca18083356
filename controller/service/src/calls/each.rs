//! Several writes in one call that do not depend on each other: if one is refused, the others are still made.
//!
//! DECISION: each has its own key and command, while all VMs in a call of [`super::many`] share one. Whoever applies a thousand files wants
//! the right ones written, and an error for each wrong one. The log packs what is proposed together, so that costs little more.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::invalid::in_range;
use dunlin_model::{ErrorCode, Fault, Invalid, Name, Revision};
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::call::{Call, TRANSFER_DEADLINE};
use super::leader::{self, moved};
use super::node::Node;
use super::question::Question;
use super::writes::{self, Ask, WriteOptions, Written};
use crate::caller::Caller;

/// Most writes in one call: half as many as one entry of the log holds. They take a fraction of a second.
const WRITES_MAX: u64 = 256;

/// How long writes are tried again that found no leader while others in the call did: longer than an election, and much shorter than a
/// client waits for the answer.
const AGAIN_MAX: Duration = Duration::from_secs(2);

/// The result of a write that was made.
#[derive(Debug)]
pub enum Made {
    Whole(Written),
    /// Another controller has made it, and the whole object did not fit into its answer.
    Named {
        name: Name,
        revision: Revision,
    },
}

impl From<Written> for Made {
    fn from(written: Written) -> Self {
        Self::Whole(written)
    }
}

/// The outcome of one write.
type Outcome = Result<Made, Fault>;

/// The outcome of each write, in the order of the request.
#[derive(Debug)]
pub struct Settled(pub Vec<Outcome>);

impl Settled {
    /// Collects the outcomes. If none of the writes has found a leader, the whole call fails, and is tried again.
    pub fn of<M: Into<Made>>(outcomes: Vec<Result<M, Fault>>) -> Result<Self, Fault> {
        let outcomes: Vec<Outcome> = outcomes.into_iter().map(|one| one.map(Into::into)).collect();
        match outcomes.first() {
            Some(Err(fault)) if outcomes.iter().all(is_open) => Err(fault.clone()),
            _ => Ok(Self(outcomes)),
        }
    }
}

/// Whether the write has found no leader. It can be tried again: its key keeps it from being made twice.
fn is_open(outcome: &Outcome) -> bool {
    outcome.as_ref().is_err_and(moved)
}

/// Refuses a call with too many writes, before they are read.
pub fn refuse_excess(count: usize) -> Result<(), Invalid> {
    in_range("documents (number)", count as u64, 1..=WRITES_MAX)
}

/// Makes the writes, here or at the leader. Invalid ones are refused here, and not passed on.
pub async fn write(
    node: &Node,
    call: Call,
    asked: Vec<(WriteOptions, Result<Ask, Fault>)>,
) -> Result<Settled, Fault> {
    refuse_excess(asked.len())?;
    let (mut admitted, mut refused) = (Vec::new(), Vec::new());
    for (at, (mut options, ask)) in asked.into_iter().enumerate() {
        match writes::admit(node, &call, &mut options, ask) {
            Ok(ask) => admitted.push((options, ask)),
            Err(fault) => refused.push((at, fault)),
        }
    }
    let call = if admitted.iter().any(|(_, ask)| ask.moves_bytes()) {
        call.at_most(TRANSFER_DEADLINE)
    } else {
        call
    };
    let mut outcomes = if admitted.is_empty() { Vec::new() } else { settle(node, &call, admitted).await? };
    // In ascending order, so that each refusal ends up at its place.
    refused.into_iter().for_each(|(at, fault)| outcomes.insert(at, Err(fault)));
    Ok(Settled(outcomes))
}

/// Has the leader make the writes, and tries those again that found no leader.
async fn settle(node: &Node, call: &Call, asked: Vec<(WriteOptions, Ask)>) -> Result<Vec<Outcome>, Fault> {
    let asked: Arc<[_]> = asked.into();
    let mut outcomes = ask(node, call, Arc::clone(&asked)).await?;
    // If another controller has passed them on, that one tries again.
    if !call.forwarded {
        let until = call.deadline.min(Instant::now() + AGAIN_MAX);
        again(&mut outcomes, until, |open| {
            let some: Arc<[_]> = open.into_iter().map(|at| asked[at].clone()).collect();
            ask(node, call, some)
        })
        .await;
    }
    Ok(outcomes)
}

async fn ask(node: &Node, call: &Call, asked: Arc<[(WriteOptions, Ask)]>) -> Result<Vec<Outcome>, Fault> {
    let count = asked.len();
    let Settled(outcomes) = leader::ask(node, call, &Question::WriteEach(asked)).await?;
    if outcomes.len() != count {
        return Err(Fault::new(ErrorCode::Internal, "the leader's response does not match the writes"));
    }
    Ok(outcomes)
}

/// Tries the open writes again, until none is open or it takes too long. Each answer settles at least one of them.
async fn again<F: Future<Output = Result<Vec<Outcome>, Fault>>>(
    outcomes: &mut [Outcome],
    until: Instant,
    mut ask: impl FnMut(Vec<usize>) -> F,
) {
    loop {
        let open: Vec<usize> = (0..outcomes.len()).filter(|at| is_open(&outcomes[*at])).collect();
        if open.is_empty() {
            return;
        }
        let Ok(Ok(answers)) = timeout_at(until, ask(open.clone())).await else { return };
        open.into_iter().zip(answers).for_each(|(at, answer)| outcomes[at] = answer);
    }
}

/// Makes the writes on the leader.
pub(super) async fn carry_out(
    node: &Node,
    caller: &Caller,
    asked: &[(WriteOptions, Ask)],
) -> Result<Settled, Fault> {
    let mut under_way = Vec::with_capacity(asked.len());
    for (options, ask) in asked {
        under_way.push(writes::carry_out(node, caller, options, ask));
    }
    Settled::of(join_all(under_way).await)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    fn made() -> Outcome {
        Ok(Made::Whole(Written(None)))
    }

    fn failed(code: ErrorCode) -> Outcome {
        Err(Fault::new(code, "no"))
    }

    /// The error code of each write; empty for those that were made.
    fn codes(outcomes: &[Outcome]) -> Vec<&'static str> {
        outcomes.iter().map(|one| one.as_ref().err().map_or("", |fault| fault.code.as_str())).collect()
    }

    /// A write that finds no leader is tried again without the others, and does not change their outcomes.
    #[tokio::test]
    async fn only_what_is_open_is_asked_for_again() {
        let (lost, wrong) = (ErrorCode::Unavailable, ErrorCode::InvalidArgument);
        let all = || vec![made(), failed(lost), failed(wrong), failed(ErrorCode::NotLeader)];
        let mut outcomes = Settled::of(all()).unwrap().0;
        let mut answers = [vec![failed(lost), made()], vec![made()]].into_iter();
        let mut rounds = Vec::new();
        let later = Instant::now() + Duration::from_secs(60);
        again(&mut outcomes, later, |open| {
            rounds.push(open);
            ready(Ok(answers.next().unwrap()))
        })
        .await;
        assert_eq!(codes(&outcomes), ["", "", "invalid_argument", ""]);
        assert_eq!(rounds, [vec![1, 3], vec![1]]);

        let as_before = ["", "unavailable", "invalid_argument", "not_leader"];
        let mut outcomes = all();
        again(&mut outcomes, later, |_| ready(Err(Fault::new(ErrorCode::Deadline, "late")))).await;
        assert_eq!(codes(&outcomes), as_before);
        again(&mut outcomes, Instant::now(), |_| pending()).await;
        assert_eq!(codes(&outcomes), as_before);

        // If no write was made, the whole call fails, and is tried again at another leader.
        let none = Settled::of(vec![failed(lost), failed(ErrorCode::NotLeader)]);
        assert_eq!(none.unwrap_err().code, lost);
        assert!(Settled::of(Vec::<Outcome>::new()).unwrap().0.is_empty());
    }
}
