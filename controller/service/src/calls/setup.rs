//! The calls of a machine on its own behalf: whether it could join, the removal of its host, and the report that it is a copy.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_model::refusal::RefusalCause;
use dunlin_model::rights::Verb;
use dunlin_model::{ErrorCode, Fault, Identity, Invalid, Level, Name, Role, Secret};
use dunlin_state::Write;
use futures_util::future::join_all;
use tokio::net::TcpStream;

use super::node::Node;
use super::{access, adoption, commit, members};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::{fault, mint};

/// Limit for a connection to a new controller: one lost SYN, and well within the time that its client waits.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A machine that is about to join.
#[derive(Debug)]
pub struct Candidate {
    /// The secret in its join token.
    pub token: Secret,
    pub role: Role,
    /// None: it does not become a host.
    pub host_name: Option<Name>,
    /// The highest feature level that it reads.
    pub level: Level,
    /// The API and raft addresses of its controller.
    pub listeners: Option<[SocketAddr; 2]>,
}

/// Refuses a machine whose join would fail. Returns the listeners that this controller cannot connect to, each with the error.
pub async fn check_join(node: &Node, caller: &Caller, candidate: &Candidate) -> Result<Vec<String>, Fault> {
    let no_quorum = || Fault::new(ErrorCode::Unavailable, "the cluster has no quorum at the moment");
    let view = node.news().await.ok_or_else(no_quorum)?;
    view.check_token(&mint::sha256_hex(candidate.token.expose()), candidate.role, node.time.now())
        .map_err(|rejected| access::refuse(node, Entry::of(caller, "join"), fault::rejected(rejected)))?;
    if candidate.level < view.level() {
        let message = format!(
            "the cluster uses feature level {}, but this machine supports only {}: install release {}",
            view.level(),
            candidate.level,
            env!("CARGO_PKG_VERSION")
        );
        return Err(Fault::new(ErrorCode::WrongState, message));
    }
    let namesake = candidate.host_name.as_ref().and_then(|name| view.host_named(name));
    if let Some(host) = namesake.filter(|host| !view.is_replaceable(host)) {
        let (name, status) = (&host.metadata.name, &host.status);
        let message = format!(
            "the cluster already has a host {name} ({:?}, address {:?}); if this machine was reinstalled, run `dunlin host revoke {name}` first",
            status.phase, status.capabilities.address
        );
        return Err(Fault::new(ErrorCode::AlreadyExists, message));
    }
    let Some(listeners) = candidate.listeners else { return Ok(Vec::new()) };
    // Only the token of a controller is trusted enough to choose where this one connects to.
    if candidate.role != Role::Controller {
        return Err(Invalid::new("listeners", "are only for controllers", "none").into());
    }
    members::check_vacancy(node, &listeners[1].to_string())?;
    Ok(join_all(listeners.map(connect_error)).await.into_iter().flatten().collect())
}

async fn connect_error(address: SocketAddr) -> Option<String> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let error = connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).err()?;
    Some(format!("{address}: {error}"))
}

/// Removes the calling host. It needs no right for that, because the removal is never forced, and so loses nothing.
pub async fn leave(node: &Node, caller: &Caller, dry_run: bool) -> Result<(), Fault> {
    let Some(&Identity::Host(uid)) = caller.peer.as_ref().map(|peer| &peer.identity) else {
        let fault = Fault::new(ErrorCode::Forbidden, "only a host can leave; use `dunlin host remove`");
        return Err(access::refuse(node, Entry::of(caller, "leave"), fault));
    };
    if node.leading().is_none() {
        return Err(Fault::new(ErrorCode::NotLeader, "this controller is not the leader"));
    }
    let view = node.replica.linearizable().await.map_err(|error| fault::not_read(&error))?;
    adoption::refuse_unknown_guests(&view, &node.reports.snapshot(), uid)?;
    let (key, write) = (format!("leave-{uid}-{}", mint::suffix()), Write::RemoveHost { uid, force: false });
    if dry_run {
        return commit::preview(node, key, write).map(drop);
    }
    let entry = Entry::of(caller, Verb::Delete.as_str()).about("Host", &node.host_name(&view, uid), None);
    commit::noted(node, entry, key, write).await.map(drop)
}

/// Records that the caller is a copy of the host or controller whose certificate it has.
pub fn report_copy(node: &Node, caller: &Caller, address: &str) -> Result<(), Fault> {
    let machine = caller.peer.as_ref().filter(|peer| peer.identity.role() != Role::Admin);
    let machine = machine
        .ok_or_else(|| Fault::new(ErrorCode::Forbidden, "only hosts and controllers can be copies"))?;
    node.keys.refusals.note(Some(machine.identity.clone()), address.to_owned(), RefusalCause::Copy);
    Ok(())
}
