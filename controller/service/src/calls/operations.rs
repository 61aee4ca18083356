//! Operations on the controllers themselves, such as backups. They may take minutes, so each is in the audit log before it begins.

use std::sync::Arc;

use dunlin_model::rights::Verb;
use dunlin_model::{ControllerId, ErrorCode, Fault, Identity, Kind};
use dunlin_state::rights::Scope;
use futures_util::stream::{self, BoxStream};
use tokio::sync::mpsc;

use super::call::Call;
use super::defaults::{self, Adoption};
use super::leader::{self, Consistency};
use super::members::{self, Addition, Progress};
use super::node::Node;
use super::upgrade::{self, Raise};
use super::{access, diagnosis, removed_machine, time_correction};
use crate::audit::Entry;
use crate::backup;
use crate::caller::Caller;

/// Chunks of a backup that may wait for the client. A slow client delays only its own call.
const WAITING: usize = 16;

/// A change of the cluster itself, which may take several steps. It goes on when its client leaves, and can be requested again after a break.
#[derive(Clone, Debug)]
pub enum Operation {
    Upgrade(Raise),
    Add(Addition),
    Remove {
        id: ControllerId,
        force: bool,
    },
    /// To this controller, or else to the one that has most of the log.
    TransferLeadership(Option<ControllerId>),
    AdoptDefaults(Adoption),
    CorrectTime {
        dry_run: bool,
    },
    /// Acknowledges a warning of the doctor, or takes that back.
    Acknowledge {
        id: String,
        undo: bool,
    },
}

/// The steps of an operation, one sentence each, as they are done. Nothing follows an error.
pub type Steps = BoxStream<'static, Result<String, Fault>>;

impl Operation {
    const fn name(&self) -> &'static str {
        match self {
            Self::Upgrade(_) => "raise the feature level",
            Self::Add(_) => "add a controller",
            Self::Remove { .. } => "remove a controller",
            Self::TransferLeadership(_) => "transfer leadership",
            Self::AdoptDefaults(_) => "adopt the defaults",
            Self::CorrectTime { .. } => "correct the time",
            Self::Acknowledge { .. } => "acknowledge a warning",
        }
    }

    /// Whether a controller asks to be added itself, and for nothing else.
    fn is_own_promotion(&self, caller: &Caller) -> bool {
        let Self::Add(Addition { id, replaces: None, force: false, .. }) = self else { return false };
        caller.peer.as_ref().is_some_and(|peer| peer.identity == Identity::Controller(*id))
    }

    /// The controller that it takes out of the cluster.
    fn removes(&self, node: &Node) -> Option<ControllerId> {
        let raft = node.replica.metrics();
        let is_learner = |id: &ControllerId| raft.members.contains_key(id) && !raft.voters.contains(id);
        match self {
            // Learners are not replaced.
            Self::Add(addition) => addition.replaces.filter(|lost| !is_learner(lost)),
            Self::Remove { id, .. } => Some(*id),
            _ => None,
        }
    }

    async fn carry_out(
        self,
        node: &Node,
        term: u64,
        caller: &Caller,
        report: Progress<'_>,
    ) -> Result<(), Fault> {
        match self {
            Self::Upgrade(raise) => upgrade::raise(node, term, raise, report).await,
            Self::Add(addition) => members::add(node, term, addition, report).await,
            Self::Remove { id, force } => members::remove(node, term, id, force, report).await,
            Self::TransferLeadership(to) => members::transfer(node, to, report).await,
            Self::AdoptDefaults(adoption) => Box::pin(defaults::adopt(node, caller, adoption, report)).await,
            Self::CorrectTime { dry_run } => time_correction::correct(node, term, dry_run, report).await,
            Self::Acknowledge { id, undo } => diagnosis::acknowledge(node, term, id, undo, report).await,
        }
    }
}

/// Begins an operation, here or at the leader.
pub async fn begin(node: &Arc<Node>, call: &Call, operation: Operation) -> Result<Steps, Fault> {
    let Some(term) = node.leading() else {
        return node.others.operate(&node.leader_for(call)?, call, operation).await;
    };
    // The admin who created a controller's token has allowed it to vote.
    let verb = if operation.is_own_promotion(&call.caller) { Verb::Read } else { Verb::Operate };
    let right = (verb, Kind::Cluster, Scope::Fleet);
    access::authorise(node, &call.caller, &node.replica.read(), right, operation.name())?;
    note(node, &call.caller, operation.name()).await;
    // An operation has a few dozen steps at most.
    let (sender, mut steps) = mpsc::unbounded_channel();
    tokio::spawn(run(Arc::clone(node), term, Arc::clone(&call.caller), operation, sender));
    Ok(Box::pin(stream::poll_fn(move |context| steps.poll_recv(context))))
}

/// Carries out an operation and sends its steps to the client, which may have gone.
async fn run(
    node: Arc<Node>,
    term: u64,
    caller: Arc<Caller>,
    operation: Operation,
    sender: mpsc::UnboundedSender<Result<String, Fault>>,
) {
    let report = |text: String| {
        tracing::info!(text, "operation");
        let _ = sender.send(Ok(text));
    };
    let removes = operation.removes(&node);
    if let Err(fault) = operation.carry_out(&node, term, &caller, &report).await {
        let _ = sender.send(Err(fault));
        return;
    }
    let Some(id) = removes else { return };
    let trust = node.replica.read().trust().clone();
    let identities = removed_machine::identities(&trust, id);
    let stopped =
        identities.iter().filter_map(|one| removed_machine::stopped_actions(&node.replica.read(), one));
    removed_machine::consequences(&trust, id, node.time.now()).into_iter().chain(stopped).for_each(report);
    // A caller on that machine gets the end of the response before the revocation cuts its connection.
    let sender = (!removed_machine::cuts_off(&identities, &caller)).then_some(sender);
    for identity in identities {
        if let Some((advice, sender)) =
            removed_machine::revoke(&node, term, identity).await.zip(sender.as_ref())
        {
            let _ = sender.send(Ok(advice));
        }
    }
}

pub(super) async fn note(node: &Node, caller: &Caller, what: &str) {
    let entry = Entry::of(caller, Verb::Operate.as_str()).about("Cluster", what, None);
    node.audit.note(entry.with_outcome("begun")).await;
}

/// Makes a backup of the whole state, and returns it in chunks.
pub async fn backup(
    node: &Node,
    call: &Call,
    consistency: Consistency,
) -> Result<mpsc::Receiver<Result<Vec<u8>, Fault>>, Fault> {
    // Needs all rights, because a backup contains everything, even hashes of passwords and the authority's private key.
    access::authorise_all(node, &call.caller, &node.replica.read(), Verb::Operate.as_str(), "backup")?;
    note(node, &call.caller, "backup").await;
    let view = leader::view(node, call, consistency).await?;
    Ok(in_chunks(move |out| backup::write(&view, out)))
}

/// Runs `write` on a thread of its own, and returns what it writes.
pub(super) fn in_chunks(
    write: impl FnOnce(&mut dyn std::io::Write) -> std::io::Result<()> + Send + 'static,
) -> mpsc::Receiver<Result<Vec<u8>, Fault>> {
    let (sender, chunks) = mpsc::channel(WAITING);
    tokio::task::spawn_blocking(move || {
        let mut out = backup::Chunked::new(|data| {
            sender.blocking_send(Ok(data)).map_err(|_| std::io::Error::other("the client disconnected"))
        });
        if let Err(error) = write(&mut out) {
            let _ = sender.blocking_send(Err(Fault::new(ErrorCode::Internal, error.to_string())));
        }
    });
    chunks
}
