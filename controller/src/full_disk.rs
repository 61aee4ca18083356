//! Hands the leadership over when the leader's disk is full: it refuses all additions, which another controller could take.

use std::time::Duration;

use dunlin_service::calls::{CALL_DEADLINE, Call, Node, members};
use dunlin_service::disk_reserve::{IMAGE_RESERVE_BYTES, WRITE_RESERVE_BYTES};

/// How often the free space is checked. Writes are refused for at most so long.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Runs as long as this controller leads: the caller drops it when that ends.
pub(crate) async fn hand_over(node: &Node) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if node.disk_reserve.free_bytes().is_some_and(|free| free < WRITE_RESERVE_BYTES) {
            try_others(node).await;
        }
    }
}

/// The next leader must have clearly more room, or two controllers would pass the leadership back and forth.
async fn try_others(node: &Node) {
    for other in node.controllers().into_iter().filter(|other| other.id != node.config.id) {
        let status = node.others.inspect(&other.endpoint, &Call::own(node.keys.me(), CALL_DEADLINE)).await;
        if status.is_none_or(|status| status.free_bytes < IMAGE_RESERVE_BYTES) {
            continue;
        }
        let report = |step: String| tracing::warn!(step, "the disk of this controller is full");
        match members::transfer(node, Some(other.id), &report).await {
            Ok(()) => return,
            Err(fault) => tracing::debug!(%fault, "the leadership stays here for now"),
        }
    }
}
