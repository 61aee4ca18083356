//! Keeps the controllers from before a restore from going on beside the restored cluster.
//!
//! ```text
//!   restored controller --announces--> former controllers: stop for good, if it has most of their hosts
//!   restored cluster --tells--> clients --tell--> former controllers: refuse those clients
//! ```
//! A restore may be a rehearsal. It has no hosts then, and stops nothing that has any.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::cluster::{Controller, RestoreMark};
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::refusal::RefusalCause;
use dunlin_model::{ErrorCode, Fault, Identity, Kind, Level, Role};
use dunlin_state::State;
use futures_util::future::join_all;

use super::node::Node;
use crate::backup::Predecessors;
use crate::caller::Caller;
use crate::fault;

/// How often the former controllers are called. One that returns has a quorum within a second or two.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
/// For how long after the restore, ms: 90 days. By then their addresses belong to other machines.
const ANNOUNCED_FOR_MS: u64 = 90 * 24 * 3600 * 1000;

/// What a restored controller tells the former ones.
#[derive(Clone, Debug)]
pub struct Announcement {
    pub mark: RestoreMark,
    /// How many hosts have reported to it.
    pub hosts: usize,
    pub endpoint: String,
}

/// A restored cluster has replaced this controller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster was restored from a backup, and goes on at {successor}; this controller is from before that, and its data are kept. \
     To use the machine again, move its data directory away and join it anew. Only to abandon the restored cluster, delete {}",
    file.display()
)]
pub struct Superseded {
    successor: String,
    file: PathBuf,
}

/// The file whose presence keeps a controller from starting. It has the endpoint of the successor.
fn superseded_file(data_dir: &Path) -> PathBuf {
    data_dir.join("raft/SUPERSEDED")
}

/// Refuses to start a controller that was replaced.
pub fn refuse_superseded(data_dir: &Path) -> Result<(), Superseded> {
    let file = superseded_file(data_dir);
    std::fs::read_to_string(&file).map_or(Ok(()), |successor| Err(Superseded { successor, file }))
}

/// Answers a restored controller. Returns whether this one is from before the restore, and goes on all the same.
pub async fn receive(node: &Node, caller: &Caller, announced: Announcement) -> Result<bool, Fault> {
    let sender = caller.peer.as_ref().filter(|peer| peer.identity.role() == Role::Controller);
    let sender =
        sender.ok_or_else(|| Fault::new(ErrorCode::Forbidden, "only controllers announce a restore"))?;
    let view = node.replica.read();
    if !is_older(&view, announced.mark) {
        return Ok(false);
    }
    if !is_replaced(&view, &announced) {
        node.keys.refusals.note(Some(sender.identity.clone()), announced.endpoint, RefusalCause::Restored);
        return Ok(true);
    }
    let superseded =
        Superseded { successor: announced.endpoint, file: superseded_file(&node.config.data_dir) };
    let Superseded { successor, file } = superseded.clone();
    let written =
        tokio::task::spawn_blocking(move || dunlin_pki::replace_private(&file, successor.as_bytes())).await;
    if let Err(error) = written.map_err(fault::internal)? {
        tracing::error!(%error, "cannot store that this controller was replaced");
    }
    node.superseded.send_replace(Some(superseded));
    Ok(false)
}

/// Is this the state of that cluster from before that restore?
fn is_older(state: &State, mark: RestoreMark) -> bool {
    state.cluster().is_some_and(|cluster| cluster.metadata.uid == mark.cluster)
        && state.restored_at() < mark.restored_at
}

/// A host is connected to one cluster at a time, so most of them decide. Without hosts, the successor has to stand in a member's place.
fn is_replaced(state: &State, announced: &Announcement) -> bool {
    match state.count(Kind::Host) {
        0 => dunlin_raft::fleet::controllers(state).iter().any(|known| known.endpoint == announced.endpoint),
        hosts => announced.hosts * 2 > hosts,
    }
}

/// Refuses a client that has used a later restore of this cluster. It tries its other endpoints then.
pub fn refuse_later_client(node: &Node, mark: RestoreMark) -> Result<(), Fault> {
    if !is_older(&node.replica.read(), mark) {
        return Ok(());
    }
    let message = "this controller is from before a restore of the cluster that this client has used since; only to abandon the restored \
         cluster, delete the context's file NAME.restored";
    Err(Fault::new(ErrorCode::Unavailable, message))
}

/// On the first controller of a restored cluster: calls the former ones, and notes for clients when it has taken over.
pub async fn announce(node: Arc<Node>) {
    let Some(predecessors) = Predecessors::read(&node.config.data_dir) else { return };
    let rounds = async {
        while node.time.now().millis_since(predecessors.restored) < ANNOUNCED_FOR_MS {
            announce_once(&node, &predecessors).await;
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        }
    };
    node.closing.run_until_cancelled(rounds).await;
}

async fn announce_once(node: &Node, predecessors: &Predecessors) {
    let view = node.replica.read();
    let Some(cluster) = view.cluster() else { return };
    let mark = RestoreMark { cluster: cluster.metadata.uid, restored_at: view.restored_at() };
    // Hosts that have joined since may be those of a rehearsal.
    let is_taken_over = |host: &&Host| {
        let has_reported = view.level() >= Level::HOST_LOSSES && !host.status.unheard;
        host.metadata.created < predecessors.restored && host.status.phase == HostPhase::Up && has_reported
    };
    let hosts = view.hosts().filter(is_taken_over).count();
    if hosts * 2 > view.count(Kind::Host) {
        node.takeover.get_or_init(|| mark);
    }
    let announcement = Announcement { mark, hosts, endpoint: node.config.api_endpoint.clone() };
    let members = node.replica.metrics().members;
    let is_member = |former: &&Controller| members.values().any(|member| member.api == former.endpoint);
    let calls = predecessors
        .controllers
        .iter()
        .filter(|former| !is_member(former))
        .map(|former| tell(node, former, &announcement));
    join_all(calls.collect::<Vec<_>>()).await;
}

async fn tell(node: &Node, Controller { id, endpoint }: &Controller, announcement: &Announcement) {
    if node.others.announce_restore(endpoint, announcement).await {
        node.keys.refusals.note(
            Some(Identity::Controller(*id)),
            endpoint.clone(),
            RefusalCause::BeforeRestore,
        );
    }
}
