//! Benchmarks of what a portal asks for all the time: pages of lists, the history of load, and consoles.

pub(crate) mod console;
pub(crate) mod history;
pub(crate) mod page;

fn ms_since(began: std::time::Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e3
}
