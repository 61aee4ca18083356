//! Detects that the disk under the log hangs: entries wait for it, and it has finished nothing for long.
//!
//! The core goes on sending heartbeats meanwhile, but applies nothing. So a leader whose disk hangs falls silent (`client`, `server`), and
//! the others replace it like one whose process is stopped (`patience`).
//! It cannot win an election meanwhile, because a candidate first writes its own vote to disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A disk that finishes nothing for this long hangs. While this controller leads, a group of writes has a command or two of at most 1 MiB,
/// which a slow disk writes within 300 ms. With the silence that the others must notice, a new leader is there within 3 s.
const HANGS_AFTER: Duration = Duration::from_secs(1);

/// The appends that are not on disk yet. All clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog(Arc<Mutex<Appends>>);

impl Backlog {
    /// The append with this ticket is about to be written.
    pub(super) fn begin(&self, ticket: u64) {
        self.appends().begin(ticket, Instant::now());
    }

    /// Every append up to this ticket is on disk.
    pub(super) fn finish(&self, ticket: u64) {
        self.appends().finish(ticket, Instant::now());
    }

    /// For how long the disk has finished nothing. None unless it hangs.
    pub(super) fn hangs(&self) -> Option<Duration> {
        self.appends().hangs(Instant::now())
    }

    fn appends(&self) -> MutexGuard<'_, Appends> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
struct Appends {
    begun: u64,
    finished: u64,
    /// When the disk last finished something, or had something to do again.
    since: Option<Instant>,
}

impl Appends {
    fn begin(&mut self, ticket: u64, now: Instant) {
        if self.begun == self.finished {
            self.since = Some(now);
        }
        self.begun = ticket;
    }

    fn finish(&mut self, ticket: u64, now: Instant) {
        self.finished = ticket;
        self.since = Some(now);
    }

    fn hangs(&self, now: Instant) -> Option<Duration> {
        let since = self.since.filter(|_| self.begun > self.finished)?;
        Some(now.saturating_duration_since(since)).filter(|waited| *waited >= HANGS_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk hangs when it finishes nothing of what waits, not when it is slow or has nothing to do.
    #[test]
    fn a_slow_disk_does_not_hang() {
        let (start, mut appends) = (Instant::now(), Appends::default());
        let at = |ms| start + Duration::from_millis(ms);
        appends.begin(1, at(0));
        for ticket in 1..20 {
            // The next append waits for longer than the limit, but the disk takes less time for each.
            appends.begin(ticket + 1, at(ticket * 900 - 899));
            assert_eq!(appends.hangs(at(ticket * 900 - 1)), None, "append {ticket}");
            appends.finish(ticket, at(ticket * 900));
        }
        appends.finish(20, at(18_000));
        assert_eq!(appends.hangs(at(60_000)), None, "it rests");
        appends.begin(21, at(60_000));
        assert_eq!(appends.hangs(at(60_999)), None);
        assert_eq!(appends.hangs(at(61_500)), Some(Duration::from_millis(1_500)));
        appends.finish(21, at(70_000));
        assert_eq!(appends.hangs(at(70_000)), None, "it lives again");
    }
}
