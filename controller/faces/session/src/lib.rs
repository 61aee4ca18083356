//! The API for agents: one session for each host, and tunnels.
//!
//! ```text
//!  Hello -> not the leader ------------------> Redirect
//!        -> unknown, or another's certificate > Goodbye unauthenticated
//!        -> another process of it is alive --> Goodbye already_exists
//!        -> its turn: committed or resumed --> Welcome, desired set; then
//!             reports, capabilities <--> desired sets, pings
//!             leadership lost, stopping -----> Redirect
//!             silent, broken, removed -------> ends
//!  ended, and no new one within the grace ---> the reconcilers commit CloseSession: the host is Down
//! ```
//! What the leader keeps in memory about hosts is in `hosts` of the service. What it asks of an agent, apart from the desired set, is sent
//! over the session, and the answer comes over a tunnel that the agent opens.

mod agent;
mod attend;
mod backup_files;
mod connection;
mod consoles;
mod guests;
mod hello;
mod messages;
mod pool_images;
mod requests;
mod snapshot_disks;
mod tunnels;
mod volumes;

use std::pin::Pin;
use std::sync::Arc;

use dunlin_model::{ErrorCode, Fault};
use dunlin_pki::PublicKey;
use dunlin_proto::v1::agent_gate_server::{AgentGate, AgentGateServer};
use dunlin_proto::{Answered, read, v1};
use futures_util::Stream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use tunnels::Tunnels;

use dunlin_service::caller::Peer;
use dunlin_service::calls::Node;
use dunlin_service::calls::agents::{EndAsked, EndCertificate, certify_migration, find_leftovers};

/// Messages that may wait for one agent. An agent receives them at once; if one does not, its session ends for lack of answers to pings.
const TO_AGENT_MAX: usize = 64;

/// Largest message of an agent, bytes: a report about 10 000 VMs, with what their guest agents say.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// The AgentGate service of one controller.
#[derive(Debug)]
pub struct Gate {
    node: Arc<Node>,
    tunnels: Arc<Tunnels>,
}

impl Gate {
    pub fn service(node: Arc<Node>) -> AgentGateServer<Self> {
        AgentGateServer::new(Self { node, tunnels: Arc::default() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

/// What is sent to an agent through a tunnel.
type Tunnelled = Pin<Box<dyn Stream<Item = Result<v1::TunnelChunk, Status>> + Send>>;

/// The agent that calls. The gate in front lets nobody else call this service.
fn peer<T>(request: &Request<T>) -> Result<Peer, Fault> {
    let missing = || Fault::new(ErrorCode::Unauthenticated, "no certificate was presented");
    request.extensions().get::<Peer>().cloned().ok_or_else(missing)
}

fn end_asked(asked: &v1::CertifyMigrationRequest) -> Result<EndAsked, Fault> {
    let migration = read(asked.migration.clone(), "migration")?;
    Ok(EndAsked { migration, key: PublicKey::parse(&asked.public_key)? })
}

impl Gate {
    fn session(
        &self,
        request: Request<Streaming<v1::FromAgent>>,
    ) -> Answered<'_, ReceiverStream<Result<v1::ToAgent, Status>>> {
        Box::pin(async move {
            let address = request.remote_addr();
            let peer = peer(&request)?;
            let (to_agent, receiver) = mpsc::channel(TO_AGENT_MAX);
            // Ends by itself when the agent goes, when the controller stops, and when it no longer leads.
            tokio::spawn(attend::attend(
                Arc::clone(&self.node),
                request.into_inner(),
                to_agent,
                (address, peer),
                Arc::clone(&self.tunnels),
            ));
            Ok(Response::new(ReceiverStream::new(receiver)))
        })
    }

    #[tracing::instrument(skip_all)]
    fn tunnel(&self, request: Request<Streaming<v1::TunnelChunk>>) -> Answered<'_, Tunnelled> {
        Box::pin(async move { Ok(Response::new(self.tunnels.dial(request.into_inner()).await?)) })
    }

    #[tracing::instrument(skip_all)]
    fn certify_migration(
        &self,
        request: Request<v1::CertifyMigrationRequest>,
    ) -> Answered<'_, v1::MigrationCertificate> {
        Box::pin(async move {
            let peer = peer(&request)?;
            let certificate = certify_migration(&self.node, &peer, end_asked(&request.into_inner()))?;
            let EndCertificate { certificate, authorities, peer, name } = certificate;
            Ok(Response::new(v1::MigrationCertificate { certificate, authorities, peer, name }))
        })
    }

    fn find_leftovers(
        &self,
        request: Request<v1::FindLeftoversRequest>,
    ) -> Answered<'_, v1::FindLeftoversResponse> {
        Box::pin(async move {
            let v1::FindLeftoversRequest { pool, owners } = request.into_inner();
            let (pool, owners) =
                (read(pool, "pool").map_err(Fault::from)?, read(owners, "owners").map_err(Fault::from)?);
            let leftovers = find_leftovers(&self.node, &pool, owners).map(Into::into);
            Ok(Response::new(v1::FindLeftoversResponse { leftovers }))
        })
    }
}

impl AgentGate for Gate {
    type SessionStream = ReceiverStream<Result<v1::ToAgent, Status>>;
    type TunnelStream = Tunnelled;

    dunlin_proto::rpcs! {
        session(Streaming<v1::FromAgent>) -> Self::SessionStream;
        tunnel(Streaming<v1::TunnelChunk>) -> Self::TunnelStream;
        certify_migration(v1::CertifyMigrationRequest) -> v1::MigrationCertificate;
        find_leftovers(v1::FindLeftoversRequest) -> v1::FindLeftoversResponse;
    }
}
