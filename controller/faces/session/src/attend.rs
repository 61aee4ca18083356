//! Serves one session of an agent, from its first message to its end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::ha::lease::LeaseRenewal;
use dunlin_model::observed::Report;
use dunlin_model::{ErrorCode, Fault, Revision};
use dunlin_proto::v1::{from_agent, to_agent};
use dunlin_proto::{read, v1};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::Streaming;
use tracing::Instrument as _;

use super::TO_AGENT_MAX;
use super::connection::{AgentConnection, ToAgentSender, say, say_all};
use super::hello::{Arrival, Closed, admit};
use super::messages::{count, to_messages};
use super::tunnels::Tunnels;
use dunlin_service::caller::Peer;
use dunlin_service::calls::Node;
use dunlin_service::calls::agents::{End, HostSession, Opened, successor};
use dunlin_service::hosts::{Measurements, NamesTurn, PING_EVERY};
use dunlin_service::{metrics, mint};

/// An agent that has sent nothing during so many pings is gone, even if the TCP connection seems to be open. Pings are counted and not
/// seconds, because a leader that has stalled has sent none, and has not read what waits.
const SILENT_PINGS_MAX: u32 = 5;
/// How long a desired set waits while the agent has not yet received earlier messages.
const CROWDED_PAUSE: Duration = Duration::from_millis(50);
/// How long it may take to send the last message.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// Most renewals of a lease that wait for the quorum. Further requests are dropped: the agent repeats them with every ping.
const RENEWALS_MAX: usize = 8;

/// Serves one session.
pub(super) async fn attend(
    node: Arc<Node>,
    mut from_agent: Streaming<v1::FromAgent>,
    to_agent: ToAgentSender,
    (address, peer): (Option<SocketAddr>, Peer),
    tunnels: Arc<Tunnels>,
) {
    let agent = Arc::new(AgentConnection::new(&to_agent, tunnels));
    match admit(&node, &mut from_agent, Arc::<AgentConnection>::clone(&agent), address, peer).await {
        Ok((opened, arrival)) => {
            let span = tracing::info_span!("session", host = %opened.host, session = opened.session);
            hold(&node, (opened, arrival), from_agent, (&to_agent, &agent)).instrument(span).await;
        }
        Err(Closed::Elsewhere) => redirect(&node, &to_agent).await,
        Err(Closed::Refused(fault)) => {
            tracing::warn!(?address, code = %fault.code, message = fault.message, "an agent was refused");
            farewell(&to_agent, goodbye(&fault)).await;
        }
        Err(Closed::Gone) => tracing::debug!(?address, "a stream ended before its Hello"),
    }
}

async fn hold(
    node: &Node,
    (opened, arrival): (Opened, Arrival),
    from_agent: Streaming<v1::FromAgent>,
    (to_agent, agent): (&ToAgentSender, &AgentConnection),
) {
    tracing::info!("session opened");
    metrics::SESSION_OPENED.inc();
    let host = HostSession::new(node, &opened);
    let welcome = v1::Welcome { session: opened.session, controllers: host.endpoints(), name: host.name() };
    let end = if say(to_agent, to_agent::Message::Welcome(welcome)) {
        let renewals = FuturesUnordered::new();
        let mut session = Session {
            node,
            opened: &opened,
            host,
            from_agent,
            to_agent,
            agent,
            renewals,
            names_turn: FuturesUnordered::new(),
            order_turn: FuturesUnordered::new(),
            unsent: None,
            arrival: Some(arrival),
            pinged: None,
            silent_pings: 0,
            due: true,
        };
        session.run().await
    } else {
        End::Gone("its stream was closed")
    };
    metrics::SESSION_ENDED.inc(&[end.word()]);
    opened.close(node);
    match end {
        End::Gone(why) => tracing::info!(why, "session ended"),
        End::Moved => {
            tracing::info!(
                "session ended: this controller lost leadership or is stopping, or a controller was added"
            );
            redirect(node, to_agent).await;
        }
        End::Dismissed(fault) => {
            tracing::warn!(code = %fault.code, message = fault.message, "session ended");
            farewell(to_agent, goodbye(&fault)).await;
        }
    }
}

/// What a session sends in its turn. Orders include the networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Unsent {
    Networks,
    Orders,
}

struct Session<'a> {
    node: &'a Node,
    opened: &'a Opened,
    host: HostSession<'a>,
    from_agent: Streaming<v1::FromAgent>,
    to_agent: &'a ToAgentSender,
    agent: &'a AgentConnection,
    /// Requests for the renewal of the host's lease that are being decided.
    renewals: FuturesUnordered<BoxFuture<'a, Option<LeaseRenewal>>>,
    /// Its place in the queue of sessions that have names to send.
    names_turn: FuturesUnordered<BoxFuture<'a, NamesTurn<'a>>>,
    /// Its place in the queue of sessions that have anything else to send.
    order_turn: FuturesUnordered<JoinHandle<()>>,
    unsent: Option<Unsent>,
    /// None after the first desired set, or the first ping: an agent that does not report must not keep others waiting.
    arrival: Option<Arrival>,
    /// The nonce of the last ping, and when it was sent.
    pinged: Option<(u64, Instant)>,
    /// Pings since the agent was last heard.
    silent_pings: u32,
    /// Whether there may be something new to send to the host.
    due: bool,
}

impl<'a> Session<'a> {
    async fn run(&mut self) -> End {
        let wake = Arc::clone(&self.opened.handle.wake);
        let mut pings = interval_at(self.node.sessions.next_ping(self.opened.host), PING_EVERY);
        pings.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut replaced = self.opened.handle.replaced.subscribe();
        let lost = self.node.leads_no_longer(self.opened.term);
        let replaced = replaced.wait_for(|replaced| *replaced).map(drop);
        let cut_off = self.node.sessions.until_cut_off(self.opened.host);
        tokio::pin!(lost, replaced, cut_off);
        let mut networks = self.node.networks.subscribe();
        // A resumed session has not stored those of its Hello yet.
        self.host.store_capabilities();
        let mut send_at = Some(Instant::now());
        loop {
            tokio::select! {
                () = &mut lost => return End::Moved,
                () = self.node.closing.cancelled() => return End::Moved,
                () = &mut replaced => return End::taken_over(),
                () = &mut cut_off => return End::Gone("a self-test has cut the host off for its drill"),
                message = self.host.await_capabilities().then(|()| self.from_agent.message()) => match message {
                    Ok(Some(message)) => {
                        self.opened.handle.heard.send_replace(Instant::now());
                        self.silent_pings = 0;
                        if let Err(end) = self.take(message) {
                            return end;
                        }
                    }
                    Ok(None) => return End::Gone("the agent closed it"),
                    Err(_) => return End::Gone("the connection broke"),
                },
                Some(decided) = self.renewals.next() => {
                    // If there is no room for it, the next one follows with the next ping.
                    let _ = decided.map(|grant| say(self.to_agent, to_agent::Message::LeaseGranted(grant.into())));
                }
                () = wake.notified() => {
                    self.host.store_capabilities();
                    self.due = true;
                }
                Ok(()) = networks.changed() => self.unsent = self.unsent.max(Some(Unsent::Networks)),
                Some(turn) = self.names_turn.next() => self.send_networks(Some(turn)),
                () = until(send_at) => (send_at, self.unsent) = (None, Some(Unsent::Orders)),
                () = turn(&mut self.order_turn, &self.host), if self.unsent.is_some() => {
                    if let Err(end) = self.send_unsent(&mut send_at) {
                        return end;
                    }
                }
                _ = pings.tick() => {
                    if let Err(end) = self.ping() {
                        return end;
                    }
                }
            }
            if std::mem::take(&mut self.due) {
                let due_at = self.host.due_at();
                send_at = Some(send_at.map_or(due_at, |before| before.min(due_at)));
            }
            self.join_queues();
        }
    }

    fn join_queues(&mut self) {
        if self.unsent.is_some() && self.order_turn.is_empty() {
            self.order_turn.push(self.node.sessions.order_lane.turn());
        }
        if self.host.lacks_names() && self.names_turn.is_empty() && !self.is_crowded() {
            self.names_turn.push(self.node.networks.pace.turn().boxed());
        }
    }

    fn send_unsent(&mut self, send_at: &mut Option<Instant>) -> Result<(), End> {
        self.order_turn.clear();
        match self.unsent.take() {
            Some(Unsent::Orders) => *send_at = self.send_orders()?,
            Some(Unsent::Networks) => self.send_networks(None),
            None => {}
        }
        Ok(())
    }

    fn take_report(&mut self, report: v1::Report) -> Result<(), dunlin_model::Invalid> {
        let _timed = metrics::SESSION_REPORT.time();
        let report = Report {
            complete: report.complete,
            vms: read(report.vms, "vms")?,
            gone: read(report.gone, "gone")?,
            acts: read(report.acts, "acts")?,
            taken: Revision(report.generation),
        };
        self.due |= self.host.take_report(report);
        Ok(())
    }

    /// Sends what the host should be doing. If the agent has not yet received earlier messages, it gets the newest desired set later,
    /// instead of behind older ones. Then this returns when.
    fn send_orders(&mut self) -> Result<Option<Instant>, End> {
        if self.is_crowded() {
            return Ok(Some(Instant::now() + CROWDED_PAUSE));
        }
        let known = self.arrival.as_ref().map(|arrival| arrival.assignments_digest);
        self.host.send_orders(|order| say_all(self.to_agent, to_messages(order, known)))?;
        self.arrival.take_if(|_| self.host.has_orders());
        Ok(None)
    }

    /// Sends what has changed about networks, or leaves it to the next orders.
    fn send_networks(&mut self, turn: Option<NamesTurn<'a>>) {
        self.due |= self.is_crowded()
            || !self.host.send_networks(turn, |order| say_all(self.to_agent, to_messages(order, None)));
    }

    fn is_crowded(&self) -> bool {
        self.to_agent.capacity() < TO_AGENT_MAX / 2
    }

    /// Asks the agent for a sign of life. If the last one was too long ago, the session ends.
    fn ping(&mut self) -> Result<(), End> {
        self.arrival = None;
        self.silent_pings += 1;
        if self.silent_pings > SILENT_PINGS_MAX {
            return Err(End::Gone("the agent stopped answering"));
        }
        // If the queue is full, the ping is not sent, and the agent's silence ends the session later.
        let nonce = mint::nonce();
        self.pinged = Some((nonce, Instant::now()));
        let agents = self.node.sessions.count() as u64;
        say(self.to_agent, to_agent::Message::Ping(v1::Ping { nonce, agents }));
        self.due |= self.host.is_due();
        self.host.retry_capabilities();
        Ok(())
    }

    fn take(&mut self, message: v1::FromAgent) -> Result<(), End> {
        count(message.message.as_ref());
        let nonsense = |e: dunlin_model::Invalid| End::Dismissed(e.into());
        match message.message {
            Some(from_agent::Message::Report(report)) => {
                self.take_report(report).map_err(nonsense)?;
            }
            Some(from_agent::Message::Capabilities(capabilities)) => {
                let capabilities = read(Some(capabilities.known()), "capabilities").map_err(nonsense)?;
                self.host.take_capabilities(capabilities);
            }
            Some(from_agent::Message::Hello(_)) => {
                let fault = Fault::new(ErrorCode::InvalidArgument, "Hello must be the first message");
                return Err(End::Dismissed(fault));
            }
            Some(from_agent::Message::Samples(taken)) => {
                self.host.take_measurements(Measurements {
                    at_ms: taken.at_ms,
                    samples: read(taken.samples, "samples").map_err(nonsense)?,
                    traffic: read(taken.traffic, "traffic").map_err(nonsense)?,
                    machine: read(taken.host, "host").map_err(nonsense)?,
                });
            }
            Some(from_agent::Message::Unmanaged(told)) => {
                self.host.take_unmanaged(read(told.vms, "unmanaged").map_err(nonsense)?);
            }
            Some(from_agent::Message::Lease(report)) => {
                self.host.take_lease(read(report, "lease").map_err(nonsense)?);
            }
            Some(from_agent::Message::RenewLease(_)) if self.renewals.len() >= RENEWALS_MAX => {}
            Some(from_agent::Message::RenewLease(renewal)) => {
                self.renewals.push(self.host.renew_lease(read(renewal, "renew_lease").map_err(nonsense)?));
            }
            Some(from_agent::Message::Witnessed(v1::Witnessed { id, heartbeat, error })) => {
                self.agent.witnesses.respond(id, heartbeat, error);
            }
            Some(from_agent::Message::StopChecked(v1::StopChecked { id, error })) => {
                self.agent.stop_checks.respond(id, (), error);
            }
            Some(from_agent::Message::Probed(v1::Probed { id, response, error })) => {
                self.agent.probes.respond(id, response.unwrap_or_default(), error);
            }
            Some(from_agent::Message::Inspected(v1::Inspected { id, response, error })) => {
                self.agent.inspections.respond(id, response.unwrap_or_default(), error);
            }
            Some(from_agent::Message::PoolListed(listed)) => {
                self.agent.pool_files.respond(listed.id, listed.response.unwrap_or_default(), listed.error);
            }
            Some(from_agent::Message::DiskMeasured(v1::DiskMeasured { id, space, error })) => {
                self.agent.disks.respond(id, space.unwrap_or_default(), error);
            }
            Some(from_agent::Message::PathsFollowed(v1::PathsFollowed { id, paths, error })) => {
                self.agent.paths.respond(id, paths, error);
            }
            Some(from_agent::Message::FileMeasured(file)) => {
                self.agent.files.respond(file.id, file.size_bytes, String::new());
            }
            Some(from_agent::Message::Flows(v1::Flows { migration, flows, .. })) => {
                let migration = read(migration, "migration").map_err(nonsense)?;
                self.host.take_flows(migration, read(flows, "flows").map_err(nonsense)?);
            }
            Some(from_agent::Message::Pong(pong)) => self.take_pong(&pong),
            // A newer agent has sent a message that this release does not know. It is a sign of life all the same.
            None => {}
        }
        Ok(())
    }

    /// Notes the round trip, and compares the clocks if the agent answers the last ping with its time.
    fn take_pong(&mut self, pong: &v1::Pong) {
        let Some((nonce, asked)) = self.pinged else { return };
        if nonce != pong.nonce {
            return self.host.take_round_trip(PING_EVERY);
        }
        self.host.take_round_trip(asked.elapsed());
        if pong.now_ms > 0 {
            self.host.compare_clocks(pong.now_ms, asked);
        }
    }
}

/// Waits for a turn in the lane of orders. The hosts of a migration need none, because their guest may be stopped.
async fn turn(place: &mut FuturesUnordered<JoinHandle<()>>, host: &HostSession<'_>) {
    if !host.has_migration() {
        place.next().await;
    }
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn goodbye(fault: &Fault) -> to_agent::Message {
    to_agent::Message::Goodbye(v1::Goodbye { code: fault.code.to_string(), message: fault.message.clone() })
}

async fn farewell(to_agent: &ToAgentSender, message: to_agent::Message) {
    let message = v1::ToAgent { message: Some(message) };
    if to_agent.send_timeout(Ok(message), FAREWELL_TIMEOUT).await.is_err() {
        tracing::debug!("the agent disconnected before it was told the reason");
    }
}

async fn redirect(node: &Node, to_agent: &ToAgentSender) {
    let leader = successor(node).await;
    farewell(to_agent, to_agent::Message::Redirect(v1::Redirect { leader })).await;
}
