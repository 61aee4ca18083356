//! Lists and checks the audit log of one controller, or lists those of all controllers together.

use std::error::Error;
use std::time::Duration;

use dunlin_model::causes::chain;
use dunlin_model::rights::Verb;
use dunlin_model::{ControllerId, ErrorCode, Fault, Kind, Level, Name, Timestamp};
use dunlin_state::State;
use dunlin_state::rights::Scope;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::access;
use super::call::Call;
use super::node::Node;
use crate::audit::{self, AuditError, Wanted};
use crate::caller::Caller;
use crate::fault;

/// Most lines in one answer, so that it fits into a message.
const LINES_MAX: usize = 2_000;
/// How long the other controllers may take to send their lines.
const GATHER_TIMEOUT: Duration = Duration::from_secs(3);

/// A filter for lines of the audit log. Empty texts and zeros match everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Number of the controller whose log is read; 0: all.
    pub controller: u64,
    pub user: String,
    pub verb: String,
    pub outcome: String,
    /// Name of a VM.
    pub vm: String,
    pub since_ms: u64,
    pub limit: u64,
    /// With a controller: the oldest lines after this number. `u64::MAX`: the newest lines.
    pub after: u64,
}

/// Lines, oldest first, each as it is in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditLines {
    pub lines: Vec<String>,
    /// Controllers that did not answer.
    pub missing: Vec<u64>,
    /// Whether more lines match.
    pub more: bool,
}

/// The result of checking one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "AuditCheck")]
pub struct Verified {
    pub controller: u64,
    pub lines: u64,
    /// The first problem; empty if there is none.
    pub broken: String,
    /// At least so many entries have no line, because the log could not be written.
    pub missing: u64,
    /// The time of the first of them.
    pub missing_since: Timestamp,
}

impl AuditQuery {
    fn wanted(&self, state: &State) -> Wanted {
        let limit = usize::try_from(self.limit).ok().filter(|limit| (1..=LINES_MAX).contains(limit));
        Wanted {
            user: self.user.clone(),
            verb: self.verb.clone(),
            outcome: self.outcome.clone(),
            vm: self.vm.clone(),
            vm_uid: self
                .vm
                .parse()
                .ok()
                .and_then(|name| state.vm_named(&name))
                .map(|vm| vm.metadata.uid)
                .or_else(|| self.vm.parse().ok()),
            since_ms: self.since_ms,
            limit: limit.unwrap_or(LINES_MAX),
            after: (self.controller != 0 && self.after != u64::MAX).then_some(self.after),
        }
    }
}

/// Lists the lines of one log, or of all.
pub async fn list(node: &Node, call: &Call, query: &AuditQuery) -> Result<AuditLines, Fault> {
    may_audit(node, &call.caller)?;
    if !query.vm.is_empty() {
        // Controllers of an older release would send all of their lines.
        dunlin_state::reaches(&node.replica.read(), Level::RENAMES).map_err(fault::rejected)?;
    }
    let query = &AuditQuery { vm: unique_vm(node, &call.caller, &query.vm)?, ..query.clone() };
    let wanted = query.wanted(&node.replica.read());
    if query.controller == 0 {
        return list_all(node, call, query, wanted).await;
    }
    if query.controller != node.config.id.0 {
        return node.others.list_audit(&endpoint_of(node, query.controller)?, call, query).await;
    }
    let limit = wanted.limit;
    let lines = lines_here(node, wanted).await?;
    let more = lines.len() >= limit;
    Ok(AuditLines { lines: lines.into_iter().map(|(_, line)| line).collect(), missing: Vec::new(), more })
}

/// The name that lines have for the VM that a caller means. That of a deleted VM gets the selected project.
fn unique_vm(node: &Node, caller: &Caller, name: &str) -> Result<String, Fault> {
    let view = node.replica.read();
    let grants = access::grants(node, caller, &view)?;
    let found = super::names::meant(&view, &grants, (Kind::Vm, name)).ok();
    Ok(match (found, grants.selected()) {
        (Some(vm), selected) if selected.is_none_or(|project| vm.project() == Some(project)) => {
            vm.name().to_string()
        }
        (_, Some(project)) if name.parse::<Name>().is_ok() => format!("{project}/{name}"),
        _ => name.to_owned(),
    })
}

/// Checks the log of that controller; 0: of this one.
pub async fn verify(node: &Node, call: &Call, controller: u64) -> Result<Verified, Fault> {
    may_audit(node, &call.caller)?;
    let me = node.config.id.0;
    if controller != me && controller != 0 {
        return node.others.verify_audit(&endpoint_of(node, controller)?, call, controller).await;
    }
    node.audit.written().await;
    let dir = node.config.data_dir.clone();
    let checked = tokio::task::spawn_blocking(move || audit::verify(&dir)).await;
    let checked: Result<_, AuditError> = checked.map_err(|e| broken(&e))?;
    let found = checked.map_err(|e| broken(&e))?;
    Ok(Verified {
        controller: me,
        lines: found.lines,
        broken: found.broken.unwrap_or_default(),
        missing: found.missing,
        missing_since: found.missing_since,
    })
}

async fn list_all(node: &Node, call: &Call, query: &AuditQuery, wanted: Wanted) -> Result<AuditLines, Fault> {
    let limit = wanted.limit;
    let others = node.controllers().into_iter().filter(|other| other.id != node.config.id);
    let theirs = others.map(|other| {
        // Only the newest lines, as many as are wanted: with `after` at 0 each would send its oldest.
        let query = AuditQuery { controller: other.id.0, after: u64::MAX, ..query.clone() };
        async move {
            let lines = node.others.list_audit(&other.endpoint, call, &query);
            (other.id, tokio::time::timeout(GATHER_TIMEOUT, lines).await)
        }
    });
    let (mine, theirs) = tokio::join!(lines_here(node, wanted), join_all(theirs));
    let (mut lines, mut missing) = (mine?, Vec::new());
    let mut more = lines.len() >= limit;
    for (id, answer) in theirs {
        match answer {
            Ok(Ok(answer)) => {
                more |= answer.more;
                lines.extend(answer.lines.into_iter().map(|line| (time_of(&line), line)));
            }
            _ => missing.push(id.0),
        }
    }
    lines.sort_by_key(|(at, _)| *at);
    let surplus = lines.len().saturating_sub(limit);
    let lines = lines.into_iter().skip(surplus).map(|(_, line)| line).collect();
    Ok(AuditLines { lines, missing, more: more || surplus > 0 })
}

/// The lines of this controller.
async fn lines_here(node: &Node, wanted: Wanted) -> Result<Vec<(u64, String)>, Fault> {
    node.audit.written().await;
    let dir = node.config.data_dir.clone();
    let read = tokio::task::spawn_blocking(move || audit::list(&dir, &wanted)).await;
    read.map_err(|e| broken(&e))?.map_err(|e| broken(&e))
}

/// Where another controller's API is.
fn endpoint_of(node: &Node, id: u64) -> Result<String, Fault> {
    let known = node.controllers().into_iter().find(|known| known.id == ControllerId(id));
    let nobody = || Fault::new(ErrorCode::NotFound, format!("there is no controller {id}"));
    known.map(|known| known.endpoint).ok_or_else(nobody)
}

fn may_audit(node: &Node, caller: &Caller) -> Result<(), Fault> {
    let right = (Verb::Audit, Kind::Cluster, Scope::Fleet);
    access::authorise(node, caller, &node.replica.read(), right, "audit log").map(drop)
}

fn broken(error: &dyn Error) -> Fault {
    Fault::new(ErrorCode::Internal, chain(error))
}

fn time_of(line: &str) -> u64 {
    serde_json::from_str::<audit::Line>(line).map_or(0, |line| line.entry.at.0)
}
