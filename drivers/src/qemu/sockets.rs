//! The places for vCPUs and DIMMs of a machine that can grow, and what is in them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dunlin_model::vm::hotplug::{MEMORY_SLOTS, MEMORY_STEP_MIB};
use dunlin_model::vm::{Topology, VmSpec};
use serde::{Deserialize, Serialize};

/// If its memory at boot ends at 64 GiB or beyond, Linux has blocks of up to 2 GiB (`probe_memory_block_size`). That end includes up to
/// 2 GiB of addresses for PCI.
const LARGE_FROM_MIB: u64 = 62 << 10;
/// The largest of those blocks.
const LARGE_STEP_MIB: u64 = 2 << 10;

/// The vCPUs. All but the first are plugged in, also at boot, so that each of them can be removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vcpus {
    pub(super) possible: u32,
    at_boot: u32,
    /// The places that have a vCPU.
    pub(super) taken: BTreeSet<u32>,
}

impl Vcpus {
    pub(super) fn of(spec: &VmSpec) -> Option<Self> {
        (spec.hotplug.max_cpus > 0).then(|| Self {
            possible: spec.possible_cpus(),
            at_boot: spec.cpus,
            taken: (0..spec.cpus).collect(),
        })
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.taken.len()).unwrap_or(u32::MAX)
    }

    /// The numbers that the guest gives to those beyond its first ones.
    pub(super) fn added(&self) -> Range<u64> {
        self.at_boot.into()..self.count().into()
    }

    /// The places that are taken once there are `count` vCPUs.
    pub(super) fn resized(&self, count: u32) -> Result<BTreeSet<u32>, String> {
        if count > self.possible {
            return Err(format!("its sockets have room for {} vCPUs", self.possible));
        }
        let free = (0..self.possible).filter(|place| !self.taken.contains(place));
        Ok(self.taken.iter().copied().chain(free).take(count as usize).collect())
    }

    /// The value of `-smp`.
    pub(super) fn option(&self, topology: Topology) -> String {
        format!("1,maxcpus={},sockets={},threads={}", self.possible, topology.sockets, topology.threads)
    }
}

/// The memory at boot, which cannot be removed, and the DIMMs that were added since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Memory {
    boot_mib: u64,
    max_mib: u64,
    /// The addresses of the DIMM in each slot, MiB.
    pub(super) dimms: BTreeMap<u64, Range<u64>>,
}

/// What brings a guest to another amount of memory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DimmChange {
    Add { slot: u64, size_mib: u64 },
    Remove(Vec<u64>),
}

impl Memory {
    pub(super) fn of(spec: &VmSpec) -> Option<Self> {
        let (boot_mib, max_mib) = (spec.mem_mib, spec.hotplug.max_mem_mib);
        (max_mib > boot_mib).then(|| Self { boot_mib, max_mib, dimms: BTreeMap::new() })
    }

    /// The slots with the sizes of their DIMMs.
    fn sizes_mib(&self) -> impl Iterator<Item = (u64, u64)> {
        self.dimms.iter().map(|(slot, at)| (*slot, at.end.saturating_sub(at.start)))
    }

    pub(super) fn total_mib(&self) -> u64 {
        self.sizes_mib().fold(self.boot_mib, |sum, (_, size_mib)| sum.saturating_add(size_mib))
    }

    pub(super) fn change_to(&self, mem_mib: u64) -> Result<DimmChange, String> {
        let size_mib = mem_mib.abs_diff(self.total_mib());
        if mem_mib <= self.total_mib() {
            let refusal = || {
                format!(
                    "only memory added on top of the initial {} MiB can be removed, in the same increments",
                    self.boot_mib
                )
            };
            return self.slots_with(size_mib).map(DimmChange::Remove).ok_or_else(refusal);
        }
        let step_mib = if self.boot_mib < LARGE_FROM_MIB { MEMORY_STEP_MIB } else { LARGE_STEP_MIB };
        if !size_mib.is_multiple_of(step_mib) {
            return Err(format!("memory is added in multiples of {step_mib} MiB"));
        }
        let slot = (0..MEMORY_SLOTS).find(|slot| !self.dimms.contains_key(slot));
        Ok(DimmChange::Add {
            slot: slot.ok_or_else(|| format!("all its {MEMORY_SLOTS} memory slots are in use"))?,
            size_mib,
        })
    }

    /// Slots whose DIMMs have exactly this size together. Later ones are preferred, since the guest has used them least.
    fn slots_with(&self, wanted_mib: u64) -> Option<Vec<u64>> {
        let mut sums = BTreeMap::from([(0, Vec::new())]);
        for (slot, size_mib) in self.sizes_mib() {
            let with_it: Vec<_> = sums
                .range(..wanted_mib)
                .map(|(sum, slots)| (sum + size_mib, [&[slot], &slots[..]].concat()))
                .collect();
            sums.extend(with_it);
        }
        sums.remove(&wanted_mib)
    }

    /// The value of `-m`.
    pub(super) fn option(&self) -> String {
        format!("size={}M,slots={MEMORY_SLOTS},maxmem={}M", self.boot_mib, self.max_mib)
    }

    /// The options for the DIMMs, with their values.
    pub(super) fn devices(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.sizes_mib().flat_map(|(slot, size_mib)| {
            let (id, backend, address) = (dimm_id(slot), backend_id(slot), self.dimms[&slot].start << 20);
            [
                ("-object", format!("memory-backend-ram,id={backend},size={size_mib}M")),
                ("-device", format!("pc-dimm,id={id},memdev={backend},slot={slot},addr={address:#x}")),
            ]
        })
    }
}

pub(super) fn dimm_id(slot: u64) -> String {
    format!("dimm{slot}")
}

/// A migration names the memory by it, so it must not change.
pub(super) fn backend_id(slot: u64) -> String {
    format!("dimm{slot}-ram")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dimms_are_added_in_steps_and_removed_whole() {
        let memory = Memory {
            boot_mib: 1000,
            max_mib: 1 << 20,
            dimms: [(0, 0..256), (2, 256..640), (3, 640..896)].into(),
        };
        assert_eq!(memory.change_to(1896 + 128), Ok(DimmChange::Add { slot: 1, size_mib: 128 }));
        for (mem_mib, slots) in [(1896, &[][..]), (1640, &[3]), (1384, &[3, 0]), (1000, &[3, 2, 0])] {
            assert_eq!(memory.change_to(mem_mib), Ok(DimmChange::Remove(slots.to_vec())));
        }
        assert!([2000, 1768, 872].iter().all(|mem_mib| memory.change_to(*mem_mib).is_err()));
        let large = Memory { boot_mib: 64 << 10, dimms: BTreeMap::new(), ..memory };
        assert!(large.change_to(65 << 10).unwrap_err().contains("2048 MiB"));
    }

    #[test]
    fn vcpus_fill_gaps_and_leave_from_the_end() {
        let vcpus = Vcpus { possible: 5, at_boot: 1, taken: [0, 2, 3].into() };
        assert_eq!((vcpus.resized(4), vcpus.resized(2)), (Ok([0, 1, 2, 3].into()), Ok([0, 2].into())));
        vcpus.resized(6).unwrap_err();
    }
}
