//! The sessions of agents with this controller: at most one for each host, even if two agents have the same identity.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_model::{Fault, HostId, Level};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::agent::{Agent, not_connected};
use super::{Admission, Backpressure, OrderLane};
use crate::mint;
use dunlin_reconcile::Concerned;

/// How long the agent of an older session has to answer before a newer session replaces it: many times a round trip.
const RIVAL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often an agent is asked for a sign of life.
pub const PING_EVERY: Duration = Duration::from_secs(2);
/// Into how many groups hosts are divided that are pinged at the same moment within that interval. The answers of a group come together, so
/// a thread that wakes for one handles the others as well: wake-ups are most of what an idle host costs. In larger groups, other requests
/// would have to wait for them.
const PING_MOMENTS: u32 = 10;

/// How long routine work waits for more of its kind, for each open session. A small cluster hardly waits.
const BATCH_PER_SESSION: Duration = Duration::from_millis(1);
/// The longest such wait: half of the shortest time between two renewals of a lease.
const BATCH_MAX: Duration = Duration::from_millis(200);

/// An open session.
#[derive(Clone, Debug)]
pub struct SessionHandle {
    /// Tells this session from a later one of the same host.
    pub number: u64,
    /// Identifies the process of the agent.
    pub instance: String,
    pub address: Option<SocketAddr>,
    /// The highest feature level that the agent reads.
    pub level: Level,
    /// How far the agent's clock is ahead, and how long the question for it took there and back, ms. None: not known yet.
    pub clock: watch::Sender<Option<(i64, u64)>>,
    pub agent: Arc<dyn Agent>,
    /// When the agent was last heard.
    pub heard: watch::Sender<Instant>,
    /// Set when another session has replaced this one.
    pub replaced: watch::Sender<bool>,
    /// Notified when there may be something to send to the host.
    pub wake: Arc<Notify>,
}

/// An agent as its session shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentSeen {
    /// The highest feature level that it reads.
    pub level: Level,
    /// How far its clock is ahead, ms, give or take half of the round trip. None: not known yet.
    pub ahead_ms: Option<i64>,
    pub round_trip_ms: u64,
    pub silent_ms: u64,
}

/// All sessions of agents with this controller.
#[derive(Debug)]
pub struct Sessions {
    pub admission: Admission,
    pub backpressure: Backpressure,
    pub order_lane: OrderLane,
    handles: Mutex<BTreeMap<HostId, SessionHandle>>,
    cut_off: watch::Sender<BTreeSet<HostId>>,
    numbers: AtomicU64,
    began: Instant,
}

/// Keeps a host from having a session until it is dropped. It is only in memory, so it ends with its leader too.
#[derive(Debug)]
pub struct CutOff<'a>(&'a Sessions, HostId);

impl Drop for CutOff<'_> {
    fn drop(&mut self) {
        self.0.cut_off.send_if_modified(|hosts| hosts.remove(&self.1));
    }
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            admission: Admission::default(),
            backpressure: Backpressure::default(),
            order_lane: OrderLane::default(),
            handles: Mutex::default(),
            cut_off: watch::Sender::default(),
            numbers: AtomicU64::default(),
            began: Instant::now(),
        }
    }
}

impl Sessions {
    pub fn handle(
        &self,
        instance: String,
        address: Option<SocketAddr>,
        level: Level,
        agent: Arc<dyn Agent>,
    ) -> SessionHandle {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (heard, replaced) = (watch::Sender::new(Instant::now()), watch::Sender::new(false));
        let (clock, wake) = (watch::Sender::new(None), Arc::default());
        SessionHandle { number, instance, address, level, clock, agent, heard, replaced, wake }
    }

    /// Wakes the sessions of these hosts, which then check whether there is something to send.
    pub fn wake(&self, concerned: &Concerned) {
        let handles = self.lock();
        match concerned {
            Concerned::All => handles.values().for_each(|handle| handle.wake.notify_one()),
            Concerned::Hosts(hosts) => {
                hosts.iter().filter_map(|host| handles.get(host)).for_each(|handle| handle.wake.notify_one());
            }
        }
    }

    /// How long routine work of sessions may wait, to be done together.
    pub fn batch_window(&self) -> Duration {
        BATCH_MAX.min(BATCH_PER_SESSION * u32::try_from(self.count().max(1)).unwrap_or(u32::MAX))
    }

    /// The end of the current window, which is the same for all sessions.
    pub fn next_batch(&self) -> Instant {
        let (now, window) = (Instant::now(), self.batch_window());
        let passed_ns = (now - self.began).as_nanos() % window.as_nanos();
        now + window.saturating_sub(Duration::from_nanos(u64::try_from(passed_ns).unwrap_or(0)))
    }

    /// When to ping a host next. Every further ping follows after [`PING_EVERY`].
    pub fn next_ping(&self, host: HostId) -> Instant {
        let moment = PING_EVERY * (u32::from(host.0.as_bytes()[15]) % PING_MOMENTS) / PING_MOMENTS;
        let rounds = self.began.elapsed().as_millis() / PING_EVERY.as_millis() + 1;
        self.began + PING_EVERY * u32::try_from(rounds).unwrap_or(u32::MAX) + moment
    }

    /// Makes this the session of the host. If another process with the same identity has one and answers, that is kept and returned.
    pub async fn claim(&self, host: HostId, handle: &SessionHandle) -> Result<(), SessionHandle> {
        loop {
            let rival = {
                let mut handles = self.lock();
                match handles.get(&host) {
                    Some(rival) if rival.instance != handle.instance && !*rival.replaced.borrow() => {
                        rival.clone()
                    }
                    _ => {
                        if let Some(older) = handles.insert(host, handle.clone()) {
                            older.replaced.send_replace(true);
                        }
                        return Ok(());
                    }
                }
            };
            if answers(&rival).await {
                return Err(rival);
            }
            tracing::warn!(host = %host, address = ?rival.address, "replaced an older session that does not answer");
            rival.replaced.send_replace(true);
        }
    }

    /// Ends the session of a host, and refuses new ones, as a failed network would.
    pub fn cut_off(&self, host: HostId) -> CutOff<'_> {
        self.cut_off.send_if_modified(|hosts| hosts.insert(host));
        CutOff(self, host)
    }

    pub fn is_cut_off(&self, host: HostId) -> bool {
        self.cut_off.borrow().contains(&host)
    }

    pub async fn until_cut_off(&self, host: HostId) {
        // The sender is a part of `self`, so this cannot fail.
        let _ = self.cut_off.subscribe().wait_for(|hosts| hosts.contains(&host)).await;
    }

    /// Removes this session of the host, unless another one has replaced it.
    pub fn leave(&self, host: HostId, handle: &SessionHandle) {
        let mut handles = self.lock();
        if handles.get(&host).is_some_and(|now| now.number == handle.number) {
            handles.remove(&host);
        }
    }

    /// All agents, as their sessions show them.
    pub fn seen(&self) -> BTreeMap<HostId, AgentSeen> {
        let seen = |handle: &SessionHandle| {
            let clock = *handle.clock.borrow();
            let silent_ms = u64::try_from(handle.heard.borrow().elapsed().as_millis()).unwrap_or(u64::MAX);
            AgentSeen {
                level: handle.level,
                ahead_ms: clock.map(|(ahead_ms, _)| ahead_ms),
                round_trip_ms: clock.map_or(0, |(_, round_trip_ms)| round_trip_ms),
                silent_ms,
            }
        };
        self.lock().iter().map(|(host, handle)| (*host, seen(handle))).collect()
    }

    /// The highest feature level that the agent of a host reads. None: it has no session.
    pub fn level(&self, host: HostId) -> Option<Level> {
        self.lock().get(&host).map(|handle| handle.level)
    }

    /// Does the agent of a host answer when it is asked now?
    pub async fn answers(&self, host: HostId) -> bool {
        let handle = self.lock().get(&host).cloned();
        match handle {
            Some(handle) => answers(&handle).await,
            None => false,
        }
    }

    /// How many sessions there are.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    /// The agent of a host. The name is for the error when there is none.
    pub fn agent(&self, (host, name): &(HostId, String)) -> Result<Arc<dyn Agent>, Fault> {
        let handles = self.lock();
        handles.get(host).map(|handle| Arc::clone(&handle.agent)).ok_or_else(|| not_connected(name))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<HostId, SessionHandle>> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the agent of a session still says something when it is asked.
async fn answers(handle: &SessionHandle) -> bool {
    let mut heard = handle.heard.subscribe();
    heard.mark_unchanged();
    handle.agent.ping(mint::nonce());
    tokio::select! {
        heard = tokio::time::timeout(RIVAL_TIMEOUT, heard.changed()) => matches!(heard, Ok(Ok(()))),
        () = handle.agent.closed() => false,
    }
}
