//! Watches the hosts for the leader, and decides the steps that fence a silent one. Pure: the caller passes a steady clock in.
//!
//! ```text
//!  silent -> read its heartbeat -> read it again: the same -> Revoke -> write the revocation -> wait -> Expire
//!                   ^--------------- it has changed -/           `-> cut the power, if it has a BMC
//! ```
//! That happens for each storage pool of the host's protected VMs. A new leader repeats the step that the state shows, with fresh timers.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::ha::lease::WitnessRequest;
use dunlin_model::host::Host;
use dunlin_model::{HostId, Name, Timestamp};
use dunlin_state::protection::{Barrier, has_credible_bmc};
use dunlin_state::{HaChange, State};

use super::storage::LostPools;

/// A host that was heard within this time, ms, is alive: every agent answers a ping every 2 s.
const ALIVE_MS: u64 = 5_000;
/// For so long, ms, a new leader takes it for normal that most hosts are silent: they give the old one up after 7 s.
const NEW_LEADER_MS: u64 = 15_000;
/// After most hosts were silent, none is fenced for so long, ms: they do not all come back at the same moment.
const HOLD_MS: u64 = 60_000;
/// A witness has so long to respond, ms. Then another one is asked.
const WITNESS_MS: u64 = 3_000;
/// Pause before a failed request or a proposal without effect is repeated, ms.
const RETRY_MS: u64 = 500;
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

/// What the leader knows about silent hosts. All times are ms on its steady clock.
#[derive(Debug)]
pub struct Monitor {
    began_ms: u64,
    heard_ms: BTreeMap<HostId, u64>,
    held_until_ms: u64,
    attempts: BTreeMap<(HostId, Name), Attempt>,
    powered_ms: BTreeMap<HostId, u64>,
    lost_pools: LostPools,
    evicted_ms: u64,
    requests: u64,
}

/// The attempt to fence one host in one pool.
#[derive(Debug, Default)]
struct Attempt {
    /// The session and the epoch of the host that it is about.
    of: (u64, u64),
    stage: Stage,
    /// The id of the request that a witness has, and whether it writes the revocation.
    pending: Option<(u64, bool)>,
    /// Nothing is done before then.
    next_ms: u64,
    /// Number of requests that have failed. It chooses the witness.
    failures: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unread,
    /// The heartbeat had this value at that time.
    Read { heartbeat: u64, at_ms: u64 },
    /// It has kept its value for long enough.
    Stopped,
    /// The revocation was in the pool at that time.
    Written { at_ms: u64 },
}

impl Monitor {
    /// The monitor of a leader that begins at that time.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self {
            began_ms: now_ms,
            heard_ms: BTreeMap::new(),
            held_until_ms: 0,
            attempts: BTreeMap::new(),
            powered_ms: BTreeMap::new(),
            lost_pools: LostPools::default(),
            evicted_ms: 0,
            requests: 0,
        }
    }

    /// Notes when a host last sent a message.
    pub fn hear(&mut self, host: HostId, at_ms: u64) {
        let heard_ms = self.heard_ms.entry(host).or_default();
        *heard_ms = at_ms.max(*heard_ms);
    }

    /// Takes in the response of a witness: the heartbeat, or None if the request has failed.
    pub fn witnessed(&mut self, id: u64, heartbeat: Option<u64>, now_ms: u64) {
        let is_it = |attempt: &&mut Attempt| attempt.pending.is_some_and(|(pending, _)| pending == id);
        let Some(attempt) = self.attempts.values_mut().find(is_it) else { return };
        let writes = attempt.pending.take().is_some_and(|(_, writes)| writes);
        let Some(heartbeat) = heartbeat else {
            (attempt.failures, attempt.next_ms) = (attempt.failures + 1, now_ms + RETRY_MS);
            return;
        };
        attempt.next_ms = now_ms;
        attempt.stage = match attempt.stage {
            _ if writes => Stage::Written { at_ms: now_ms },
            Stage::Read { heartbeat: before, .. } if before == heartbeat => Stage::Stopped,
            _ => Stage::Read { heartbeat, at_ms: now_ms },
        };
    }

    /// Is fencing held back because most hosts are silent, or were a moment ago?
    #[must_use]
    pub const fn is_held(&self, now_ms: u64) -> bool {
        now_ms < self.held_until_ms
    }

    /// What to do now. `time` is the cluster's, which only the end of a suspension is compared with.
    pub fn step(&mut self, state: &State, time: Timestamp, now_ms: u64) -> Vec<Action> {
        if !self.has_majority(state, now_ms)
            || self.is_held(now_ms)
            || state.ha_settings().suspension(time).is_some()
        {
            self.attempts.clear();
            self.lost_pools = LostPools::default();
            return Vec::new();
        }
        let (mut before, mut actions) = (std::mem::take(&mut self.attempts), Vec::new());
        for host in state.hosts().filter(|host| host.status.lease.daemon.is_some()) {
            if self.silent_ms(host, now_ms) >= state.timing(host).silence_ms() {
                self.fence(state, host, &mut before, now_ms, &mut actions);
            }
        }
        if now_ms >= self.evicted_ms + RETRY_MS {
            self.evicted_ms = now_ms;
            actions.extend(self.lost_pools.step(state, now_ms).into_iter().map(Action::Propose));
        }
        actions
    }

    fn silent_ms(&self, host: &Host, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.heard_ms.get(&host.metadata.uid).copied().unwrap_or(self.began_ms))
    }

    fn is_alive(&self, host: &Host, now_ms: u64) -> bool {
        self.heard_ms.contains_key(&host.metadata.uid) && self.silent_ms(host, now_ms) < ALIVE_MS
    }

    /// Are at least half of the hosts alive? If not, the fault is more likely that of this leader or its network.
    fn has_majority(&mut self, state: &State, now_ms: u64) -> bool {
        let expected = state.hosts().filter(|host| state.is_expected(host));
        let (all, alive) = expected
            .fold((0, 0), |(all, alive), host| (all + 1, alive + usize::from(self.is_alive(host, now_ms))));
        let has_majority = alive * 2 >= all;
        if !has_majority && now_ms >= self.began_ms + NEW_LEADER_MS {
            self.held_until_ms = now_ms + HOLD_MS;
        }
        has_majority
    }

    fn fence(
        &mut self,
        state: &State,
        host: &Host,
        before: &mut BTreeMap<(HostId, Name), Attempt>,
        now_ms: u64,
        actions: &mut Vec<Action>,
    ) {
        let (id, lease) = (host.metadata.uid, &host.status.lease);
        let unfenced = state.leased_vms(id).filter(|vm| !lease.has_fenced(vm.metadata.uid));
        let pools: BTreeSet<&Name> =
            unfenced.filter_map(|vm| Some(&vm.status.lease.as_ref()?.pool)).collect();
        let of = (host.status.session, lease.epoch);
        for pool in &pools {
            let key = (id, (*pool).clone());
            let mut attempt = before
                .remove(&key)
                .filter(|attempt| attempt.of == of)
                .unwrap_or(Attempt { of, ..Attempt::default() });
            if now_ms >= attempt.next_ms {
                actions.extend(self.advance(state, (host, pool), &mut attempt, now_ms));
            }
            self.attempts.insert(key, attempt);
        }
        // A heartbeat in any pool shows that guests are well there.
        let is_dead = !pools.is_empty() && pools.iter().all(|pool| lease.revoked_in.contains(*pool));
        if is_dead
            && has_credible_bmc(host)
            && self.powered_ms.get(&id).is_none_or(|at_ms| now_ms >= at_ms + POWER_RETRY_MS)
        {
            self.powered_ms.insert(id, now_ms);
            actions.push(Action::PowerOff(id));
        }
    }

    fn advance(
        &mut self,
        state: &State,
        (host, pool): (&Host, &Name),
        attempt: &mut Attempt,
        now_ms: u64,
    ) -> Option<Action> {
        let (id, (session, epoch), timing) = (host.metadata.uid, attempt.of, state.timing(host));
        let is_revoked = host.status.lease.revoked_in.contains(pool);
        attempt.failures += usize::from(attempt.pending.take().is_some());
        match attempt.stage {
            Stage::Written { at_ms } => {
                let watchdog =
                    host.status.lease.has_watchdog() && now_ms >= at_ms + timing.watchdog_expiry_ms();
                let proven = if watchdog { Barrier::Watchdog } else { Barrier::Locks };
                if now_ms < at_ms + timing.expiry_ms() || !has_due_vms(state, host, pool, proven) {
                    return None;
                }
                attempt.next_ms = now_ms + RETRY_MS;
                Some(Action::Propose(HaChange::Expire { host: id, epoch, pool: pool.clone(), watchdog }))
            }
            _ if is_revoked => self.request(state, (host, pool), attempt, true, now_ms),
            Stage::Stopped => {
                // If the proposal is lost, the host may have recovered by the time that is known.
                attempt.stage = Stage::Unread;
                let silent_ms = self.silent_ms(host, now_ms);
                Some(Action::Propose(HaChange::Revoke {
                    host: id,
                    session,
                    epoch,
                    pool: pool.clone(),
                    silent_ms,
                }))
            }
            Stage::Read { at_ms, .. } if now_ms < at_ms + timing.silence_ms() => None,
            Stage::Unread | Stage::Read { .. } => self.request(state, (host, pool), attempt, false, now_ms),
        }
    }

    /// A request to a host that has the pool and is alive. None if there is no such host: the VMs then wait.
    fn request(
        &mut self,
        state: &State,
        (host, pool): (&Host, &Name),
        attempt: &mut Attempt,
        writes: bool,
        now_ms: u64,
    ) -> Option<Action> {
        let is_able = |other: &&Host| {
            other.metadata.uid != host.metadata.uid
                && state.has_pool(other, pool)
                && self.is_alive(other, now_ms)
        };
        let mut able: Vec<&Host> = state.hosts().filter(is_able).collect();
        // One that has died in the same moment was heard longer ago than the others.
        able.sort_by_key(|other| self.silent_ms(other, now_ms));
        let witness = able.get(attempt.failures.checked_rem(able.len())?)?.metadata.uid;
        let (lease, pool_uid) = (&host.status.lease, state.pool_named(pool)?.metadata.uid);
        // The host may not have learnt of its latest epochs.
        let revoke = if writes { (lease.confirmed_epoch..=lease.epoch).collect() } else { Vec::new() };
        self.requests += 1;
        (attempt.pending, attempt.next_ms) = (Some((self.requests, writes)), now_ms + WITNESS_MS);
        let request = WitnessRequest { host: host.metadata.uid, pool: pool.clone(), pool_uid, revoke };
        Some(Action::Witness { id: self.requests, witness, request })
    }
}

/// Has the host VMs with a lease in this pool that are not fenced yet, and for which that barrier is enough?
fn has_due_vms(state: &State, host: &Host, pool: &Name, proven: Barrier) -> bool {
    let mut unfenced =
        state.leased_vms(host.metadata.uid).filter(|vm| !host.status.lease.has_fenced(vm.metadata.uid));
    unfenced.any(|vm| {
        vm.status.lease.as_ref().is_some_and(|lease| lease.pool == *pool) && state.barrier(vm) <= proven
    })
}
