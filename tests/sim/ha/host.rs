//! A host with a simple agent and the real lease table, and the storage pool that all hosts share.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_agent::lease::order::{GuestProcess, Order};
use dunlin_agent::lease::table::{Table, Verdict};
use dunlin_model::desired::{DesiredSet, Role};
use dunlin_model::ha::lease::{LeaseDaemon, LeaseReport, WitnessRequest};
use dunlin_model::observed::{ObservedVm, Process, Report};
use dunlin_model::vm::VmPhase;
use dunlin_model::{HostId, Incarnation, Name, Revision, VmId};
use dunlin_reconcile::desired_set;

use super::TICK_MS;
use super::leader::{Leader, pool_name};

/// For so long after a thaw, ms, an old guest may execute.
const THAW_MS: u64 = 2_000;
/// How long a late write takes, ms: longer than a short lease.
const LATE_MS: u64 = 9_000;
/// The leader closes a session that was silent for so long, ms.
const SILENCE_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Power,
    Network,
    Storage,
    /// No network, and heartbeats arrive long after they were sent.
    LateWrites,
    /// Neither network nor storage.
    Isolated,
    /// The whole machine stands still, with its clock.
    Frozen,
}

#[derive(Default)]
pub(super) struct Pool {
    heartbeats: BTreeMap<HostId, u64>,
    revoked: BTreeSet<(HostId, u64)>,
}

impl Pool {
    pub(super) fn witness(&mut self, request: &WitnessRequest) -> u64 {
        self.revoked.extend(request.revoke.iter().map(|epoch| (request.host, *epoch)));
        self.heartbeats.get(&request.host).copied().unwrap_or(0)
    }
}

struct Guest {
    name: Name,
    incarnation: Incarnation,
    executes: bool,
    /// Has its host been unable to renew its lease at some time?
    was_cut_off: bool,
}

#[derive(Default)]
struct Session {
    number: u64,
    revision: Revision,
    reported: Option<(Revision, Vec<ObservedVm>, LeaseReport)>,
}

pub(super) struct Machine {
    id: HostId,
    fault: Option<(Fault, u64)>,
    clock_ms: u64,
    thawed_ms: Option<u64>,
    table: Table,
    order: Option<Order>,
    guests: BTreeMap<VmId, Guest>,
    session: Option<Session>,
    /// The session that the leader still takes for open, and since when it is silent.
    silent: Option<(u64, u64)>,
    /// The heartbeat that is on its way: its epoch, and when it was begun.
    heartbeat: Option<(u64, u64)>,
}

impl Machine {
    pub(super) fn new(id: HostId) -> Self {
        let (table, guests) = Default::default();
        Self {
            id,
            fault: None,
            clock_ms: 0,
            thawed_ms: None,
            table,
            order: None,
            guests,
            session: None,
            silent: None,
            heartbeat: None,
        }
    }

    pub(super) fn begin(&mut self, fault: Fault, until_ms: u64) {
        self.fault.get_or_insert((fault, until_ms));
    }

    fn has(&self, faults: &[Fault]) -> bool {
        self.fault.is_some_and(|(fault, _)| faults.contains(&fault))
    }

    pub(super) fn can_witness(&self, id: HostId) -> bool {
        self.id == id && self.fault.is_none() && self.session.is_some()
    }

    pub(super) fn executes(&self, vm: VmId) -> bool {
        !self.has(&[Fault::Frozen]) && self.guests.get(&vm).is_some_and(|guest| guest.executes)
    }

    pub(super) fn has_just_thawed(&self, now_ms: u64) -> bool {
        self.thawed_ms.is_some_and(|at_ms| now_ms <= at_ms + THAW_MS)
    }

    pub(super) fn tick(&mut self, now_ms: u64, leader: &mut Leader, pool: &mut Pool) -> Result<(), String> {
        // A machine thaws with both paths for a while. Without them its clock would let its guests run for the rest of their lease.
        if let Some((Fault::Frozen, _)) = self.fault.take_if(|(_, until_ms)| now_ms >= *until_ms) {
            self.thawed_ms = Some(now_ms);
        } else if self.has_just_thawed(now_ms) {
            self.fault = None;
        }
        let has_leader = leader.is_there() && (self.fault.is_none() || self.has(&[Fault::Storage]));
        let has_storage = self.fault.is_none() || self.has(&[Fault::Network]);
        self.guests.values_mut().for_each(|guest| guest.was_cut_off |= !has_leader && !has_storage);
        if !has_leader {
            self.fall_silent(now_ms, leader);
        }
        if self.has(&[Fault::Power]) {
            (self.table, self.order, self.guests, self.heartbeat) = Default::default();
        }
        if self.has(&[Fault::Power, Fault::Frozen]) {
            return Ok(());
        }
        self.clock_ms += TICK_MS;
        if has_leader {
            self.exchange(leader)?;
        }
        self.beat(pool, has_storage);
        self.guard()
    }

    fn fall_silent(&mut self, now_ms: u64, leader: &mut Leader) {
        self.silent = self.session.take().map(|session| (session.number, now_ms)).or(self.silent);
        if let Some((session, _)) = self.silent.take_if(|(_, since_ms)| now_ms >= *since_ms + SILENCE_MS) {
            leader.observed.close(self.id, session, leader.time());
        }
    }

    /// Reports, takes the desired set, and renews the lease through the leader.
    fn exchange(&mut self, leader: &mut Leader) -> Result<(), String> {
        let mut session = self
            .session
            .take()
            .unwrap_or_else(|| Session { number: leader.open_session(self.id), ..Session::default() });
        self.silent = None;
        leader.hear(self.id);
        let generation = self.order.as_ref().map_or_else(Revision::default, |order| order.generation);
        let vms = self.guests.iter().map(|(vm, guest)| observed(*vm, guest)).collect();
        let report = (generation, vms, self.table.report(LeaseDaemon::default()));
        let is_news = session.reported.as_ref() != Some(&report);
        if is_news {
            let (taken, vms, lease) = session.reported.insert(report).clone();
            leader.observed.take_in(
                self.id,
                session.number,
                Report { complete: true, taken, vms, ..Report::default() },
            );
            leader.observed.take_lease(self.id, session.number, lease);
            leader.has_news = true;
        }
        if is_news || session.revision != leader.state.revision() {
            session.revision = leader.state.revision();
            if let Some(set) = desired_set(&leader.state, &leader.observed, self.id, leader.time()) {
                self.obey(&set, leader)?;
            }
        }
        self.session = Some(session);
        let lease = &leader.state.host(self.id).unwrap().status.lease;
        if !lease.is_revoked() {
            self.table.renew(lease.epoch, None, self.clock_ms);
        }
        Ok(())
    }

    fn obey(&mut self, set: &DesiredSet, leader: &Leader) -> Result<(), String> {
        let order = Order::of(set).unwrap();
        self.table.take_order(&order, &self.processes(), self.clock_ms);
        self.order = Some(order);
        for assignment in &set.assignments {
            let (vm, incarnation, runs) =
                (assignment.vm, assignment.incarnation, matches!(assignment.role, Role::Run { .. }));
            if self.guests.get(&vm).is_some_and(|guest| !runs || guest.incarnation != incarnation) {
                self.end(vm)?;
            }
            if runs && leader.state.vm(vm).is_some_and(|vm| vm.status.phase == VmPhase::Starting) {
                // It starts paused if it is to be guarded.
                let executes = assignment.ha.lease.is_none();
                self.guests.entry(vm).or_insert(Guest {
                    name: assignment.name.clone(),
                    incarnation,
                    executes,
                    was_cut_off: false,
                });
            }
        }
        Ok(())
    }

    fn processes(&self) -> Vec<GuestProcess> {
        self.guests
            .iter()
            .map(|(vm, guest)| GuestProcess { vm: *vm, incarnation: guest.incarnation, pid: 1 })
            .collect()
    }

    fn end(&mut self, vm: VmId) -> Result<(), String> {
        self.table.remove(vm);
        match self.guests.remove(&vm) {
            Some(guest) if !guest.was_cut_off => Err(format!("the healthy guest {} was killed", guest.name)),
            _ => Ok(()),
        }
    }

    /// Renews the lease through the pool.
    fn beat(&mut self, pool: &mut Pool, has_storage: bool) {
        let Some(epoch) = self.table.epoch().filter(|_| !self.table.guests().is_empty()) else { return };
        let (epoch, begun_ms) = *self.heartbeat.get_or_insert((epoch.number, self.clock_ms));
        if has_storage || self.has(&[Fault::LateWrites]) && self.clock_ms >= begun_ms + LATE_MS {
            self.heartbeat = None;
            pool.heartbeats.insert(self.id, begun_ms);
            match pool.revoked.contains(&(self.id, epoch)) {
                true => self.table.revoke(epoch, &pool_name()),
                false => self.table.renew(epoch, Some(&pool_name()), begun_ms),
            }
        }
    }

    fn guard(&mut self) -> Result<(), String> {
        for process in self.processes() {
            if let Some(order) = &self.order {
                self.table.admit(order, &process, self.clock_ms);
            }
            let verdict = self.table.guests().get(&process.vm).map(|guest| guest.verdict(self.clock_ms));
            let guest = self.guests.get_mut(&process.vm).unwrap();
            match verdict {
                Some(Verdict::Run { .. }) => guest.executes = true,
                Some(Verdict::Freeze) if guest.was_cut_off => guest.executes = false,
                Some(Verdict::Freeze) => return Err(format!("the healthy guest {} was frozen", guest.name)),
                Some(Verdict::Kill) => self.end(process.vm)?,
                None => {}
            }
        }
        Ok(())
    }
}

fn observed(vm: VmId, guest: &Guest) -> ObservedVm {
    ObservedVm {
        vm,
        name: guest.name.clone(),
        incarnation: guest.incarnation,
        process: Process::Running,
        has_volumes: false,
        pid: None,
        vnc: None,
        saved: None,
        disk_bytes: BTreeMap::new(),
        taken_mib: None,
        built: None,
        guest: None,
        resumed_at_ms: None,
        halt: None,
        firmware: None,
        receive: None,
        send: None,
    }
}
