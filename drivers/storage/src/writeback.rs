//! Has the kernel write a file to its storage while the rest is still being produced. Left alone, it begins only when a tenth of the host's
//! memory is dirty, and the sync at the end then waits for all of that. Makes nothing durable.

use std::convert::Infallible;
use std::fs::File;
use std::num::NonZeroU64;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{Advice, fadvise};

use crate::durable;

/// A fast copy writes some tens of MiB in this time.
const INTERVAL: Duration = Duration::from_millis(50);

/// Starts writing a part of a file; with a length of 0, all from `offset` on. What is written already leaves the page cache.
pub(crate) fn start(file: &File, offset: u64, length: u64) {
    // It is only advice, and the sync reports a write that fails.
    let _ = fadvise(file, offset, NonZeroU64::new(length), Advice::DontNeed);
}

/// Does the same for a whole file as long as `work`, another program, writes it.
pub(crate) async fn during<T>(path: &Path, work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        done = work => done,
        never = repeat(path) => match never {},
    }
}

async fn repeat(path: &Path) -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let path = path.to_owned();
        // The file may not exist yet.
        let _ = durable::on_own_thread(move || File::open(path).map(|file| start(&file, 0, 0))).await;
    }
}
