//! Runs what takes hosts out of service and brings them back: rolling maintenance and power saving.
//!
//! Both plan for the whole cluster, so they run beside the leader's loop, which guests wait for.

use std::sync::Arc;
use std::time::Duration;

use dunlin_model::Kind;
use dunlin_model::task::Act;
use dunlin_reconcile::advise::FleetView;
use dunlin_reconcile::maintenance::{self, StopChecks};
use dunlin_reconcile::power_saving::PowerPlanner;
use dunlin_service::calls::{Node, members};
use dunlin_state::Command;
use tokio::task::JoinError;

/// Pause between two steps of a maintenance.
const MAINTENANCE_PERIOD: Duration = Duration::from_millis(500);
/// Further pause after Ceph has refused to let a host go. Each check runs several programs.
const REFUSED_PAUSE: Duration = Duration::from_secs(3);
/// Longest wait for such a check. It outlasts the 15 s in which a host tries to reach Ceph.
const STOP_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two steps of power saving: short beside the minutes that a host takes to boot.
const POWER_PERIOD: Duration = Duration::from_secs(3);
/// A step reads every VM, so a large cluster pauses this long for each.
const POWER_PERIOD_PER_VM: Duration = Duration::from_micros(500);

/// Continues the maintenance that is under way, as long as this controller leads in `term`: the caller drops it when that ends.
pub(crate) async fn maintain(node: &Node, term: u64) {
    loop {
        tokio::time::sleep(MAINTENANCE_PERIOD).await;
        let progress = node.replica.read().maintenance().and_then(|task| task.status.maintenance.clone());
        let Some(progress) = progress else { continue };
        let checks = check_stops(node).await;
        let is_refused = checks.values().any(Result::is_err);
        let silent = members::silent(node).await;
        // Read again: no step must be planned with a list from before the last one.
        let is_same = move |fleet: &FleetView<'_>| {
            fleet.state.maintenance().is_some_and(|task| task.status.maintenance.as_ref() == Some(&progress))
        };
        let step = move |fleet: &FleetView<'_>| {
            if is_same(fleet) { maintenance::step(fleet, &silent, &checks) } else { Vec::new() }
        };
        match on_own_thread(node, step).await {
            Ok(commands) => propose(node, term, commands).await,
            Err(error) => tracing::error!(%error, "a step of the maintenance failed; it is tried again"),
        }
        if is_refused {
            tokio::time::sleep(REFUSED_PAUSE).await;
        }
    }
}

/// Asks the hosts that are next whether their storage can do without them.
async fn check_stops(node: &Node) -> StopChecks {
    let (state, mut checks) = (node.replica.read(), StopChecks::new());
    let force =
        state.maintenance().is_some_and(|task| matches!(&task.spec.act, Act::Maintain(it) if it.force));
    for host in maintenance::hosts_to_check(&state) {
        let (id, name) = (host.metadata.uid, host.metadata.name.to_string());
        let check = async { node.sessions.agent(&(id, name.clone()))?.check_stop(&name, force).await };
        let response = match tokio::time::timeout(STOP_CHECK_TIMEOUT, check).await {
            Ok(response) => response.map_err(|fault| fault.message),
            Err(_) => Err("its agent does not respond".to_owned()),
        };
        checks.insert(id, response);
    }
    checks
}

/// Switches hosts off and on, as long as this controller leads in `term`.
pub(crate) async fn save_power(node: &Node, term: u64) {
    let mut kept = PowerPlanner::default();
    loop {
        let vms = u32::try_from(node.replica.read().count(Kind::Vm)).unwrap_or(u32::MAX);
        tokio::time::sleep(POWER_PERIOD.max(POWER_PERIOD_PER_VM * vms)).await;
        let mut planner = std::mem::take(&mut kept);
        match on_own_thread(node, move |fleet| (planner.step(fleet), planner)).await {
            Ok((commands, planner)) => {
                kept = planner;
                propose(node, term, commands).await;
            }
            Err(error) => tracing::error!(%error, "a step of power saving failed; it is tried again"),
        }
    }
}

pub(crate) async fn on_own_thread<T: Send + 'static>(
    node: &Node,
    step: impl FnOnce(&FleetView<'_>) -> T + Send + 'static,
) -> Result<T, JoinError> {
    let (view, observed, now) = (node.replica.read(), node.reports.snapshot(), node.time.now());
    let kept = node.snapshot.clone();
    tokio::task::spawn_blocking(move || {
        step(&FleetView { state: &view, observed: Arc::as_ref(&observed), now, kept: Some(&kept) })
    })
    .await
}

/// A refused command was planned for an older state. The next step sees why.
pub(crate) async fn propose(node: &Node, term: u64, commands: Vec<Command>) {
    for command in commands {
        match node.replica.propose_in_term(term, &command).await {
            Ok(Ok(_)) => {}
            Ok(Err(rejected)) => tracing::debug!(%rejected, "a step for a host was refused"),
            Err(error) => tracing::debug!(%error, "a step for a host has no outcome"),
        }
    }
}
