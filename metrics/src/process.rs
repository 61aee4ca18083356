//! Metrics of the process itself, which the kernel knows: proc(5).

use crate::{Cell, Family, Gauge, Metric};

/// Bytes of a page, on all machines that are supported.
const PAGE_BYTES: u64 = 4096;

static BUILD: Family =
    Family::new("dunlin_build_info", "Always 1; the version is its label.", &["version"], Cell::Gauge);
static RESIDENT: Gauge = Gauge::new("process_resident_memory_bytes", "Memory in RAM, shared pages included.");
static FILES: Gauge = Gauge::new("process_open_fds", "Open file descriptors.");
static THREADS: Gauge = Gauge::new("process_threads", "Threads.");

static ALL: &[&dyn Metric] = &[&BUILD, &RESIDENT, &FILES, &THREADS];

/// Reads the values of this process, and returns the table of its metrics.
#[must_use]
pub fn process(version: &str) -> &'static [&'static dyn Metric] {
    BUILD.set_all([(vec![version], 1)]);
    // A value that cannot be read stays as it was.
    if let Some(bytes) = resident_bytes() {
        RESIDENT.set(bytes);
    }
    if let Ok(files) = std::fs::read_dir("/proc/self/fd") {
        FILES.set(files.count() as u64);
    }
    if let Ok(threads) = std::fs::read_dir("/proc/self/task") {
        THREADS.set(threads.count() as u64);
    }
    ALL
}

/// The memory of this process that is in RAM.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    Some(second_field("/proc/self/statm")? * PAGE_BYTES)
}

/// The RAM of this machine.
#[must_use]
pub fn machine_memory_bytes() -> Option<u64> {
    // The first line is `MemTotal: 123 kB`.
    Some(second_field("/proc/meminfo")? << 10)
}

fn second_field(file: &str) -> Option<u64> {
    std::fs::read_to_string(file).ok()?.split_whitespace().nth(1)?.parse().ok()
}
