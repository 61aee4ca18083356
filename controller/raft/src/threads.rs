//! The threads of the core: consensus, its transport and its timers run on a runtime of their own.
//!
//! Thousands of waiting API calls must not delay a heartbeat or an election. A thread that mostly sleeps gets the CPU at
//! once when it wakes; a task in a long queue does not.

use std::io;

use rustix::process::{getpid, getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime};

/// Two, so that one thread can send a heartbeat while the other encrypts a large message.
pub(super) const WORKERS: usize = 2;

/// How much nicer than the core the threads are that serve the sessions of agents: on a full CPU they get two thirds of its share.
const SESSIONS_NICENESS: i32 = 2;
/// The same for calls and the leader's own work: a third.
const CALLS_NICENESS: i32 = 5;
/// The same for writing a snapshot: a tenth.
const BACKGROUND_NICENESS: i32 = 10;

/// Lets the core come before the calling thread. For the threads on which a controller serves calls.
pub fn yield_to_core() {
    lower_priority(CALLS_NICENESS);
}

/// Linux has a nice value for each thread (setpriority(2)), and anybody may raise it. That of the main thread is the base.
fn lower_priority(niceness: i32) {
    let lowered =
        getpriority_process(Some(getpid())).and_then(|base| setpriority_process(None, base + niceness));
    if let Err(error) = lowered {
        tracing::debug!(%error, "the priority of a thread stays as it is");
    }
}

/// Runs long work on a thread of its own, because its low priority cannot be taken back.
pub(super) async fn in_background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        lower_priority(BACKGROUND_NICENESS);
        // The replica may have stopped meanwhile.
        drop(done.send(work()));
    })?;
    result.await.map_err(|_| io::Error::other(format!("the thread {name} has panicked")))
}

fn below_core(name: &str, workers: usize, niceness: i32) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(workers)
        .thread_name(name)
        .on_thread_start(move || lower_priority(niceness))
        .enable_all();
    builder
}

/// A runtime that can be dropped anywhere, also in async code.
#[derive(Debug)]
pub struct Threads {
    /// None only while this is dropped.
    runtime: Option<Runtime>,
}

impl Threads {
    pub(super) fn start() -> io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(WORKERS).thread_name("raft").enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// Threads for the sessions of agents, so that no ping or lease waits for a caller, or for work on the whole cluster. As many as the
    /// current runtime has.
    pub fn for_sessions() -> io::Result<Self> {
        let mut builder =
            below_core("sessions", Handle::current().metrics().num_workers(), SESSIONS_NICENESS);
        // A worker's own queue holds 256 tasks, and the others wait in the global one. Tokio would prefer the worker's, so that on a full
        // CPU some sessions wait many times longer than the rest. This takes from both in turn.
        Ok(Self { runtime: Some(builder.global_queue_interval(2).build()?) })
    }

    /// A thread for the leader's own work, so that this never queues behind callers. Its loops are one task.
    pub fn for_leader() -> io::Result<Self> {
        Ok(Self { runtime: Some(below_core("leader", 1, CALLS_NICENESS).build()?) })
    }

    /// Spawns tasks on these threads.
    #[must_use]
    pub fn handle(&self) -> &Handle {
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
