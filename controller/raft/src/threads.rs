//! The threads of the core: consensus, its transport and its timers run on a runtime of their own.
//!
//! Thousands of waiting API calls must not delay a heartbeat or an election. A thread that mostly sleeps gets the CPU at
//! once when it wakes; a task in a long queue does not.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Two, so that one thread can answer while the other applies a pack.
pub(super) const WORKERS: usize = 2;

/// A runtime that can be dropped anywhere, also in async code.
pub(super) struct Threads {
    /// None only while this is dropped.
    runtime: Option<Runtime>,
}

impl Threads {
    pub(super) fn start() -> io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(WORKERS).thread_name("raft").enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    pub(super) fn handle(&self) -> &Handle {
        self.runtime.as_ref().map(Runtime::handle).expect("there is a runtime until it is dropped")
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Waiting would block the task that holds the last handle. The store has closed by then.
            runtime.shutdown_background();
        }
    }
}
