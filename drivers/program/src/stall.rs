//! Deadlines for work that grows with memory or disks. They run out only if the process that does the work reads, writes and allocates nothing.

use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::timeout;

/// Less than this within a deadline is no progress: an idle QEMU reads its event descriptors.
const PROGRESS_BYTES_MIN: u64 = 16 << 20;

/// Waits for `work` as long as the process makes progress within each `limit`. If that cannot be measured, `limit` is for all of it.
pub async fn unless_stalled<T>(
    limit: Duration,
    pid: impl Fn() -> Option<u32>,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    while_growing(
        limit,
        || pid().map_or(0, |pid| io_bytes(pid).unwrap_or(0) + memory_bytes(pid).unwrap_or(0)),
        Box::pin(work),
    )
    .await
}

async fn while_growing<T>(
    limit: Duration,
    bytes: impl Fn() -> u64,
    mut work: impl Future<Output = T> + Unpin,
) -> Result<T, Elapsed> {
    let mut before = 0;
    loop {
        let result = timeout(limit, &mut work).await;
        if result.is_ok() || bytes() < before + PROGRESS_BYTES_MIN {
            return result;
        }
        before = bytes();
    }
}

/// What a process has read and written so far; see `proc_pid_io(5)`.
fn io_bytes(pid: u32) -> Option<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    counters
        .lines()
        .filter_map(|line| line.split_once("char: "))
        .map(|(_, bytes)| bytes.parse::<u64>().ok())
        .sum()
}

/// The memory that a process has touched; see `proc_pid_status(5)`. QEMU takes minutes to pin or preallocate that of a large guest.
fn memory_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let sizes =
        status.lines().filter_map(|line| line.strip_prefix("VmHWM:").or(line.strip_prefix("HugetlbPages:")));
    sizes.map(|size| Some(size.split_whitespace().next()?.parse::<u64>().ok()? << 10)).sum()
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_may_take_as_long_as_it_makes_progress() {
        for (busy_s, is_done, took_s) in [(9_000, true, 5_000), (200, false, 300), (0, false, 100)] {
            let (start, work) = (Instant::now(), Box::pin(sleep(Duration::from_secs(5_000))));
            let result =
                while_growing(Duration::from_secs(100), || start.elapsed().as_secs().min(busy_s) << 20, work)
                    .await;
            assert_eq!((result.is_ok(), start.elapsed().as_secs()), (is_done, took_s));
        }
        let own = || io_bytes(std::process::id()).unwrap();
        let before = own();
        assert!(own() > before, "reading the counters counts");
        let before = memory_bytes(std::process::id()).unwrap();
        let touched = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(memory_bytes(std::process::id()).unwrap() >= before + touched.len() as u64 / 2);
    }
}
