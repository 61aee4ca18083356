//! The known addresses of the controllers, and how to connect to one.
//!
//! Owns the list of endpoints and which of them led last. The session keeps it up to date; whatever else needs a controller (downloads of
//! images, tunnels) asks here. It is not stored: the identity file has the endpoints for the next start.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::{Fault, Invalid};
use dunlin_pki::Dialer;
use dunlin_proto::OrFault as _;
use tonic::transport::{Channel, Endpoint};

/// Time to connect. A live controller on any network answers a SYN faster; a dead one must not hold up the next.
const CONNECT_TIMEOUT_MS: u64 = 1000;

/// An HTTP/2 ping is sent after so long without traffic: a controller that hangs or is cut off is noticed within this and the timeout
/// below. Longer than the interval of the leader's own pings, so that a live session is not pinged twice.
const KEEPALIVE_INTERVAL_MS: u64 = 3000;

/// A ping not answered for so long ends the connection.
const KEEPALIVE_TIMEOUT_MS: u64 = 2000;

/// The same for a session, which notices a silent leader sooner by itself. The HTTP/2 library checks its deadline before it reads the
/// socket, so with the short one an agent that has stalled would end a sound session.
const SESSION_KEEPALIVE_TIMEOUT_MS: u64 = 30_000;

/// Most endpoints kept: a cluster has at most 5 controllers, and while members change there may be old ones.
const ENDPOINTS_MAX: usize = 16;

/// The known controllers.
#[derive(Debug)]
pub(crate) struct Controllers {
    dialer: Dialer,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    leader: Option<String>,
    endpoints: Vec<String>,
    /// The connection of the session with the leader.
    session: Option<Channel>,
}

impl Controllers {
    /// Starts with these endpoints, the first ones tried first.
    pub(crate) fn new(endpoints: impl IntoIterator<Item = String>, dialer: Dialer) -> Self {
        let controllers = Self { dialer, known: Mutex::default() };
        controllers.add(endpoints);
        controllers
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds endpoints that are not known yet.
    fn add(&self, endpoints: impl IntoIterator<Item = String>) {
        let mut known = self.known();
        for endpoint in endpoints {
            let endpoint = with_scheme(&endpoint);
            if known.endpoints.len() < ENDPOINTS_MAX && !known.endpoints.contains(&endpoint) {
                known.endpoints.push(endpoint);
            }
        }
    }

    /// Replaces the endpoints by those that the cluster reports. An empty list changes nothing.
    pub(crate) fn replace(&self, endpoints: &[String]) {
        if endpoints.is_empty() {
            return;
        }
        self.known().endpoints.clear();
        self.add(endpoints.iter().cloned());
    }

    /// Notes the endpoint of the leader. None: nobody is known to lead.
    pub(crate) fn set_leader(&self, leader: Option<&str>) {
        self.known().leader = leader.map(with_scheme);
    }

    /// Puts a controller that hangs behind the others, because an attempt there takes its whole timeout.
    pub(crate) fn try_last(&self, endpoint: &str) {
        let endpoint = with_scheme(endpoint);
        self.known().endpoints.sort_by_key(|other| *other == endpoint);
    }

    /// Notes the connection over which a session with the leader is open. None: no session is open.
    pub(crate) fn set_session(&self, connection: Option<Channel>) {
        self.known().session = connection;
    }

    /// The connection of the session with the leader. Only for short requests, because the messages of the session share it.
    pub(crate) fn session(&self) -> Option<Channel> {
        self.known().session.clone()
    }

    /// All known endpoints, the leader first.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        let known = self.known();
        let others = known.endpoints.iter().filter(|other| Some(*other) != known.leader.as_ref());
        known.leader.iter().chain(others).cloned().collect()
    }

    /// Connects to `endpoint`.
    pub(crate) async fn dial(&self, endpoint: &str) -> Result<Channel, Fault> {
        self.connect(endpoint, Duration::ZERO, KEEPALIVE_TIMEOUT_MS).await
    }

    /// The same for a session, whose handshake may have to wait so long for those of other agents.
    pub(crate) async fn dial_session(&self, endpoint: &str, queueing: Duration) -> Result<Channel, Fault> {
        self.connect(endpoint, queueing, SESSION_KEEPALIVE_TIMEOUT_MS).await
    }

    async fn connect(&self, endpoint: &str, queueing: Duration, keepalive_ms: u64) -> Result<Channel, Fault> {
        let endpoint = secure(endpoint)?
            .connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS) + queueing)
            .http2_keep_alive_interval(Duration::from_millis(KEEPALIVE_INTERVAL_MS))
            .keep_alive_timeout(Duration::from_millis(keepalive_ms))
            .keep_alive_while_idle(true);
        endpoint.connect_with_connector(self.dialer.clone()).await.or_fault()
    }
}

fn with_scheme(endpoint: &str) -> String {
    if endpoint.contains("://") { endpoint.to_owned() } else { format!("https://{endpoint}") }
}

/// Refuses an endpoint without TLS.
fn secure(endpoint: &str) -> Result<Endpoint, Fault> {
    if endpoint.starts_with("http://") {
        return Err(Invalid::new(
            "controller",
            format!("{endpoint:?} is not encrypted"),
            "https://host:port",
        )
        .into());
    }
    Endpoint::from_shared(with_scheme(endpoint)).or_fault()
}
