//! Raises the feature level, and deals with controllers and agents that do not support it.
//!
//! ```text
//!   all controllers answer and support the new level, all agents too --> RaiseLevel in the log --> all controllers use it
//!   a controller that does not support it: cannot be added; stops as soon as it sees the level, and does not start again
//!   an agent that does not support it: its Hello is refused, with the reason; its guests keep running
//! ```

use std::sync::Arc;

use dunlin_model::{ControllerId, ErrorCode, Fault, Level};
use dunlin_state::Command;
use futures_util::future::join_all;

use super::members::{self, Progress};
use super::node::Node;
use crate::fault;

/// Hosts that are named in a refusal: more would not be read.
const NAMED_MAX: usize = 20;

/// This release is too old for its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses feature level {level}, but this controller (release {}) supports levels up to {reads}: install the \
     same release as the other controllers; nothing was changed here",
    env!("CARGO_PKG_VERSION")
)]
pub struct TooOld {
    /// The feature level of the cluster.
    pub level: Level,
    /// The highest level that this controller reads.
    pub reads: Level,
}

/// Refuses a feature level that this controller does not read.
pub fn readable(level: Level, reads: Level) -> Result<(), TooOld> {
    if level > reads { Err(TooOld { level, reads }) } else { Ok(()) }
}

/// Returns when the cluster's feature level is higher than this controller reads.
pub async fn outgrown(node: &Node) -> TooOld {
    let reads = node.config.level;
    let mut views = node.replica.watch();
    match views.wait_for(|view| view.level() > reads).await {
        Ok(view) => TooOld { level: view.level(), reads },
        // The replica is closing, which is reported elsewhere.
        Err(_) => std::future::pending().await,
    }
}

/// Converts the log of this controller to its newest layout, as soon as the feature level excludes older releases that could not read it.
pub async fn renew_store(node: Arc<Node>) {
    let mut views = node.replica.watch();
    let allowed = async { views.wait_for(|view| view.level() >= Level::WRITE_AHEAD_LOG).await.is_ok() };
    let allowed = tokio::select! {
        allowed = allowed => allowed,
        () = node.closing.cancelled() => false,
    };
    if allowed && let Err(error) = node.replica.use_newest_layout().await {
        tracing::error!(error, "cannot convert the log; it keeps its old layout until the next start");
    }
}

/// The options of [`raise`].
#[derive(Clone, Copy, Debug)]
pub struct Raise {
    /// The level to raise it to. None: the highest that any controller reads.
    pub to: Option<Level>,
    /// Raise it although some hosts are not connected.
    pub force: bool,
    /// Only say whether it is possible.
    pub dry_run: bool,
}

/// A controller, with its release and the highest level that it reads. None: it does not answer.
type Reader = (ControllerId, Option<(String, Level)>);

/// Raises the feature level, one level after the other.
pub async fn raise(node: &Node, term: u64, asked: Raise, report: Progress<'_>) -> Result<(), Fault> {
    let refuse = |message: String| Err(Fault::new(ErrorCode::WrongState, message));
    let readers = readers(node).await;
    let highest = readers.iter().filter_map(|(_, reads)| Some(reads.as_ref()?.1)).max().unwrap_or_default();
    let level = node.replica.read().level();
    let to = asked.to.unwrap_or(highest.max(level));
    if to < level {
        return refuse(format!("the feature level is {level} and cannot be lowered to {to}"));
    }
    if to == level {
        let more = if level >= highest { ", the highest that any controller supports" } else { "" };
        report(format!("the feature level is {level} already{more}"));
        return Ok(());
    }
    let mut behind = controllers_behind(&readers, to);
    behind.extend(agents_behind(node, to, asked.force));
    if !behind.is_empty() {
        return refuse(behind.join("; "));
    }
    if asked.dry_run {
        report(format!(
            "every controller and agent supports feature level {to}; it could be raised from {level}"
        ));
        return Ok(());
    }
    for step in level.0 + 1..=to.0 {
        let to = Level(step);
        let proposed = node.replica.propose_in_term(term, &Command::RaiseLevel { to }).await;
        proposed.map_err(|e| fault::not_proposed(&e))?.map_err(fault::rejected)?;
        report(format!("the feature level is now {to}"));
    }
    Ok(())
}

async fn readers(node: &Node) -> Vec<Reader> {
    let seen = members::list(node).await;
    let ask = seen.iter().map(|one| async {
        let reads = match one.id == node.config.id {
            true => Some((env!("CARGO_PKG_VERSION").to_owned(), node.config.level)),
            false => node.others.reads_level(&one.api_endpoint).await,
        };
        (one.id, reads)
    });
    join_all(ask).await
}

/// Controllers that do not allow this level, each with what to do about it.
fn controllers_behind(readers: &[Reader], to: Level) -> Vec<String> {
    let behind = readers.iter().filter_map(|(id, reads)| match reads {
        Some((_, reads)) if *reads >= to => None,
        Some((version, reads)) => {
            let release = if version.is_empty() { String::new() } else { format!(" of release {version}") };
            Some(format!(
                "controller {id}{release} supports feature levels up to {reads}, not {to}: upgrade it first"
            ))
        }
        None => Some(format!(
            "controller {id} does not answer, so its feature level is unknown: start it, or remove it"
        )),
    });
    behind.collect()
}

/// Hosts whose agents do not allow this level, each with what to do about it.
fn agents_behind(node: &Node, to: Level, force: bool) -> Vec<String> {
    let (view, seen) = (node.replica.read(), node.sessions.seen());
    let behind = view.hosts().filter_map(|host| {
        let name = &host.metadata.name;
        match seen.get(&host.metadata.uid) {
            Some(seen) if seen.level < to => {
                let (version, reads) = (&host.status.agent_version, seen.level);
                Some(format!(
                    "the agent of host {name}, of release {version}, supports feature levels up to {reads}, not {to}: upgrade it first"
                ))
            }
            None if !force => Some(format!(
                "host {name} is not connected, so the feature level of its agent is unknown: start it, remove it, or use \
                 --force; then it can connect again once it is upgraded"
            )),
            _ => None,
        }
    });
    behind.take(NAMED_MAX).collect()
}
