//! Reads the first message of an agent, and has its session opened.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault, Level, Revision};
use dunlin_proto::v1::from_agent::Message;
use dunlin_proto::{read, v1};
use tonic::Streaming;

use dunlin_service::caller::Peer;
use dunlin_service::calls::Node;
use dunlin_service::calls::agents::{self, Hello, Opened};
use dunlin_service::hosts::{Agent, Turn};

/// How long an agent may take to say who it is.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a session did not open.
#[derive(Debug)]
pub(super) enum Closed {
    /// Another controller leads.
    Elsewhere,
    /// The agent is refused, and told why.
    Refused(Fault),
    /// The agent has disconnected, or has not sent a Hello in time.
    Gone,
}

impl From<Fault> for Closed {
    fn from(fault: Fault) -> Self {
        match fault.code {
            ErrorCode::NotLeader | ErrorCode::Unavailable => Self::Elsewhere,
            _ => Self::Refused(fault),
        }
    }
}

/// What a session keeps until its first desired set is sent.
#[derive(Debug)]
pub(super) struct Arrival {
    _turn: Turn,
    /// Identifies the assignments that the agent has from its last session.
    pub(super) assignments_digest: u64,
}

/// Waits for the Hello, and has the session opened.
pub(super) async fn admit(
    node: &Node,
    from_agent: &mut Streaming<v1::FromAgent>,
    agent: Arc<dyn Agent>,
    address: Option<SocketAddr>,
    peer: Peer,
) -> Result<(Opened, Arrival), Closed> {
    let first = tokio::time::timeout(HELLO_TIMEOUT, from_agent.message()).await;
    let Ok(Ok(Some(v1::FromAgent { message: Some(Message::Hello(hello)) }))) = first else {
        return Err(Closed::Gone);
    };
    let assignments_digest = hello.assignments_digest;
    let (opened, turn) = agents::open(node, said(hello), agent, address, peer).await?;
    Ok((opened, Arrival { _turn: turn, assignments_digest }))
}

fn said(hello: v1::Hello) -> Hello {
    Hello {
        cluster_uid: hello.cluster_uid,
        host: read(hello.host_uid, "host_uid"),
        instance: hello.instance,
        version: hello.agent_version,
        network_digest: hello.network_digest,
        takes_deltas: hello.takes_deltas,
        waits_for_turn: hello.waits_for_turn,
        last_session: hello.last_session,
        required_revision: Revision(hello.required_revision),
        has_rejoined: hello.has_rejoined,
        // A release from before there were feature levels sends 0.
        level: Level(hello.level.max(Level::OLDEST.0)),
        capabilities: read(hello.capabilities.map(v1::HostCapabilities::known), "capabilities"),
    }
}
