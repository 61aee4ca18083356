//! The storage that all hosts share: heartbeats, revocations, locks, and which incarnation has written to each disk.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::ha::lease::WitnessRequest;
use dunlin_model::{HostId, Incarnation, Name, VmId};

/// A lock on the file of a VM. Each has another number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    host: HostId,
    number: u64,
}

/// A write of a guest that is on its way.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskWrite {
    pub(super) incarnation: Incarnation,
    /// None: the disk is on the network, and has no lock.
    pub(super) lock: Option<Lock>,
    pub(super) sent_ms: u64,
}

#[derive(Default)]
pub(super) struct Storage {
    heartbeats: BTreeMap<(HostId, Name), u64>,
    revoked: BTreeSet<(HostId, Name, u64)>,
    /// After so long without contact, ms, the locks of a host go to whoever asks for them.
    lock_timeout_ms: u64,
    contact_ms: BTreeMap<HostId, u64>,
    locks: BTreeMap<VmId, Lock>,
    locks_granted: u64,
    writers: BTreeMap<VmId, Incarnation>,
}

impl Storage {
    pub(super) fn new(lock_timeout_ms: u64) -> Self {
        Self { lock_timeout_ms: lock_timeout_ms + 1_000, ..Self::default() }
    }

    pub(super) fn witness(&mut self, request: &WitnessRequest) -> u64 {
        self.revoked.extend(request.revoke.iter().map(|epoch| (request.host, request.pool.clone(), *epoch)));
        self.heartbeats.get(&(request.host, request.pool.clone())).copied().unwrap_or(0)
    }

    /// Writes a heartbeat. Returns whether the epoch is still valid.
    pub(super) fn beat(&mut self, host: HostId, pool: &Name, epoch: u64, heartbeat: u64) -> bool {
        self.heartbeats.insert((host, pool.clone()), heartbeat);
        !self.revoked.contains(&(host, pool.clone(), epoch))
    }

    /// Notes that a host is there, and frees the locks that it no longer holds.
    pub(super) fn contact(&mut self, host: HostId, now_ms: u64, holds: impl Fn(VmId, Lock) -> bool) {
        self.contact_ms.insert(host, now_ms);
        self.locks.retain(|vm, lock| lock.host != host || holds(*vm, *lock));
    }

    pub(super) fn lock(&mut self, vm: VmId, host: HostId, now_ms: u64) -> Option<Lock> {
        if self.locks.get(&vm).is_some_and(|lock| now_ms < self.contact_ms[&lock.host] + self.lock_timeout_ms)
        {
            return None;
        }
        self.locks_granted += 1;
        let lock = Lock { host, number: self.locks_granted };
        self.locks.insert(vm, lock);
        Some(lock)
    }

    /// A write under a lost lock fails, as on NFS.
    pub(super) fn write(&mut self, vm: VmId, write: DiskWrite) -> Result<(), String> {
        if write.lock.is_some() && self.locks.get(&vm) != write.lock.as_ref() {
            return Ok(());
        }
        match self.writers.insert(vm, write.incarnation) {
            Some(later) if later > write.incarnation => {
                Err(format!("incarnation {} of VM {vm} has written after {later}", write.incarnation))
            }
            _ => Ok(()),
        }
    }
}
