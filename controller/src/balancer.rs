//! Runs the balancer on the leader: when something was measured or changed, but never more often than its period.
//!
//! Plans nothing itself; see `reconcile::balance`. Its proposals are only accepted in the leader's term.

use std::time::Duration;

use dunlin_reconcile::balance;
use dunlin_service::calls::Node;
use dunlin_service::clock::thread_cpu_time;
use dunlin_service::metrics;

/// Least time between two runs: loads are averages over minutes, so a run before that would see the same.
const PERIOD: Duration = Duration::from_secs(10);
/// The pause after a run is at least so many times as long as the run, which then takes 1 % of a CPU: it reads every VM of the cluster.
const PAUSE_PER_RUN: u32 = 100;
/// Longest pause, however large the cluster is: a host that is short of memory must not wait longer.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Balances the load as long as this controller leads in `term`: the caller drops it when that ends. It also ends when the controller
/// stops.
pub(crate) async fn level(node: &Node, term: u64) {
    let mut measured = node.reports.watch_measured();
    let mut views = node.replica.watch();
    let mut pause = PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        tokio::select! {
            changed = measured.changed() => if changed.is_err() { return },
            changed = views.changed() => if changed.is_err() { return },
        }
        measured.mark_unchanged();
        views.mark_unchanged();
        let look = crate::host_upkeep::on_own_thread(node, |fleet| {
            let _timed = metrics::BALANCE.time();
            let began = thread_cpu_time();
            (balance(fleet), thread_cpu_time().saturating_sub(began))
        });
        let commands = match look.await {
            Ok((commands, took)) => {
                pause = (took * PAUSE_PER_RUN).clamp(PERIOD, PAUSE_MAX);
                commands
            }
            Err(error) => {
                tracing::error!(%error, "the balancer failed; it will try again");
                continue;
            }
        };
        for command in commands {
            match node.replica.propose_in_term(term, &command).await {
                Ok(Ok(_)) => {}
                // The cluster has changed since the move was planned. The next run sees how.
                Ok(Err(rejected)) => tracing::debug!(%rejected, "a move was refused"),
                Err(error) => tracing::debug!(%error, "a move has no outcome"),
            }
        }
    }
}
