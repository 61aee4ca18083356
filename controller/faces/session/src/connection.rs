//! The connection to an agent: messages in its session, and tunnels that it opens for the answers.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use dunlin_proto::v1;
use dunlin_proto::v1::to_agent::Message;
use dunlin_service::hosts::not_connected;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;

use super::requests::Requests;
use super::tunnels::{Dialled, ToAgentStream, Tunnels};

/// How long an agent may take to open a tunnel: it is told to over an open session, and connects within its own network.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The same if it first looks for a volume, which in block storage takes several programs.
const STORAGE_DIAL_TIMEOUT: Duration = Duration::from_secs(25);

/// The queue of messages to an agent.
pub(super) type ToAgentSender = mpsc::Sender<Result<v1::ToAgent, Status>>;

/// Sends a message to an agent. Returns whether there was room for it.
pub(super) fn say(to_agent: &ToAgentSender, message: Message) -> bool {
    to_agent.try_send(Ok(v1::ToAgent { message: Some(message) })).is_ok()
}

/// Sends several messages, or none if there is no room for all.
pub(super) fn say_all(to_agent: &ToAgentSender, messages: Vec<Message>) -> bool {
    let Ok(places) = to_agent.try_reserve_many(messages.len()) else { return false };
    places.zip(messages).for_each(|(place, message)| place.send(Ok(v1::ToAgent { message: Some(message) })));
    true
}

/// The connection to one agent.
#[derive(Debug)]
pub(super) struct AgentConnection {
    /// Weak: a task that waits for an answer must not keep the stream open after the session has ended.
    to_agent: mpsc::WeakSender<Result<v1::ToAgent, Status>>,
    tunnels: Arc<Tunnels>,
    pub(super) witnesses: Requests<u64>,
    pub(super) stop_checks: Requests<()>,
    pub(super) probes: Requests<v1::ProbeResponse>,
    pub(super) files: Requests<Option<u64>>,
    pub(super) disks: Requests<v1::DiskSpace>,
    pub(super) pool_files: Requests<v1::PoolFiles>,
    pub(super) paths: Requests<Vec<v1::FollowedPath>>,
    pub(super) inspections: Requests<v1::HostDetails>,
}

impl AgentConnection {
    pub(super) fn new(to_agent: &ToAgentSender, tunnels: Arc<Tunnels>) -> Self {
        Self {
            to_agent: to_agent.downgrade(),
            tunnels,
            witnesses: Requests::default(),
            stop_checks: Requests::default(),
            probes: Requests::default(),
            disks: Requests::default(),
            files: Requests::default(),
            pool_files: Requests::default(),
            paths: Requests::default(),
            inspections: Requests::default(),
        }
    }

    /// Sends a message to the agent. Returns whether the agent has a session, and there was room for the message.
    pub(super) fn say(&self, message: Message) -> bool {
        self.to_agent.upgrade().is_some_and(|to_agent| say(&to_agent, message))
    }

    /// Returns when the session of the agent has ended.
    pub(super) async fn ended(&self) {
        if let Some(to_agent) = self.to_agent.upgrade() {
            to_agent.closed().await;
        }
    }

    /// Has the agent open a tunnel to this controller, for what `order` says.
    pub(super) async fn dial_back(&self, host: &str, order: v1::OpenTunnel) -> Result<Dialled, Fault> {
        let uses_storage = order.pool_image.is_some()
            || order.foreign_image.is_some()
            || order.snapshot_disk.is_some()
            || order.volume_download.is_some()
            || order.volume_upload.is_some();
        let timeout = if uses_storage { STORAGE_DIAL_TIMEOUT } else { DIAL_TIMEOUT };
        let (tunnel, dialled) = self.tunnels.expect_dial();
        if !self.say(Message::OpenTunnel(v1::OpenTunnel { tunnel, ..order })) {
            return Err(not_connected(host));
        }
        let dialled = tokio::time::timeout(timeout, dialled.dialled()).await;
        let no_dial = || {
            Fault::new(ErrorCode::Unavailable, format!("the agent of host {host} did not connect in time"))
        };
        let dialled = dialled.ok().flatten().ok_or_else(no_dial)?;
        if !dialled.error.is_empty() {
            return Err(Fault::new(ErrorCode::WrongState, dialled.error));
        }
        Ok(dialled)
    }
}

/// Keeps the stream to an agent open, without sending anything, until the guard is dropped. As long as it is open, the agent knows that
/// somebody waits for its answer.
pub(super) fn listen(to_agent: oneshot::Sender<ToAgentStream>) -> DropGuard {
    let over = CancellationToken::new();
    let listening = over.clone().drop_guard();
    let silence = futures_util::stream::unfold(over, |over| async move {
        over.cancelled().await;
        None::<(Result<v1::TunnelChunk, Status>, CancellationToken)>
    });
    // If the agent has gone, the code that reads its answer notices.
    let _ = to_agent.send(Box::pin(silence));
    listening
}
