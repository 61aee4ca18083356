//! The kernel's pressure stall information (its Documentation/accounting/psi.rst).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// For how long at least one thread of a guest or a host has waited for a resource: the kernel's pressure stall information.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stalls {
    /// For a CPU, ms.
    pub cpu_ms: u64,
    /// For memory that had to be freed or read back, ms.
    pub memory_ms: u64,
    /// For storage, ms.
    pub io_ms: u64,
}

impl Stalls {
    /// Takes the totals from the kernel's files for `cpu`, `memory` and `io`, whose contents `read` returns.
    pub fn from_files(read: impl Fn(&str) -> Option<String>) -> Self {
        let total_us = |text: String| {
            text.lines().find(|line| line.starts_with("some "))?.rsplit_once("total=")?.1.parse::<u64>().ok()
        };
        let [cpu_ms, memory_ms, io_ms] =
            ["cpu", "memory", "io"].map(|name| read(name).and_then(total_us).unwrap_or_default() / 1_000);
        Self { cpu_ms, memory_ms, io_ms }
    }
}
