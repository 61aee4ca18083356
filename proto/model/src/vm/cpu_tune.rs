//! A VM's share of its host's CPUs, and its limit.

use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Invalid;
use crate::invalid::in_range;

/// The highest `cpu.weight` of a cgroup.
pub const SHARES_MAX: u32 = 10_000;
/// The weight of one thread outside of a cgroup.
const SHARES_PER_CPU: u32 = 100;
/// The time over which a limit applies: the kernel's default, µs.
pub const PERIOD_US: u64 = 100_000;
/// From the kernel's smallest quota, 1 ms in that time, to the most vCPUs.
pub const LIMIT_MILLI: RangeInclusive<u64> = 10..=288_000;

/// How much CPU time a VM gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CpuTune {
    /// Its weight against other VMs while their host is busy, up to 10000. 0: 100 for each vCPU.
    pub shares: u32,
    /// Most CPU time of all its vCPUs together, in thousandths of one CPU. 0: no limit.
    pub limit_milli: u64,
}

impl CpuTune {
    /// Is neither set?
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The shares of a VM with so many vCPUs.
    #[must_use]
    pub fn weight(&self, cpus: u32) -> u32 {
        if self.shares > 0 { self.shares } else { cpus.saturating_mul(SHARES_PER_CPU).min(SHARES_MAX) }
    }

    /// The limit as CPU time in each [`PERIOD_US`].
    #[must_use]
    pub fn quota_us(&self) -> Option<u64> {
        (self.limit_milli > 0).then(|| self.limit_milli.saturating_mul(PERIOD_US / 1_000))
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.cpu_tune.shares", self.shares.into(), 0..=SHARES_MAX.into())?;
        self.quota_us()
            .map_or(Ok(()), |_| in_range("spec.cpu_tune.limit_milli", self.limit_milli, LIMIT_MILLI))
    }
}

/// Reads a number of CPUs, such as `1.5` or `1,5`, as thousandths.
#[must_use]
pub fn parse_milli(text: &str) -> Option<u64> {
    let (whole, fraction) = text.trim().split_once(['.', ',']).unwrap_or((text.trim(), ""));
    let is_number = text.contains(|c: char| c.is_ascii_digit()) && fraction.len() <= 3;
    format!("0{whole}{fraction:0<3}").parse().ok().filter(|_| is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_read_in_cpus() {
        assert_eq!(
            ["2", " 1.5", "0,25", ".125", "0"].map(parse_milli),
            [2_000, 1_500, 250, 125, 0].map(Some)
        );
        assert_eq!(["", ".", "-1", "1e3", "50%", "0.0001", "1.2.3"].map(parse_milli), [None; 7]);
    }
}
