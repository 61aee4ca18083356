//! Runs work with files of disks on threads of its own. Disks may be on a network share, and if its server is gone,
//! every access waits for it and cannot be interrupted.
//!
//! The threads that a runtime has for blocking work are not used for this. There are few of them, all guests need
//! them, and the agent cannot end before they do.

use std::io;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Runs `work` on a new thread. If the future is dropped, the thread goes on alone.
///
/// # Errors
/// Those of the work, and that no thread can be created.
pub async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (end, ended) = oneshot::channel();
    // The caller may have given up.
    start(Box::new(move || drop(end.send(work()))))?;
    ended.await.unwrap_or_else(|e| Err(io::Error::other(e)))
}

/// Takes a box, so that the start of a thread is compiled once and not for each of a hundred callers.
fn start(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let runtime = Handle::current();
    let work = move || {
        let _inside = runtime.enter();
        work();
    };
    std::thread::Builder::new().name("storage".to_owned()).spawn(work).map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    /// Work that never ends keeps no thread from other work.
    #[test]
    fn silent_storage_takes_no_thread() {
        let limit = Duration::from_secs(10);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().max_blocking_threads(1).build();
        let (runtime, (answer, server)) = (runtime.unwrap(), mpsc::channel::<()>());
        let done = runtime.block_on(async {
            let silent = on_own_thread(move || Ok(server.recv().is_ok()));
            assert!(timeout(Duration::from_millis(10), silent).await.is_err());
            assert_eq!(on_own_thread(|| Ok(7)).await.unwrap(), 7);
            timeout(limit, tokio::task::spawn_blocking(|| 8)).await
        });
        drop(answer);
        assert_eq!(done.expect("the thread is free").unwrap(), 8);
    }
}
