//! Lets sessions work out their orders one after the other, behind everything else that waits for the same threads.
//!
//! An update of networks may take milliseconds, and one change may concern every host. If all sessions did that work as soon as they were
//! woken, pings and leases would wait for all of it, and agents would give the leader up.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// Most sessions that are let through together. A ping waits for the orders of about so many hosts.
const TURNS_MAX: usize = 4;

/// The queue of sessions that have something to send.
#[derive(Debug)]
pub struct OrderLane(Arc<Semaphore>);

impl Default for OrderLane {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TURNS_MAX)))
    }
}

impl OrderLane {
    /// Ends when it is the caller's turn. It is a task of its own, so that a session that waits for something else holds up no other.
    pub fn turn(&self) -> JoinHandle<()> {
        let turns = Arc::clone(&self.0);
        tokio::spawn(async move {
            let _permit = turns.acquire().await.expect("nobody closes it");
            // Tokio puts a task that has yielded behind those that are ready, once it has polled its sockets and timers.
            tokio::task::yield_now().await;
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn other_work_does_not_wait_for_the_queue() {
        let (lane, served) = (OrderLane::default(), Arc::new(AtomicUsize::new(0)));
        let session = |_| {
            let (turn, served) = (lane.turn(), Arc::clone(&served));
            tokio::spawn(async move {
                turn.await.unwrap();
                let before = served.fetch_add(1, Ordering::Relaxed);
                let ping = tokio::spawn(async move { served.load(Ordering::Relaxed) });
                ping.await.unwrap() - before
            })
        };
        let served_before_pings = futures_util::future::try_join_all((0..1_000).map(session)).await.unwrap();
        let most = served_before_pings.into_iter().max().unwrap();
        assert!(most <= 2 * TURNS_MAX, "a ping has waited for {most} sessions");
    }

    #[tokio::test]
    async fn a_session_that_does_not_take_its_turn_holds_up_no_other() {
        let lane = OrderLane::default();
        let ignored: Vec<_> = (0..2 * TURNS_MAX).map(|_| lane.turn()).collect();
        lane.turn().await.unwrap();
        assert!(ignored[..TURNS_MAX].iter().all(JoinHandle::is_finished));
    }
}
