//! The longest time from the death of a host until each of its protected VMs runs elsewhere.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dunlin_model::VmId;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::vm::Vm;

use super::Barrier;
use crate::State;

/// VMs that are restarted at a time on each host: as many as an agent starts at once.
pub const STARTS_PER_HOST: usize = 8;
/// Allowance for deciding, placing and starting a wave of VMs, ms. That takes a second on an idle host.
const WAVE_MS: u64 = 6_000;
/// Further allowance for each VM that a host starts in the wave, ms. They share its processors.
const START_MS: u64 = 750;
/// An agent reports a lost directory within this time, ms: it probes every 10 s, and waits 5 s for the response.
const POOL_DETECT_MS: u64 = 15_000;
/// For how long a pool has to be lost on one host alone, ms. If it is down everywhere, the others have reported that before.
pub const POOL_LOST_MS: u64 = POOL_DETECT_MS + 5_000;
/// Allowance for a BMC to cut the power and report it, ms.
const POWER_OFF_MS: u64 = 15_000;
/// Allowance for the storage to bar a host, ms. Ceph takes four seconds, and ten on an overloaded machine.
const BAR_MS: u64 = 15_000;
/// An agent waits up to so much longer for Ceph or a SAN than for a directory before it reports it as lost, ms.
const CEPH_PATIENCE_MS: u64 = 30_000;
/// Allowance for Ceph to go on without a dead machine, ms: by default 15 s for an election, 26 s to mark its OSDs down, and peering.
const STORAGE_FAILOVER_MS: u64 = 60_000;
/// Allowance for a leader that dies with the host, ms: agents give a silent leader up after 7 s.
const LEADER_CHANGE_MS: u64 = 8_000;
/// A start that finds a disk locked is tried again after this long at most, ms.
const LOCK_RETRY_MS: u64 = 5_000;

/// Whether the leader may change before the VMs of a failed host run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderChange {
    Never,
    /// It fails with the host.
    WithHost,
    /// A maintenance reboots its machine. The next leader begins the fence again.
    AnyTime,
}

/// The parts of the time that a VM is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartBound {
    /// Until storage that ran on the host works without it, ms.
    pub storage_ms: u64,
    /// Until the host counts as dead, ms.
    pub detect_ms: u64,
    /// What then proves that the VM has stopped.
    pub barrier: Barrier,
    /// How long that takes, ms.
    pub fence_ms: u64,
    /// Until a start finds the locks of the host freed, counted from the fault, ms.
    pub unlocked_ms: u64,
    /// Until the VM runs, including the VMs that start before it, ms.
    pub start_ms: u64,
    can_evict: bool,
}

impl RestartBound {
    /// The sum of the parts, ms.
    #[must_use]
    pub const fn total_ms(&self) -> u64 {
        self.storage_ms + self.detect_ms + self.fence_ms + self.locks_ms() + self.start_ms
    }

    /// For how much longer the storage keeps the locks of a host that is fenced, ms.
    #[must_use]
    pub const fn locks_ms(&self) -> u64 {
        self.unlocked_ms.saturating_sub(self.storage_ms + self.detect_ms + self.fence_ms)
    }

    /// The bound if the host loses only its storage, ms. None: the guest then waits for that.
    #[must_use]
    pub fn storage_loss_ms(&self) -> Option<u64> {
        let free_ms = self.unlocked_ms.max(POOL_DETECT_MS + POOL_LOST_MS);
        let ceph_ms = if self.barrier == Barrier::Storage { CEPH_PATIENCE_MS + BAR_MS } else { 0 };
        self.can_evict.then_some(self.storage_ms + free_ms + ceph_ms + self.start_ms)
    }
}

impl State {
    /// The bound for each protected VM of a host.
    #[must_use]
    pub fn restart_bounds(&self, host: &Host, leader: LeaderChange) -> BTreeMap<VmId, RestartBound> {
        let id = host.metadata.uid;
        let mut vms: Vec<&Vm> = self.host_vms(id).filter(|vm| vm.status.lease.is_some()).collect();
        if vms.is_empty() {
            return BTreeMap::new();
        }
        vms.sort_by_key(|vm| (Reverse(vm.spec.ha.as_ref().map(|ha| ha.priority)), vm.metadata.uid));
        let takes_vms = |other: &&Host| {
            other.status.phase == HostPhase::Up && !other.spec.cordoned && other.metadata.uid != id
        };
        let others = self.hosts().filter(takes_vms).take(vms.len()).count().max(1);
        let (mut bounds, mut start_ms) = (BTreeMap::new(), 0);
        for wave in vms.chunks(others * STARTS_PER_HOST) {
            // The scheduler need not spread them evenly.
            start_ms += WAVE_MS + START_MS * wave.len().min(STARTS_PER_HOST) as u64;
            let own = |vm: &&Vm| (vm.metadata.uid, self.own_bound(host, vm, leader, start_ms));
            bounds.extend(wave.iter().map(own));
        }
        // A chain has no more links than there are VMs. Only a circle, which a restore could bring, uses all rounds.
        for _ in 0..vms.len() {
            if !self.follow_predecessors(&vms, &mut bounds) {
                break;
            }
        }
        bounds
    }

    /// Raises the bound of each VM that starts after a slower one. Returns whether there was any.
    fn follow_predecessors(&self, vms: &[&Vm], bounds: &mut BTreeMap<VmId, RestartBound>) -> bool {
        let mut is_raised = false;
        for vm in vms {
            let before = self.predecessors(vm).filter_map(|other| bounds.get(&other.metadata.uid));
            let Some(earliest_ms) = before.map(|bound| bound.total_ms() + WAVE_MS + START_MS).max() else {
                continue;
            };
            if let Some(bound) =
                bounds.get_mut(&vm.metadata.uid).filter(|bound| bound.total_ms() < earliest_ms)
            {
                bound.start_ms += earliest_ms - bound.total_ms();
                is_raised = true;
            }
        }
        is_raised
    }

    /// The VMs that this one starts after. A name that is gone, or is in another project now, counts for nothing.
    pub fn predecessors<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Vm> {
        vm.spec.ha.iter().flat_map(|ha| &ha.after).filter_map(|name| self.in_project(&vm.spec.project, name))
    }

    fn own_bound(&self, host: &Host, vm: &Vm, leader: LeaderChange, start_ms: u64) -> RestartBound {
        let timing = self.timing(host);
        // A BMC may lose its power with the host. So it counts only where nothing else helps.
        let (barrier, fence_ms) = match self.barrier(vm) {
            Barrier::Locks => (Barrier::Locks, timing.expiry_ms()),
            Barrier::Storage => (Barrier::Storage, timing.expiry_ms() + BAR_MS),
            Barrier::Watchdog if host.status.lease.has_watchdog() => {
                (Barrier::Watchdog, timing.watchdog_expiry_ms())
            }
            _ => (Barrier::PowerOff, POWER_OFF_MS),
        };
        let silence_ms = 2 * timing.silence_ms();
        let detect_ms = match leader {
            LeaderChange::Never => silence_ms,
            LeaderChange::WithHost => LEADER_CHANGE_MS + silence_ms,
            LeaderChange::AnyTime => silence_ms + fence_ms + LEADER_CHANGE_MS + silence_ms,
        };
        let pools = vm.spec.pools().into_iter().filter_map(|name| self.pool_named(name));
        let kept_ms =
            pools.map(|pool| u64::from(pool.spec.lock_timeout_s()) * 1_000).max().filter(|ms| *ms > 0);
        let unlocked_ms = kept_ms.map_or(0, |ms| ms + LOCK_RETRY_MS);
        let mut needed = vm.spec.pools().into_iter().chain(vm.status.lease.iter().map(|lease| &lease.pool));
        let is_server =
            needed.any(|pool| host.status.capabilities.pools.get(pool).is_some_and(|seen| seen.is_server));
        let storage_ms = if is_server { STORAGE_FAILOVER_MS } else { 0 };
        RestartBound {
            storage_ms,
            detect_ms,
            barrier,
            fence_ms,
            unlocked_ms,
            start_ms,
            can_evict: self.can_evict(vm),
        }
    }
}
