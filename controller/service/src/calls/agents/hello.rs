//! Authenticates an agent that connects, and opens its session: from its first message to a session in the log.

use std::net::SocketAddr;
use std::sync::Arc;

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::{ErrorCode, Fault, HostId, Identity, Invalid, Level};
use dunlin_state::{Command, State};

use crate::caller::Peer;
use crate::calls::Node;
use crate::fault;
use crate::hosts::{Agent, SessionHandle};

/// How many session numbers are tried, one after the other: another controller may have opened a session meanwhile.
const OPEN_TRIES: u32 = 3;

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
        node.reports.close(self.host, self.session);
    }
}

/// Checks an agent and commits its session. A controller that does not lead answers `NotLeader` or `Unavailable`.
pub async fn open(
    node: &Node,
    hello: Hello,
    agent: Arc<dyn Agent>,
    address: Option<SocketAddr>,
    peer: Peer,
) -> Result<Opened, Fault> {
    let elsewhere = || Fault::new(ErrorCode::NotLeader, "another controller is the leader");
    let term = node.leading().ok_or_else(elsewhere)?;
    // A host that has just joined may be missing in this controller's copy.
    let view = node.replica.linearizable().await.map_err(|_| elsewhere())?;
    let host = identify(&view, &hello, &peer)?;
    let capabilities = hello.capabilities?;
    let level = hello.level;
    if level < view.level() {
        return Err(too_old(&hello.version, level, view.level()));
    }
    let handle = node.sessions.handle(hello.instance, address, level, agent);
    if let Err(rival) = node.sessions.claim(host, &handle).await {
        let address =
            rival.address.map_or_else(|| "an unknown address".into(), |address| address.to_string());
        let message = format!("another agent with the identity of host {host} is running at {address}");
        return Err(Fault::new(ErrorCode::AlreadyExists, message));
    }
    match commit(node, term, host, hello.version, &capabilities).await {
        Ok(session) => Ok(Opened {
            host,
            session,
            term,
            handle,
            peer,
            capabilities,
            network_digest: hello.network_digest,
            takes_deltas: hello.takes_deltas,
        }),
        Err(fault) => {
            node.sessions.leave(host, &handle);
            Err(fault)
        }
    }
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
    match state.host(host) {
        Some(_) => Ok(host),
        None => Err(unauthenticated(format!("no host {host} has joined, or it was removed"))),
    }
}

/// Writes the session to the log, under the next number.
async fn commit(
    node: &Node,
    term: u64,
    host: HostId,
    agent_version: String,
    capabilities: &HostCapabilities,
) -> Result<u64, Fault> {
    let mut tries = 1;
    loop {
        let view = node.replica.read();
        let session = view.host(host).map_or(0, |host| host.status.session) + 1;
        let (agent_version, capabilities) = (agent_version.clone(), capabilities.clone().at(view.level()));
        let command = Command::OpenSession { host, session, agent_version, capabilities };
        // Before it is committed: a host that is Up in the state, but has no session here, would be marked as Down.
        node.reports.open(term, host, session);
        let proposed = node.replica.propose_in_term(term, &command).await;
        if !matches!(proposed, Ok(Ok(_))) {
            node.reports.close(host, session);
        }
        match proposed.map_err(|e| fault::not_proposed(&e))? {
            Ok(_) => return Ok(session),
            Err(rejected) if rejected.code == ErrorCode::WrongState && tries < OPEN_TRIES => tries += 1,
            Err(rejected) => return Err(fault::rejected(rejected)),
        }
    }
}
