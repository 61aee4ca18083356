//! Chooses what is done about a guest that should run, but was halted by something else than a user. Pure.

use dunlin_drivers::hypervisor::Halted;
use dunlin_model::desired::{Assignment, Role};
use dunlin_model::vm::{HaltCause, RestartPolicy};

use super::plan::Step;

/// First pause before a guest is resumed that was halted by a disk error, ms. Some errors are over at once.
const RETRY_MIN_MS: u64 = 1_000;

/// Longest pause, ms: whoever has made room on the disk waits no longer than that, and a try costs the host one write that fails.
const RETRY_MAX_MS: u64 = 15_000;

/// When a halted guest is to be resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retry {
    /// When it last stopped, ms since 1970.
    at_ms: u64,
    pause_ms: u64,
}

impl Retry {
    fn of(halted: &Halted) -> Self {
        let pause_ms = RETRY_MIN_MS.saturating_mul(1 << halted.tries.min(16)).min(RETRY_MAX_MS);
        Self { at_ms: halted.at_ms, pause_ms }
    }

    /// The moment to wait for, ms since 1970. None: the guest is due, as it is when the clock was set back.
    pub(super) fn not_before(self, now_ms: u64) -> Option<u64> {
        let due_ms = self.at_ms.saturating_add(self.pause_ms);
        (self.at_ms <= now_ms && now_ms < due_ms).then_some(due_ms)
    }
}

/// The next step for a halted guest that should run.
pub(super) fn step(halted: &Halted, desired: &Assignment) -> Step {
    let restarts = desired.spec.restart == RestartPolicy::OnCrash && matches!(desired.role, Role::Run { .. });
    match halted.halt.cause {
        // Lost locks are only inferred, and a try through the same open file does no harm.
        HaltCause::NoSpace | HaltCause::IoError | HaltCause::LocksLost => Step::Retry(Retry::of(halted)),
        HaltCause::Suspended if matches!(desired.role, Role::Run { wake: true, .. }) => Step::Resume,
        // Its end counts as a crash: the leader decides whether and where the VM is started again.
        HaltCause::InternalError if restarts => Step::Destroy,
        // The process of a crashed guest is there only because somebody told the hypervisor to keep it.
        HaltCause::Crashed | HaltCause::InternalError | HaltCause::Suspended => Step::Rest,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::Halt;

    use super::*;

    /// A guest whose disk is full is tried again after pauses that grow up to a bound, whatever becomes of the clock.
    #[test]
    fn pauses_grow() {
        let halt = Halt { cause: HaltCause::NoSpace, message: String::new() };
        let pause = |tries| {
            let retry = Retry::of(&Halted { halt: halt.clone(), tries, at_ms: 10_000 });
            retry.not_before(10_000).map(|due_ms| due_ms - 10_000)
        };
        assert_eq!([0, 1, 2, 3, 4, 99].map(pause), [1_000, 2_000, 4_000, 8_000, 15_000, 15_000].map(Some));
        let retry = Retry::of(&Halted { halt, tries: 0, at_ms: 10_000 });
        assert_eq!(
            [9_999, 10_999, 11_000].map(|now_ms| retry.not_before(now_ms)),
            [None, Some(11_000), None]
        );
    }
}
