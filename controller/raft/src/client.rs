//! Sends messages to the other controllers.
//!
//! There are two connections to each: one for log entries, and one for heartbeats, votes, reads and snapshots, so that a
//! snapshot of a hundred megabytes never delays an append. They are made when first needed, and kept.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dunlin_proto::v1 as wire;
use dunlin_proto::v1::raft_transport_client::RaftTransportClient;
use futures_util::{Stream, StreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::backlog::Backlog;
use super::identity::{Identity, lost_store, may_vote};
use super::reversions::Reversions;
use super::snapshot_transfer::Chunks;
use super::types::{
    MetricsWatch, Snapshot, SnapshotData, Types, Vote, entry_to_wire, log_id_from_wire, log_id_to_wire,
    vote_from_wire, vote_to_wire,
};
use super::{Member, Wire};

/// Largest message, bytes: an append of 1 MiB to which a command of 1 MiB was added, and its envelope.
pub(super) const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// How long a connection may take, with its handshake. A LAN answers in a millisecond, and a busy machine needs some for
/// the handshake; a host that is gone never answers.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// An idle connection is probed at this interval, and dropped if the probe is not answered within the second duration.
/// Otherwise the connection to a host that lost power would hang in retransmission long after the host is back.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(2));

/// Pause before an unreachable controller is tried again. One that restarts is found within two pauses.
const BACKOFF: Duration = Duration::from_millis(100);

/// How long a message that only says what is committed waits for an entry that says it too: whoever keeps writing has the next entry by
/// then, and whoever reads from a follower does not notice the delay.
const COMMIT_PAUSE: Duration = Duration::from_millis(2);

type Client = RaftTransportClient<Channel>;
type RpcResult<T> = Result<T, RPCError<Types>>;

/// Makes the connections to the other controllers, and keeps them.
#[derive(Clone)]
pub(super) struct Network {
    wire: Option<Wire>,
    peers: Arc<Mutex<HashMap<(u64, String), Peer>>>,
    /// New addresses of controllers that the membership does not have yet.
    redirects: Arc<Mutex<HashMap<u64, String>>>,
    shared: Arc<Shared>,
    /// The threads of the core. Connections always live there, whoever needs them first.
    threads: Handle,
}

/// What the connections to all controllers have in common.
struct Shared {
    identity: Arc<Identity>,
    backlog: Backlog,
    /// The store each controller had when it first answered.
    stores: Mutex<HashMap<u64, u64>>,
    reversions: Reversions,
    /// The metrics of the core, once it runs.
    seen: OnceLock<MetricsWatch>,
    /// The last controller of a release up to 0.5 that this one has asked to take over, and this one's vote then.
    older_successor: Mutex<Option<(u64, Vote)>>,
}

/// The connections to one controller.
#[derive(Clone)]
pub(super) struct Peer {
    id: u64,
    /// The store that the membership names for this controller.
    named: Option<u64>,
    shared: Arc<Shared>,
    log: Client,
    other: Client,
    /// Set once the controller's refusal to talk was logged, so that it is not logged ten times a second.
    refused: Arc<AtomicBool>,
    /// Only for the connections of the core, which follow a controller to its new address.
    network: Option<Network>,
}

impl Network {
    /// Must be called on the threads of the core.
    pub(super) fn new(identity: Arc<Identity>, backlog: Backlog, wire: Option<Wire>) -> Self {
        let shared = Shared {
            identity,
            backlog,
            stores: Mutex::default(),
            reversions: Reversions::default(),
            seen: OnceLock::new(),
            older_successor: Mutex::default(),
        };
        Self {
            wire,
            peers: Arc::default(),
            redirects: Arc::default(),
            shared: Arc::new(shared),
            threads: Handle::current(),
        }
    }

    /// The connections to controller `id` at `address`.
    pub(super) fn peer(&self, id: u64, address: &str) -> Peer {
        let _inside = self.threads.enter();
        let mut peers = lock(&self.peers);
        let peer = peers.entry((id, address.to_owned())).or_insert_with(|| Peer {
            id,
            named: None,
            shared: Arc::clone(&self.shared),
            log: connect(address, self.wire.as_ref()),
            other: connect(address, self.wire.as_ref()),
            refused: Arc::default(),
            network: None,
        });
        peer.clone()
    }

    /// Has the core reach these controllers at these addresses, and all others at those in the membership.
    pub(super) fn redirect(&self, addresses: HashMap<u64, String>) {
        *lock(&self.redirects) = addresses;
    }

    /// Sets the metrics of the core.
    pub(super) fn watch(&self, seen: MetricsWatch) {
        // Called once, after the core was started.
        let _ = self.shared.seen.set(seen);
    }

    /// The vote with which this controller has asked that one to take over, if its release cannot say so when it stands.
    pub(super) fn transfer_to_older(&self, candidate: u64) -> Option<Vote> {
        lock(&self.shared.older_successor).filter(|(id, _)| *id == candidate).map(|(_, vote)| vote)
    }

    /// The store that controller `id` had when it first answered.
    pub(super) fn store_of(&self, id: u64) -> Option<u64> {
        lock(&self.shared.stores).get(&id).copied()
    }

    /// Forgets the store of controller `id`, which is about to be added anew and may have any store.
    pub(super) fn forget(&self, id: u64) {
        lock(&self.shared.stores).remove(&id);
        self.shared.reversions.forget(id);
    }

    /// The store to name for controller `id` if its log has gone back: one that it does not have.
    pub(super) fn store_of_reverted(&self, id: u64) -> Option<u64> {
        self.shared.reversions.store(id)
    }

    /// Closes the connections that are not in use.
    pub(super) fn close(&self) {
        lock(&self.peers).clear();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn connect(address: &str, wire: Option<&Wire>) -> Client {
    let scheme = if wire.is_some() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"));
    // With an invalid address every call fails.
    let endpoint = endpoint.unwrap_or_else(|_| Endpoint::from_static("http://invalid.invalid:1"));
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE.0)
        .keep_alive_timeout(KEEP_ALIVE.1)
        .keep_alive_while_idle(true);
    let channel = match wire {
        Some(wire) => endpoint.connect_with_connector_lazy(wire.keyring.dialer()),
        None => endpoint.connect_lazy(),
    };
    Client::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        let mut peer =
            Peer { named: node.store, network: Some(self.clone()), ..self.peer(target, &node.raft) };
        peer.follow_move();
        peer
    }
}

impl Peer {
    /// Changes to the new address of the controller, if it has moved. A leader keeps its clients for the whole of its term.
    fn follow_move(&mut self) {
        let Some(network) = &self.network else { return };
        let Some(address) = lock(&network.redirects).get(&self.id).cloned() else { return };
        let Self { log, other, .. } = network.peer(self.id, &address);
        (self.log, self.other) = (log, other);
    }

    /// Asks the leader how much of the log must be applied before a linearizable read.
    pub(super) async fn read_index(&mut self) -> Result<u64, Status> {
        let header = self.header();
        let response = self.other.read_index(wire::ReadIndexRequest { header }).await?;
        Ok(response.into_inner().log_end)
    }

    /// Does the controller respond at this address?
    pub(super) async fn responds(&mut self) -> bool {
        let header = self.header();
        self.other.heard(wire::HeardRequest { header, about: self.id }).await.is_ok()
    }

    /// Refuses a controller that has another store than before. It has lost its log, and with it promises that the quorum
    /// counts on, so it must not be filled up again under its old id.
    fn check_store(&self, store: u64) -> Result<(), Unreachable<Types>> {
        let known = *lock(&self.shared.stores).entry(self.id).or_insert(store);
        if self.named().unwrap_or(known) == store {
            return Ok(());
        }
        let text = lost_store(self.id);
        self.complain(&text);
        Err(Unreachable::from_string(text))
    }

    fn complain(&self, reason: &str) {
        if !self.refused.swap(true, Ordering::Relaxed) {
            tracing::error!(controller = self.id, reason, "cannot replicate to a controller");
        }
    }

    /// Translates a failed call for the core: it waits before the next try, or tries at once.
    fn failed(&self, status: &Status) -> RPCError<Types> {
        match status.code() {
            // Refused, reset, timed out while connecting; or the other side has stopped.
            Code::Unavailable | Code::Aborted => RPCError::Unreachable(Unreachable::new(status)),
            // The other side refuses to talk until somebody acts.
            Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::Unimplemented
            | Code::PermissionDenied => {
                self.complain(status.message());
                RPCError::Unreachable(Unreachable::new(status))
            }
            _ => RPCError::Network(NetworkError::new(status)),
        }
    }

    fn header(&self) -> Option<wire::RaftHeader> {
        self.shared.identity.header(self.id, self.named())
    }

    /// The store that the controller must have.
    fn named(&self) -> Option<u64> {
        self.shared.reversions.store(self.id).or(self.named)
    }

    /// A leader whose disk hangs says nothing, so that the others replace it; see [`Backlog`].
    fn may_lead(&self) -> Result<(), Unreachable<Types>> {
        self.shared
            .backlog
            .hangs()
            .map_or(Ok(()), |_| Err(Unreachable::from_string("its disk is unresponsive")))
    }

    /// The message for a vote or a pre-vote. Fails if this controller must not stand.
    fn candidacy(&self, request: &VoteRequest<Types>) -> Result<wire::VoteRequest, Unreachable<Types>> {
        let Shared { identity, seen, .. } = &*self.shared;
        let may_stand = |seen: &MetricsWatch| {
            may_vote(seen.borrow_watched().membership_config.membership(), identity.me.0, identity.store)
        };
        if !seen.get().is_some_and(may_stand) {
            return Err(Unreachable::from_string("this controller has lost its store and must not vote"));
        }
        Ok(wire::VoteRequest {
            header: self.header(),
            vote: Some(vote_to_wire(&request.vote)),
            last_log: request.last_log_id.as_ref().map(log_id_to_wire),
            raft_endpoint: identity.advertised.raft.clone(),
            api_endpoint: identity.advertised.api.clone(),
            transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_wire),
        })
    }

    fn read_vote(
        &self,
        response: Result<tonic::Response<wire::VoteResponse>, Status>,
    ) -> RpcResult<VoteResponse<Types>> {
        let response = response.map_err(|status| self.failed(&status))?.into_inner();
        let vote = response.vote.map(vote_from_wire).ok_or_else(|| meaningless(self.id))?;
        Ok(VoteResponse::new(vote, response.last_log.map(log_id_from_wire), response.granted))
    }

    /// Returns the vote of the other controller, after the last chunk or as soon as it knows a newer leader.
    async fn send_chunks(&mut self, vote: Vote, mut chunks: Chunks) -> Result<Vote, Unreachable<Types>> {
        use wire::snapshot_chunk_response::Result as Answer;
        loop {
            self.may_lead()?;
            let (chunk, limit) = chunks.read().await.map_err(|error| Unreachable::new(&error))?;
            let (is_last, chunk) = (chunk.done, wire::SnapshotChunk { header: self.header(), ..chunk });
            let response = timeout(limit, self.other.install_snapshot(chunk))
                .await
                .map_err(|late| Unreachable::new(&late))?;
            let response = response.map_err(|status| Unreachable::new(&self.failed(&status)))?;
            let Some(Answer::Vote(theirs)) = response.into_inner().result else {
                return Err(Unreachable::from_string("the transfer of the snapshot has to begin again"));
            };
            let theirs = vote_from_wire(theirs);
            if is_last || theirs > vote {
                return Ok(theirs);
            }
        }
    }
}

/// Leaves out a request without entries if another follows at once, which says the same. The core makes one after every commit, and the
/// next entry would wait for its response. A heartbeat is the only request of its stream, and is not delayed.
fn without_needless(
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Unpin,
) -> impl Stream<Item = AppendEntriesRequest<Types>> {
    futures_util::stream::unfold(requests.fuse(), |mut requests| async move {
        let mut request = requests.next().await?;
        if request.entries.is_empty() {
            request = timeout(COMMIT_PAUSE, requests.next()).await.ok().flatten().unwrap_or(request);
        }
        Some((request, requests))
    })
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        use wire::append_response::Result as Answer;
        self.may_lead()?;
        self.follow_move();
        let message = wire::AppendRequest {
            header: self.header(),
            vote: Some(vote_to_wire(&request.vote)),
            previous: request.prev_log_id.as_ref().map(log_id_to_wire),
            leader_commit: request.leader_commit.as_ref().map(log_id_to_wire),
            entries: request.entries.iter().map(entry_to_wire).collect(),
        };
        // Before the request is sent: what is acknowledged meanwhile says nothing about its response.
        let acknowledged = self.shared.reversions.acknowledged(self.id, request.vote);
        let client = if request.entries.is_empty() { &mut self.other } else { &mut self.log };
        let response = client.append(message).await.map_err(|status| self.failed(&status))?.into_inner();
        self.check_store(response.store)?;
        self.refused.store(false, Ordering::Relaxed);
        match (response.result, request.prev_log_id) {
            (Some(Answer::Success(_)), _) => {
                if let Some(last) = request.entries.last() {
                    self.shared.reversions.acknowledge(self.id, request.vote, last.log_id.index);
                }
                Ok(Ok(request.last_log_id()))
            }
            (Some(Answer::Conflict(_)), Some(log_id)) if acknowledged >= Some(log_id.index) => {
                self.shared.reversions.note(self.id);
                let text = lost_store(self.id);
                self.complain(&text);
                Err(RPCError::Unreachable(Unreachable::from_string(text)))
            }
            (Some(Answer::Conflict(_)), Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Some(Answer::HigherVote(vote)), _) => Ok(Err(AppendError::HigherVote(vote_from_wire(vote)))),
            _ => Err(meaningless(self.id)),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, without_needless(requests).boxed(), option)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_chunks(vote, Chunks::of(&vote, snapshot)) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> RpcResult<VoteResponse<Types>> {
        let message = self.candidacy(&request)?;
        let response = self.other.vote(message).await;
        self.read_vote(response)
    }

    /// A controller of a release up to 0.5 cannot be asked. It counts as willing, or no election could succeed during an upgrade.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let message = self.candidacy(&request)?;
        match self.other.pre_vote(message).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(VoteResponse::new(request.vote, None, true))
            }
            response => self.read_vote(response),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        let (header, vote, to) = (self.header(), *request.from_leader(), *request.to_node_id());
        let last_log = request.last_log_id().map(log_id_to_wire);
        let message = wire::TransferLeaderRequest {
            header: header.clone(),
            vote: Some(vote_to_wire(&vote)),
            to,
            last_log,
        };
        let sent = match self.other.transfer_leader(message).await {
            Err(status) if status.code() == Code::Unimplemented && to == self.id => {
                *lock(&self.shared.older_successor) = Some((to, vote));
                self.other.stand(wire::StandRequest { header }).await.map(drop)
            }
            Err(status) if status.code() == Code::Unimplemented => Ok(()),
            sent => sent.map(drop),
        };
        sent.map(Ok).map_err(|status| self.failed(&status))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

fn meaningless(target: u64) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(format!("controller {target} did not respond")))
}
