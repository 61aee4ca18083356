//! Lets sessions work out their orders one after the other, behind everything else that waits for the same threads.
//!
//! An update of networks may take milliseconds, and one change may concern every host. If all sessions did that work as soon as they were
//! woken, pings and leases would wait for all of it, and agents would give the leader up.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// Most sessions that are let through together. A ping waits for the orders of about so many hosts.
const TURNS_MAX: usize = 4;
/// How often a turn makes way for other tasks. Each time at least 61 of them run, so this covers a ping to each of a thousand hosts, and
/// orders still go out if the threads never catch up.
const YIELDS_MAX: usize = 64;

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
            yield_to_waiting_tasks().await;
        })
    }
}

/// Tokio puts a task that has yielded at the end of its worker's queue, once it has polled its sockets and timers. That is still ahead of
/// the global queue, which holds the tasks for which the worker's has no room.
async fn yield_to_waiting_tasks() {
    let runtime = Handle::current().metrics();
    for _ in 0..YIELDS_MAX {
        let is_last = runtime.global_queue_depth() == 0;
        tokio::task::yield_now().await;
        if is_last && runtime.global_queue_depth() == 0 {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::try_join_all;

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
        let served_before_pings = try_join_all((0..1_000).map(session)).await.unwrap();
        let most = served_before_pings.into_iter().max().unwrap();
        assert!(most <= 2 * TURNS_MAX, "a ping has waited for {most} sessions");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn orders_do_not_overtake_more_pings_than_a_worker_can_queue() {
        let (lane, served) = (Arc::new(OrderLane::default()), Arc::new(AtomicUsize::new(0)));
        let all = tokio::spawn(async move {
            let session = |_| {
                let (lane, served) = (Arc::clone(&lane), Arc::clone(&served));
                tokio::spawn(async move {
                    lane.turn().await.unwrap();
                    let before = served.fetch_add(1, Ordering::Relaxed);
                    let ping = |_| {
                        let served = Arc::clone(&served);
                        tokio::spawn(async move { served.load(Ordering::Relaxed) - before })
                    };
                    try_join_all((0..if before == 100 { 2_000 } else { 0 }).map(ping)).await.unwrap()
                })
            };
            try_join_all((0..1_000).map(session)).await.unwrap()
        });
        let most = all.await.unwrap().into_iter().flatten().max().unwrap();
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
