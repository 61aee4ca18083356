//! Keeps this controller's idea of the cluster's time from resting on one reading of its clock: saves it for the next start, and asks the
//! leader while the clock disagrees with it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::Timestamp;
use dunlin_service::calls::Node;

/// How often the time is saved. At a start it is at most so much older than the stop.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// How often the leader is asked while the time is in doubt: soon after a start, since this controller may be the next leader.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// The file is beside the log, to which it belongs. It has the time in ms since 1970.
fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("raft/TIME")
}

/// The time that this controller had shortly before it stopped. None at its first start, and after a restore.
pub(crate) fn saved(data_dir: &Path) -> Option<Timestamp> {
    std::fs::read_to_string(file(data_dir)).ok()?.trim().parse().ok().map(Timestamp)
}

/// Runs until the controller stops.
pub(crate) async fn keep(node: Arc<Node>) {
    node.closing.run_until_cancelled(async { tokio::join!(keep_saved(&node), follow_leader(&node)) }).await;
}

async fn keep_saved(node: &Node) {
    loop {
        let (path, text) = (file(&node.config.data_dir), node.time.now().0.to_string());
        let write = move || dunlin_pki::replace_private(&path, text.as_bytes());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::debug!(%error, "cannot save the time");
        }
        tokio::time::sleep(SAVE_INTERVAL).await;
    }
}

async fn follow_leader(node: &Node) {
    let is_follower = || node.leader().is_some_and(|leader| leader != node.config.id);
    loop {
        if is_follower()
            && node.time.is_in_doubt()
            && let Some(endpoint) = node.leader_endpoint()
            && let Some(time) = node.others.cluster_time(&endpoint).await
            && is_follower()
        {
            node.time.set(time);
        }
        tokio::time::sleep(COMPARE_INTERVAL).await;
    }
}

/// Returns when an admin has set the cluster's time back since this controller started.
pub(crate) async fn corrected(node: &Node) {
    let mut views = node.replica.watch();
    if views.wait_for(|view| view.time_set_back_ms() != node.time.set_back_ms()).await.is_err() {
        // The replica is closing, which is reported elsewhere.
        std::future::pending::<()>().await;
    }
}
