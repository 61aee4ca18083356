//! Judges by a source's reports whether its migration still gets closer to its end. Bytes sent do not show that: a guest may write as fast.

use dunlin_model::observed::SendProgress;
use dunlin_model::{MigrationId, Timestamp};

/// Passes over memory in a row that may leave as much as an earlier one. The allowed downtime rises over five of them.
const FRUITLESS_PASSES_MAX: u32 = 6;

/// The progress of one migration so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Convergence {
    pub(crate) migration: MigrationId,
    /// When what remains has last shrunk.
    pub(crate) advanced: Timestamp,
    last: SendProgress,
    /// The most that remained of the disks, and the least since then. It rises while their data are still being counted.
    disks_bytes: (u64, u64),
    /// The least memory with which a pass has begun.
    pass_bytes: u64,
    fruitless_passes: u32,
}

impl Convergence {
    pub(crate) fn new(migration: MigrationId, now: Timestamp) -> Self {
        Self {
            migration,
            advanced: now,
            last: SendProgress::default(),
            disks_bytes: (0, 0),
            pass_bytes: u64::MAX,
            fruitless_passes: 0,
        }
    }

    pub(crate) fn update(&mut self, progress: SendProgress, now: Timestamp) {
        let (disks, memory) = (self.have_disks_shrunk(&progress), self.has_memory_shrunk(&progress));
        if disks || memory {
            self.advanced = now;
        }
        self.last = progress;
    }

    fn have_disks_shrunk(&mut self, progress: &SendProgress) -> bool {
        let (left, (most, least)) =
            (progress.disk_total_bytes.saturating_sub(progress.disk_bytes), self.disks_bytes);
        let has_restarted = progress.disk_bytes < self.last.disk_bytes || self.last.disk_bytes == 0;
        self.disks_bytes = if left > most || has_restarted { (left, left) } else { (most, least.min(left)) };
        left < least
    }

    /// Each pass ends with nothing left, so one counts only if the passes get shorter, or the guest slower.
    fn has_memory_shrunk(&mut self, progress: &SendProgress) -> bool {
        if progress.passes != self.last.passes {
            self.fruitless_passes = self.fruitless_passes.saturating_add(1);
            if progress.remaining_bytes < self.pass_bytes - self.pass_bytes / 10 {
                (self.pass_bytes, self.fruitless_passes) = (progress.remaining_bytes, 0);
            }
        }
        if progress.throttle_percent > self.last.throttle_percent {
            self.fruitless_passes = 0;
        }
        self.fruitless_passes <= FRUITLESS_PASSES_MAX && progress.remaining_bytes < self.last.remaining_bytes
    }
}

/// How much of a VM its destination has. What the guest has written again counts as missing.
pub(crate) fn percent(progress: &SendProgress, mem_bytes: u64) -> u64 {
    let memory = progress.total_bytes.saturating_sub(progress.remaining_bytes);
    let whole = mem_bytes.saturating_add(progress.disk_total_bytes).max(1);
    (memory.saturating_add(progress.disk_bytes).saturating_mul(100) / whole).min(99)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of the last of 1,000 reports that is progress.
    fn last_advance(report: impl Fn(u64) -> SendProgress) -> u64 {
        let mut convergence = Convergence::new(MigrationId(uuid::Uuid::nil()), Timestamp(0));
        (0..1_000).for_each(|at| convergence.update(report(at), Timestamp(at)));
        convergence.advanced.0
    }

    #[test]
    fn disks_have_to_shrink() {
        let disks = |disk_bytes, disk_total_bytes| SendProgress {
            disk_bytes,
            disk_total_bytes,
            ..SendProgress::default()
        };
        assert_eq!(
            last_advance(|at| disks(at, if at < 5 { 5 } else { 9_000 })),
            999,
            "a large disk is counted late"
        );
        assert_eq!(last_advance(|at| disks(at % 900, 9_000)), 999, "the mirror begins again");
        assert_eq!(last_advance(|at| disks(at, at.max(100) + 50)), 100, "the guest writes as fast");
        assert_eq!(last_advance(|at| disks(at.min(7), 9_000)), 7, "nothing is sent");
    }

    #[test]
    fn passes_have_to_get_shorter_or_the_guest_slower() {
        let pass = |at: u64| SendProgress {
            passes: 1 + at / 50,
            remaining_bytes: (50 - at % 50) << 30,
            ..SendProgress::default()
        };
        assert_eq!(last_advance(pass), 349);
        assert_eq!(
            last_advance(|at| SendProgress {
                remaining_bytes: pass(at).remaining_bytes >> (at / 50),
                ..pass(at)
            }),
            999
        );
        assert_eq!(last_advance(|at| SendProgress { throttle_percent: at / 200 * 20, ..pass(at) }), 999);
    }
}
