//! Memory as a load, expressed as [pain](super::pain) so that it can be weighed against CPU and the cost of a migration.
//!
//! ```text
//! shortage   what the VMs use, and may still take up to a tenth of the host, beyond the memory that the host has for them
//! unfair     what they use above the share of the whole cluster plus the band of the level
//! ```
//! Without overcommit the VMs cannot take more than the host has, so a full host has no shortage. Memory is converted to CPU at the ratio
//! of the whole cluster: with each host's own ratio, it would pay to move a shortage from one host to another.

use super::level::Thresholds;
use super::pain::{HostPain, share_ppm};

/// Share of a host that is kept free for VMs that may still grow, percent: what they can take in the minutes until a migration has ended.
const HEADROOM_PERCENT: u64 = 10;

/// How much more a shortage counts than the same share of CPU: a host without any headroom is about to swap, which stalls all its VMs.
const SHORTAGE_WEIGHT: u64 = 100 / HEADROOM_PERCENT;

/// The memory of one or more VMs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryUse {
    pub(crate) used_mib: u64,
    /// What they were promised and do not use yet.
    growth_mib: u64,
}

impl MemoryUse {
    /// A VM without a measurement is assumed to use all of its memory.
    pub(crate) fn of(promised_mib: u64, measured_mib: Option<u64>) -> Self {
        let used_mib = measured_mib.filter(|mib| *mib > 0).unwrap_or(promised_mib);
        Self { used_mib, growth_mib: promised_mib.saturating_sub(used_mib) }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            used_mib: self.used_mib.saturating_add(other.used_mib),
            growth_mib: self.growth_mib.saturating_add(other.growth_mib),
        }
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            used_mib: self.used_mib.saturating_sub(other.used_mib),
            growth_mib: self.growth_mib.saturating_sub(other.growth_mib),
        }
    }

    /// What a host has for these VMs if they wait for memory: less than they have now, whatever else takes the rest.
    pub(crate) const fn capacity_under_pressure_mib(self) -> u64 {
        self.used_mib - self.used_mib.saturating_mul(HEADROOM_PERCENT) / 100
    }

    /// What a host with this much memory for VMs lacks.
    pub(crate) fn shortage_mib(self, capacity_mib: u64) -> u64 {
        let headroom_mib = self.growth_mib.min(capacity_mib.saturating_mul(HEADROOM_PERCENT) / 100);
        self.used_mib.saturating_add(headroom_mib).saturating_sub(capacity_mib)
    }
}

/// How memory counts in a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryScale {
    /// Used share of the memory of all hosts, ppm.
    pub(crate) fleet_ppm: u64,
    /// Use above this share of a host is unfair, ppm.
    from_ppm: u64,
    /// How much of that use counts, ppm.
    weight_ppm: u64,
    /// CPUs per MiB of the cluster, as a share of a thousandth, ppm.
    milli_per_mib_ppm: u64,
}

impl MemoryScale {
    /// The scale for the totals of a cluster. Unless it `spreads`, its hosts are meant to be filled unevenly.
    pub(crate) fn new(
        (used_mib, capacity_mib): (u64, u64),
        capacity_milli: u64,
        thresholds: &Thresholds,
        spreads: bool,
    ) -> Self {
        let fleet_ppm = share_ppm(used_mib, capacity_mib);
        Self {
            fleet_ppm,
            from_ppm: fleet_ppm.saturating_add(thresholds.band_percent * 10_000),
            weight_ppm: if spreads { thresholds.unfair_ppm } else { 0 },
            milli_per_mib_ppm: share_ppm(capacity_milli, capacity_mib),
        }
    }

    /// The pain of a host with this much memory for VMs.
    pub(crate) fn pain(&self, memory: MemoryUse, capacity_mib: u64) -> HostPain {
        let share = |amount: u64, ppm: u64| amount.saturating_mul(ppm) / 1_000_000;
        let unfair_mib = memory.used_mib.saturating_sub(share(capacity_mib, self.from_ppm));
        let weighted_mib = memory.shortage_mib(capacity_mib).saturating_mul(SHORTAGE_WEIGHT);
        HostPain {
            unserved_milli: share(weighted_mib, self.milli_per_mib_ppm),
            unfair_milli: share(share(unfair_mib, self.milli_per_mib_ppm), self.weight_ppm),
        }
    }
}
