//! Decides which hosts are switched off to save power, and which are switched on again.
//!
//! Both directions use the same [`Reserve`], so a host that was switched off is not needed at once. Hosts that boot count as on.

use std::collections::BTreeMap;

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::power_saving::PowerSaving;
use dunlin_model::vm::VmPhase;
use dunlin_model::{HostId, Identity, TaskId, Timestamp};
use dunlin_scheduler::reserve::Reserve;
use dunlin_scheduler::{Location, Request, Snapshot, place};
use dunlin_state::command::StandbyChange;
use dunlin_state::{Command, State};

use crate::advise::FleetView;
use crate::drain::uid_of;
use crate::ha::restart::count_stranded;
use crate::{levelling, mirror};

/// A host is switched on so long before its certificate expires, ms. Its agent then renews it, and there is time for an admin if it cannot.
const RENEW_BEFORE_MS: u64 = 3 * 24 * 3_600_000;
/// A new leader switches nothing off for so long, ms: it has no measurements yet.
const NEW_LEADER_MS: u64 = 15_000;
/// Most hosts that boot at once for lack of room, because each draws much power meanwhile.
const BOOTING_MAX: usize = 32;
/// Most waiting VMs for which a host is looked for in one step, the oldest first.
const WAITING_MAX: usize = 256;
/// Most hosts for which one step tries what their power changes. Each try places all highly available VMs.
const TRIED_MAX: usize = 4;

/// What the leader remembers: since when it has seen each host empty.
#[derive(Debug, Default)]
pub struct PowerPlanner {
    idle_since: BTreeMap<HostId, Timestamp>,
}

impl PowerPlanner {
    /// All commands to propose now.
    pub fn step(&mut self, fleet: &FleetView<'_>) -> Vec<Command> {
        let state = fleet.state;
        let PowerSaving { idle_s, ready_hosts } =
            state.cluster().map(|cluster| cluster.spec.power_saving).unwrap_or_default();
        let before = std::mem::take(&mut self.idle_since);
        let asleep = state.hosts().filter(|host| is_asleep(fleet, host));
        let Some(idle_s) = idle_s else {
            return asleep.map(|host| wake(host, "power saving is off")).collect();
        };
        if let Some(progress) = state.maintenance().and_then(|task| task.status.maintenance.as_ref()) {
            let is_needed = |host: &&Host| {
                !host.spec.cordoned
                    || progress.waiting.contains(&host.metadata.name)
                    || expires_soon(fleet, host)
            };
            return asleep.filter(is_needed).map(|host| wake(host, "hosts are being maintained")).collect();
        }
        let idle = state.hosts().filter(|host| is_idle(fleet, host)).map(|host| host.metadata.uid);
        self.idle_since = idle.map(|host| (host, before.get(&host).copied().unwrap_or(fleet.now))).collect();
        let (expiring, mut asleep): (Vec<&Host>, Vec<&Host>) =
            asleep.partition(|host| expires_soon(fleet, host));
        if !expiring.is_empty() {
            return expiring
                .into_iter()
                .map(|host| wake(host, "its certificate has to be renewed"))
                .collect();
        }
        asleep.retain(|host| !host.spec.cordoned);
        if asleep.is_empty() && self.idle_since.is_empty() {
            return Vec::new();
        }
        let mut room =
            Room::new(fleet, Reserve { ready_hosts, failures: levelling::failures(state) }, asleep);
        room.wake_for_waiting_vms();
        room.wake_for_reserve();
        room.wake_for_protection();
        if room.booting > 0 {
            return room.commands;
        }
        self.switch_off(fleet, &room, idle_s).into_iter().collect()
    }

    /// One host at a time, so that those that are going silent are never many.
    fn switch_off(&self, fleet: &FleetView<'_>, room: &Room<'_>, idle_s: u64) -> Option<Command> {
        let state = fleet.state;
        let is_going = |host: &Host| host.status.standby.is_some() && host.status.phase == HostPhase::Up;
        if fleet.now.millis_since(fleet.observed.since()) < NEW_LEADER_MS
            || state.hosts().any(is_going)
            || is_drain_stuck(state)
        {
            return None;
        }
        let due =
            self.idle_since.iter().filter(|(_, since)| fleet.now.millis_since(**since) >= idle_s * 1_000);
        // Waiting VMs have their places in the snapshot.
        let due = due
            .filter_map(|(host, _)| room.snapshot.find_host(*host))
            .filter(|at| room.snapshot.room(*at).vms.is_empty());
        let mut stranded = None;
        let at = due.take(TRIED_MAX).find(|at| {
            let mut without = room.snapshot.clone();
            without.remove_host(*at);
            let count = || count_stranded(&mut room.snapshot.clone(), state);
            room.reserve.shortage(&without).is_none()
                && count_stranded(&mut without, state) <= *stranded.get_or_insert_with(count)
        })?;
        let host = state.host(room.snapshot.host(at).uid)?;
        Some(Command::Standby(StandbyChange::Enter { host: host.metadata.uid, task: task_of(host) }))
    }
}

/// The cluster with the hosts that are on or boot, and the commands that switch more on.
struct Room<'a> {
    fleet: &'a FleetView<'a>,
    snapshot: Snapshot,
    reserve: Reserve,
    /// Those that could be switched on.
    asleep: Vec<&'a Host>,
    booting: usize,
    commands: Vec<Command>,
}

impl<'a> Room<'a> {
    fn new(fleet: &'a FleetView<'a>, reserve: Reserve, mut asleep: Vec<&'a Host>) -> Self {
        let (mut snapshot, mut booting) = (fleet.mirror(), 0);
        for host in fleet.state.hosts().filter(|host| is_booting(fleet, host)) {
            mirror::set_up(&mut snapshot, &with_new_pools(fleet.state, host), true);
            booting += 1;
        }
        // The last is taken first: the one that has been off for longest, unless it has failed to come back before.
        asleep.sort_by_key(|host| {
            std::cmp::Reverse(host.status.standby.map(|standby| (standby.woken, standby.since)))
        });
        Self { fleet, snapshot, reserve, asleep, booting, commands: Vec::new() }
    }

    /// Places the VMs that wait, and switches on the hosts without which they have no place.
    fn wake_for_waiting_vms(&mut self) {
        let state = self.fleet.state;
        let mut waiting: Vec<_> =
            state.active_vms().filter(|vm| vm.status.phase == VmPhase::Pending).collect();
        waiting.sort_by_key(|vm| (vm.status.since, vm.metadata.uid));
        self.asleep
            .iter()
            .for_each(|host| mirror::set_up(&mut self.snapshot, &with_new_pools(state, host), true));
        for vm in waiting.into_iter().take(WAITING_MAX) {
            let request = mirror::start_request(state, &mut self.snapshot, vm);
            let Some(location) = self.location_for(&request) else { continue };
            let chosen = self.snapshot.host(location.host).uid;
            let asleep = self.asleep.iter().position(|host| host.metadata.uid == chosen);
            if asleep.is_none_or(|at| {
                self.wake(at, &format!("VM {} fits on no host that is on", vm.metadata.name))
            }) {
                self.snapshot.accept(&request, location);
            }
        }
        self.asleep.iter().for_each(|host| mirror::set_up(&mut self.snapshot, host, false));
    }

    /// On a host that is on if possible, and only last on one that has failed to come back.
    fn location_for(&self, request: &Request) -> Option<Location> {
        let excluded: [fn(&Host) -> bool; 3] =
            [|_| true, |host| host.status.standby.is_some_and(|standby| standby.woken.is_some()), |_| false];
        excluded.into_iter().find_map(|is_excluded| {
            let closed = self.asleep.iter().filter(|host| is_excluded(host));
            let mut closed: Vec<_> =
                closed.filter_map(|host| self.snapshot.find_host(host.metadata.uid)).collect();
            closed.sort_unstable();
            place(&self.snapshot, &Request { closed, ..request.clone() }).location()
        })
    }

    fn wake_for_reserve(&mut self) {
        while let Some(last) = self.asleep.len().checked_sub(1) {
            let stuck = (self.booting == 0 && is_drain_stuck(self.fleet.state))
                .then(|| "a drain needs room".to_owned());
            let Some(reason) = stuck.or_else(|| self.reserve.shortage(&self.snapshot)) else { return };
            if !self.wake(last, &reason) {
                return;
            }
        }
    }

    /// Switches on a host without which a highly available VM could not restart.
    fn wake_for_protection(&mut self) {
        let state = self.fleet.state;
        if self.booting > 0 || self.asleep.is_empty() {
            return;
        }
        let stranded = count_stranded(&mut self.snapshot, state);
        let helps = |at: &usize| {
            let mut with = self.snapshot.clone();
            mirror::set_up(&mut with, self.asleep[*at], true);
            count_stranded(&mut with, state) < stranded
        };
        if let Some(at) = (0..self.asleep.len()).rev().take(TRIED_MAX).filter(|_| stranded > 0).find(helps) {
            self.wake(at, "a highly available VM could restart on no host that is on");
        }
    }

    /// Switches on the host at this position of `asleep`, unless too many boot already.
    fn wake(&mut self, at: usize, reason: &str) -> bool {
        if self.booting >= BOOTING_MAX {
            return false;
        }
        let host = self.asleep.remove(at);
        mirror::set_up(&mut self.snapshot, &with_new_pools(self.fleet.state, host), true);
        self.booting += 1;
        self.commands.push(wake(host, reason));
        true
    }
}

/// A host that is off has not checked the storage pools that were added meanwhile. It is expected to find what other hosts have.
fn with_new_pools(state: &State, host: &Host) -> Host {
    let mut host = host.clone();
    for pool in state.pools().filter(|pool| !pool.spec.local) {
        let (name, uid) = (&pool.metadata.name, pool.metadata.uid);
        if host.status.capabilities.pools.get(name).is_none_or(|seen| seen.uid != uid) {
            let ready =
                state.hosts_of_pool(pool).into_values().find(dunlin_model::capabilities::HostPool::is_ready);
            host.status.capabilities.pools.extend(ready.map(|seen| (name.clone(), seen)));
        }
    }
    host
}

/// Is the host off, and can it be switched on now? One that has failed to come back is tried again after its time to boot.
fn is_asleep(fleet: &FleetView<'_>, host: &Host) -> bool {
    let is_off =
        host.status.standby.is_some_and(|standby| standby.woken.is_none() || standby.is_overdue(fleet.now));
    is_off && host.spec.bmc.is_some() && !fleet.state.is_shutting_down(host.metadata.uid)
}

fn is_booting(fleet: &FleetView<'_>, host: &Host) -> bool {
    let has_failed = host.status.bmc.as_ref().is_some_and(|bmc| bmc.problem.is_some());
    !has_failed
        && host
            .status
            .standby
            .is_some_and(|standby| standby.woken.is_some() && !standby.is_overdue(fleet.now))
}

fn is_idle(fleet: &FleetView<'_>, host: &Host) -> bool {
    let view = fleet.observed.sight(fleet.state, host.metadata.uid).view();
    view.is_some_and(|view| view.unmanaged.is_empty())
        && fleet.state.may_enter_standby(host)
        && !expires_soon(fleet, host)
}

fn expires_soon(fleet: &FleetView<'_>, host: &Host) -> bool {
    let newest = fleet.state.trust().newest(&Identity::Host(host.metadata.uid));
    newest.is_some_and(|issued| issued.expires.millis_since(fleet.now) < RENEW_BEFORE_MS)
}

fn is_drain_stuck(state: &State) -> bool {
    state.active_tasks().any(|task| task.status.drain.is_some_and(|drain| drain.stuck > 0))
}

fn wake(host: &Host, reason: &str) -> Command {
    Command::Standby(StandbyChange::Wake {
        host: host.metadata.uid,
        task: task_of(host),
        reason: reason.to_owned(),
    })
}

/// A uid without randomness. The host's revision distinguishes its tasks.
fn task_of(host: &Host) -> TaskId {
    TaskId(uid_of(&[b"standby", host.metadata.uid.0.as_bytes(), &host.metadata.revision.0.to_be_bytes()]))
}

#[cfg(test)]
mod tests;
