//! Watches the hosts for the leader, and decides the steps that fence a silent one. Pure: the caller passes a steady clock in.
//!
//! ```text
//!  silent -> read its heartbeat, again and again
//!              |- it goes on, with guests: nothing happens
//!              |- it goes on or has stopped, without guests -> Revoke -> write the revocation -> wait -> bar -> Expire
//!              `- it has stopped with guests -> the same, and cut the power if the host has a BMC
//! ```
//! That happens for each storage pool of the host's protected VMs. A new leader repeats the step that the state shows, with fresh timers.

mod attempt;
mod barring;
mod eviction;
mod witnesses;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::ha::lease::{BarRequest, WitnessRequest};
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::vm::Vm;
use dunlin_model::{HostId, Level, Name, PoolId, Timestamp, VmId};
use dunlin_state::protection::{Barrier, has_credible_bmc};
use dunlin_state::{HaChange, State};

use self::attempt::{Attempt, Pulse, RETRY_MS};
use self::barring::Barring;
use self::witnesses::Witnesses;
use super::storage::LostPools;

/// The time that a machine gets to shut down or to boot before its power is cut, ms. Large servers take minutes for their self-test.
pub const BOOT_MS: u64 = 600_000;
/// A host that was heard within this time, ms, is alive: every agent answers a ping every 2 s.
const ALIVE_MS: u64 = 5_000;
/// For so long, ms, a new leader takes it for normal that most hosts are silent: they give the old one up after 7 s.
const NEW_LEADER_MS: u64 = 15_000;
/// After most hosts were silent, none is fenced for so long, ms: they do not all come back at the same moment.
const HOLD_MS: u64 = 60_000;
/// Pause between two steps while a host is silent, ms. A restart takes three of them longer than its waits.
const STEP_MS: u64 = 100;
/// After agents had to wait for their sessions, no lease is revoked for so long, ms: further agents may be about to try again.
const QUEUE_MS: u64 = 2_500;
/// Pause between two attempts to cut the power of a host, ms.
const POWER_RETRY_MS: u64 = 10_000;

/// What the leader is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send the request to that host, and pass the response to [`Monitor::witnessed`] with the id.
    Witness { id: u64, witness: HostId, request: WitnessRequest },
    /// Cut the power of the host, unless it has come back.
    PowerOff(HostId),
    /// Propose this.
    Propose(HaChange),
}

type Attempts = BTreeMap<(HostId, Name), Attempt>;

/// What the leader knows about silent hosts. All times are ms on its steady clock.
#[derive(Debug, Default)]
pub struct Monitor {
    began_ms: u64,
    /// The controllers have just started, as after a power cut of the site. Hosts that were not heard yet may be booting.
    is_cold_start: bool,
    heard_ms: BTreeMap<HostId, u64>,
    held_until_ms: u64,
    /// Until then the leader's own queue of agents may explain why a host is silent.
    queue_until_ms: u64,
    /// How long after the last step the first host would count as silent, if none is heard meanwhile.
    silent_in_ms: u64,
    attempts: Attempts,
    witnesses: Witnesses,
    powered_ms: BTreeMap<HostId, u64>,
    lost_pools: LostPools,
    /// For each host that is being preempted, its epoch, and the pool.
    preemptions: BTreeMap<(HostId, u64, Name), Barring>,
    /// When the steps that need no haste were last taken.
    tended_ms: u64,
    requests: u64,
}

impl Monitor {
    /// The monitor of a leader that begins at that time. `is_cold_start`: it is the first one since its controller has started.
    #[must_use]
    pub fn new(now_ms: u64, is_cold_start: bool) -> Self {
        Self { began_ms: now_ms, is_cold_start, ..Self::default() }
    }

    /// Notes when a host last sent a message.
    pub fn hear(&mut self, host: HostId, at_ms: u64) {
        let heard_ms = self.heard_ms.entry(host).or_default();
        *heard_ms = at_ms.max(*heard_ms);
    }

    /// Notes that agents wait for their sessions. That holds the revocation of a lease back, for [`HOLD_MS`] at most.
    pub const fn note_queue(&mut self, now_ms: u64) {
        self.queue_until_ms = now_ms + QUEUE_MS;
    }

    /// How long after the last step the next one is due.
    #[must_use]
    pub fn pause_ms(&self) -> u64 {
        if self.attempts.is_empty() { self.silent_in_ms.clamp(STEP_MS, RETRY_MS) } else { STEP_MS }
    }

    /// Takes in the response of a witness: the heartbeat, or None if the request has failed.
    pub fn witnessed(&mut self, id: u64, heartbeat: Option<u64>, now_ms: u64) {
        if let Some(attempt) = self.attempts.values_mut().find(|attempt| attempt.awaits(id)) {
            return attempt.take_response(heartbeat, now_ms);
        }
        let of_silent_hosts = self.attempts.values_mut().flat_map(|attempt| attempt.barrings.values_mut());
        for barring in of_silent_hosts.chain(self.preemptions.values_mut()) {
            barring.take_response(id, heartbeat.is_some(), now_ms);
        }
    }

    /// Is fencing held back because most hosts are silent, or were a moment ago?
    #[must_use]
    pub const fn is_held(&self, now_ms: u64) -> bool {
        now_ms < self.held_until_ms
    }

    /// What to do now. `time` is the cluster's, which only the end of a suspension is compared with.
    pub fn step(&mut self, state: &State, time: Timestamp, now_ms: u64) -> Vec<Action> {
        let may_fence = self.has_majority(state, now_ms)
            && !self.is_held(now_ms)
            && state.ha_settings().suspension(time).is_none();
        self.witnesses = Witnesses::default();
        let tends = now_ms >= self.tended_ms + RETRY_MS;
        let (mut before, mut actions) = (std::mem::take(&mut self.attempts), Vec::new());
        self.silent_in_ms = u64::MAX;
        for host in state.hosts().filter(|host| host.status.lease.daemon.is_some()) {
            let left_ms = state.timing(host).silence_ms().saturating_sub(self.silent_ms(host, now_ms));
            if left_ms > 0 {
                self.silent_in_ms = self.silent_in_ms.min(left_ms);
            } else {
                self.watch(state, host, &mut before, (may_fence, now_ms), &mut actions);
                actions.extend(self.cut_power(state, host, may_fence, now_ms));
                actions.extend(tends.then(|| self.heartbeat_news(state, host)).flatten());
            }
        }
        if !may_fence {
            self.lost_pools = LostPools::default();
        }
        if tends {
            actions.extend(self.evict(state, time, may_fence, now_ms));
            self.tended_ms = now_ms;
        }
        actions
    }

    fn last_heard_ms(&self, host: &Host) -> u64 {
        self.heard_ms.get(&host.metadata.uid).copied().unwrap_or(self.began_ms)
    }

    fn silent_ms(&self, host: &Host, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.last_heard_ms(host))
    }

    fn is_heard_since(&self, host: &Host, since_ms: u64) -> bool {
        self.heard_ms.get(&host.metadata.uid).is_some_and(|heard_ms| *heard_ms >= since_ms)
    }

    /// Were at least half of the hosts heard since then?
    fn are_most_heard(&self, state: &State, since_ms: u64) -> bool {
        let expected =
            state.hosts().filter(|host| state.is_expected(host) || self.is_heard_since(host, since_ms));
        let (all, heard) = expected.fold((0, 0), |(all, heard), host| {
            (all + 1, heard + usize::from(self.is_heard_since(host, since_ms)))
        });
        heard * 2 >= all
    }

    /// Are at least half of the hosts alive? If not, the fault is more likely that of this leader or its network.
    fn has_majority(&mut self, state: &State, now_ms: u64) -> bool {
        let has_majority = self.are_most_heard(state, now_ms.saturating_sub(ALIVE_MS));
        if !has_majority && now_ms >= self.began_ms + NEW_LEADER_MS {
            self.held_until_ms = now_ms + HOLD_MS;
        }
        has_majority
    }

    /// Heartbeats are read whether or not the host may be fenced: an admin has to know that it lives.
    fn watch(
        &mut self,
        state: &State,
        host: &Host,
        before: &mut Attempts,
        (may_fence, now_ms): (bool, u64),
        actions: &mut Vec<Action>,
    ) {
        let (id, lease) = (host.metadata.uid, &host.status.lease);
        let (of, unfenced) = ((host.status.session, lease.epoch), state.unfenced_pools(id));
        let may_fence = may_fence || lease.confirmed_off || lease.powered_off.is_some();
        let only_revoked = lease.revoked_in.iter().filter(|pool| !unfenced.contains(pool));
        for pool in unfenced.iter().copied().chain(only_revoked) {
            let key = (id, pool.clone());
            let mut attempt =
                before.remove(&key).filter(|attempt| attempt.of == of).unwrap_or_else(|| Attempt::new(of));
            let is_revoked = lease.revoked_in.contains(pool);
            if may_fence {
                let change = match is_revoked {
                    true => expire(state, (host, pool), &mut attempt, now_ms),
                    false => self.revoke(state, (host, pool), &mut attempt, now_ms),
                };
                actions.extend(change.map(Action::Propose));
                actions.extend(self.bar(state, (host, pool), &mut attempt, now_ms));
            }
            let writes = may_fence && is_revoked && attempt.written_ms.is_none();
            let is_settled =
                !unfenced.contains(pool) && matches!(attempt.pulse, Some(Pulse { goes_on: false, .. }));
            let reads = !is_settled && attempt.is_reading_due(state.timing(host), now_ms);
            if (writes || reads) && attempt.may_request(now_ms) {
                actions.extend(self.request(state, (host, pool), &mut attempt, writes, now_ms));
            }
            self.attempts.insert(key, attempt);
        }
    }

    fn revoke(
        &self,
        state: &State,
        (host, pool): (&Host, &Name),
        attempt: &mut Attempt,
        now_ms: u64,
    ) -> Option<HaChange> {
        // With the short lease this comes before hosts that fell silent together with this one stop counting as alive.
        let since_ms = self.last_heard_ms(host) + state.timing(host).silence_ms();
        let may_be_queued = now_ms < self.queue_until_ms && self.silent_ms(host, now_ms) < HOLD_MS;
        if may_be_queued || !attempt.shows_no_renewal(now_ms) || !self.are_most_heard(state, since_ms) {
            return None;
        }
        // If the proposal is lost, the host may have recovered by the time that is known.
        attempt.use_reading();
        let ((session, epoch), silent_ms) = (attempt.of, self.silent_ms(host, now_ms));
        Some(HaChange::Revoke { host: host.metadata.uid, session, epoch, pool: pool.clone(), silent_ms })
    }

    /// A heartbeat in any pool shows that the host lives. One that has ended without guests is that of a host which shuts down.
    fn cut_power(&mut self, state: &State, host: &Host, may_fence: bool, now_ms: u64) -> Option<Action> {
        let (id, lease) = (host.metadata.uid, &host.status.lease);
        let is_due = self.powered_ms.get(&id).is_none_or(|at_ms| now_ms >= at_ms + POWER_RETRY_MS);
        if !may_fence
            || !is_due
            || !has_credible_bmc(host)
            || lease.confirmed_off
            || lease.revoked_in.is_empty()
        {
            return None;
        }
        let stopped = |pool: &Name| {
            let pulse = self.attempts.get(&(id, pool.clone()))?.pulse?;
            (!pulse.goes_on && lease.revoked_in.contains(pool)).then_some(pulse)
        };
        let pulses: Vec<Pulse> = state.unfenced_pools(id).into_iter().map(stopped).collect::<Option<_>>()?;
        let may_boot = self.is_cold_start && !self.heard_ms.contains_key(&id);
        let is_dead = !may_boot && pulses.iter().any(|pulse| pulse.has_guests);
        if pulses.is_empty() || !is_dead && self.silent_ms(host, now_ms) < BOOT_MS {
            return None;
        }
        self.powered_ms.insert(id, now_ms);
        Some(Action::PowerOff(id))
    }

    /// Stores whether a host that is down has a heartbeat, if that is known and differs from the state.
    fn heartbeat_news(&self, state: &State, host: &Host) -> Option<Action> {
        let (id, status) = (host.metadata.uid, &host.status);
        if state.level() < Level::CAREFUL_FENCING
            || status.phase == HostPhase::Up
            || status.lease.powered_off.is_some()
        {
            return None;
        }
        let pools = state.unfenced_pools(id).into_iter().chain(&status.lease.revoked_in);
        let pulses = pools.filter_map(|pool| self.attempts.get(&(id, pool.clone()))?.pulse);
        let goes_on =
            pulses.map(|pulse| pulse.goes_on).max().filter(|now| *now != status.lease.has_heartbeat)?;
        Some(Action::Propose(HaChange::Heartbeat { host: id, session: status.session, goes_on }))
    }

    /// A host that has the pool and is alive, for the next request. None if there is no such host: the VMs then wait.
    fn witness(
        &mut self,
        state: &State,
        (host, pool): (&Host, &Name),
        failures: usize,
        now_ms: u64,
    ) -> Option<(HostId, PoolId)> {
        let chosen = self.witnesses.choose(host.metadata.uid, pool, failures, || {
            let alive = self.heard_ms.iter().filter(|(_, at_ms)| **at_ms >= now_ms.saturating_sub(ALIVE_MS));
            let able = alive
                .filter(|(other, _)| state.host(**other).is_some_and(|other| state.has_pool(other, pool)));
            able.map(|(other, at_ms)| (now_ms.saturating_sub(*at_ms), *other)).collect()
        });
        self.requests += 1;
        chosen.zip(state.pool_named(pool).map(|pool| pool.metadata.uid))
    }

    /// Has the storage refuse the writes of the host. Only once its lease has run out: until then it may return, and keep its guests.
    fn bar(
        &mut self,
        state: &State,
        (host, lease_pool): (&Host, &Name),
        attempt: &mut Attempt,
        now_ms: u64,
    ) -> Vec<Action> {
        if attempt.written_ms.is_none_or(|written_ms| now_ms < written_ms + state.timing(host).expiry_ms()) {
            return Vec::new();
        }
        let mut by_pool: BTreeMap<&Name, BTreeSet<VmId>> = BTreeMap::new();
        for vm in leased_in(state, host, lease_pool).filter(|vm| state.barrier(vm) == Barrier::Storage) {
            for pool in state.barring_pools(vm) {
                by_pool.entry(pool).or_default().insert(vm.metadata.uid);
            }
        }
        let request = |(pool, vms): (&Name, BTreeSet<VmId>)| {
            let barring = Some(attempt.barrings.entry(pool.clone()).or_default())
                .filter(|it| it.is_due(&vms, now_ms))?;
            let (witness, pool_uid) = self.witness(state, (host, pool), barring.requests, now_ms)?;
            barring.begin_request(self.requests, vms.clone(), now_ms);
            let (host, bar) = (host.metadata.uid, Some(BarRequest { epoch: attempt.of.1, vms }));
            let request = WitnessRequest { host, pool: pool.clone(), pool_uid, revoke: Vec::new(), bar };
            Some(Action::Witness { id: self.requests, witness, request })
        };
        by_pool.into_iter().filter_map(request).collect()
    }

    /// A request for the heartbeat, which `writes` the revocation first.
    fn request(
        &mut self,
        state: &State,
        (host, pool): (&Host, &Name),
        attempt: &mut Attempt,
        writes: bool,
        now_ms: u64,
    ) -> Option<Action> {
        let Some((witness, pool_uid)) = self.witness(state, (host, pool), attempt.failures(), now_ms) else {
            attempt.pause(now_ms);
            return None;
        };
        attempt.begin_request(self.requests, writes, now_ms);
        // The host may not have learnt of its latest epochs.
        let lease = &host.status.lease;
        let revoke = if writes { (lease.confirmed_epoch..=lease.epoch).collect() } else { Vec::new() };
        let request =
            WitnessRequest { host: host.metadata.uid, pool: pool.clone(), pool_uid, revoke, bar: None };
        Some(Action::Witness { id: self.requests, witness, request })
    }
}

/// Takes the VMs from the host for which the time since the revocation is proof enough.
fn expire(
    state: &State,
    (host, pool): (&Host, &Name),
    attempt: &mut Attempt,
    now_ms: u64,
) -> Option<HaChange> {
    let (id, timing, written_ms) = (host.metadata.uid, state.timing(host), attempt.written_ms?);
    let watchdog = host.status.lease.has_watchdog() && now_ms >= written_ms + timing.watchdog_expiry_ms();
    let proven = Barrier::after_expiry(&host.status.lease, watchdog);
    let is_barred = |vm: &Vm| {
        let has_barred =
            |pool| attempt.barrings.get(pool).is_some_and(|it| it.barred.contains(&vm.metadata.uid));
        state.barrier(vm) == Barrier::Storage && state.barring_pools(vm).into_iter().all(has_barred)
    };
    if now_ms < attempt.expire_ms.max(written_ms + timing.expiry_ms())
        || !leased_in(state, host, pool).any(|vm| state.is_stopped(vm, proven, is_barred(vm)))
    {
        return None;
    }
    let barred = leased_in(state, host, pool).filter(|vm| is_barred(vm)).map(|vm| vm.metadata.uid).collect();
    attempt.expire_ms = now_ms + RETRY_MS;
    Some(HaChange::Expire { host: id, epoch: attempt.of.1, pool: pool.clone(), watchdog, barred })
}

/// The VMs with a lease in this pool for which the host is not fenced yet.
fn leased_in<'a>(state: &'a State, host: &Host, pool: &'a Name) -> impl Iterator<Item = &'a Vm> {
    state
        .unfenced_vms(host.metadata.uid)
        .filter(move |vm| vm.status.lease.iter().any(|lease| lease.pool == *pool))
}
