//! Notices from the round trips of pings that the leader or most agents are overloaded, and says how long new work should wait.
//!
//! The median counts, so a few sick or distant hosts slow nobody down. Neither do lost hosts, which answer no ping.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::metrics;

/// Number of pings whose median counts.
const SAMPLES: usize = 32;
/// Most pings that count within a [`MOMENT`]. In a large cluster one good moment would otherwise hide a lasting overload.
const SAMPLES_AT_ONCE: usize = 10;
/// So the samples span at least one round of pings.
const MOMENT: Duration = Duration::from_millis(700);
/// Older pings say nothing. A cluster of fewer than seven hosts has too few in this time, and is never slowed.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(8);
/// A busy machine delays pings by this much without any harm.
const HARMLESS: Duration = Duration::from_millis(50);
/// The pause as a multiple of the delay beyond that.
const PAUSE_PER_DELAY: u32 = 16;
/// Longest pause after a full step of placements. Starts go on slowly however long the overload lasts.
const PLACEMENT_PAUSE_MAX: Duration = Duration::from_secs(30);
/// So many writes wait as long as a step of placements: one call of `dunlin apply`.
const WRITES_PER_PAUSE: u32 = 64;
/// Longest pause before a write, well below the timeouts of clients.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The delays of the last pings.
#[derive(Debug, Default)]
pub struct Backpressure(Mutex<Pings>);

#[derive(Debug, Default)]
struct Pings {
    /// The newest first.
    delays: VecDeque<(Instant, Duration)>,
    /// When a ping last found no overload.
    calm_at: Option<Instant>,
}

impl Backpressure {
    /// Notes how much longer a ping took than the fastest of its session.
    pub fn record(&self, delay: Duration, now: Instant) {
        let mut pings = self.pings();
        if pings.delays.get(SAMPLES_AT_ONCE - 1).is_some_and(|(at, _)| now - *at < MOMENT) {
            return;
        }
        if pings.excess(now).is_zero() {
            pings.calm_at = Some(now);
        }
        pings.delays.truncate(SAMPLES - 1);
        pings.delays.push_front((now, delay));
    }

    /// How long to wait after a full step of placements. Zero unless there is overload.
    pub fn placement_pause(&self, now: Instant) -> Duration {
        PLACEMENT_PAUSE_MAX.min(self.pings().excess(now) * PAUSE_PER_DELAY)
    }

    /// How long the present overload has lasted. Zero if there is none.
    pub fn overloaded_for(&self, now: Instant) -> Duration {
        let pings = self.pings();
        pings.calm_at.filter(|_| !pings.excess(now).is_zero()).map_or(Duration::ZERO, |calm_at| now - calm_at)
    }

    /// Holds a call with so many writes back while there is overload.
    pub async fn admit_writes(&self, count: usize) {
        let share = u32::try_from(count).unwrap_or(u32::MAX);
        let pause = WRITE_PAUSE_MAX.min(self.placement_pause(Instant::now()) / WRITES_PER_PAUSE * share);
        if !pause.is_zero() {
            metrics::WRITES_DELAYED.inc();
            tokio::time::sleep(pause).await;
        }
    }

    fn pings(&self) -> MutexGuard<'_, Pings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pings {
    /// The median delay beyond what is harmless.
    fn excess(&self, now: Instant) -> Duration {
        let samples = &self.delays;
        if samples.get(SAMPLES - 1).is_none_or(|(oldest, _)| now - *oldest > SAMPLE_AGE_MAX) {
            return Duration::ZERO;
        }
        let mut delays: [Duration; SAMPLES] = std::array::from_fn(|at| samples[at].1);
        delays.select_nth_unstable(SAMPLES / 2).1.saturating_sub(HARMLESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_waits_only_while_most_pings_are_late() {
        let (pressure, now) = (Backpressure::default(), std::cell::Cell::new(Instant::now()));
        let gap = Duration::from_millis(100);
        let pause_ms_after = |pings: usize, delay_ms: u64| {
            for _ in 0..pings {
                now.set(now.get() + gap);
                pressure.record(Duration::from_millis(delay_ms), now.get());
            }
            pressure.placement_pause(now.get()).as_millis()
        };
        assert_eq!(pause_ms_after(8, 3_000), 0, "too few");
        assert_eq!(pause_ms_after(24, 40), 0, "a minority");
        assert_eq!(pause_ms_after(16, 150), 1_600);
        assert_eq!(pause_ms_after(20, 3_000), 30_000);
        (0..100).for_each(|_| pressure.record(Duration::ZERO, now.get()));
        assert_eq!(pressure.overloaded_for(now.get()), 20 * gap, "one good moment does not end it");
        assert_eq!(
            pressure.placement_pause(now.get() + 2 * SAMPLE_AGE_MAX),
            Duration::ZERO,
            "the hosts are gone"
        );
        assert_eq!(pause_ms_after(20, 1), 0);
        assert_eq!(pressure.overloaded_for(now.get()), Duration::ZERO);
    }
}
