//! A machine with its faults, its session, the real lease table, and the writes of its guests.

use std::collections::BTreeMap;

use dunlin_agent::lease::order::Order;
use dunlin_agent::lease::table::{Table, Verdict};
use dunlin_model::desired::DesiredSet;
use dunlin_model::ha::WATCHDOG_MS;
use dunlin_model::ha::lease::{HEARTBEAT_IDLE, LeaseDaemon, LeaseReport};
use dunlin_model::observed::{EndCause, Report};
use dunlin_model::{HostId, Name, Revision, VmId};
use dunlin_reconcile::desired_set;

use super::agent::{Agent, Stage};
use super::bmc::Bmc;
use super::leader::{Leader, POOLS, host_id};
use super::storage::{DiskWrite, Storage};
use super::{Mutant, TICK_MS};
use crate::rng::Rng;

/// For so long after a thaw, ms, an old guest may execute.
const THAW_MS: u64 = 2_000;
/// How long a late write takes, ms: longer than a short lease.
const LATE_MS: u64 = 9_000;
/// The leader closes a session that was silent for so long, ms.
const SILENCE_MS: u64 = 10_000;
/// How often a desired set is made although nothing has changed, ms: timeouts change it too.
const REFRESH_MS: u64 = 10_000;
/// How often the lease daemon stores its table, ms.
const STORE_MS: u64 = 2_000;
/// How long a machine is away after a reset, ms.
const BOOT_MS: u64 = 20_000;
/// How long the maintenance program takes to shut a machine down, ms.
const SHUTDOWN_MS: u64 = 4_000;
/// So many hosts are hardware with a watchdog. The others are VMs, whose clock stands still while they are frozen.
const HARDWARE: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Power,
    /// No network to the controllers, or no agent.
    Network,
    Storage,
    /// No network, and writes to the storage arrive long after they were sent.
    LateWrites,
    /// Neither network nor storage. Writes that were queued arrive afterwards.
    Isolated,
    /// The whole machine stands still.
    Frozen,
    /// Agent and lease daemon hang, and the guests go on. Only with a watchdog, since nothing else is promised to stop them.
    DaemonsHang,
    /// The lease daemon restarts from its stored table, and the agent is away.
    Upgrade,
    /// The agent stops, and then the guests. The lease daemon follows when its machine goes off, for the last [`BOOT_MS`].
    Reboot,
}

impl Fault {
    pub(super) const ALL: [Self; 9] = [
        Self::Power,
        Self::Network,
        Self::Storage,
        Self::LateWrites,
        Self::Isolated,
        Self::Frozen,
        Self::DaemonsHang,
        Self::Upgrade,
        Self::Reboot,
    ];
}

#[derive(Default)]
struct Session {
    number: u64,
    has_pool: bool,
    revision: Revision,
    reported: Option<(Report, LeaseReport)>,
}

/// The heartbeat in one pool.
#[derive(Default)]
struct Heartbeat {
    /// The one that is on its way: its epoch, and when it was begun.
    pending: Option<(u64, u64)>,
    /// The last one has said that no guest runs.
    is_idle: bool,
}

/// What a machine loses with its power.
#[derive(Default)]
struct Memory {
    table: Table,
    stored: Table,
    set: Option<(DesiredSet, Order)>,
    heartbeats: [Heartbeat; POOLS.len()],
    /// The oldest write to each disk that has not arrived.
    queued: BTreeMap<VmId, DiskWrite>,
}

pub(super) struct Machine {
    pub(super) id: HostId,
    bmc: Option<Bmc>,
    is_hardware: bool,
    mutant: Option<Mutant>,
    /// Has its lease daemon or its storage failed, other than by a reboot, since the leader last heard it?
    has_failed: bool,
    fault: Option<(Fault, u64)>,
    clock_ms: u64,
    rate_percent: u64,
    fed_ms: u64,
    thawed_ms: Option<u64>,
    /// Dunlin has had it rebooted or switched off since this was last cleared.
    pub(super) is_taken_down: bool,
    agent: Agent,
    memory: Memory,
    session: Option<Session>,
    /// The session that the leader still takes for open, and since when it is silent.
    silent: Option<(u64, u64)>,
}

impl Machine {
    pub(super) fn new(number: u64, mutant: Option<Mutant>, bmc: Option<Bmc>, rng: &mut Rng) -> Self {
        let mut agent = Agent::default();
        agent.needs_media = mutant == Some(Mutant::NeedsMedia);
        Self {
            id: host_id(number),
            bmc,
            is_hardware: number < HARDWARE,
            mutant,
            has_failed: false,
            fault: None,
            clock_ms: 0,
            rate_percent: 95 + rng.below(11),
            fed_ms: 0,
            thawed_ms: None,
            is_taken_down: false,
            agent,
            memory: Memory::default(),
            session: None,
            silent: None,
        }
    }

    pub(super) fn begin(&mut self, fault: Fault, until_ms: u64) {
        if self.fault.is_none() && (self.is_hardware || fault != Fault::DaemonsHang) {
            super::trace(format_args!("host {}: {fault:?} until {until_ms} ms", self.id));
            self.fault = Some((fault, until_ms));
            if fault == Fault::Upgrade {
                self.memory.table = self.memory.stored.clone();
            }
        }
    }

    /// The leader has the BMC cut the power.
    pub(super) fn power_off(&mut self, now_ms: u64) -> Result<(), String> {
        self.bmc.as_mut().unwrap().request_off(now_ms);
        self.is_taken_down = true;
        if !self.has_failed {
            return Err(format!("the power of a healthy host is cut: {:?}", self.fault));
        }
        let healthy = self.agent.guests.values().find(|guest| !guest.was_cut_off);
        healthy.map_or(Ok(()), |guest| Err(format!("the power of the healthy guest {} is cut", guest.name)))
    }

    /// A task shuts the machine down.
    pub(super) fn shut_down(&mut self) -> Result<(), String> {
        (self.fault, self.is_taken_down) = (Some((Fault::Power, u64::MAX)), true);
        let guest = self.agent.guests.values().find(|guest| guest.executes());
        guest.map_or(Ok(()), |guest| Err(format!("the host of guest {} is shut down", guest.name)))
    }

    pub(super) fn switch_on(&mut self, now_ms: u64) {
        if self.has(&[Fault::Power]) {
            self.fault = Some((Fault::Power, now_ms + BOOT_MS));
        }
    }

    pub(super) const fn lose_media(&mut self) {
        self.agent.lacks_media = true;
    }

    pub(super) fn is_on(&self) -> bool {
        !self.has(&[Fault::Power, Fault::Reboot])
    }

    pub(super) fn has_storage(&self) -> bool {
        self.fault.is_none() || self.has(&[Fault::Network, Fault::Upgrade, Fault::DaemonsHang, Fault::Reboot])
    }

    fn has(&self, faults: &[Fault]) -> bool {
        self.fault.is_some_and(|(fault, _)| faults.contains(&fault))
    }

    pub(super) const fn is_well(&self) -> bool {
        self.fault.is_none() && self.session.is_some()
    }

    pub(super) fn executes(&self, vm: VmId) -> bool {
        self.agent.guests.get(&vm).is_some_and(|guest| guest.executes() && !self.has(&[Fault::Frozen]))
    }

    pub(super) fn has_just_thawed(&self, now_ms: u64) -> bool {
        self.thawed_ms.is_some_and(|at_ms| now_ms <= at_ms + THAW_MS)
    }

    pub(super) fn tick(
        &mut self,
        now_ms: u64,
        leader: &mut Leader,
        storage: &mut Storage,
    ) -> Result<(), String> {
        self.follow_faults(now_ms, leader);
        let has_leader = leader.is_there() && (self.fault.is_none() || self.has(&[Fault::Storage]));
        let has_storage = self.has_storage();
        let has_daemon = !self.has(&[Fault::DaemonsHang]);
        self.has_failed = !has_daemon || !has_storage || self.has_failed && !has_leader;
        if self.has(&[Fault::Reboot]) {
            self.agent.lose_power();
        }
        for guest in self.agent.guests.values_mut() {
            guest.was_cut_off |= !has_daemon || !has_leader && !has_storage;
            guest.has_lost_storage |= !has_storage;
        }
        if !has_leader {
            self.fall_silent(now_ms, leader);
        }
        if self.is_hardware || !self.has(&[Fault::Frozen]) {
            self.clock_ms += TICK_MS * self.rate_percent / 100;
        }
        // Its last heartbeat is written first.
        let is_booting =
            self.fault.is_some_and(|(fault, until_ms)| fault == Fault::Reboot && now_ms + BOOT_MS > until_ms)
                && self.memory.heartbeats.iter().all(|heartbeat| heartbeat.is_idle);
        if is_booting || self.has(&[Fault::Power, Fault::Frozen]) {
            return Ok(());
        }
        // Before the daemon, which may be late after a thaw.
        self.write(now_ms, storage, has_storage)?;
        if has_leader {
            self.exchange(leader, has_storage, now_ms)?;
        }
        if has_daemon {
            POOLS.into_iter().enumerate().for_each(|pool| self.beat(pool, storage, has_storage));
            self.guard(storage, has_leader && has_storage, now_ms)?;
        }
        Ok(())
    }

    fn follow_faults(&mut self, now_ms: u64, leader: &mut Leader) {
        // A machine thaws with both paths for a while. Without them its clock would let its guests run for the rest of their lease.
        if let Some((Fault::Frozen, _)) = self.fault.take_if(|(_, until_ms)| now_ms >= *until_ms) {
            self.thawed_ms = Some(now_ms);
        } else if self.has_just_thawed(now_ms) && !self.has(&[Fault::Power]) {
            self.fault = None;
        }
        if std::mem::take(&mut self.agent.reboots) {
            self.begin(Fault::Reboot, now_ms + SHUTDOWN_MS + BOOT_MS);
            self.is_taken_down = true;
        }
        let is_armed = self.is_hardware && !self.memory.table.guests().is_empty();
        let is_reset = is_armed && self.clock_ms >= self.fed_ms + WATCHDOG_MS;
        if self.bmc.as_mut().is_some_and(|bmc| bmc.tick(now_ms, leader)) || is_reset {
            self.fault = Some((Fault::Power, now_ms + BOOT_MS));
        }
        if self.has(&[Fault::Power]) {
            self.agent.lose_power();
            self.memory = Memory::default();
        }
    }

    fn fall_silent(&mut self, now_ms: u64, leader: &mut Leader) {
        self.silent = self.session.take().map(|session| (session.number, now_ms)).or(self.silent);
        if let Some((session, _)) = self.silent.take_if(|(_, since_ms)| now_ms >= *since_ms + SILENCE_MS) {
            leader.observed.close(self.id, session, leader.time());
        }
    }

    /// Every guest that executes writes to its disk.
    fn write(&mut self, now_ms: u64, storage: &mut Storage, has_storage: bool) -> Result<(), String> {
        for (vm, guest) in self.agent.guests.iter().filter(|(_, guest)| guest.executes()) {
            let write = DiskWrite { incarnation: guest.incarnation, lock: guest.lock, sent_ms: now_ms };
            self.memory.queued.entry(*vm).or_insert(write);
        }
        let is_late = self.has(&[Fault::LateWrites]);
        let arrives =
            |(_, write): &(VmId, DiskWrite)| has_storage || is_late && now_ms >= write.sent_ms + LATE_MS;
        let (arrived, queued): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.memory.queued).into_iter().partition(arrives);
        self.memory.queued = queued;
        arrived.into_iter().try_for_each(|(vm, write)| storage.write(vm, write))?;
        if has_storage {
            storage.contact(self.id, now_ms, |vm, lock| {
                self.agent.guests.get(&vm).is_some_and(|guest| guest.lock == Some(lock))
            });
        }
        Ok(())
    }

    /// Reports, follows the desired set, and renews the lease through the leader.
    fn exchange(&mut self, leader: &mut Leader, has_pool: bool, now_ms: u64) -> Result<(), String> {
        let open = self
            .session
            .take()
            .filter(|session| session.has_pool == has_pool && leader.is_open(self.id, session.number));
        let mut session = open.unwrap_or_else(|| Session {
            number: leader.open_session(self.id, has_pool),
            has_pool,
            ..Session::default()
        });
        self.silent = None;
        leader.hear(self.id);
        let Memory { table, stored, set, .. } = &mut self.memory;
        let taken = set.as_ref().map_or_else(Revision::default, |(set, _)| set.generation);
        let (vms, acts) = (self.agent.report(), self.agent.ended_tasks(now_ms));
        let report = (
            Report { complete: true, taken, vms, acts, gone: Vec::new() },
            table.report(LeaseDaemon { watchdog: self.is_hardware }),
        );
        let is_news = session.reported.as_ref() != Some(&report);
        if is_news {
            stored.clone_from(table);
            let (report, lease) = session.reported.insert(report).clone();
            leader.observed.take_in(self.id, session.number, report);
            leader.observed.take_lease(self.id, session.number, lease);
            leader.has_news = true;
        }
        if is_news || session.revision != leader.state.revision() || now_ms.is_multiple_of(REFRESH_MS) {
            session.revision = leader.state.revision();
            if let Some(new) = desired_set(&leader.state, &leader.observed, self.id, leader.time()) {
                let order = Order::of(&new).unwrap();
                table.take_order(&order, &self.agent.processes(), self.clock_ms);
                *set = Some((new, order));
            }
        }
        self.session = Some(session);
        let lease = &leader.state.host(self.id).unwrap().status.lease;
        if !lease.is_revoked() {
            table.renew(lease.epoch, None, self.clock_ms);
        }
        set.as_ref().map_or(Ok(()), |(set, _)| self.agent.converge(set, &mut leader.sent, !has_pool, now_ms))
    }

    /// Renews the lease through a pool.
    fn beat(&mut self, (index, pool): (usize, &str), storage: &mut Storage, has_storage: bool) {
        let is_late = self.has(&[Fault::LateWrites]);
        let Memory { table, heartbeats, set, .. } = &mut self.memory;
        let (Heartbeat { pending: heartbeat, is_idle }, pool): (_, Name) =
            (&mut heartbeats[index], pool.parse().unwrap());
        let has_guests = table.guests().values().any(|guest| guest.terms.lease.pool == pool);
        let Some(epoch) = table.epoch().filter(|_| has_guests) else {
            let is_wanted = !*is_idle || set.iter().any(|(_, order)| !order.heartbeats().is_empty());
            if has_storage && is_wanted && self.mutant != Some(Mutant::NoIdleHeartbeat) {
                storage.beat(self.id, &pool, 0, self.clock_ms | HEARTBEAT_IDLE);
                (*heartbeat, *is_idle) = (None, true);
            }
            return;
        };
        *is_idle = false;
        let (epoch, begun_ms) = *heartbeat.get_or_insert((epoch.number, self.clock_ms));
        if has_storage || is_late && self.clock_ms >= begun_ms + LATE_MS {
            *heartbeat = None;
            match storage.beat(self.id, &pool, epoch, begun_ms) {
                true => table.renew(epoch, Some(&pool), begun_ms),
                false => table.revoke(epoch, &pool),
            }
        }
    }

    /// Makes the guests follow the table, and lets new ones run if the agent `can_start` them.
    fn guard(&mut self, storage: &mut Storage, can_start: bool, now_ms: u64) -> Result<(), String> {
        let Memory { table, stored, set, queued, .. } = &mut self.memory;
        let ended: Vec<VmId> =
            table.guests().keys().filter(|vm| !self.agent.guests.contains_key(vm)).copied().collect();
        ended.into_iter().for_each(|vm| table.remove(vm));
        for process in self.agent.processes() {
            let (vm, guest) = (process.vm, self.agent.guests.get_mut(&process.vm).unwrap());
            if let Some((_, order)) = set.as_ref().filter(|_| !table.guests().contains_key(&vm)) {
                table.admit(order, &process, self.clock_ms);
            }
            let guarded = table.guests().get(&vm);
            let verdict = guarded.map(|guarded| guarded.verdict(self.clock_ms));
            guest.is_frozen = matches!(verdict, Some(Verdict::Freeze | Verdict::Kill));
            if guest.is_frozen
                && self.mutant != Some(Mutant::NoDisconnect)
                && guarded.is_some_and(|guarded| guarded.terms.lease.disconnect)
            {
                queued.remove(&vm);
            }
            match verdict {
                Some(Verdict::Freeze) if !guest.was_cut_off => {
                    return Err(format!("the healthy guest {} was frozen", guest.name));
                }
                Some(Verdict::Kill) => self.agent.kill(vm, EndCause::Died)?,
                _ if guest.stage == Stage::Starting
                    && can_start
                    && !guest.is_frozen
                    && (verdict.is_some() || !guest.needs_guard) =>
                {
                    guest.lock = guest
                        .lock
                        .or_else(|| guest.needs_lock.then(|| storage.lock(vm, self.id, now_ms)).flatten());
                    if guest.lock.is_some() == guest.needs_lock {
                        guest.stage = Stage::Running;
                    }
                }
                _ => {}
            }
        }
        self.fed_ms = self.clock_ms;
        if now_ms.is_multiple_of(STORE_MS) {
            stored.clone_from(table);
        }
        Ok(())
    }
}
