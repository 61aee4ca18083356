//! The clock, the timer and the file system that an agent uses. A process has those of the machine; a simulation replaces them, so that its
//! seed alone decides what happens.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

pub use dunlin_drivers::files::Later;
use dunlin_drivers::files::{Files, ThisMachine};
use dunlin_pki::Clock;
use tokio::time::Instant;

/// A timer that no change of the clock affects.
pub trait Timer: Debug + Send + Sync {
    /// Time since some fixed moment before the agent began.
    fn elapsed(&self) -> Duration;
    /// A future that is ready after `time`.
    fn sleep(&self, time: Duration) -> Later;
}

/// The timer of this machine.
#[derive(Clone, Copy, Debug)]
struct Machine(Instant);

impl Timer for Machine {
    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep(&self, time: Duration) -> Later {
        Box::pin(tokio::time::sleep(time))
    }
}

/// The clock, the timer and the file system of an agent.
#[derive(Clone, Debug)]
pub struct Environment {
    /// This host's time, ms since 1970.
    pub clock: Clock,
    /// Measures all waits and time limits.
    pub timer: Arc<dyn Timer>,
    /// The file system of the journal.
    pub files: Arc<dyn Files>,
}

impl Environment {
    /// The output of `work`. None: it takes longer than `limit`.
    pub async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            // Without `biased` the order is random, and a simulation must be repeatable.
            biased;
            done = work => Some(done),
            () = self.timer.sleep(limit) => None,
        }
    }

    /// The environment of this machine.
    pub fn this_machine() -> Self {
        let timer = Arc::new(Machine(Instant::now()));
        Self { clock: Clock::system(), timer, files: Arc::new(ThisMachine) }
    }
}
