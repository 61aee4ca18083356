//! Keeps the state's picture of high availability current: which controllers are down, and which VMs would not be restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_model::Level;
use dunlin_reconcile::advise::Assessor;
use dunlin_service::calls::{Node, members};
use dunlin_state::{Command, HaChange};
use tokio::time::{Instant, sleep};

use crate::host_upkeep::{on_own_thread, propose};

/// Pause between two probes of the controllers.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// A controller that has not answered for so long is down. Its restart takes less.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// Least pause between two assessments.
const ASSESS_INTERVAL: Duration = Duration::from_secs(2);
/// The pause as a multiple of the time that an assessment took, so that a large cluster spends a twentieth of a CPU on them.
const PAUSE_PER_ASSESSMENT: u32 = 20;

/// Stores which controllers are lost or back, as long as this controller leads in `term`: the caller drops it when that ends.
pub(crate) async fn watch_controllers(node: &Node, term: u64) {
    let mut silent_since = BTreeMap::new();
    loop {
        sleep(PROBE_INTERVAL).await;
        if node.replica.read().level() < Level::CONTROLLER_HEALTH {
            continue;
        }
        let (began, silent) = (Instant::now(), members::silent(node).await);
        silent_since =
            silent.iter().map(|id| (*id, silent_since.get(id).copied().unwrap_or(began))).collect();
        let down: Vec<_> = node.replica.read().down_controllers().collect();
        let lost =
            silent_since.iter().filter(|(id, since)| since.elapsed() >= DOWN_AFTER && !down.contains(id));
        let back = down.iter().filter(|id| !silent.contains(id));
        let changes = lost.map(|(id, _)| (*id, true)).chain(back.map(|id| (*id, false)));
        let commands =
            changes.map(|(id, is_down)| Command::Ha(HaChange::ControllerDown { id, is_down })).collect();
        propose(node, term, commands).await;
    }
}

/// Stores which VMs have lost or regained their protection, as long as this controller leads in `term`.
pub(crate) async fn assess(node: &Node, term: u64) {
    let (mut kept, mut pause) = (Assessor::default(), ASSESS_INTERVAL);
    loop {
        sleep(pause).await;
        let (began, mut assessor) = (Instant::now(), std::mem::take(&mut kept));
        let assessed = on_own_thread(node, move |fleet| (assessor.step(fleet), assessor)).await;
        pause = ASSESS_INTERVAL.max(began.elapsed() * PAUSE_PER_ASSESSMENT);
        match assessed {
            Ok((commands, assessor)) => {
                kept = assessor;
                propose(node, term, commands).await;
            }
            Err(error) => tracing::error!(%error, "an assessment of protection failed; it is tried again"),
        }
    }
}
