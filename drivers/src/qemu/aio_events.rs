//! Shares out the kernel's events for native AIO. QEMU before 9.0 does not start if it finds none left, and `fs.aio-max-nr` allows only
//! 64 guests by default.

use std::sync::atomic::{AtomicU64, Ordering};

use super::caching::Aio;

/// The events that each thread of QEMU with such a disk takes (`MAX_EVENTS` in its block/linux-aio.c).
const THREAD_EVENTS: u64 = 1_024;
/// Left to other programs, and to other agents on this machine, which may be starting guests too.
const SPARE_EVENTS: u64 = 8 * THREAD_EVENTS;

/// The events that guests of this process are about to take, which the kernel does not count yet.
static PROMISED: AtomicU64 = AtomicU64::new(0);

/// The AIO of a guest. Keep it until QEMU has opened the disks.
#[derive(Debug)]
pub(super) struct Promise {
    pub(super) aio: Aio,
    events: u64,
}

/// The host's AIO, or the thread pool if the events for a guest with so many I/O threads are not there.
pub(super) fn promise(aio: Aio, io_threads: u32) -> Promise {
    let number =
        |name| std::fs::read_to_string(format!("/proc/sys/fs/{name}")).ok()?.trim().parse::<u64>().ok();
    let free = || Some(number("aio-max-nr")?.saturating_sub(number("aio-nr")?));
    promise_from(|| free().unwrap_or(0), aio, io_threads)
}

fn promise_from(free_events: impl FnOnce() -> u64, aio: Aio, io_threads: u32) -> Promise {
    if aio != Aio::Native {
        return Promise { aio, events: 0 };
    }
    let promise = Promise { aio, events: (1 + u64::from(io_threads)) * THREAD_EVENTS };
    // In this order, the events of a guest that takes them meanwhile count at least once.
    let promised = PROMISED.fetch_add(promise.events, Ordering::SeqCst) + promise.events;
    if promised + SPARE_EVENTS <= free_events() { promise } else { Promise { aio: Aio::Threads, events: 0 } }
}

impl Drop for Promise {
    fn drop(&mut self) {
        PROMISED.fetch_sub(self.events, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guests_that_start_at_once_do_not_get_the_same_events() {
        let start = |aio| promise_from(|| 65_536, aio, 0);
        let guests: Vec<_> = (0..100).map(|_| start(Aio::Native)).collect();
        assert_eq!(guests.iter().filter(|guest| guest.aio == Aio::Native).count(), 56);
        assert_eq!(start(Aio::IoUring).aio, Aio::IoUring);
        drop(guests);
        assert_eq!(start(Aio::Native).aio, Aio::Native);
    }
}
