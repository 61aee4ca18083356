//! Makes the processes of guests follow the table, and feeds the watchdog while they do. Nothing here waits for a disk or the network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dunlin_drivers::freezer::{Freezer, ProcessKey};
use dunlin_drivers::watchdog::Watchdog;
use dunlin_model::ha::WATCHDOG_MS;
use dunlin_model::ha::lease::{LeaseDaemon, LeaseReport};
use dunlin_model::{Name, VmId};
use serde::{Deserialize, Serialize};

use super::order::{Heartbeat, Request};
use super::table::{Table, Verdict};

/// What the daemon finds again after its own restart.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    table: Table,
    processes: BTreeMap<VmId, ProcessKey>,
    pub(super) heartbeats: BTreeMap<Name, Heartbeat>,
}

/// The guarded guests with their processes.
#[derive(Debug)]
pub(super) struct Guard {
    pub(super) table: Table,
    processes: BTreeMap<VmId, Held>,
    /// From the last order. They go on when their guests have ended, so that the leader does not take the host for dead.
    pub(super) heartbeats: BTreeMap<Name, Heartbeat>,
    /// The pools in which the last renewal has failed.
    pub(super) failing_pools: BTreeSet<Name>,
    /// The device of a watchdog that works.
    device: Option<PathBuf>,
    /// The watchdog while it runs, which it does while there are guests.
    watchdog: Option<Watchdog>,
}

#[derive(Debug)]
struct Held {
    process: Freezer,
    state: ProcessState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessState {
    /// An earlier daemon may have frozen it.
    Unknown,
    Running,
    Freezing,
    /// It can neither execute nor, if that was asked for, send.
    Frozen,
}

/// The timeout that a watchdog is set to, s.
#[allow(clippy::cast_possible_truncation)] // Ten seconds.
const WATCHDOG_S: u16 = (WATCHDOG_MS / 1_000) as u16;

impl Guard {
    /// Takes over the stored guests that still exist, and tries the watchdog.
    pub(super) fn resume(stored: Stored, device: Option<PathBuf>) -> Self {
        let held = |(vm, key): (&VmId, &ProcessKey)| {
            Some((*vm, Held { process: Freezer::reopen(key)?, state: ProcessState::Unknown }))
        };
        let processes: BTreeMap<_, _> = stored.processes.iter().filter_map(held).collect();
        // The lease clock begins anew with the machine, so renewals are kept only together with a process of that time.
        let mut table = if processes.is_empty() { Table::default() } else { stored.table };
        stored.processes.keys().filter(|vm| !processes.contains_key(vm)).for_each(|vm| table.remove(*vm));
        let device = device.filter(|device| device.exists() && !Watchdog::has_no_way_out(device));
        let mut guard = Self {
            table,
            processes,
            heartbeats: stored.heartbeats,
            failing_pools: BTreeSet::new(),
            device,
            watchdog: None,
        };
        guard.arm();
        guard
    }

    pub(super) fn stored(&self) -> Stored {
        let processes = self.processes.iter().map(|(vm, held)| (*vm, held.process.key().clone())).collect();
        Stored { table: self.table.clone(), processes, heartbeats: self.heartbeats.clone() }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.table.guests().is_empty() || !self.heartbeats.is_empty()
    }

    pub(super) fn report(&self) -> LeaseReport {
        let report = self.table.report(LeaseDaemon { watchdog: self.device.is_some() });
        LeaseReport { failing_pools: self.failing_pools.clone(), ..report }
    }

    /// Takes in a request of the agent.
    pub(super) fn take(&mut self, request: &Request, now_ms: u64) {
        self.forget_ended();
        if let Some(order) = &request.order {
            self.table.take_order(order, &request.processes, now_ms);
            self.heartbeats = order.heartbeats();
        }
        if let Some(grant) = request.grant.filter(|grant| grant.requested_ms <= now_ms) {
            self.table.renew(grant.epoch, None, grant.requested_ms);
        }
        for (vm, held) in remove_where(&mut self.processes, |vm, _| !self.table.guests().contains_key(&vm)) {
            held.process.thaw();
            tracing::info!(%vm, "a guest is no longer guarded");
        }
        let Some(order) = &request.order else { return };
        for process in &request.processes {
            let held = (!self.processes.contains_key(&process.vm))
                .then(|| Freezer::open(process.pid).ok())
                .flatten();
            if let Some(held) =
                held.filter(|held| !held.has_ended() && self.table.admit(order, process, now_ms))
            {
                self.processes.insert(process.vm, Held { process: held, state: ProcessState::Running });
                tracing::info!(vm = %process.vm, pid = process.pid, "guarding a guest");
            }
        }
        if !self.processes.is_empty() {
            self.arm();
        }
    }

    pub(super) fn forget_ended(&mut self) {
        for (vm, _) in remove_where(&mut self.processes, |_, held| held.process.has_ended()) {
            self.table.remove(vm);
        }
    }

    /// The heartbeat for a guest with a lease in this pool, the epoch, and the root directory through which that guest sees the pool.
    pub(super) fn guest_in(&self, pool: &Name) -> Option<(Heartbeat, u64, PathBuf)> {
        let epoch = self.table.epoch()?;
        let mut guests = self.table.guests().iter().filter(|(_, guest)| guest.terms.lease.pool == *pool);
        guests.find_map(|(vm, guest)| {
            let held = self.processes.get(vm).filter(|held| !held.process.has_ended())?;
            Some((Heartbeat::new(epoch.host, epoch.timing, &guest.terms), epoch.number, held.process.root()))
        })
    }

    /// Freezes, resumes and kills guests as the table says. Returns when the next lease runs out.
    pub(super) fn enforce(&mut self, now_ms: u64) -> Option<u64> {
        let (mut changes, mut next_ms, mut is_safe) = (Vec::new(), None::<u64>, true);
        for (vm, guest) in self.table.guests() {
            let Some(held) = self.processes.get_mut(vm) else { continue };
            let (before, verdict) = (held.state, guest.verdict(now_ms));
            held.follow(verdict, guest.terms.lease.disconnect);
            if let Verdict::Run { until_ms } = verdict {
                next_ms = Some(next_ms.map_or(until_ms, |next_ms| next_ms.min(until_ms)));
            }
            is_safe &= held.state != ProcessState::Freezing;
            changes.extend((before != held.state).then_some((*vm, held.state)));
        }
        self.tend_watchdog(is_safe);
        // Last, because a log may block.
        for (vm, state) in changes {
            match state {
                ProcessState::Frozen => tracing::warn!(%vm, "the lease has run out: the guest is frozen"),
                ProcessState::Running => tracing::info!(%vm, "the lease is valid: the guest runs"),
                ProcessState::Unknown | ProcessState::Freezing => {}
            }
        }
        next_ms
    }

    fn arm(&mut self) {
        let Some(device) = self.device.as_ref().filter(|_| self.watchdog.is_none()) else { return };
        match Watchdog::arm(device, WATCHDOG_S) {
            Ok(watchdog) => self.watchdog = Some(watchdog),
            Err(error) => {
                tracing::warn!(device = %device.display(), %error, "the watchdog cannot be used");
                self.device = None;
            }
        }
    }

    fn tend_watchdog(&mut self, is_safe: bool) {
        let tended = match &mut self.watchdog {
            Some(_) if self.processes.is_empty() => self.watchdog.take().map_or(Ok(()), Watchdog::disarm),
            Some(watchdog) if is_safe => watchdog.feed(),
            _ => Ok(()),
        };
        if let Err(error) = tended {
            tracing::error!(%error, "the watchdog does not respond, and may reset this machine");
        }
    }

    /// Prepares for a stop that was asked for. The watchdog goes on running only if the disks of a guest rely on it.
    pub(super) fn stop(&mut self) {
        self.forget_ended();
        if self.table.guests().values().any(|guest| guest.terms.lease.disconnect) && self.watchdog.is_some() {
            tracing::warn!(
                "the watchdog resets this machine in {WATCHDOG_S} s, unless the lease daemon is started again"
            );
        } else if let Some(Err(error)) = self.watchdog.take().map(Watchdog::disarm) {
            tracing::error!(%error, "the watchdog cannot be stopped");
        }
        self.device = None;
    }
}

impl Held {
    fn follow(&mut self, verdict: Verdict, disconnects: bool) {
        if let Verdict::Run { .. } = verdict {
            if std::mem::replace(&mut self.state, ProcessState::Running) != ProcessState::Running {
                self.process.thaw();
            }
            return;
        }
        // Every time: somebody else may have continued it.
        self.process.freeze();
        let was_frozen = self.state == ProcessState::Frozen;
        let is_frozen =
            self.process.is_frozen() && (was_frozen || !disconnects || self.process.disconnect().is_ok());
        self.state =
            if is_frozen || self.process.has_ended() { ProcessState::Frozen } else { ProcessState::Freezing };
        if verdict == Verdict::Kill && is_frozen {
            self.process.kill();
        }
    }
}

/// Removes the entries that match, and returns them.
fn remove_where<T>(all: &mut BTreeMap<VmId, T>, matches: impl Fn(VmId, &T) -> bool) -> Vec<(VmId, T)> {
    let vms: Vec<VmId> = all.iter().filter(|(vm, value)| matches(**vm, value)).map(|(vm, _)| *vm).collect();
    vms.iter().filter_map(|vm| all.remove_entry(vm)).collect()
}
