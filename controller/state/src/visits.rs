//! Counts the objects that are read from any state. Tests compare that between cluster sizes: unlike time, it is the same on every run.

#[cfg(feature = "count-visits")]
thread_local! {
    static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

#[inline]
pub(crate) fn record() {
    #[cfg(feature = "count-visits")]
    VISITS.set(VISITS.get() + 1);
}

/// The number of objects that this thread has read so far.
#[cfg(feature = "count-visits")]
#[must_use]
pub fn total() -> u64 {
    VISITS.get()
}
