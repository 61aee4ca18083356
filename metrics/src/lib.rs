//! Counts and times what a process does, and writes it in the text format of Prometheus (version 0.0.4).
//!
//! Metrics are statics of the crate that counts: a process is one controller or one agent, so nothing has to be passed around, not even for
//! what happens deep inside (a sync of the log). Each crate lists its metrics in one table. Only those are served, and docs/monitoring.md
//! lists the same ones.
//!
//! DECISION: no library, but three hundred lines of atomics. The `prometheus` crate takes a lock and allocates labels for each vector, and
//! brings protobuf along; an agent should stay below 10 MiB. This crate uses only the monotonic clock, and no I/O except to read about its
//! own process.

mod family;
mod histogram;
pub mod own_log;
mod process;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

pub use family::{Cell, Family};
pub use histogram::{Histogram, Timing};
pub use process::{machine_memory_bytes, process, resident_bytes};

/// Declares the metrics of a crate: a static for each, and `ALL` of them.
///
/// `NAME = Kind("name", "help.");`, and for a [`Family`] also the names of its labels and the kind of its cells.
#[macro_export]
macro_rules! table {
    ($vis:vis static; $(
        $name:ident = $kind:ident($text:literal, $help:literal $(, [$($label:literal),+], $cell:ident)?);
    )*) => {
        $(
            #[doc = $help]
            $vis static $name: $crate::$kind =
                $crate::$kind::new($text, $help $(, &[$($label),+], $crate::Cell::$cell)?);
        )*

        /// Every metric of this crate.
        $vis static ALL: &[&dyn $crate::Metric] = &[$(&$name),*];
    };
}

/// The content type of [`render`].
pub const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// One metric of a table.
pub trait Metric: Sync + std::fmt::Debug {
    /// Its name, with the unit at the end: `_seconds`, `_bytes`, or `_total` for a counter.
    fn name(&self) -> &'static str;
    /// What it measures, in one sentence.
    fn help(&self) -> &'static str;
    /// `counter`, `gauge` or `histogram`.
    fn kind(&self) -> &'static str;
    /// Names of its labels.
    fn labels(&self) -> &'static [&'static str] {
        &[]
    }
    /// Writes its values, one in a line.
    fn write(&self, out: &mut String);
}

/// All metrics of these tables as text.
#[must_use]
pub fn render(tables: &[&[&dyn Metric]]) -> String {
    let mut out = String::new();
    for metric in tables.iter().copied().flatten() {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "# HELP {} {}", metric.name(), metric.help());
        let _ = writeln!(out, "# TYPE {} {}", metric.name(), metric.kind());
        metric.write(&mut out);
    }
    out
}

/// A table of metrics as docs/monitoring.md has it.
#[must_use]
pub fn page(table: &[&dyn Metric]) -> String {
    let mut out = "| metric | kind | labels | what |\n| --- | --- | --- | --- |\n".to_owned();
    for metric in table {
        let (name, kind, help) = (metric.name(), metric.kind(), metric.help());
        let _ = writeln!(out, "| `{name}` | {kind} | {} | {help} |", metric.labels().join(", "));
    }
    out
}

/// A metric that only grows.
#[derive(Debug)]
pub struct Counter {
    name: &'static str,
    help: &'static str,
    count: AtomicU64,
}

impl Counter {
    /// A counter at 0.
    #[must_use]
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help, count: AtomicU64::new(0) }
    }

    /// Adds 1.
    pub fn inc(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.count.fetch_add(count, Ordering::Relaxed);
    }

    /// The present count.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

impl Metric for Counter {
    fn name(&self) -> &'static str {
        self.name
    }
    fn help(&self) -> &'static str {
        self.help
    }
    fn kind(&self) -> &'static str {
        "counter"
    }
    fn write(&self, out: &mut String) {
        let _ = writeln!(out, "{} {}", self.name, self.get());
    }
}

/// A metric that goes up and down.
#[derive(Debug)]
pub struct Gauge {
    name: &'static str,
    help: &'static str,
    value: AtomicI64,
}

impl Gauge {
    /// A gauge at 0.
    #[must_use]
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help, value: AtomicI64::new(0) }
    }

    /// Sets the value. One that is too large for an `i64` becomes the largest there is.
    pub fn set(&self, value: u64) {
        self.value.store(i64::try_from(value).unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// The present value.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.value.load(Ordering::Relaxed)
    }

    /// Adds 1 until the returned value is dropped.
    #[must_use]
    pub fn held(&'static self) -> Held {
        self.value.fetch_add(1, Ordering::Relaxed);
        Held(self)
    }
}

impl Metric for Gauge {
    fn name(&self) -> &'static str {
        self.name
    }
    fn help(&self) -> &'static str {
        self.help
    }
    fn kind(&self) -> &'static str {
        "gauge"
    }
    fn write(&self, out: &mut String) {
        let _ = writeln!(out, "{} {}", self.name, self.get());
    }
}

/// Counts as 1 in a [`Gauge`] until it is dropped.
#[derive(Debug)]
pub struct Held(&'static Gauge);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.value.fetch_sub(1, Ordering::Relaxed);
    }
}
