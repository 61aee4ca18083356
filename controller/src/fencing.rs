//! Runs the monitor of high availability on the leader: tells it which hosts were heard, and does what it decides.
//!
//! Decides nothing itself; see `reconcile::ha`. Its proposals are only accepted in the leader's term.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_model::HostId;
use dunlin_model::ha::lease::{BAR_TIMEOUT_MS, WitnessRequest};
use dunlin_reconcile::ha::{Action, Monitor};
use dunlin_service::calls::Node;
use dunlin_service::{clock, metrics};
use dunlin_state::{Command, HaChange};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep_until, timeout};

use crate::power;

/// After this time the response of a witness is no longer waited for. The monitor has asked another one long before.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Most requests, proposals and power cuts under way: enough for half of 2,500 hosts. The monitor repeats what is dropped.
const UNDER_WAY_MAX: usize = 4_096;

/// What has ended.
enum Done {
    Witnessed(u64, Option<u64>),
    PoweredOff(HostId),
    Proposed,
}

/// Fences silent hosts for as long as this controller leads in `term`: the caller drops it when that ends.
pub(crate) async fn run(node: &Node, term: u64, is_cold_start: bool) {
    let mut monitor = Monitor::new(clock::steady_ms(), is_cold_start);
    let mut under_way: FuturesUnordered<BoxFuture<'_, Done>> = FuturesUnordered::new();
    let mut powering = BTreeSet::new();
    let mut step_at = Instant::now();
    loop {
        tokio::select! {
            Some(done) = under_way.next() => match done {
                Done::Witnessed(id, heartbeat) => monitor.witnessed(id, heartbeat, clock::steady_ms()),
                Done::PoweredOff(host) => drop(powering.remove(&host)),
                Done::Proposed => {}
            },
            () = sleep_until(step_at) => {
                let (began, room) = (Instant::now(), UNDER_WAY_MAX.saturating_sub(under_way.len()));
                for action in step(node, &mut monitor).into_iter().take(room) {
                    if !matches!(action, Action::PowerOff(host) if !powering.insert(host)) {
                        under_way.push(Box::pin(carry_out(node, term, action)));
                    }
                }
                step_at = began + Duration::from_millis(monitor.pause_ms());
            }
        }
    }
}

fn step(node: &Node, monitor: &mut Monitor) -> Vec<Action> {
    let now_ms = clock::steady_ms();
    for (host, agent) in node.sessions.seen() {
        monitor.hear(host, now_ms.saturating_sub(agent.silent_ms));
    }
    if node.sessions.admission.is_full() {
        monitor.note_queue(now_ms);
    }
    let actions = monitor.step(&node.replica.read(), node.time.now(), now_ms);
    node.reports.set_fencing_held(monitor.is_held(now_ms));
    metrics::HA_HELD.set(u64::from(monitor.is_held(now_ms)));
    actions
}

async fn carry_out(node: &Node, term: u64, action: Action) -> Done {
    match action {
        Action::Witness { id, witness, request } => {
            Done::Witnessed(id, heartbeat(node, witness, request).await)
        }
        Action::PowerOff(host) => {
            power::fence(node, term, host).await;
            Done::PoweredOff(host)
        }
        Action::Propose(change) => {
            let step = match change {
                HaChange::Revoke { .. } => Some("revoke"),
                HaChange::Expire { .. } => Some("expire"),
                HaChange::Evict { .. } => Some("evict"),
                HaChange::Preempted { ref evictions, .. } if !evictions.is_empty() => Some("evict"),
                _ => None,
            };
            // The monitor sees in the state whether it had an effect.
            if let Ok(Ok(_)) = node.replica.propose_in_term(term, &Command::Ha(change.clone())).await {
                tracing::warn!(?change, "high availability");
                step.into_iter().for_each(|step| metrics::HA_STEPS.inc(&[step]));
            }
            Done::Proposed
        }
    }
}

async fn heartbeat(node: &Node, witness: HostId, request: WitnessRequest) -> Option<u64> {
    let name = node.host_name(&node.replica.read(), witness);
    let agent = node.sessions.agent(&(witness, name.clone())).ok()?;
    let limit = if request.bar.is_some() { Duration::from_millis(BAR_TIMEOUT_MS) } else { WITNESS_TIMEOUT };
    let response = timeout(limit, agent.witness(&name, request)).await.ok()?;
    response
        .inspect_err(|fault| tracing::warn!(witness = name, %fault, "a witness could not use a storage pool"))
        .ok()
}
