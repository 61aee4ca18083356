//! Authenticates an agent that connects, and opens its session: from its first message to a session in the log.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::host::HostStatus;
use dunlin_model::refusal::RefusalCause;
use dunlin_model::{ErrorCode, Fault, HostId, Identity, Incarnation, Invalid, Level, Revision};
use dunlin_state::{Command, Stamp, State};

use crate::caller::Peer;
use crate::calls::Node;
use crate::hosts::{Agent, SessionHandle, Turn};
use crate::{fault, metrics};

/// How many session numbers are tried, one after the other: another controller may have opened a session meanwhile.
const OPEN_TRIES: u32 = 3;
/// Pause between two pings of an agent that waits for its session. It gives up after three seconds without the first one.
const WAITING_PING_EVERY: Duration = Duration::from_secs(1);

/// The first message of an agent. What cannot be read in it is reported later, after an agent of another cluster was refused.
#[derive(Clone, Debug)]
pub struct Hello {
    pub cluster_uid: String,
    pub host: Result<HostId, Invalid>,
    /// Identifies the process of the agent.
    pub instance: String,
    /// Release of the agent.
    pub version: String,
    /// The highest feature level that it reads.
    pub level: Level,
    pub capabilities: Result<HostCapabilities, Invalid>,
    /// Identifies the table of networks that the agent has.
    pub network_digest: u64,
    /// Whether a desired set may leave out unchanged assignments.
    pub takes_deltas: bool,
    /// Whether the agent waits for its turn as long as it is pinged.
    pub waits_for_turn: bool,
    /// The last session of this process of the agent. 0: it has had none, or its release does not say.
    pub last_session: u64,
    /// The lowest revision whose orders it follows. 0: any, or its release does not say.
    pub required_revision: Revision,
    /// Whether it had already joined this cluster when it last used a token.
    pub has_rejoined: bool,
}

/// A session that is open.
#[derive(Debug)]
pub struct Opened {
    pub host: HostId,
    pub session: u64,
    /// The term in which this controller leads.
    pub term: u64,
    pub handle: SessionHandle,
    pub peer: Peer,
    /// What the agent reports about its host.
    pub capabilities: HostCapabilities,
    /// Identifies the table of networks that the agent has.
    pub network_digest: u64,
    /// Whether a desired set may leave out unchanged assignments.
    pub takes_deltas: bool,
}

impl Opened {
    /// Forgets the session after it has ended.
    pub fn close(&self, node: &Node) {
        node.sessions.leave(self.host, &self.handle);
        node.reports.close(self.term, self.host, self.session);
    }
}

/// Checks an agent, waits for its turn, and opens its session. The caller keeps the turn until the host has its desired set. A controller
/// that does not lead answers `NotLeader` or `Unavailable`.
pub async fn open(
    node: &Node,
    hello: Hello,
    agent: Arc<dyn Agent>,
    address: Option<SocketAddr>,
    peer: Peer,
) -> Result<(Opened, Turn), Fault> {
    let elsewhere = || Fault::new(ErrorCode::NotLeader, "another controller is the leader");
    let term = node.leading().ok_or_else(elsewhere)?;
    // A host that has just joined may be missing in this controller's copy.
    let view = node.replica.linearizable().await.map_err(|_| elsewhere())?;
    let host = identify(&view, &hello, &peer)?;
    if let Some(capabilities) = hello.capabilities.as_ref().ok().filter(|_| is_forgotten(&view, &hello, host))
    {
        node.keys.refusals.note(Some(peer.identity), capabilities.address.clone(), RefusalCause::NewerState);
        return Err(newer_state(ErrorCode::WrongState));
    }
    if view.host(host).is_none() {
        return Err(unknown_host(node, &view, &hello, host));
    }
    if node.sessions.is_cut_off(host) {
        return Err(Fault::new(ErrorCode::Unavailable, "a self-test has cut this host off for its drill"));
    }
    let capabilities = hello.capabilities.clone()?;
    if hello.level < view.level() {
        node.keys.refusals.note(Some(peer.identity), capabilities.address, RefusalCause::OldRelease);
        return Err(too_old(&hello.version, hello.level, view.level()));
    }
    if hello.required_revision > view.highest_revision_sent(host) {
        node.keys.refusals.note(Some(peer.identity), capabilities.address, RefusalCause::NewerState);
        return Err(set_back(view.revision(), hello.required_revision));
    }
    let is_pinged = hello.waits_for_turn;
    let identified = Identified { host, hello, capabilities, address, peer };
    tokio::select! {
        opened = open_in_turn(node, term, identified, Arc::clone(&agent)) => opened,
        never = ping_while_leading(node, term, &*agent), if is_pinged => match never {},
    }
}

/// An agent that may open a session.
struct Identified {
    host: HostId,
    hello: Hello,
    capabilities: HostCapabilities,
    address: Option<SocketAddr>,
    peer: Peer,
}

/// Keeps an agent in the queue. Otherwise the first in a long queue would always be about to give up, and their sessions be opened in vain.
async fn ping_while_leading(node: &Node, term: u64, agent: &dyn Agent) -> Infallible {
    while tokio::time::timeout(WAITING_PING_EVERY, node.leads_no_longer(term)).await.is_err() {
        agent.ping(0);
    }
    std::future::pending().await
}

async fn open_in_turn(
    node: &Node,
    term: u64,
    Identified { host, hello, capabilities, address, peer }: Identified,
    agent: Arc<dyn Agent>,
) -> Result<(Opened, Turn), Fault> {
    let turn = tokio::select! {
        turn = node.sessions.admission.turn() => turn,
        () = agent.closed() => return Err(Fault::new(ErrorCode::Unavailable, "the agent has stopped waiting")),
    };
    let handle = node.sessions.handle(hello.instance, address, hello.level, agent);
    if let Err(rival) = node.sessions.claim(host, &handle).await {
        node.keys.refusals.note(Some(peer.identity), capabilities.address, RefusalCause::Copy);
        let address =
            rival.address.map_or_else(|| "an unknown address".into(), |address| address.to_string());
        let message = format!("another agent with the identity of host {host} is running at {address}");
        return Err(Fault::new(ErrorCode::AlreadyExists, message));
    }
    let view = node.replica.read();
    let is_unchanged = is_resumable(&view, host, hello.last_session, &hello.version);
    let session = if is_unchanged && node.reports.resume(term, host, hello.last_session) {
        metrics::SESSION_RESUMED.inc();
        hello.last_session
    } else {
        let committed = commit(node, term, host, &hello.version, &capabilities).await;
        committed.inspect_err(|_| node.sessions.leave(host, &handle))?
    };
    let (network_digest, takes_deltas) = (hello.network_digest, hello.takes_deltas);
    Ok((Opened { host, session, term, handle, peer, capabilities, network_digest, takes_deltas }, turn))
}

/// Is `session` the host's current one, and would a new one change nothing but that number? A dry run decides, so that no other list of
/// what a returning host changes has to be kept. The session itself stores capabilities that have changed.
fn is_resumable(state: &State, host: HostId, session: u64, version: &str) -> bool {
    let Some(before) = state.host(host).filter(|before| session > 0 && before.status.session == session)
    else {
        return false;
    };
    let (mut after, stamp) = (state.for_dry_run(), Stamp { index: state.index() + 1, time: state.time() });
    let (_, command) = next_session(state, host, version, &before.status.capabilities);
    dunlin_state::apply(&mut after, &stamp, &command).is_ok()
        && after.changes_after(state.revision()).is_ok_and(|changes| changes.count() == 1)
        && after.host(host).is_some_and(|after| {
            after.spec == before.spec && before.status == HostStatus { session, ..after.status.clone() }
        })
}

/// The number of the host's next session, and the command that opens it.
fn next_session(state: &State, host: HostId, version: &str, has: &HostCapabilities) -> (u64, Command) {
    let session = state.host(host).map_or(0, |host| host.status.session) + 1;
    let (agent_version, capabilities) = (version.to_owned(), has.clone().at(state.level()));
    (session, Command::OpenSession { host, session, agent_version, capabilities })
}

/// The refusal of an agent that cannot read what the cluster writes at its feature level.
pub(super) fn too_old(version: &str, reads: Level, level: Level) -> Fault {
    let release = if version.is_empty() { String::new() } else { format!(" of release {version}") };
    let message = format!(
        "the cluster uses feature level {level}, but this agent{release} supports levels up to {reads}: install the same \
         release as the controllers; VMs keep running meanwhile"
    );
    Fault::new(ErrorCode::WrongState, message)
}

/// The refusal of a host whose guests are newer than the state, which would have it delete them. `StaleRevision` tells the host that
/// further writes could reach its revision. They cannot if these controllers are from before a restore.
fn set_back(current: Revision, required: Revision) -> Fault {
    let code =
        if current.is_restored_before(required) { ErrorCode::WrongState } else { ErrorCode::StaleRevision };
    newer_state(code)
}

fn newer_state(code: ErrorCode) -> Fault {
    Fault::new(code, format!("this host is refused: {}", RefusalCause::NewerState.problem()))
}

/// Has the host followed orders, although it has had no session in this state, and neither a restore nor a removal explains that? Then it
/// joined after the snapshot to which the controllers were set back, and a token must not let it in.
fn is_forgotten(state: &State, hello: &Hello, host: HostId) -> bool {
    hello.required_revision.0 > state.restored_at().0
        && state.host(host).is_none_or(|host| host.status.session == 0 && hello.has_rejoined)
        && !state.trust().was_revoked(&Identity::Host(host))
}

/// The refusal of a host whose certificate is valid, and that the state does not have.
fn unknown_host(node: &Node, state: &State, hello: &Hello, host: HostId) -> Fault {
    let message = match (&hello.capabilities, state.restored_at() > Incarnation::default()) {
        (Ok(capabilities), true) => {
            let cause = RefusalCause::NotInBackup;
            node.keys.refusals.note(Some(Identity::Host(host)), capabilities.address.clone(), cause);
            format!("host {host} is unknown: {}", cause.problem())
        }
        _ => format!("no host {host} has joined, or it was removed"),
    };
    Fault::new(ErrorCode::Unauthenticated, message)
}

fn identify(state: &State, hello: &Hello, peer: &Peer) -> Result<HostId, Fault> {
    let unauthenticated = |message: String| Fault::new(ErrorCode::Unauthenticated, message);
    let cluster = state.cluster().map(|cluster| cluster.metadata.uid.to_string());
    if cluster.as_ref() != Some(&hello.cluster_uid) {
        let ours = cluster.unwrap_or_else(|| "still being created".into());
        let message = format!("this cluster is {ours}; the agent belongs to {:?}", hello.cluster_uid);
        return Err(unauthenticated(message));
    }
    let host = hello.host.clone()?;
    if peer.identity != Identity::Host(host) {
        let message = format!("the certificate belongs to {}, not to host {host}", peer.identity);
        return Err(Fault::new(ErrorCode::Forbidden, message));
    }
    if !state.trust().admits(&peer.identity, peer.serial) {
        return Err(unauthenticated(format!("the certificate of host {host} was revoked")));
    }
    Ok(host)
}

/// Writes the session to the log, under the next number.
async fn commit(
    node: &Node,
    term: u64,
    host: HostId,
    agent_version: &str,
    capabilities: &HostCapabilities,
) -> Result<u64, Fault> {
    let mut tries = 1;
    loop {
        let (session, command) = next_session(&node.replica.read(), host, agent_version, capabilities);
        // Before it is committed: a host that is Up in the state, but has no session here, would be marked as Down.
        node.reports.open(term, host, session);
        let proposed = node.replica.propose_in_term(term, &command).await;
        if !matches!(proposed, Ok(Ok(_))) {
            node.reports.close(term, host, session);
        }
        match proposed.map_err(|e| fault::not_proposed(&e))? {
            Ok(_) => return Ok(session),
            Err(rejected) if rejected.code == ErrorCode::WrongState && tries < OPEN_TRIES => tries += 1,
            Err(rejected) => return Err(fault::rejected(rejected)),
        }
    }
}
