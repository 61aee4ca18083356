//! Limits how fast the leader sends the names of VMs to the other hosts on their networks.
//!
//! On a flat network that work grows with hosts times VMs, and no guest waits for it. Sessions take turns, in the order in which they came.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

/// The pause for each entry that was sent: 200,000 a second, which are about 30 MB.
const PAUSE_PER_ENTRY: Duration = Duration::from_micros(5);
/// How much of these pauses may be outstanding. A small cluster never reaches it, and gets its names with everything else.
const BURST: Duration = Duration::from_millis(250);

/// The turns that sessions wait for.
#[derive(Debug)]
pub struct NamesPace {
    turn: Semaphore,
    /// When the pauses for everything that was sent end.
    idle_at: Mutex<Instant>,
}

/// The right to send one update with names.
#[derive(Debug)]
pub struct NamesTurn<'a> {
    pace: &'a NamesPace,
    _permit: SemaphorePermit<'a>,
}

impl Default for NamesPace {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), idle_at: Mutex::new(Instant::now()) }
    }
}

impl NamesPace {
    /// Waits for a turn. Dropping the future gives up the place in the queue.
    pub async fn turn(&self) -> NamesTurn<'_> {
        let permit = self.turn.acquire().await.expect("nobody closes it");
        let wait = self.wait();
        if !wait.is_zero() {
            sleep_until(Instant::now() + wait).await;
        }
        NamesTurn { pace: self, _permit: permit }
    }

    /// A turn, if there is one without waiting.
    pub fn try_turn(&self) -> Option<NamesTurn<'_>> {
        let permit = self.turn.try_acquire().ok()?;
        self.wait().is_zero().then_some(NamesTurn { pace: self, _permit: permit })
    }

    fn wait(&self) -> Duration {
        let idle_at = *self.idle_at.lock().unwrap_or_else(PoisonError::into_inner);
        idle_at.saturating_duration_since(Instant::now() + BURST)
    }
}

impl NamesTurn<'_> {
    /// Ends the turn, in which so many entries were sent.
    pub fn finish(self, entries: usize) {
        let pause = PAUSE_PER_ENTRY * u32::try_from(entries).unwrap_or(u32::MAX);
        let mut idle_at = self.pace.idle_at.lock().unwrap_or_else(PoisonError::into_inner);
        *idle_at = Instant::now().max(*idle_at) + pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn small_updates_do_not_wait_and_large_ones_keep_the_pace() {
        let (pace, began) = (NamesPace::default(), Instant::now());
        (0..100).for_each(|_| pace.try_turn().unwrap().finish(100));
        for _ in 0..101 {
            pace.turn().await.finish(20_000);
        }
        assert!(pace.try_turn().is_none());
        assert_eq!(began.elapsed().as_secs(), 9);
    }
}
