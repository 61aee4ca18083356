//! Keeps a copy below a speed, so that others get their share of the storage and the network.
//!
//! Knows nothing of what is copied: it is called between two pieces, on the thread that copies.

use std::thread::sleep;
use std::time::{Duration, Instant};

/// How much delay a copy may catch up on after its storage was slow. So it keeps its average speed over some seconds, and never runs at
/// full speed for longer than this.
const ARREARS_MAX: Duration = Duration::from_secs(1);

/// The speed limit of one copy.
#[derive(Debug)]
pub struct RateLimit {
    /// 0: no limit.
    bytes_per_s: u64,
    began: Instant,
    /// When everything that was copied so far should have taken its time, counted from `began`.
    due: Duration,
}

impl RateLimit {
    /// At most so many MiB/s; 0: as fast as it can.
    pub fn new(bandwidth_mib_s: u64) -> Self {
        let bytes_per_s = bandwidth_mib_s.saturating_mul(1 << 20);
        Self { bytes_per_s, began: Instant::now(), due: Duration::ZERO }
    }

    /// To be called after each piece: returns when the next one may be copied. The copy cannot be cancelled meanwhile, so its pieces have
    /// to be small: after one of 1 MiB the wait is a second at most.
    pub fn pace(&mut self, bytes: u64) {
        let pause = self.pause(bytes, self.began.elapsed());
        if !pause.is_zero() {
            sleep(pause);
        }
    }

    /// The same for a copy that has no thread of its own.
    pub(crate) async fn pace_async(&mut self, bytes: u64) {
        let pause = self.pause(bytes, self.began.elapsed());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    /// How long the next piece has to wait. `now` counts from the beginning.
    fn pause(&mut self, bytes: u64, now: Duration) -> Duration {
        if self.bytes_per_s == 0 {
            return Duration::ZERO;
        }
        let takes = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_s);
        self.due = self.due.max(now.saturating_sub(ARREARS_MAX)) + takes;
        self.due.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Copies pieces of 1 MiB at these times, ms, and compares how long the next one has to wait, ms.
    fn check(bandwidth_mib_s: u64, pieces: &[(u64, u64)]) {
        let mut limit = RateLimit::new(bandwidth_mib_s);
        for (now_ms, pause_ms) in pieces {
            let pause = limit.pause(MIB, Duration::from_millis(*now_ms));
            assert_eq!(pause, Duration::from_millis(*pause_ms), "at {now_ms} ms of {pieces:?}");
        }
    }

    /// The time that a piece took is taken into account, and so is a short delay of the storage. After a long one the copy does not catch
    /// up at full speed.
    #[test]
    fn a_copy_keeps_to_its_speed() {
        check(0, &[(0, 0), (0, 0)]);
        check(1, &[(0, 1000), (1000, 1000)]);
        check(10, &[(0, 100), (130, 70), (200, 100)]);
        check(
            10,
            &[
                (900, 0),
                (900, 0),
                (950, 0),
                (950, 0),
                (950, 0),
                (950, 0),
                (950, 0),
                (950, 0),
                (950, 0),
                (950, 50),
            ],
        );
        check(2, &[(60_000, 0), (60_000, 0), (60_000, 500)]);
    }
}
