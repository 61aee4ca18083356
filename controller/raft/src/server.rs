//! Answers the other controllers, and reports when a connection from one of them closes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_proto::v1 as wire;
use dunlin_proto::v1::raft_transport_server::{RaftTransport, RaftTransportServer};
use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, VoteRequest};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status};

use super::backlog::Backlog;
use super::client::MESSAGE_BYTES_MAX;
use super::identity::{Identity, lost_store, may_vote};
use super::last_heard::LastHeard;
use super::moves::Announcements;
use super::reads::ReadIndex;
use super::types::{
    DecodeError, Raft, Types, entry_from_wire, log_id_from_wire, log_id_to_wire, meta_from_wire,
    vote_from_wire, vote_to_wire,
};
use super::wire::{PeerStream, Wire, accept};
use super::{Member, ReadError};

/// Index of the last entry that founding a cluster may take: its members, and one entry for each election that the first
/// controller won just before it died. A working cluster is past it within moments.
const FOUNDING: u64 = 16;

/// How long peers may take to close their connections when this controller stops. One that is cut off never does.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The service of one controller.
pub(super) struct Service {
    pub(super) raft: Raft,
    pub(super) identity: Arc<Identity>,
    pub(super) reads: ReadIndex,
    pub(super) last_heard: LastHeard,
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
pub(super) fn start(
    listener: TcpListener,
    wire: Option<Wire>,
    service: Service,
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

impl Service {
    async fn admit(&self, caller: Option<Caller>, header: Option<wire::RaftHeader>) -> Result<u64, Status> {
        let from = self.identity.admit(header).await?;
        if let Some(caller) = caller {
            if caller.proved.is_some_and(|proved| proved != from) {
                let text = format!("the message is from controller {from}, but its certificate is not");
                return Err(Status::permission_denied(text));
            }
            caller.spoken.store(from, Ordering::Relaxed);
        }
        self.last_heard.note(from);
        Ok(from)
    }

    fn may_vote(&self) -> bool {
        let seen = self.raft.metrics();
        may_vote(seen.borrow().membership_config.membership(), self.identity.me.0, self.identity.store)
    }
}

fn caller<T>(request: &Request<T>) -> Option<Caller> {
    request.extensions().get::<Caller>().cloned()
}

#[tonic::async_trait]
impl RaftTransport for Service {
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
            AppendEntriesResponse::Success => Answer::Success(true),
            AppendEntriesResponse::PartialSuccess(Some(id)) => Answer::Partial(log_id_to_wire(&id)),
            AppendEntriesResponse::PartialSuccess(None) => return Err(Status::internal("stored nothing")),
            AppendEntriesResponse::Conflict => Answer::Conflict(true),
            AppendEntriesResponse::HigherVote(vote) => Answer::HigherVote(vote_to_wire(&vote)),
        };
        Ok(Response::new(wire::AppendResponse { result: Some(answer), store: self.identity.store }))
    }

    async fn vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let caller = caller(&request);
        let wire::VoteRequest { header, vote, last_log, raft_endpoint, api_endpoint } = request.into_inner();
        let from = self.admit(caller, header).await?;
        self.announcements.note(from, Member { raft: raft_endpoint, api: api_endpoint, store: None });
        let vote = vote.map(vote_from_wire).ok_or_else(|| missing("vote"))?;
        let last_log_id = last_log.map(log_id_from_wire);
        let is_blank = self.raft.metrics().borrow().last_log_index.is_none();
        let may_have_lost = is_blank && last_log_id.is_some_and(|last| last.index > FOUNDING);
        if may_have_lost || !self.may_vote() {
            // This controller cannot tell whether the candidate has everything that was acknowledged with a lost store. If
            // the membership names no store for it, it may have lost one whenever its log is blank: only while a cluster is
            // founded are there elections among blank logs.
            let vote = self.raft.metrics().borrow().vote;
            let vote = Some(vote_to_wire(&vote));
            return Ok(Response::new(wire::VoteResponse { vote, granted: false, last_log: None }));
        }
        let request = VoteRequest { vote, last_log_id };
        let answer = self.raft.vote(request).await.map_err(|error| stopped(&error))?;
        Ok(Response::new(wire::VoteResponse {
            vote: Some(vote_to_wire(&answer.vote)),
            granted: answer.vote_granted,
            last_log: answer.last_log_id.as_ref().map(log_id_to_wire),
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<wire::SnapshotChunk>,
    ) -> Result<Response<wire::SnapshotChunkResponse>, Status> {
        use wire::snapshot_chunk_response::Result as Answer;
        let caller = caller(&request);
        let wire::SnapshotChunk { header, vote, meta, offset, data, done } = request.into_inner();
        self.admit(caller, header).await?;
        let request = InstallSnapshotRequest::<Types> {
            vote: vote.map(vote_from_wire).ok_or_else(|| missing("vote"))?,
            meta: meta_from_wire(meta.ok_or_else(|| missing("meta"))?).map_err(|error| garbled(&error))?,
            offset,
            data,
            done,
        };
        let answer = match self.raft.install_snapshot(request).await {
            Ok(response) => Answer::Vote(vote_to_wire(&response.vote)),
            Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(_))) => Answer::Mismatch(true),
            Err(error) => return Err(stopped(&error)),
        };
        Ok(Response::new(wire::SnapshotChunkResponse { result: Some(answer) }))
    }

    async fn stand(
        &self,
        request: Request<wire::StandRequest>,
    ) -> Result<Response<wire::StandResponse>, Status> {
        let caller = caller(&request);
        self.admit(caller, request.into_inner().header).await?;
        if !self.may_vote() {
            return Err(Status::failed_precondition(lost_store(self.identity.me.0)));
        }
        self.raft.trigger().elect().await.map_err(|error| stopped(&error))?;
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
        let silent_ms = u64::try_from(self.last_heard.silence(about).as_millis()).unwrap_or(u64::MAX);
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
