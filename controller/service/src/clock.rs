//! The machine's clock, and the cluster's time. All other code of a controller is given the time, as a stamp or a parameter.
//!
//! ```text
//!   machine's clock --now()--> what people compare with their own: audit log, backups, clocks of others
//!         +--> ClusterTime <-- the log's time        waits, tokens, the stamps of the log: it never goes back
//! ```
//! A machine's clock may be set back or forward, by seconds or, if a battery was empty, by weeks. The cluster's time never goes back with
//! it, since it says in which order things happened. Nor does it stand still until the clock has caught up, or everything that waits would
//! wait for that.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_model::Timestamp;
use dunlin_pki::Clock;
use rustix::time::{ClockId, clock_gettime};

/// A clock that is set forward by no more than this is followed at once. If it was wrong, the cluster's time is right again after twice as
/// long.
const FOLLOWED_AT_ONCE: Duration = Duration::from_secs(60);
/// A clock that is set forward by more is followed after it has stayed so for this long. One that was wrong for a moment (a host that is
/// resumed, the first answer of a time server) has been set right by then, and nothing has expired too early.
const FOLLOWED_AFTER: Duration = Duration::from_secs(600);
/// At a start, a clock is followed at once if it says that the controller was off for no longer than this: a reboot of a large server.
const FOLLOWED_AT_START: Duration = Duration::from_secs(900);
/// While the clock is behind the cluster's time, that goes slower by this factor, until the clock has caught up. So waits take up to twice
/// as long, which does less harm than if they were too short.
const SLOWED_BY: u32 = 2;

/// The time by the machine's clock. A clock that is set before 1970 reads as 0.
pub fn now() -> Timestamp {
    at(SystemTime::now())
}

/// A time of the machine's clock, as a file has it.
pub fn at(time: SystemTime) -> Timestamp {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// How long the machine has been up, including the time in which it was suspended (`CLOCK_BOOTTIME`, clock_gettime(2)). Nobody can set this
/// clock.
fn up() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

fn up_by(uptime: Option<&Clock>) -> Duration {
    uptime.map_or_else(up, |uptime| Duration::from_millis(uptime.now().0))
}

/// A clock for waits that must not end early, ms: nobody sets or slews it (`CLOCK_MONOTONIC_RAW`). Only differences mean something.
pub fn steady_ms() -> u64 {
    let since_boot = Duration::try_from(clock_gettime(ClockId::MonotonicRaw)).unwrap_or_default();
    u64::try_from(since_boot.as_millis()).unwrap_or(u64::MAX)
}

/// The CPU time that the calling thread has used. Only differences mean something.
pub fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// The cluster's time, as this controller knows it.
#[derive(Debug)]
pub struct ClusterTime {
    clock: Clock,
    /// Tells how long the machine has been up. None: the kernel does.
    uptime: Option<Clock>,
    last: Mutex<Reading>,
    /// How far the stamps of the log are ahead of the cluster's time. A controller starts anew when that changes.
    set_back_ms: OnceLock<u64>,
}

/// The cluster's time at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reading {
    /// Time since 1970.
    time: Duration,
    /// How long the machine had been up then.
    up: Duration,
    /// Since when the clock has been further ahead than is followed at once, as the time that the machine had been up. None: it is not.
    ahead_since: Option<Duration>,
}

impl Reading {
    /// The reading after this one, when the clock says `clock` and the machine has been up for `up`.
    fn next(self, clock: Duration, up: Duration) -> Self {
        let passed = up.saturating_sub(self.up);
        let time = self.time + passed;
        if clock < time {
            let slowed = self.time + passed / SLOWED_BY;
            return Self { time: clock.max(slowed), up, ahead_since: None };
        }
        let since = self.ahead_since.unwrap_or(up);
        if clock - time <= FOLLOWED_AT_ONCE || up.saturating_sub(since) >= FOLLOWED_AFTER {
            return Self { time: clock, up, ahead_since: None };
        }
        Self { time, up, ahead_since: Some(since) }
    }
}

impl ClusterTime {
    /// Begins with the time of the machine's clock. If that is far ahead of the time that the controller has `saved` before it stopped, the
    /// clock may be wrong, and is treated like one that was set forward.
    pub fn new(clock: Clock, saved: Option<Timestamp>) -> Arc<Self> {
        Self::with_uptime(clock, None, saved)
    }

    /// The same, for a simulation with its own uptime.
    pub fn with_uptime(clock: Clock, uptime: Option<Clock>, saved: Option<Timestamp>) -> Arc<Self> {
        let time = Duration::from_millis(clock.now().0);
        let saved = saved.map(|saved| Duration::from_millis(saved.0));
        let time = saved.filter(|saved| time > *saved + FOLLOWED_AT_START).unwrap_or(time);
        let last = Mutex::new(Reading { time, up: up_by(uptime.as_ref()), ahead_since: None });
        Arc::new(Self { clock, uptime, last, set_back_ms: OnceLock::new() })
    }

    /// The cluster's time now.
    pub fn now(&self) -> Timestamp {
        let clock = Duration::from_millis(self.clock.now().0);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        *last = last.next(clock, up_by(self.uptime.as_ref()));
        Timestamp(u64::try_from(last.time.as_millis()).unwrap_or(u64::MAX))
    }

    /// Sets the time forward to that of the log, if it is behind.
    pub fn follow(&self, logged: Timestamp) {
        // The log's time includes what has passed since the last reading, which must not be added to it again.
        self.now();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.time = last.time.max(Duration::from_millis(logged.0));
    }

    /// Do the machine's clock and the cluster's time differ by more than is followed at once? Then one of them is wrong.
    pub fn is_in_doubt(&self) -> bool {
        Duration::from_millis(self.now().0.abs_diff(self.clock.now().0)) > FOLLOWED_AT_ONCE
    }

    /// Takes a time that is known to be right. It may be an earlier one only on a follower, with whose time nothing is stamped.
    pub fn set(&self, time: Timestamp) {
        let reading = Reading {
            time: Duration::from_millis(time.0),
            up: up_by(self.uptime.as_ref()),
            ahead_since: None,
        };
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = reading;
    }

    /// Takes from the state, once it is open, by how much admins have set the time back.
    pub fn begin(&self, set_back_ms: u64) {
        self.set_back_ms.get_or_init(|| set_back_ms);
    }

    /// What [`ClusterTime::begin`] was given.
    pub fn set_back_ms(&self) -> u64 {
        self.set_back_ms.get().copied().unwrap_or(0)
    }

    /// The clock that stamps the log.
    pub fn for_stamps(self: &Arc<Self>) -> Clock {
        let time = Arc::clone(self);
        Clock::new(move || Timestamp(time.now().0 + time.set_back_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const BEGUN: Duration = Duration::from_secs(1_795_435_200);

    #[test]
    fn a_follower_that_has_not_read_its_time_for_long_does_not_get_ahead() {
        let time = ClusterTime::new(Clock::new(|| Timestamp(1_000)), None);
        // Its last reading was at the start of the machine.
        time.last.lock().unwrap().up = Duration::ZERO;
        let (before, logged) = (up(), Timestamp(u64::try_from(BEGUN.as_millis()).unwrap()));
        time.follow(logged);
        let ahead = Duration::from_millis(time.now().millis_since(logged));
        assert!(ahead <= up().saturating_sub(before), "{ahead:?}");
    }

    /// Reads the time every second, while the clock is off by what `off` says for each second. Returns how far the cluster's time is off,
    /// in seconds, at each of `looks`.
    fn off_by(seconds: u64, off: impl Fn(u64) -> i64, looks: &[u64]) -> Vec<i64> {
        let at = |second: u64| BEGUN.as_secs().saturating_add_signed(off(second)) + second;
        let mut reading = Reading { time: Duration::from_secs(at(0)), up: Duration::ZERO, ahead_since: None };
        let mut seen = Vec::new();
        for second in 0..=seconds {
            let next = reading.next(Duration::from_secs(at(second)), Duration::from_secs(second));
            assert!(next.time >= reading.time, "it goes back at {second}");
            reading = next;
            if looks.contains(&second) {
                seen.push(reading.time.as_secs().cast_signed() - (BEGUN.as_secs() + second).cast_signed());
            }
        }
        seen
    }

    /// A clock that is wrong for some minutes is not followed, in either direction. One that stays as it is set is followed.
    #[test]
    fn a_clock_that_is_wrong_for_a_moment_is_not_followed() {
        let days = (20 * DAY).as_secs().cast_signed();
        for wrong in [days, 7_200, 120] {
            let glitch = |second: u64| if (100..400).contains(&second) { wrong } else { 0 };
            assert_eq!(off_by(1_000, glitch, &[99, 200, 399, 401, 1_000]), [0; 5]);
            let set_right = |second: u64| if second < 100 { -wrong } else { 0 };
            assert_eq!(off_by(1_000, set_right, &[99, 699, 700]), [-wrong, -wrong, 0]);
        }
        let back = |second: u64| if (100..110).contains(&second) { -days } else { 0 };
        assert_eq!(off_by(1_000, back, &[120]), [0]);
    }

    /// After a clock that was ahead, time goes on, at half its pace, until the clock has caught up.
    #[test]
    fn time_goes_on_after_a_clock_that_was_ahead() {
        let founded_ahead = |second: u64| if second < 10 { 7_200 } else { 0 };
        let found = off_by(20_000, founded_ahead, &[9, 3_610, 20_000]);
        assert!(found[0] == 7_200 && (5_395..5_405).contains(&found[1]) && found[2] == 0, "{found:?}");
    }

    /// After a reboot the clock counts. After a longer pause it is in doubt, until it has lasted or the leader has confirmed it.
    #[test]
    fn a_clock_is_doubted_at_a_start() {
        let saved = Timestamp(u64::try_from(BEGUN.as_millis()).unwrap());
        let start = |off_s: u64| {
            ClusterTime::new(Clock::new(move || Timestamp(saved.0 + off_s * 1_000)), Some(saved))
        };
        assert!(!start(FOLLOWED_AT_START.as_secs()).is_in_doubt());
        let time = start(DAY.as_secs());
        assert!(time.is_in_doubt() && time.now().millis_since(saved) < 60_000);
        time.set(Timestamp(saved.0 + DAY.as_secs() * 1_000));
        assert!(!time.is_in_doubt());
    }

    /// A controller whose clock is behind the log takes its time from there, and goes on from it.
    #[test]
    fn the_log_is_followed() {
        let time = ClusterTime::new(Clock::new(|| Timestamp(1_000)), None);
        time.follow(Timestamp(5_000_000));
        let first = time.now();
        assert!(first >= Timestamp(5_000_000));
        time.follow(Timestamp(7));
        assert!(time.now() >= first);
    }
}
