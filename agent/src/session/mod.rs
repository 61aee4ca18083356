//! Keeps the agent's one session with the leader open.
//!
//! ```text
//! Dialling --Hello--> (Welcome) --> Live --any end--> Waiting (50 ms, then longer, jittered) --> Dialling
//!     ^                  | (Redirect, a few times)                                                  |
//!     +------------------+--------------------------------------------------------------------------+
//! ```
//! Each session begins with a complete report. Guests do not notice when it ends.

mod files;
mod inspections;
mod leases;
mod live;
mod networks;
mod outage;
mod routine;
pub(crate) mod set_back;
pub mod simulation;
mod stop_check;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::refusal::RefusalCause;
use dunlin_model::{ErrorCode, Fault, Level, Name};
use dunlin_pki::Refusal;
use dunlin_proto::v1::from_agent::Message as Up;
use dunlin_proto::v1::to_agent::Message as Down;
use dunlin_proto::{GrpcFault as _, v1};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use self::live::Assigned;
use self::outage::Outage;
use self::set_back::RequiredRevision;
use crate::console::Tunnels;
use crate::host::Host;
use crate::identity::{Identity, IdentityError};
use crate::{capabilities, metrics};

/// First wait before dialling again: a leader change takes about a second, and then every try counts.
const BACKOFF_MIN_MS: u64 = 50;

/// Longest wait before dialling again: an agent is back within a second of a new leader. 300 agents that all do this
/// make 600 small connections a second, which three controllers do not notice. In a larger cluster it is as long as the spread.
const BACKOFF_MAX_MS: u64 = 800;

/// Longest wait after a session has ended. Within that, it is a millisecond for each agent of the cluster, about what a handshake and a
/// first report cost the leader. It is well below the time after which a host counts as Down.
const SPREAD_MAX_MS: u64 = 2_500;

/// Wait after a controller has refused this host's identity: only a person can change that.
const REFUSED_WAIT_MS: u64 = 5000;

/// Redirects followed before waiting: the leader has changed once or twice; if there are more, the controllers disagree.
const REDIRECTS_MAX: u32 = 4;

/// Time for a controller to answer Hello. The leader commits something for it; a second is ten fsyncs on a slow disk.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(3);

/// The leader pings an agent that waits for its turn. It may then be silent for as long as during a session.
const TURN_SILENCE_MAX: Duration = Duration::from_secs(7);

/// Messages waiting to leave. Few, so that what waits is coalesced in the table of VMs instead of queueing here.
const OUTGOING_MAX: usize = 4;

/// Largest message taken in: a desired set of 10 000 VMs of 3 KiB each.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// How an attempt or a session ended.
#[derive(Debug)]
pub(super) enum End {
    /// Another controller leads: its endpoint. Empty: none is known to.
    Redirect(String),
    /// The controller dismissed this host, with the reason.
    Goodbye(Fault),
    /// No connection, or none any more.
    Broken(Fault),
}

/// An open session.
pub(super) struct Opened {
    pub(super) outgoing: mpsc::Sender<v1::FromAgent>,
    pub(super) incoming: Streaming<v1::ToAgent>,
    pub(super) welcome: v1::Welcome,
    pub(super) endpoint: String,
    pub(super) channel: Channel,
    /// The capabilities that this host has reported.
    pub(super) capabilities: HostCapabilities,
}

/// What outlives a session.
pub(super) struct Agent {
    pub(super) host: Arc<Host>,
    pub(super) identity: Identity,
    pub(super) tunnels: Tunnels,
    /// Random for each process: by it controllers tell a reconnect from a second agent with the same identity.
    instance: String,
    /// The number of the last session. None: no controller has accepted this process yet.
    last_session: Option<u64>,
    /// What the last desired set has assigned to this host.
    assigned: Assigned,
    required_revision: RequiredRevision,
    /// The controller seems to be of the oldest release, which refuses hosts with capabilities that it does not know: they are left out.
    is_oldest_release: bool,
    /// The most agents that the leader had during this session.
    agents: AtomicU64,
    /// How much longer a controller may take for a handshake, and twice that for Hello, because other agents are ahead in its queue.
    queueing: Duration,
}

/// What came of trying every controller.
enum Round {
    /// A session was held.
    Held,
    /// A controller has dismissed this host.
    Refused(Fault),
    /// No controller has opened a session.
    Failed,
}

/// Holds sessions, one after the other, until the task is dropped. Ends only if the cluster refuses this host before its first session, or
/// if another agent has its identity: then somebody should be told at once.
pub(crate) async fn attend(host: Arc<Host>, identity: Identity) -> Result<(), IdentityError> {
    let mut agent = Agent {
        required_revision: RequiredRevision::load(&host.config.data_dir),
        host,
        identity,
        tunnels: Tunnels::default(),
        instance: uuid::Uuid::new_v4().to_string(),
        last_session: None,
        assigned: Assigned::default(),
        is_oldest_release: false,
        agents: AtomicU64::new(0),
        queueing: Duration::ZERO,
    };
    let (mut wait_ms, mut wait_max_ms) = (BACKOFF_MIN_MS, BACKOFF_MAX_MS);
    let mut outage = Outage::new();
    loop {
        match agent.try_all(&mut outage).await {
            // If the leader has died, the handshakes of all agents must not hold up the election and the first writes.
            Round::Held => {
                outage = Outage::new();
                let agents = agent.agents.swap(0, Ordering::Relaxed);
                tokio::time::sleep(spread(agents)).await;
                (wait_ms, wait_max_ms) = (BACKOFF_MIN_MS, agents.clamp(BACKOFF_MAX_MS, SPREAD_MAX_MS));
                // An attempt that is given up has cost the leader as much as one that succeeds.
                agent.queueing = Duration::from_millis(agents.min(SPREAD_MAX_MS));
            }
            Round::Refused(fault) => {
                outage = Outage::new();
                if agent.needs_a_person(fault)? {
                    wait_ms = REFUSED_WAIT_MS;
                }
            }
            Round::Failed => outage.end_round(),
        }
        tokio::time::sleep(jittered(wait_ms)).await;
        wait_ms = (wait_ms * 2).min(wait_max_ms);
    }
}

impl Agent {
    /// Tries one controller after the other, until one has held a session or has dismissed this host.
    async fn try_all(&mut self, outage: &mut Outage) -> Round {
        for endpoint in self.host.controllers.endpoints() {
            let ended = self.try_at(endpoint.clone()).await;
            metrics::SESSION_ENDED.inc(&[word(ended.as_ref())]);
            match ended {
                None => {
                    self.is_oldest_release = false;
                    return Round::Held;
                }
                // Other controllers may have the current state.
                Some(End::Goodbye(fault)) if fault.message.contains(RefusalCause::NewerState.problem()) => {
                    if fault.code == ErrorCode::StaleRevision {
                        self.required_revision.raise(self.host.vms.generation());
                    }
                    outage.note(&endpoint, &fault.message);
                }
                Some(End::Goodbye(fault)) => {
                    let remedy = outage::remedy(&fault);
                    tracing::error!(code = %fault.code, message = fault.message, remedy, "the cluster refused this host");
                    self.is_oldest_release =
                        !self.is_oldest_release && fault.code == ErrorCode::InvalidArgument;
                    return Round::Refused(fault);
                }
                Some(End::Broken(fault)) => outage.note(&endpoint, &fault.message),
                Some(End::Redirect(_)) => outage.note(&endpoint, "it knows no leader"),
            }
        }
        Round::Failed
    }

    /// Does it take a person to resolve this refusal? If this process never had a session, the agent ends, so that whoever started it sees
    /// the error.
    fn needs_a_person(&self, refusal: Fault) -> Result<bool, IdentityError> {
        if refusal.message == Refusal::Expired.to_string() {
            // A wrong clock is to blame, here or there. When it is set right, the host is accepted as it is.
            return Ok(true);
        }
        match refusal.code {
            ErrorCode::Unauthenticated | ErrorCode::Forbidden if self.last_session.is_none() => {
                Err(self.identity.refused(refusal.message))
            }
            ErrorCode::AlreadyExists if self.last_session.is_none() => {
                Err(self.identity.rivalled(refusal.message))
            }
            ErrorCode::Unauthenticated | ErrorCode::Forbidden | ErrorCode::AlreadyExists => Ok(true),
            _ => Ok(false),
        }
    }

    /// Tries to hold a session, first with the controller at `endpoint`, then where that redirects it. None: a session was held.
    async fn try_at(&mut self, endpoint: String) -> Option<End> {
        let mut next = endpoint;
        for _ in 0..=REDIRECTS_MAX {
            match self.open(next).await {
                Ok(opened) => return self.hold(opened).await,
                Err(End::Redirect(leader)) if !leader.is_empty() => next = leader,
                Err(end) => return Some(end),
            }
        }
        Some(End::Redirect(String::new()))
    }

    /// Holds a session until it ends. Returns its end only if the controller has dismissed this host.
    async fn hold(&mut self, opened: Opened) -> Option<End> {
        let warning = keeps_its_name(&opened.welcome.name, &self.host.config.name);
        if let Some(warning) = warning.filter(|_| self.last_session.is_none()) {
            tracing::warn!("{warning}");
        }
        self.last_session = Some(opened.welcome.session);
        let leader = opened.endpoint.clone();
        self.host.controllers.set_leader(Some(&leader));
        tracing::info!(%leader, session = opened.welcome.session, "session open");
        metrics::SESSIONS.inc();
        let open = metrics::SESSION.held();
        let mut assigned = std::mem::take(&mut self.assigned);
        let end = self.live(opened, &mut assigned).await;
        self.assigned = assigned;
        self.host.vms.hear_leader(false);
        self.host.controllers.set_session(None);
        drop(open);
        match end {
            End::Redirect(leader) if !leader.is_empty() => {
                tracing::info!(%leader, "the leader has changed");
                self.host.controllers.set_leader(Some(&leader));
            }
            End::Redirect(_) => self.host.controllers.set_leader(None),
            End::Goodbye(fault) => return Some(End::Goodbye(fault)),
            End::Broken(fault) => {
                tracing::warn!(%fault, "session lost");
                if fault.code == ErrorCode::Deadline {
                    self.host.controllers.try_last(&leader);
                }
                self.host.controllers.set_leader(None);
            }
        }
        None
    }

    /// Connects, says Hello, and waits for Welcome.
    async fn open(&self, endpoint: String) -> Result<Opened, End> {
        let channel =
            self.host.controllers.dial_session(&endpoint, self.queueing).await.map_err(End::Broken)?;
        let mut gate = v1::agent_gate_client::AgentGateClient::new(channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let (outgoing, waiting) = mpsc::channel(OUTGOING_MAX);
        let capabilities = self.capabilities();
        let hello = v1::FromAgent { message: Some(Up::Hello(self.hello(capabilities.clone()))) };
        let broken = |status: tonic::Status| {
            let fault = Fault::from_status(&status);
            // The controller refuses this host's certificate: only a person can change that.
            let refused = matches!(fault.code, ErrorCode::Unauthenticated | ErrorCode::Forbidden);
            if refused { End::Goodbye(fault) } else { End::Broken(fault) }
        };
        let closed = || End::Broken(Fault::new(ErrorCode::Unavailable, "the controller closed the stream"));
        outgoing.try_send(hello).map_err(|_| closed())?;
        let late =
            |_| End::Broken(Fault::new(ErrorCode::Deadline, format!("{endpoint} did not answer Hello")));
        let mut deadline = Instant::now() + WELCOME_TIMEOUT + 2 * self.queueing;
        let response =
            timeout_at(deadline, gate.session(ReceiverStream::new(waiting))).await.map_err(late)?;
        let mut incoming = response.map_err(broken)?.into_inner();
        let welcome = loop {
            let next = timeout_at(deadline, incoming.message()).await.map_err(late)?.map_err(broken)?;
            match next.and_then(|next| next.message).ok_or_else(closed)? {
                Down::Ping(_) => deadline = deadline.max(Instant::now() + TURN_SILENCE_MAX),
                Down::Welcome(welcome) => break welcome,
                Down::Redirect(redirect) => return Err(End::Redirect(redirect.leader)),
                Down::Goodbye(goodbye) => return Err(End::Goodbye(fault_of(goodbye))),
                _ => return Err(End::Broken(Fault::new(ErrorCode::Internal, "Welcome is missing"))),
            }
        };
        Ok(Opened { outgoing, incoming, welcome, endpoint, channel, capabilities })
    }

    /// The capabilities of this host, without what the controller cannot read.
    pub(super) fn capabilities(&self) -> HostCapabilities {
        let capabilities = capabilities::look(&self.host);
        if self.is_oldest_release { capabilities.at(Level::OLDEST) } else { capabilities }
    }

    fn hello(&self, capabilities: HostCapabilities) -> v1::Hello {
        v1::Hello {
            cluster_uid: self.identity.cluster.to_string(),
            host_uid: self.identity.host.to_string(),
            instance: self.instance.clone(),
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            capabilities: Some(capabilities.into()),
            level: self.host.config.level.0,
            network_digest: self.host.networks.managed.digest(),
            takes_deltas: true,
            waits_for_turn: true,
            last_session: self.last_session.unwrap_or(0),
            assignments_digest: self.assigned.digest(),
            required_revision: self.required_revision.after(self.host.vms.generation()).0,
            has_rejoined: self.identity.has_rejoined,
        }
    }
}

/// The warning for somebody who starts the agent under another name than that of the host in the cluster. Controllers of older releases do
/// not say that name.
fn keeps_its_name(is: &str, asked: &Name) -> Option<String> {
    let differs = !is.is_empty() && is != asked.as_str();
    differs.then(|| {
        format!(
            "this host joined the cluster as {is} and cannot be called {asked}: to rename it, run `dunlin host drain {is}` and \
             `dunlin host remove {is}`, then let it join again with an empty data folder and a new token"
        )
    })
}

/// The end of a session as the metrics name it.
const fn word(end: Option<&End>) -> &'static str {
    match end {
        None => "held",
        Some(End::Redirect(_)) => "redirected",
        Some(End::Goodbye(_)) => "dismissed",
        Some(End::Broken(_)) => "broken",
    }
}

/// The fault that a Goodbye carries.
fn fault_of(goodbye: v1::Goodbye) -> Fault {
    Fault::new(goodbye.code.parse().unwrap_or(ErrorCode::Internal), goodbye.message)
}

/// Between half of `wait_ms` and all of it, so that agents that lost the same leader do not come back in step.
fn jittered(wait_ms: u64) -> Duration {
    let random = getrandom::u64().unwrap_or(0);
    Duration::from_millis(wait_ms / 2 + random % (wait_ms / 2 + 1))
}

/// A random wait for one of so many agents. The first quarter of their time is left free.
fn spread(agents: u64) -> Duration {
    let (all_ms, random) = (agents.min(SPREAD_MAX_MS), getrandom::u64().unwrap_or(0));
    Duration::from_millis(all_ms - random % (all_ms * 3 / 4 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host that is started under another name keeps its own, and warns of that.
    #[test]
    fn a_host_keeps_the_name_it_joined_under() {
        let asked: Name = "rack7-02".parse().unwrap();
        assert!(
            keeps_its_name("host-1", &asked)
                .is_some_and(|warning| warning.contains("cannot be called rack7-02"))
        );
        assert_eq!(keeps_its_name("rack7-02", &asked), None);
        assert_eq!(keeps_its_name("", &asked), None);
    }
}
