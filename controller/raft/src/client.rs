//! Sends messages to the other controllers.
//!
//! There are two connections to each: one for log entries, and one for heartbeats, votes, reads and snapshots, so that a
//! snapshot of a hundred megabytes never delays an append. They are made when first needed, and kept.

use std::collections::HashMap;
use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dunlin_proto::v1 as wire;
use dunlin_proto::v1::raft_transport_client::RaftTransportClient;
use openraft::AnyError;
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, SnapshotMismatch,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::backlog::Backlog;
use super::identity::{Identity, lost_store, may_vote};
use super::log_memory::Durable;
use super::log_store::LogStore;
use super::types::{
    LogId, RaftMetrics, Types, entry_to_wire, log_id_from_wire, log_id_to_wire, meta_to_wire, vote_from_wire,
    vote_to_wire,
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

/// How long an append waits for the local disk, so that it can also say what is committed: a few syncs.
const COMMIT_PATIENCE: Duration = Duration::from_millis(10);

/// How long a message may take that only says what is committed. Each heartbeat says it too.
const NEWS_TIMEOUT: Duration = Duration::from_millis(100);

/// How long one snapshot chunk may take.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The last chunk also waits until the whole snapshot is installed, at this speed or more.
const INSTALLED_BYTES_PER_S: u64 = 4 << 20;

/// How long that message waits for an entry that says it too: whoever keeps writing has the next entry by then, and whoever
/// reads from a follower does not notice the delay.
const COMMIT_PAUSE: Duration = Duration::from_millis(2);

type Client = RaftTransportClient<Channel>;
type RpcError<E = openraft::error::Infallible> = RPCError<u64, Member, RaftError<u64, E>>;

/// Makes the connections to the other controllers, and keeps them.
#[derive(Clone)]
pub(super) struct Network {
    identity: Arc<Identity>,
    wire: Option<Wire>,
    peers: Arc<Mutex<HashMap<(u64, String), Peer>>>,
    /// New addresses of controllers that the membership does not have yet.
    redirects: Arc<Mutex<HashMap<u64, String>>>,
    /// The store each controller had when it first answered.
    stores: Arc<Mutex<HashMap<u64, u64>>>,
    durable: watch::Receiver<Durable>,
    backlog: Backlog,
    /// The metrics of the core, once it runs.
    seen: Arc<OnceLock<watch::Receiver<RaftMetrics>>>,
    /// The threads of the core. Connections always live there, whoever needs them first.
    threads: Handle,
}

/// The connections to one controller.
#[derive(Clone)]
pub(super) struct Peer {
    id: u64,
    identity: Arc<Identity>,
    /// The store that the membership names for this controller.
    named: Option<u64>,
    stores: Arc<Mutex<HashMap<u64, u64>>>,
    seen: Arc<OnceLock<watch::Receiver<RaftMetrics>>>,
    durable: watch::Receiver<Durable>,
    backlog: Backlog,
    log: Client,
    other: Client,
    /// Set once the controller's refusal to talk was logged, so that it is not logged ten times a second.
    refused: Arc<AtomicBool>,
    /// One past the last entry that this handle has announced as committed, or is about to. None before it has sent anything.
    announced: Option<u64>,
    /// One past the last entry that any handle has announced as committed.
    carried: Arc<AtomicU64>,
}

impl Network {
    /// Must be called on the threads of the core.
    pub(super) fn new(identity: Arc<Identity>, log: &LogStore, wire: Option<Wire>) -> Self {
        let (durable, backlog, threads) = (log.durable(), log.backlog(), Handle::current());
        Self {
            identity,
            wire,
            peers: Arc::default(),
            redirects: Arc::default(),
            stores: Arc::default(),
            durable,
            backlog,
            seen: Arc::default(),
            threads,
        }
    }

    /// The connections to controller `id` at `address`.
    pub(super) fn peer(&self, id: u64, address: &str) -> Peer {
        let _inside = self.threads.enter();
        let mut peers = lock(&self.peers);
        let peer = peers.entry((id, address.to_owned())).or_insert_with(|| Peer {
            id,
            identity: Arc::clone(&self.identity),
            named: None,
            stores: Arc::clone(&self.stores),
            seen: Arc::clone(&self.seen),
            durable: self.durable.clone(),
            backlog: self.backlog.clone(),
            log: connect(address, self.wire.as_ref()),
            other: connect(address, self.wire.as_ref()),
            refused: Arc::default(),
            announced: None,
            carried: Arc::default(),
        });
        peer.clone()
    }

    /// Has the core reach these controllers at these addresses, and all others at those in the membership.
    pub(super) fn redirect(&self, addresses: HashMap<u64, String>) {
        *lock(&self.redirects) = addresses;
    }

    /// Sets the metrics of the core.
    pub(super) fn watch(&self, seen: watch::Receiver<RaftMetrics>) {
        // Called once, after the core was started.
        let _ = self.seen.set(seen);
    }

    /// The store that controller `id` had when it first answered.
    pub(super) fn store_of(&self, id: u64) -> Option<u64> {
        lock(&self.stores).get(&id).copied()
    }

    /// Forgets the store of controller `id`, which is about to be added anew and may have any store.
    pub(super) fn forget(&self, id: u64) {
        lock(&self.stores).remove(&id);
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
        let redirect = lock(&self.redirects).get(&target).cloned();
        Peer { named: node.store, ..self.peer(target, redirect.as_ref().unwrap_or(&node.raft)) }
    }
}

impl Peer {
    /// Asks the leader how much of the log must be applied before a linearizable read.
    pub(super) async fn read_index(&mut self) -> Result<u64, Status> {
        let header = self.header();
        let response = self.other.read_index(wire::ReadIndexRequest { header }).await?;
        Ok(response.into_inner().log_end)
    }

    /// Asks the controller to stand for election.
    pub(super) async fn stand(&mut self) -> Result<(), Status> {
        let header = self.header();
        self.other.stand(wire::StandRequest { header }).await.map(drop)
    }

    /// Asks for how long it has heard nothing from controller `about`. Any answer shows that it is alive itself.
    pub(super) async fn heard(&mut self, about: u64) -> Result<Duration, Status> {
        let header = self.header();
        let response = self.other.heard(wire::HeardRequest { header, about }).await?;
        Ok(Duration::from_millis(response.into_inner().silent_ms))
    }

    /// Refuses a controller that has another store than before. It has lost its log, and with it promises that the quorum
    /// counts on, so it must not be filled up again under its old id.
    fn check_store(&self, store: u64) -> Result<(), AnyError> {
        let known = *lock(&self.stores).entry(self.id).or_insert(store);
        let known = self.named.unwrap_or(known);
        if known == store {
            return Ok(());
        }
        let text = lost_store(self.id);
        self.complain(&text);
        Err(AnyError::error(text))
    }

    fn complain(&self, reason: &str) {
        if !self.refused.swap(true, Ordering::Relaxed) {
            tracing::error!(controller = self.id, reason, "cannot replicate to a controller");
        }
    }

    /// Translates a failed call for the core: it waits before the next try, or tries at once, or learns that the other side has stopped.
    fn failed<E: Error>(&self, status: &Status) -> RPCError<u64, Member, RaftError<u64, E>> {
        match status.code() {
            // Refused, reset, timed out while connecting.
            Code::Unavailable => RPCError::Unreachable(Unreachable::new(status)),
            // The other side refuses to talk until somebody acts.
            Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::Unimplemented
            | Code::PermissionDenied => {
                self.complain(status.message());
                RPCError::Unreachable(Unreachable::new(status))
            }
            Code::Aborted => {
                RPCError::RemoteError(RemoteError::new(self.id, RaftError::Fatal(Fatal::Stopped)))
            }
            _ => RPCError::Network(NetworkError::new(status)),
        }
    }

    /// What followers may be told is committed: only what is also on the local disk, see `LogStore::append`. A slow disk
    /// must not delay the entries themselves, so a later message then says it.
    async fn durable_commit(&mut self, committed: Option<LogId>) -> Option<wire::LogId> {
        let committed = committed?;
        let written = self.durable.wait_for(|end| end.as_ref().map_or(true, |end| *end > committed.index));
        match timeout(COMMIT_PATIENCE, written).await {
            Ok(Ok(end)) if end.is_ok() => Some(log_id_to_wire(&committed)),
            _ => None,
        }
    }

    fn header(&self) -> Option<wire::RaftHeader> {
        self.identity.header(self.id, self.named)
    }

    /// A leader whose disk hangs says nothing, so that the others replace it; see [`Backlog`].
    fn may_lead(&self) -> Result<(), Unreachable> {
        match self.backlog.hangs() {
            None => Ok(()),
            Some(_) => Err(Unreachable::new(&AnyError::error("its disk is unresponsive"))),
        }
    }
}

impl Peer {
    /// Does the message only say what is committed? The core sends one for every entry, and its next entry waits for the answer.
    ///
    /// DECISION: such a message is sent a moment later, unless an entry has said the same by then, and the core is told at once that it
    /// arrived. That promises nothing false: it only says that what matched still matches. If the message is lost, the next heartbeat says
    /// the same. A handle that has sent nothing yet is asking whether this controller still leads, and gets a real answer.
    fn is_commit_alone(&self, request: &AppendEntriesRequest<Types>) -> bool {
        let committed = end_of(request.leader_commit);
        request.entries.is_empty() && self.announced.is_some_and(|announced| committed > announced)
    }

    fn append_later(&mut self, request: AppendEntriesRequest<Types>) {
        let committed = end_of(request.leader_commit);
        self.announced = Some(committed);
        let mut peer = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(COMMIT_PAUSE).await;
            if peer.carried.load(Ordering::Relaxed) < committed {
                // Its answer is not needed: the next heartbeat gets the same one. The timeout keeps such messages from
                // piling up when the other controller is silently gone.
                drop(timeout(NEWS_TIMEOUT, peer.append(request)).await);
            }
        });
    }

    async fn append(
        &mut self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        use wire::append_response::Result as Answer;
        self.may_lead().map_err(RPCError::Unreachable)?;
        let is_heartbeat = request.entries.is_empty();
        let leader_commit = self.durable_commit(request.leader_commit).await;
        let committed = leader_commit.as_ref().map_or(0, |committed| committed.index + 1);
        self.announced = self.announced.max(Some(committed));
        self.carried.fetch_max(committed, Ordering::Relaxed);
        let message = wire::AppendRequest {
            header: self.header(),
            vote: Some(vote_to_wire(&request.vote)),
            previous: request.prev_log_id.as_ref().map(log_id_to_wire),
            leader_commit,
            entries: request.entries.iter().map(entry_to_wire).collect(),
        };
        let client = if is_heartbeat { &mut self.other } else { &mut self.log };
        let response = client.append(message).await.map_err(|status| self.failed(&status))?.into_inner();
        self.check_store(response.store).map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        self.refused.store(false, Ordering::Relaxed);
        match response.result {
            Some(Answer::Success(_)) => Ok(AppendEntriesResponse::Success),
            Some(Answer::Partial(id)) => {
                Ok(AppendEntriesResponse::PartialSuccess(Some(log_id_from_wire(id))))
            }
            Some(Answer::Conflict(_)) => Ok(AppendEntriesResponse::Conflict),
            Some(Answer::HigherVote(vote)) => Ok(AppendEntriesResponse::HigherVote(vote_from_wire(vote))),
            None => Err(meaningless(self.id)),
        }
    }
}

/// One past this entry; 0 if there is none.
fn end_of(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        if self.is_commit_alone(&request) {
            self.append_later(request);
            return Ok(AppendEntriesResponse::Success);
        }
        self.append(request).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<InstallSnapshotError>> {
        use wire::snapshot_chunk_response::Result as Answer;
        self.may_lead().map_err(RPCError::Unreachable)?;
        let segment =
            openraft::SnapshotSegmentId { id: request.meta.snapshot_id.clone(), offset: request.offset };
        let message = wire::SnapshotChunk {
            header: self.header(),
            vote: Some(vote_to_wire(&request.vote)),
            meta: Some(meta_to_wire(&request.meta)),
            offset: request.offset,
            data: request.data,
            done: request.done,
        };
        let installing =
            Duration::from_secs(if request.done { request.offset / INSTALLED_BYTES_PER_S } else { 0 });
        let response = tokio::time::timeout(CHUNK_TIMEOUT + installing, self.other.install_snapshot(message))
            .await
            .unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("a snapshot chunk got no response")))
            .map_err(|status| self.failed(&status))?;
        match response.into_inner().result {
            Some(Answer::Vote(vote)) => Ok(InstallSnapshotResponse { vote: vote_from_wire(vote) }),
            Some(Answer::Mismatch(_)) => {
                let start = openraft::SnapshotSegmentId { id: segment.id.clone(), offset: 0 };
                let mismatch = SnapshotMismatch { expect: start, got: segment };
                Err(RPCError::RemoteError(RemoteError::new(self.id, RaftError::APIError(mismatch.into()))))
            }
            None => Err(meaningless(self.id)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let may_stand = |seen: &watch::Receiver<RaftMetrics>| {
            let (me, store) = (self.identity.me.0, self.identity.store);
            may_vote(seen.borrow().membership_config.membership(), me, store)
        };
        if !self.seen.get().is_some_and(may_stand) {
            let text = "this controller has lost its store and must not vote";
            return Err(RPCError::Unreachable(Unreachable::new(&AnyError::error(text))));
        }
        let message = wire::VoteRequest {
            header: self.header(),
            vote: Some(vote_to_wire(&request.vote)),
            last_log: request.last_log_id.as_ref().map(log_id_to_wire),
            raft_endpoint: self.identity.advertised.raft.clone(),
            api_endpoint: self.identity.advertised.api.clone(),
        };
        let response = self.other.vote(message).await.map_err(|status| self.failed(&status))?.into_inner();
        let vote = response.vote.map(vote_from_wire).ok_or_else(|| meaningless(self.id))?;
        Ok(VoteResponse {
            vote,
            vote_granted: response.granted,
            last_log_id: response.last_log.map(log_id_from_wire),
        })
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

fn meaningless<E: Error>(target: u64) -> RPCError<u64, Member, RaftError<u64, E>> {
    RPCError::Network(NetworkError::new(&AnyError::error(format!("controller {target} did not respond"))))
}
