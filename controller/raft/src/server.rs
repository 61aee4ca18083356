//! Answers the other controllers, and reports when a connection from one of them closes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_model::ControllerId;
use dunlin_model::cluster::ElectionReason;
use dunlin_proto::v1 as wire;
use dunlin_proto::v1::raft_transport_server::{RaftTransport, RaftTransportServer};
use openraft::Instant as _;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status};

use super::backlog::Backlog;
use super::client::{MESSAGE_BYTES_MAX, Network};
use super::handle::{Raft, metrics_of};
use super::identity::{Identity, lost_store, may_vote};
use super::moves::Announcements;
use super::reads::ReadIndex;
use super::snapshot_transfer::{Received, Receiver};
use super::types::{
    DecodeError, Snapshot, Types, entry_from_wire, log_id_from_wire, log_id_to_wire, meta_from_wire,
    vote_from_wire, vote_to_wire,
};
use super::wire::{PeerStream, Wire, accept};
use super::{Machine, Member, ReadError};

/// Index of the last entry that founding a cluster may take: its members, and one entry for each election that the first
/// controller won just before it died. A working cluster is past it within moments.
const FOUNDING: u64 = 16;

/// How long peers may take to close their connections when this controller stops. One that is cut off never does.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The service of one controller.
pub(super) struct Service<M: Machine> {
    pub(super) raft: Raft<M>,
    pub(super) network: Network,
    pub(super) snapshots: Receiver,
    /// Why this controller would stand for election now.
    pub(super) reason: watch::Sender<ElectionReason>,
    pub(super) identity: Arc<Identity>,
    pub(super) reads: ReadIndex,
    pub(super) backlog: Backlog,
    pub(super) announcements: Announcements,
}

/// A running listener.
pub(super) struct Running {
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
    accepting: JoinHandle<()>,
}

impl Running {
    /// Stops listening and closes the connections. Those of silent peers end with the threads of the core.
    pub(super) async fn stop(mut self) {
        drop(self.stop);
        if tokio::time::timeout(CLOSE_TIMEOUT, &mut self.serving).await.is_err() {
            self.serving.abort();
        }
        drop(self.accepting.await);
    }
}

/// Binds the listener, before anything else is started.
pub(super) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(address).await
}

/// Serves until stopped. The id of a controller whose connection closed is sent to `gone`.
pub(super) fn start<M: Machine>(
    listener: TcpListener,
    wire: Option<Wire>,
    service: Service<M>,
    gone: mpsc::UnboundedSender<u64>,
) -> Running {
    let (stop, stopped) = oneshot::channel::<()>();
    let (peers, accepting) = accept(listener, wire);
    let incoming = ReceiverStream::new(peers).map(move |stream| {
        let stream = stream?;
        let peer = Caller { proved: stream.proved(), spoken: Arc::default() };
        Ok::<_, io::Error>(Connection { stream, peer, gone: gone.clone() })
    });
    let service = RaftTransportServer::new(service)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let serving = Server::builder().add_service(service).serve_with_incoming_shutdown(incoming, async {
        drop(stopped.await);
    });
    let serving = tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::error!(%error, "the raft transport stopped");
        }
    });
    Running { stop, serving, accepting }
}

/// A connection that knows which controller it is from, and reports when it closes.
struct Connection {
    stream: PeerStream,
    peer: Caller,
    gone: mpsc::UnboundedSender<u64>,
}

/// The controller at the other end.
#[derive(Clone)]
struct Caller {
    /// The id in its certificate. None without TLS.
    proved: Option<u64>,
    /// The id in its messages; 0 before the first one.
    spoken: Arc<AtomicU64>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        let peer = self.peer.spoken.load(Ordering::Relaxed);
        if peer != 0 {
            // While this controller stops, nobody receives it.
            let _ = self.gone.send(peer);
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;
    fn connect_info(&self) -> Caller {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl<M: Machine> Service<M> {
    async fn admit(&self, caller: Option<Caller>, header: Option<wire::RaftHeader>) -> Result<u64, Status> {
        let from = self.identity.admit(header).await?;
        if let Some(caller) = caller {
            if caller.proved.is_some_and(|proved| proved != from) {
                let text = format!("the message is from controller {from}, but its certificate is not");
                return Err(Status::permission_denied(text));
            }
            caller.spoken.store(from, Ordering::Relaxed);
        }
        Ok(from)
    }

    fn may_vote(&self) -> bool {
        may_vote(
            metrics_of(&self.raft).membership_config.membership(),
            self.identity.me.0,
            self.identity.store,
        )
    }

    /// Answers a request for a vote, or the question whether one would be granted.
    async fn decide_vote(
        &self,
        request: Request<wire::VoteRequest>,
        is_pre_vote: bool,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let caller = caller(&request);
        let wire::VoteRequest { header, vote, last_log, raft_endpoint, api_endpoint, transfer_from } =
            request.into_inner();
        let from = self.admit(caller, header).await?;
        self.announcements.note(from, Member { raft: raft_endpoint, api: api_endpoint, store: None });
        let vote = vote.map(vote_from_wire).ok_or_else(|| missing("vote"))?;
        let (seen, last_log_id) = (metrics_of(&self.raft), last_log.map(log_id_from_wire));
        let may_have_lost =
            seen.last_log_index.is_none() && last_log_id.is_some_and(|last| last.index > FOUNDING);
        if may_have_lost || !self.may_vote() {
            // This controller cannot tell whether the candidate has everything that was acknowledged with a lost store. If
            // the membership names no store for it, it may have lost one whenever its log is blank: only while a cluster is
            // founded are there elections among blank logs.
            let vote = Some(vote_to_wire(&seen.vote));
            return Ok(Response::new(wire::VoteResponse { vote, granted: false, last_log: None }));
        }
        let leadership_transfer_from =
            transfer_from.map(vote_from_wire).or_else(|| self.network.transfer_to_older(from));
        let request = VoteRequest { vote, last_log_id, leadership_transfer_from };
        let answer =
            if is_pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        let answer = answer.map_err(|error| stopped(&error))?;
        Ok(Response::new(wire::VoteResponse {
            vote: Some(vote_to_wire(&answer.vote)),
            granted: answer.vote_granted,
            last_log: answer.last_log_id.as_ref().map(log_id_to_wire),
        }))
    }

    /// Before this controller stands for election because the leader asks it to.
    fn accept_transfer(&self, leader: u64) -> Result<(), Status> {
        if !self.may_vote() {
            return Err(Status::failed_precondition(lost_store(self.identity.me.0)));
        }
        self.reason.send_replace(ElectionReason::Transferred(ControllerId(leader)));
        Ok(())
    }
}

fn caller<T>(request: &Request<T>) -> Option<Caller> {
    request.extensions().get::<Caller>().cloned()
}

#[tonic::async_trait]
impl<M: Machine> RaftTransport for Service<M> {
    async fn append(
        &self,
        request: Request<wire::AppendRequest>,
    ) -> Result<Response<wire::AppendResponse>, Status> {
        use wire::append_response::Result as Answer;
        let caller = caller(&request);
        let wire::AppendRequest { header, vote, previous, leader_commit, entries } = request.into_inner();
        self.admit(caller, header).await?;
        let entries = entries.into_iter().map(entry_from_wire).collect::<Result<Vec<_>, _>>();
        let request = AppendEntriesRequest::<Types> {
            vote: vote.map(vote_from_wire).ok_or_else(|| missing("vote"))?,
            prev_log_id: previous.map(log_id_from_wire),
            leader_commit: leader_commit.map(log_id_from_wire),
            entries: entries.map_err(|error| garbled(&error))?,
        };
        let answer = match self.raft.append_entries(request).await.map_err(|error| stopped(&error))? {
            Ok(_) => Answer::Success(true),
            Err(AppendError::Conflict { .. }) => Answer::Conflict(true),
            Err(AppendError::HigherVote(vote)) => Answer::HigherVote(vote_to_wire(&vote)),
        };
        Ok(Response::new(wire::AppendResponse { result: Some(answer), store: self.identity.store }))
    }

    async fn vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        self.decide_vote(request, false).await
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        self.decide_vote(request, true).await
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderResponse>, Status> {
        let caller = caller(&request);
        let wire::TransferLeaderRequest { header, vote, to, last_log } = request.into_inner();
        let from = self.admit(caller, header).await?;
        let vote = vote.map(vote_from_wire).ok_or_else(|| missing("vote"))?;
        if to == self.identity.me.0 {
            self.accept_transfer(from)?;
        }
        let request = TransferLeaderRequest::new(vote, to, last_log.map(log_id_from_wire));
        let accepted = self.raft.handle_transfer_leader(request).await.map_err(|error| stopped(&error))?;
        accepted.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(wire::TransferLeaderResponse {}))
    }

    async fn install_snapshot(
        &self,
        request: Request<wire::SnapshotChunk>,
    ) -> Result<Response<wire::SnapshotChunkResponse>, Status> {
        use wire::snapshot_chunk_response::Result as Answer;
        let caller = caller(&request);
        let wire::SnapshotChunk { header, vote, meta, offset, data, done } = request.into_inner();
        self.admit(caller, header).await?;
        let vote = vote.map(vote_from_wire).ok_or_else(|| missing("vote"))?;
        let meta = meta.ok_or_else(|| missing("meta"))?;
        let received = self.snapshots.take(meta.snapshot_id.clone(), offset, &data, done).await;
        let answer = match received
            .map_err(|error| Status::failed_precondition(format!("cannot store a snapshot: {error}")))?
        {
            Received::Mismatch => Answer::Mismatch(true),
            Received::Part => Answer::Vote(vote_to_wire(&metrics_of(&self.raft).vote)),
            Received::Whole(snapshot) => {
                let snapshot =
                    Snapshot { meta: meta_from_wire(&meta).map_err(|error| garbled(&error))?, snapshot };
                let installed = self.raft.install_full_snapshot(vote, snapshot).await;
                Answer::Vote(vote_to_wire(&installed.map_err(|error| stopped(&error))?.vote))
            }
        };
        Ok(Response::new(wire::SnapshotChunkResponse { result: Some(answer) }))
    }

    async fn stand(
        &self,
        request: Request<wire::StandRequest>,
    ) -> Result<Response<wire::StandResponse>, Status> {
        let caller = caller(&request);
        self.accept_transfer(self.admit(caller, request.into_inner().header).await?)?;
        self.raft.trigger().elect(false).await.map_err(|error| stopped(&error))?;
        Ok(Response::new(wire::StandResponse {}))
    }

    async fn heard(
        &self,
        request: Request<wire::HeardRequest>,
    ) -> Result<Response<wire::HeardResponse>, Status> {
        let caller = caller(&request);
        let wire::HeardRequest { header, about } = request.into_inner();
        self.admit(caller, header).await?;
        if about == self.identity.me.0 && self.backlog.hangs().is_some() {
            // The caller asks because this controller leads and is silent. This answer counts as none.
            return Err(Status::unavailable("the log disk is unresponsive"));
        }
        let seen = metrics_of(&self.raft);
        let contact = seen.last_leader_contact.filter(|_| seen.current_leader == Some(about));
        let silent_ms =
            contact.and_then(|at| u64::try_from(at.elapsed().as_millis()).ok()).unwrap_or(u64::MAX);
        Ok(Response::new(wire::HeardResponse { silent_ms }))
    }

    async fn read_index(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::ReadIndexResponse>, Status> {
        let caller = caller(&request);
        self.admit(caller, request.into_inner().header).await?;
        let log_end = self.reads.confirm().await.map_err(|error| match error {
            ReadError::NotLeader { .. } => Status::failed_precondition(error.to_string()),
            ReadError::Deadline { .. } => Status::deadline_exceeded(error.to_string()),
            ReadError::Stopped => Status::aborted(error.to_string()),
        })?;
        Ok(Response::new(wire::ReadIndexResponse { log_end }))
    }
}

fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the message lacks {field}"))
}

fn garbled(error: &DecodeError) -> Status {
    Status::invalid_argument(format!("the message cannot be read: {error}"))
}

fn stopped(error: &dyn std::error::Error) -> Status {
    Status::aborted(error.to_string())
}
