//! The open session of an agent, on the leader: takes in what the agent reports, and sends what its host should do.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::cluster::Controller;
use dunlin_model::desired::DesiredSet;
use dunlin_model::ha::lease::{LeaseRenewal, LeaseReport};
use dunlin_model::host::HostPhase;
use dunlin_model::network::Flow;
use dunlin_model::observed::{Report, UnmanagedVm};
use dunlin_model::{ErrorCode, Fault, Level, MigrationId, VmId};
use dunlin_raft::fleet::{View, controllers};
use dunlin_reconcile::network_feed::{Guests, Scope, Subscription, Update};
use dunlin_reconcile::{desired_set, is_awaited, is_news};
use dunlin_state::{Command, State};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::capabilities::is_worth_storing;
use super::hello::{Opened, too_old};
use crate::calls::Node;
use crate::calls::certificates::authorities;
use crate::hosts::{Measurements, NamesTurn};
use crate::{clock, metrics};

/// How often a session that nothing has woken checks whether its host was sent everything. It costs little even with a thousand hosts, and
/// limits the delay if a change has not woken the session that it concerns.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Least time between two desired sets, and the delay of one that nobody waits for: changes that come together are sent together.
const DESIRED_PAUSE: Duration = Duration::from_millis(5);

/// How long the agent's later messages wait for the commit of its capabilities. Requests for its lease are among them.
const STORE_WAIT_MAX: Duration = Duration::from_secs(2);

/// No distance explains a slower ping. A session that opens during an overload must not take that for normal.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

/// Why a session ends.
#[derive(Debug)]
pub enum End {
    /// The connection broke, or the agent fell silent.
    Gone(&'static str),
    /// This controller no longer leads, or is stopping; or the cluster has a new controller.
    Moved,
    /// The agent is refused, and told why.
    Dismissed(Fault),
}

impl End {
    /// Its name in the metrics.
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Gone(_) => "gone",
            Self::Moved => "moved",
            Self::Dismissed(_) => "dismissed",
        }
    }

    /// The end of a session that a newer one of the same host has replaced.
    pub fn taken_over() -> Self {
        let message = "a newer session of this host has replaced this one";
        Self::Dismissed(Fault::new(ErrorCode::AlreadyExists, message))
    }
}

/// A message to an agent.
#[derive(Debug)]
pub enum Order {
    /// Certificates of the authorities that it should trust, PEM.
    Trust(String),
    /// Correlation ids of the commands that led to objects, by the uid of the object.
    CorrelationIds(BTreeMap<Uuid, String>),
    Desired(Box<DesiredSet>),
    /// A desired set without the assignments of these VMs, which are as in the one before.
    DesiredDelta(Box<DesiredSet>, Vec<VmId>),
    /// The parts of one update. All are sent, or none.
    Networks(Vec<Update>),
}

/// An open session.
#[derive(Debug)]
pub struct HostSession<'a> {
    node: &'a Node,
    opened: &'a Opened,
    views: watch::Receiver<View>,
    /// What the host last reported about itself. The state contains as much of it as the cluster's feature level allows.
    capabilities: HostCapabilities,
    /// The feature level at which the state is known to contain it. None: not known.
    stored: Option<Level>,
    /// The proposal that stores it, and until when later messages wait for that.
    storing: Option<(CancellationToken, Instant)>,
    /// The desired set that was sent last.
    sent: Option<DesiredSet>,
    /// When the last desired set was sent.
    sent_at: Option<Instant>,
    /// Epoch of the authorities that were sent last.
    trusted: Option<u64>,
    /// The controllers that the agent was given when the session opened.
    controllers: Vec<Controller>,
    networks: Subscription,
    /// Whose networks the host needs. None until it has reported its guests.
    guests: Option<Guests>,
    /// The shortest round trip of a ping.
    fastest: Duration,
    /// The correlation ids that were sent last.
    correlation_ids: BTreeMap<Uuid, String>,
    /// When it was last checked whether there is something to send.
    looked: Instant,
}

impl<'a> HostSession<'a> {
    pub fn new(node: &'a Node, opened: &'a Opened) -> Self {
        Self {
            node,
            opened,
            views: node.replica.watch(),
            capabilities: opened.capabilities.clone(),
            stored: None,
            storing: None,
            sent: None,
            sent_at: None,
            trusted: None,
            controllers: node.controllers(),
            networks: Subscription::new(opened.network_digest),
            guests: None,
            fastest: ROUND_TRIP_MAX,
            correlation_ids: BTreeMap::new(),
            looked: Instant::now(),
        }
    }

    /// The name of the host.
    pub fn name(&self) -> String {
        let view = self.node.replica.read();
        view.host(self.opened.host).map(|host| host.metadata.name.to_string()).unwrap_or_default()
    }

    /// The endpoints of all controllers, for the agent.
    pub fn endpoints(&self) -> Vec<String> {
        self.controllers.iter().map(|controller| controller.endpoint.clone()).collect()
    }

    /// Takes in a report. Returns whether the host's desired set may have changed with it.
    pub fn take_report(&self, report: Report) -> bool {
        self.node.reports.take_in(self.opened.host, self.opened.session, report, self.node.time.now()).desired
    }

    /// Takes in measurements of the host and its VMs.
    pub fn take_measurements(&self, mut report: Measurements) {
        // While a VM migrates, both hosts measure it. Only the host that the VM belongs to counts.
        let (view, host) = (self.node.replica.read(), self.opened.host);
        let own = report.samples.iter().filter_map(|sample| {
            let vm = view.vm(sample.vm).filter(|vm| vm.status.host == Some(host))?;
            Some((*sample, u64::from(vm.spec.cpus) * 1_000, vm.spec.cpu_tune.limit_milli))
        });
        let own: Vec<_> = own.collect();
        if !report.samples.is_empty() {
            self.node.reports.measured(host, report.at_ms, &own);
        }
        report.samples = own.into_iter().map(|(sample, ..)| sample).collect();
        self.node.meters.take(host, &report);
    }

    /// Takes in the list of unmanaged guests on the host.
    pub fn take_unmanaged(&self, vms: Vec<UnmanagedVm>) {
        self.node.reports.unmanaged(self.opened.host, self.opened.session, vms);
    }

    /// Takes in what the host reports of its lease daemon.
    pub fn take_lease(&self, report: LeaseReport) {
        self.node.reports.lease(self.opened.host, self.opened.session, report);
    }

    /// Grants a renewal if a read that begins now shows that its epoch is not revoked. A leader that was replaced cannot make that read.
    pub fn renew_lease(&self, renewal: LeaseRenewal) -> BoxFuture<'a, Option<LeaseRenewal>> {
        let (node, host) = (self.node, self.opened.host);
        Box::pin(async move {
            // Reads that begin together share one round to the followers.
            tokio::time::sleep_until(node.sessions.next_batch()).await;
            let view = node.replica.linearizable().await.ok()?;
            let lease = &view.host(host)?.status.lease;
            (lease.epoch == renewal.epoch && !lease.is_revoked()).then_some(renewal)
        })
    }

    /// Notes how long the agent took to answer a ping.
    pub fn take_round_trip(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        self.node.sessions.backpressure.record(took.saturating_sub(self.fastest), Instant::now());
    }

    /// Notes how far the agent's clock is ahead. The agent said `now_ms` when it was asked at `asked`.
    pub fn compare_clocks(&self, now_ms: u64, asked: Instant) {
        let round_trip_ms = u64::try_from(asked.elapsed().as_millis()).unwrap_or(u64::MAX);
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let then = signed(clock::now().0).saturating_sub(signed(round_trip_ms / 2));
        let ahead_ms = signed(now_ms).saturating_sub(then);
        self.opened.handle.clock.send_replace(Some((ahead_ms, round_trip_ms)));
    }

    /// Takes in what the host reports about itself, and stores it.
    pub fn take_capabilities(&mut self, capabilities: HostCapabilities) {
        self.capabilities = capabilities;
        self.stored = None;
        self.store_capabilities();
    }

    /// Tries again to store what the host reports about itself, unless it is known to be stored.
    pub fn retry_capabilities(&mut self) {
        if self.stored.is_none() {
            self.store_capabilities();
        }
    }

    /// Stores what the host reports about itself, unless the state has what matters of it, as far as the feature level allows.
    pub fn store_capabilities(&mut self) {
        let level = self.views.borrow().level();
        if self.stored == Some(level) || self.storing.as_ref().is_some_and(|(done, _)| !done.is_cancelled()) {
            return;
        }
        let Opened { host, session, term, .. } = *self.opened;
        let view = self.node.replica.read();
        let Some(known) = view.host(host).filter(|host| host.status.session == session) else { return };
        let capabilities = self.capabilities.clone().at(level);
        if !is_worth_storing(&known.status.capabilities, &capabilities) {
            self.stored = Some(level);
            return;
        }
        // The next call sees whether it was stored: the change wakes this session.
        let command = Command::SetCapabilities { host, session, capabilities };
        let (replica, done) = (self.node.replica.clone(), CancellationToken::new());
        (self.stored, self.storing) = (None, Some((done.clone(), Instant::now() + STORE_WAIT_MAX)));
        let batch_at = self.node.sessions.next_batch();
        tokio::spawn(async move {
            // When a pool fails, all hosts report it. Commands that are proposed together share an entry of the log.
            tokio::time::sleep_until(batch_at).await;
            if let Err(error) = replica.propose_in_term(term, &command).await {
                tracing::debug!(%host, %error, "capabilities were not stored");
            }
            done.cancel();
        });
    }

    /// Waits until the next message of the agent may be read: reports should find the capabilities stored that came before them. Pings and
    /// grants must go on meanwhile, since all hosts may report at once, as when a pool fails.
    pub async fn await_capabilities(&self) {
        if let Some((done, until)) = self.storing.as_ref().filter(|(done, _)| !done.is_cancelled()) {
            let _ = tokio::time::timeout_at(*until, done.cancelled()).await;
        }
    }

    /// Has the host been sent a desired set in this session?
    pub const fn has_orders(&self) -> bool {
        self.sent.is_some()
    }

    /// Whether to check for something to send although nothing has woken this session. During a migration that is always so, because what
    /// its hosts are told depends on how long it lasts.
    pub fn is_due(&self) -> bool {
        self.looked.elapsed() > LOOK_EVERY || self.has_migration()
    }

    /// Does the host send or receive a VM?
    pub fn has_migration(&self) -> bool {
        self.views.borrow().host_migrations(self.opened.host).next().is_some()
    }

    /// When to send the host what has changed: at once, if a guest or a user waits for it.
    pub fn due_at(&self) -> Instant {
        let (now, view) = (Instant::now(), self.views.borrow().clone());
        if is_awaited(&view, self.opened.host, self.sent.as_ref()) {
            self.sent_at.map_or(now, |sent_at| now.max(sent_at + DESIRED_PAUSE))
        } else {
            let batched_at = self.sent_at.map_or(now, |sent_at| sent_at + self.node.sessions.batch_window());
            batched_at.max(now + DESIRED_PAUSE)
        }
    }

    /// Sends the host its desired set, and whom it should trust, if that has changed since the last time. `say` sends a message, and
    /// returns whether there was room for it.
    pub fn send_orders(&mut self, mut say: impl FnMut(Order) -> bool) -> Result<(), End> {
        self.looked = Instant::now();
        let view = self.views.borrow().clone();
        self.check(&view)?;
        let not_receiving = || End::Gone("the agent is not receiving its messages");
        if self.trusted != Some(view.trust().epoch()) {
            if !say(Order::Trust(authorities(view.trust()))) {
                return Err(not_receiving());
            }
            self.trusted = Some(view.trust().epoch());
        }
        let (observed, host) = (self.node.reports.snapshot(), self.opened.host);
        let Some(desired) = desired_set(&view, &observed, host, self.node.time.now()) else { return Ok(()) };
        // The agent may still be working on the last set.
        let assigned = self.sent.iter().chain([&desired]).flat_map(|set| &set.assignments).map(|one| one.vm);
        self.guests = observed.host(host).map(|reports| Guests::of(&view, reports, assigned));
        // First, because a VM that starts needs its ports.
        if !self.send_networks(None, &mut say) {
            return Err(not_receiving());
        }
        if self.sent.as_ref().is_some_and(|sent| !is_news(&view, sent, &desired)) {
            return Ok(());
        }
        tracing::debug!(generation = %desired.generation, assignments = desired.assignments.len(), "tells");
        let correlation_ids = self.node.correlation_ids.of(&view, &desired);
        let fresh = correlation_ids.iter().filter(|(uid, id)| self.correlation_ids.get(uid) != Some(id));
        let fresh: BTreeMap<_, _> = fresh.map(|(uid, id)| (*uid, id.clone())).collect();
        // Sent before the desired set, for the agent's log lines about it. If there is no room, only those lines lack the ids.
        if !fresh.is_empty() && say(Order::CorrelationIds(fresh)) {
            self.correlation_ids = correlation_ids;
        }
        if !say(self.order_for(desired.clone())) {
            return Err(not_receiving());
        }
        metrics::SESSION_DESIRED_SETS.inc();
        (self.sent, self.sent_at) = (Some(desired), Some(Instant::now()));
        Ok(())
    }

    fn order_for(&self, mut set: DesiredSet) -> Order {
        let Some(sent) = self.sent.as_ref().filter(|_| self.opened.takes_deltas) else {
            return Order::Desired(set.into());
        };
        let unchanged = set.assignments.extract_if(.., |one| {
            sent.assignments
                .binary_search_by_key(&one.vm, |old| old.vm)
                .is_ok_and(|at| sent.assignments[at] == *one)
        });
        let unchanged = unchanged.map(|one| one.vm).collect();
        Order::DesiredDelta(set.into(), unchanged)
    }

    /// Sends what has changed about networks, with the names of other hosts' VMs only in a turn. Returns whether there was room.
    pub fn send_networks(&mut self, turn: Option<NamesTurn<'a>>, say: impl FnOnce(Order) -> bool) -> bool {
        let view = self.views.borrow().clone();
        let Some(guests) = &self.guests else { return true };
        let turn = turn.or_else(|| self.node.networks.pace.try_turn());
        let scope = if turn.is_some() { Scope::All } else { Scope::Urgent };
        let (update, subscription) = self.node.networks.update(&view, &self.networks, guests, scope);
        if let Some((turn, update)) = turn.zip(update.as_ref()) {
            turn.finish(update.entries.len());
        }
        let is_sent = update.is_none_or(|update| say(Order::Networks(update.split(guests))));
        if is_sent {
            self.networks = subscription;
        }
        is_sent
    }

    /// Does the host wait for a turn to be sent names?
    pub fn lacks_names(&self) -> bool {
        self.guests.is_some() && self.networks.lacks_names()
    }

    /// Passes the connections of a guest on to its destination, if this host is the source.
    pub fn take_flows(&self, migration: MigrationId, flows: Vec<Flow>) {
        let view = self.node.replica.read();
        if let Some(found) =
            view.migration(migration).filter(|found| found.status.from == Some(self.opened.host))
            && let Some(Ok(destination)) =
                found.status.to.map(|to| self.node.sessions.agent(&(to, String::new())))
        {
            destination.send_flows(migration, found.spec.vm, flows);
        }
    }

    /// Ends the session if the host was removed, revoked or marked as Down, or has a newer session, or if its agent cannot read what the
    /// cluster writes, or does not know all controllers.
    fn check(&self, state: &State) -> Result<(), End> {
        let Opened { host, session, peer, handle, .. } = self.opened;
        let dismissed = |message: String| End::Dismissed(Fault::new(ErrorCode::Unauthenticated, message));
        let known = state.host(*host);
        if known.is_some() && !state.trust().admits(&peer.identity, peer.serial) {
            return Err(dismissed(format!("the certificate of host {host} was revoked")));
        }
        match known.map(|host| (host.status.session, host.status.phase)) {
            None => return Err(dismissed(format!("host {host} was removed from the cluster"))),
            Some((newer, _)) if newer != *session => return Err(End::taken_over()),
            // Marked as Down although its session is open. The agent opens another one, and with that the host is Up again.
            Some((_, HostPhase::Down)) => return Err(End::Gone("the host is marked as Down")),
            Some(_) => {}
        }
        if handle.level < state.level() {
            return Err(End::Dismissed(too_old("", handle.level, state.level())));
        }
        // Agents of every release learn the controllers only when a session opens. This one is redirected here, and opens the next at once.
        if controllers(state).iter().any(|controller| !self.controllers.contains(controller)) {
            return Err(End::Moved);
        }
        Ok(())
    }
}
