//! What guests use of their hosts, as the hosts measure it. Only in the leader's memory: a new leader starts with nothing,
//! and knows a load after two samples.
//!
//! This file knows which host measures a guest, and by which clock. The scheduler's [`Meter`] judges the numbers: it
//! smooths them, and rejects impossible ones.

use dunlin_model::observed::Sample;
use dunlin_model::{HostId, Timestamp, VmId};
use dunlin_scheduler::distrust::{Doubt, Meter, Reading};
use dunlin_scheduler::snapshot::Load;
use imbl::OrdMap;

/// A VM that nobody has measured for this long is forgotten, ms: its load is much too old to be used.
pub(crate) const FORGET_AFTER_MS: u64 = 3_600_000;

/// The loads of all guests, as far as they were measured.
#[derive(Clone, Debug, Default)]
pub struct Loads {
    tracks: OrdMap<VmId, Track>,
    /// When guests that nobody measures any more were last forgotten.
    swept: Timestamp,
}

/// The measurements of one guest.
#[derive(Clone, Debug)]
struct Track {
    meter: Meter,
    /// The host that measures it. On another host its counters begin anew.
    host: HostId,
    /// How far the leader's clock is ahead of the host's, ms. The time between two samples is measured by the host's clock.
    ahead_ms: u64,
    /// The host's clock at the last sample.
    at_ms: u64,
    heard: Timestamp,
    /// Why the last sample was rejected, if it was.
    doubt: Option<Doubt>,
}

/// A sample of a guest, the CPU time that the guest was promised and its limit or 0, thousandths of a CPU.
pub type Measured = (Sample, u64, u64);

impl Loads {
    /// Adds what a host has measured of its own guests, at `at_ms` of its own steady clock. Returns whether that gave a load.
    pub fn take_in(&mut self, host: HostId, at_ms: u64, taken: &[Measured], now: Timestamp) -> bool {
        let mut news = false;
        for (sample, promised_milli, limit_milli) in taken {
            let track = self.tracks.entry(sample.vm).or_insert_with(|| Track {
                meter: Meter::default(),
                host,
                ahead_ms: now.0.saturating_sub(at_ms),
                at_ms,
                heard: now,
                doubt: None,
            });
            if track.host != host || at_ms < track.at_ms {
                // Another process, or another session with a clock of its own: earlier counters do not continue.
                let begin = Reading { at_ms: now.0, ..Reading::default() };
                let _ = track.meter.read(begin, *promised_milli);
                (track.host, track.ahead_ms) = (host, now.0.saturating_sub(at_ms));
            }
            (track.at_ms, track.heard) = (at_ms, now);
            let reading = Reading {
                at_ms: at_ms + track.ahead_ms,
                cpu_ms: sample.cpu_ms,
                wait_ms: sample.wait_ms,
                limit_milli: *limit_milli,
                memory_stall_ms: sample.stalls.memory_ms,
                mem_mib: sample.rss_mib,
                dirty_mib_s: sample.dirty_mib_s.unwrap_or(0),
                net_mbps: 0,
            };
            let read = track.meter.read(reading, *promised_milli);
            news |= read.is_ok();
            track.doubt = read.err();
        }
        news
    }

    /// The load of a guest. None before two usable samples.
    pub fn of(&self, vm: VmId) -> Option<Load> {
        self.tracks.get(&vm)?.meter.load()
    }

    /// Why the last sample of a guest was rejected, if it was.
    pub fn doubt(&self, vm: VmId) -> Option<Doubt> {
        self.tracks.get(&vm)?.doubt
    }

    /// Forgets guests that nobody measures any more, unless that was done recently.
    pub fn forget(&mut self, now: Timestamp) {
        if now.millis_since(self.swept) < FORGET_AFTER_MS / 10 {
            return;
        }
        self.swept = now;
        let old = self.tracks.iter().filter(|(_, track)| now.millis_since(track.heard) >= FORGET_AFTER_MS);
        let old: Vec<VmId> = old.map(|(vm, _)| *vm).collect();
        for vm in old {
            self.tracks.remove(&vm);
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const VM: VmId = VmId(Uuid::from_u128(1));
    const A: HostId = HostId(Uuid::from_u128(2));
    const B: HostId = HostId(Uuid::from_u128(3));

    fn sample(cpu_ms: u64, wait_ms: u64) -> [Measured; 1] {
        [(
            Sample { vm: VM, cpu_ms, wait_ms, rss_mib: 64, dirty_mib_s: None, stalls: Default::default() },
            1_000,
            0,
        )]
    }

    /// Two samples give a load by the host's own clock, however late they arrive. On another host, or after a reboot, the
    /// counters begin anew, while the known load stays.
    #[test]
    fn loads_come_from_the_hosts_clock() {
        let mut loads = Loads::default();
        let at = |ms| Timestamp(1_000_000 + ms);
        assert!(!loads.take_in(A, 10_000, &sample(500, 0), at(0)));
        assert_eq!(loads.of(VM), None, "one sample is no rate");
        assert!(loads.take_in(A, 15_000, &sample(3_000, 1_000), at(9_000)));
        let load = loads.of(VM).expect("a load");
        assert_eq!((load.cpu_mean_milli, load.sampled_ms), (700, 1_005_000), "used and waited for");

        assert!(!loads.take_in(B, 400, &sample(20_000, 0), at(11_000)), "another process");
        assert!(loads.doubt(VM).is_some());
        assert!(loads.take_in(B, 5_400, &sample(23_500, 0), at(16_000)));
        assert_eq!((loads.of(VM).map(|load| load.cpu_mean_milli), loads.doubt(VM)), (Some(700), None));
        assert!(!loads.take_in(B, 300, &sample(900_000, 0), at(17_000)), "the host was started anew");
        assert_eq!(loads.of(VM).map(|load| load.cpu_mean_milli), Some(700));
        loads.forget(at(17_000 + FORGET_AFTER_MS));
        assert!(loads.tracks.is_empty());
    }
}
