//! Opens the replica of a controller, and founds the cluster: its object, its authority, and the endpoints of its controllers.

use std::time::Duration;

use dunlin_model::cluster::Controller;
use dunlin_model::local_pool::local_pool;
use dunlin_model::project::default_project;
use dunlin_model::{ControllerId, Level};
use dunlin_pki::Clock;
use dunlin_state::{Command, Rejected, State, TrustChange};
use futures_util::future::join_all;
use tokio::time::Instant;

use super::node::Node;
use crate::config::CLUSTER_NAME;
use crate::config::Config;
use dunlin_raft::fleet::{Replica, controllers};
use dunlin_raft::{Member, MembershipError, OpenError, ProposeError, Wire};

/// Pause before a step that could not be committed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long the founding of a cluster waits until all controllers have reported which feature level they read: they are started together.
const FOUNDERS_WAIT: Duration = Duration::from_secs(3);
/// How often the leader compares the published endpoints with the membership: an admin waits for it after a move.
const MOVES_INTERVAL: Duration = Duration::from_secs(1);

/// Opens this controller's copy of the state, and forms a cluster if the configuration says so and `founds` is set: the controller was
/// given the authority of a new cluster. One that joined by a token never forms another.
pub async fn open(config: &Config, clock: Clock, wire: Wire, founds: bool) -> Result<Replica, Opening> {
    let raft_config = dunlin_raft::Config {
        clock,
        wire: Some(wire),
        advertised: Member {
            raft: config.raft_endpoint.clone(),
            api: config.api_endpoint.clone(),
            store: None,
        },
        timers: config.timers,
        snapshots: config.snapshots,
        ..dunlin_raft::Config::new(config.id, config.data_dir.join("raft"), config.raft_listen)
    };
    let replica = Replica::open(raft_config, State::new()).await.map_err(Opening::Open)?;
    let founders = config.founders();
    if founds
        && !founders.is_empty()
        && let Err(error) = replica.init(&founders).await
    {
        replica.shutdown().await;
        return Err(Opening::Init(error));
    }
    Ok(replica)
}

/// Why a controller could not start.
#[derive(Debug)]
pub enum Opening {
    Open(OpenError),
    Init(MembershipError),
}

/// At the beginning of a term, on the leader: founds the cluster unless that was done, and corrects the controllers' endpoints. Tries until
/// it has succeeded; the caller drops it when the term ends.
pub async fn found(node: &Node, term: u64) {
    // Right after an election the replica may not list its members yet.
    while node.replica.metrics().members.is_empty() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    while let Some(command) = next_step(node).await {
        let name = match command {
            Command::FoundCluster { .. } => "founding",
            Command::Trust(_) => "authority",
            _ => "endpoints",
        };
        let outcome: Result<Result<_, Rejected>, ProposeError> =
            node.replica.propose_in_term(term, &command).await;
        match outcome {
            Ok(Ok(_)) => tracing::info!(term, step = name, "committed"),
            Ok(Err(rejected)) => {
                tracing::error!(term, step = name, %rejected, "a step of creating the cluster was refused");
                return;
            }
            Err(error) => {
                tracing::debug!(term, step = name, %error, "not possible yet; trying again");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn next_step(node: &Node) -> Option<Command> {
    let wanted = members_now(node).await;
    let view = node.replica.read();
    if view.cluster().is_none() {
        let uid = node.replica.cluster()?;
        let unnamed = || CLUSTER_NAME.parse().expect("a word is a name");
        let name = node.config.cluster_name.clone().unwrap_or_else(unnamed);
        let level = common_level(node, &wanted).await;
        return Some(Command::FoundCluster { uid, name, controllers: wanted, level });
    }
    if view.trust().signer().is_none()
        && let Some((authority, issued)) = node.keys.founding()
    {
        let authority = Box::new(authority);
        return Some(Command::Trust(TrustChange::Install { authority, issued }));
    }
    let lacks_pool = view.level() >= Level::LOCAL_POOL && view.pool_named(&local_pool()).is_none();
    if lacks_pool || view.project_named(&default_project()).is_none() {
        // The cluster is from a release that had no rights, or was restored as another cluster.
        return Some(Command::SeedRights);
    }
    (controllers(&view) != wanted).then_some(Command::SetControllers { controllers: wanted })
}

/// The highest level that all controllers of a new cluster read.
///
/// DECISION: a controller that does not answer in time is taken to have the release of the others. If it is older, it refuses to start, and
/// says what to install; a new cluster has nothing to lose. To begin at the oldest level instead would leave every cluster whose machines
/// do not start within seconds without later features, such as encrypted migrations.
async fn common_level(node: &Node, controllers: &[Controller]) -> Level {
    let others: Vec<_> = controllers.iter().filter(|one| one.id != node.config.id).collect();
    let began = Instant::now();
    loop {
        let ask = others.iter().map(|other| node.others.reads_level(&other.endpoint));
        let answers = join_all(ask).await;
        if answers.iter().all(Option::is_some) || began.elapsed() >= FOUNDERS_WAIT {
            return answers.into_iter().flatten().map(|(_, reads)| reads).fold(node.config.level, Level::min);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// On the leader: publishes the endpoints of controllers that move, for agents and clients. The caller drops it when the term ends.
pub async fn follow_moves(node: &Node, term: u64) {
    loop {
        tokio::time::sleep(MOVES_INTERVAL).await;
        let members = node.replica.metrics().members;
        let differs =
            |known: &Controller| members.get(&known.id).is_some_and(|member| member.api != known.endpoint);
        if node.controllers().iter().any(differs) {
            found(node, term).await;
        }
    }
}

async fn members_now(node: &Node) -> Vec<Controller> {
    let members = node.replica.metrics().members.into_iter();
    join_all(
        members.map(|(id, member)| async move {
            Controller { id, endpoint: endpoint_of(node, id, member).await }
        }),
    )
    .await
}

/// The endpoint of a member: from this controller's configuration or else from the state, unless the member has moved since.
async fn endpoint_of(node: &Node, id: ControllerId, member: Member) -> String {
    if id == node.config.id {
        return node.config.api_endpoint.clone();
    }
    if let Some(peer) =
        node.config.peers.iter().find(|peer| peer.id == id && peer.raft_endpoint == member.raft)
    {
        return peer.api_endpoint.clone();
    }
    let known = node.controllers().into_iter().find(|known| known.id == id && known.endpoint != member.api);
    let Some(Controller { endpoint, .. }) = known else { return member.api };
    let has_moved = node.others.cluster_of(&endpoint).await.is_none()
        && node.others.cluster_of(&member.api).await.is_some();
    if has_moved { member.api } else { endpoint }
}
