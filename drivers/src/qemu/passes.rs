//! Controls how often memory is copied while the guest runs, and the downtime that QEMU may use for the rest.
//!
//! ```text
//!  pass over all memory --rest fits into the allowed downtime--> guest stops, the rest is sent
//!         |       ^                                                  ^
//!         |       +-- a pass over what was written meanwhile         |
//!         +--- one pass only: whatever was written meanwhile --------+
//! ```
//! If a guest writes faster than its memory is sent, each pass leaves as much as the one before. Then, as the limits of the migration say,
//! QEMU slows down the vCPUs, or the migration is cancelled, or the guest continues at its destination and fetches the rest (post-copy).

use dunlin_model::migration::WhenStuck;
use serde_json::json;

use super::fault::Fault;
use super::memory_tracking::Tracking;
use super::owner::Owner;
use super::qmp::{Qmp, QmpError};

/// The first allowed downtime is the limit divided by this. QEMU stops a guest as soon as the rest would take no
/// longer than allowed, and then takes that long. A low first value spares most of it for a guest that writes little.
const FIRST_DOWNTIME_DIVISOR: u64 = 10;
/// From this pass on, the allowed downtime doubles with each pass, up to the limit: the guest writes faster than it
/// is sent. The first pass sends everything, and the second what was written meanwhile.
const RELAX_FROM_PASS: u64 = 3;
/// The allowed downtime if memory must be copied in one pass, ms. QEMU looks for written pages while the guest runs as soon as the
/// rest fits into the allowed downtime. Nothing fits into zero, so QEMU sends everything once, stops the guest, and looks then.
const ONE_PASS_DOWNTIME_MS: u64 = 0;

/// The allowed downtime once `pass` has begun, ms.
fn downtime_ms(limit_ms: u64, pass: u64) -> u64 {
    let doublings = u32::try_from(pass.saturating_sub(RELAX_FROM_PASS - 1)).unwrap_or(u32::MAX);
    let factor = 1_u64.checked_shl(doublings).unwrap_or(u64::MAX);
    (limit_ms / FIRST_DOWNTIME_DIVISOR).max(1).saturating_mul(factor).min(limit_ms)
}

/// The allowed downtime at the beginning of a migration, ms.
pub(super) async fn first_downtime_ms(qmp: &Qmp, limit_ms: u64) -> Result<u64, Fault> {
    match Tracking::of(qmp).await? {
        Tracking::Sound => Ok(downtime_ms(limit_ms, 0)),
        Tracking::LosesWrites => Ok(ONE_PASS_DOWNTIME_MS),
        Tracking::Crashes => Err(Fault::Refused(
            "without KVM, QEMU would crash over the memory that was added to this VM; shut it down and start it again first".to_owned(),
        )),
    }
}

/// How much vCPUs are slowed down at first, and further with each pass that shows that it was not enough, percent. With QEMU's own
/// values of 20 and 10, the migration of a guest that writes twice as fast as it is sent was measured to take nearly twice as long.
const THROTTLE_STEP_PERCENT: u64 = 20;
/// How many passes in a row may leave as much as an earlier one at the maximum downtime, since one may be caused by a burst of writes.
const FRUITLESS_PASSES_MAX: u32 = 3;
/// A pass is progress if it leaves less than the best one before it, by this part. QEMU's numbers are inexact,
/// since it counts while it sends.
const PROGRESS_DIVISOR: u64 = 10;

/// Sets whether QEMU slows down a guest that writes faster than it is sent.
pub(super) async fn set_throttle(qmp: &Qmp, when_stuck: WhenStuck) -> Result<(), QmpError> {
    let state = when_stuck == WhenStuck::Throttle;
    let switch = json!({ "capability": "auto-converge", "state": state });
    let steps = json!({
        "cpu-throttle-initial": THROTTLE_STEP_PERCENT, "cpu-throttle-increment": THROTTLE_STEP_PERCENT,
    });
    let switch = qmp.run("migrate-set-capabilities", json!({ "capabilities": [switch] }));
    tokio::try_join!(switch, qmp.run("migrate-set-parameters", steps)).map(drop)
}

/// The progress of the copy of memory from pass to pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Course {
    /// The least that a pass has left, bytes.
    least_bytes: Option<u64>,
    /// Number of passes since then.
    fruitless: u32,
}

impl Course {
    /// Records what a pass has left. Returns whether there is no more progress.
    fn is_stuck(&mut self, left_bytes: u64) -> bool {
        if self.least_bytes.is_none_or(|least| left_bytes < least - least / PROGRESS_DIVISOR) {
            (self.least_bytes, self.fruitless) = (Some(left_bytes), 0);
        } else {
            self.fruitless += 1;
        }
        self.fruitless > FRUITLESS_PASSES_MAX
    }
}

impl Owner {
    /// Called when a pass over memory begins: raises the allowed downtime.
    pub(super) async fn passed(&mut self, pass: u64) -> Result<(), Fault> {
        let Some(outgoing) = &self.record.outgoing else { return Ok(()) };
        let limits = outgoing.limits.clone();
        let downtime_ms = downtime_ms(limits.downtime_ms, pass);
        // Asked of QEMU, because another agent may have begun this migration.
        let now = self.qmp.run("query-migrate-parameters", json!({})).await?;
        if now["downtime-limit"] == ONE_PASS_DOWNTIME_MS {
            return Ok(());
        }
        self.qmp.run("migrate-set-parameters", json!({ "downtime-limit": downtime_ms })).await?;
        let is_last_resort = limits.when_stuck != WhenStuck::Throttle && downtime_ms == limits.downtime_ms;
        if is_last_resort { self.decide_if_stuck(pass, limits.when_stuck).await } else { Ok(()) }
    }

    async fn decide_if_stuck(&mut self, pass: u64, when_stuck: WhenStuck) -> Result<(), Fault> {
        // The last pass is made while the guest is stopped.
        if self.moved().await?.status != "active" {
            return Ok(());
        }
        let Some(sending) = &mut self.sending else { return Ok(()) };
        let progress = sending.progress;
        if !sending.course.is_stuck(progress.remaining_bytes) {
            return Ok(());
        }
        if when_stuck == WhenStuck::PostCopy {
            // Also with post-copy, QEMU stops before the switch-over and waits for the hand-over.
            self.qmp.run("migrate-start-postcopy", json!({})).await?;
            return Ok(());
        }
        let (left_mib, dirty, sent) =
            (progress.remaining_bytes >> 20, progress.dirty_mib_s, progress.sent_mib_s);
        let why = format!(
            "the guest writes its memory faster than it is sent: {left_mib} MiB are left after {pass} passes; it writes {dirty} \
             MiB/s, and {sent} MiB/s are sent"
        );
        self.undo(why).await?;
        self.advance_sending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first passes may use a tenth of the limit, and each later one twice as much, up to the limit. The result is
    /// never the value for a single pass.
    #[test]
    fn the_stand_still_grows_to_the_limit() {
        let allowed = |limit_ms: u64| [0, 1, 2, 3, 4, 5, 6, 80].map(|pass| downtime_ms(limit_ms, pass));
        assert_eq!(allowed(300), [30, 30, 30, 60, 120, 240, 300, 300]);
        assert_eq!(allowed(1), [1; 8]);
        assert_eq!(allowed(60_000)[..4], [6_000, 6_000, 6_000, 12_000]);
        assert!(allowed(u64::MAX).iter().all(|ms| *ms != ONE_PASS_DOWNTIME_MS));
    }

    /// A guest is stuck when passes no longer leave less. One burst of writes, or slow progress, is not enough.
    #[test]
    fn a_guest_that_is_not_caught_up_with_is_stuck() {
        let check = |left: &[u64], expected: bool| {
            let mut course = Course::default();
            let stuck = left.iter().any(|mib| course.is_stuck(mib << 20));
            assert_eq!(stuck, expected, "{left:?}");
        };
        check(&[64, 64, 63, 64, 65], true);
        check(&[64, 64, 64, 64, 50, 64, 64, 64], false);
        check(&[64, 50, 40, 32, 25, 20, 16, 12], false);
        check(&[64, 300, 64, 50], false);
    }
}
