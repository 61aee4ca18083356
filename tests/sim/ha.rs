//! Simulates high availability from a seed. The state machine, reconcilers, monitor and lease table are real.
//!
//! Hosts have the faults of [`Fault`], alone, in pairs or all at once, also while their VMs migrate, are backed up or move a disk. Leaders
//! come and go, timers drift, the cluster's time steps, and BMCs are slow or wrong. Half of the VMs have a file with a lock. The others
//! have a disk on the network, where only the lease keeps two guests apart. After every tick:
//! - No write of an incarnation arrives after one of a later incarnation.
//! - No two guests of a VM execute, except within 2 s of a thaw.
//! - No guest is frozen or killed whose host could renew its lease throughout, unless that host has lost the VM's storage.
//! - No host loses its power whose lease daemon and storage have worked since it was last heard, or that reboots in good order.
//!
//! In the end every VM runs once.

mod agent;
mod bmc;
mod controllers;
mod fleet;
mod host;
mod leader;
mod promises;
mod storage;
mod upkeep;
mod users;

use dunlin_model::vm::VmPhase;

use self::bmc::Bmc;
use self::host::{Fault, Machine};
use self::leader::{Leader, host_id, vm_id};
use self::storage::Storage;
use crate::Outcomes;
use crate::rng::Rng;

const TICK_MS: u64 = 200;
const HOSTS: u64 = 5;
const VMS: u64 = 4;
/// Faults begin in this time, ms.
const FAULTS_MS: std::ops::Range<u64> = 3_000..40_000;
/// Longest fault, ms: longer than it takes to evict the VMs of a host that has lost its storage.
const FAULT_MAX_MS: u64 = 50_000;
/// By then everything has settled, ms: the longest fault, the hold after most hosts were silent, and the timeout of a migration.
const END_MS: u64 = 300_000;

/// A deliberate fault in one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutant {
    /// The leader waits for a quarter of the time.
    ShortWait,
    /// The lease daemon does not abort the connections of a frozen guest.
    NoDisconnect,
    /// The heartbeat stops with the last guest.
    NoIdleHeartbeat,
    /// A restart fails without its CD.
    NeedsMedia,
    /// Controllers that are down count towards the quorum in the forecast.
    CountsDeadControllers,
    /// A maintenance checks the controllers only between its waves.
    NoCheckWithinWaves,
}

fn trace(step: std::fmt::Arguments<'_>) {
    if std::env::var_os("DUNLIN_SIM_TRACE").is_some() {
        println!("{step}");
    }
}

struct Site {
    rng: Rng,
    leader: Leader,
    machines: Vec<Machine>,
    storage: Storage,
}

impl Site {
    fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let mut rng = Rng::new(seed);
        let rate_percent = if mutant == Some(Mutant::ShortWait) { 400 } else { 95 + rng.below(11) };
        let mut leader = Leader::found(HOSTS, if rng.chance(50) { 6 } else { 15 }, rate_percent);
        let machine = |number| {
            Machine::new(number, mutant, Bmc::assign(host_id(number), &mut rng, &mut leader), &mut rng)
        };
        let machines = (0..HOSTS).map(machine).collect();
        let storage = Storage::new(rng.below(20_000));
        Self { rng, leader, machines, storage }
    }

    fn disturb(&mut self, now_ms: u64) {
        let rng = &mut self.rng;
        let (fault, until_ms) = (rng.pick(&Fault::ALL).unwrap(), now_ms + rng.below(FAULT_MAX_MS));
        let (first, second) = (rng.index(self.machines.len()), rng.index(self.machines.len()));
        match rng.below(20) {
            0..9 => self.machines[first].begin(fault, until_ms),
            9 => [first, second].into_iter().for_each(|index| self.machines[index].begin(fault, until_ms)),
            10 => self.machines.iter_mut().for_each(|machine| machine.begin(fault, until_ms)),
            11 | 12 => self.leader.fail(now_ms + rng.below(10_000)),
            13 => self.leader.fail(until_ms),
            14 => self.leader.step_time(rng.below(3_600_000)),
            _ => self.leader.start_work(rng),
        }
    }

    fn tick(&mut self, now_ms: u64) -> Result<(), String> {
        if now_ms == 1_000 {
            (0..VMS).for_each(|number| self.leader.create_vm(number, number % 2 == 1));
        }
        if FAULTS_MS.contains(&now_ms) && self.rng.chance(5) {
            self.disturb(now_ms);
        }
        self.leader.tick(now_ms, &mut self.storage, &mut self.machines)?;
        for machine in &mut self.machines {
            machine.tick(now_ms, &mut self.leader, &mut self.storage)?;
        }
        Ok(())
    }

    /// Checks that no VM executes twice. Returns whether all of them run, with nothing left to recover from.
    fn has_settled(&self, now_ms: u64) -> Result<bool, String> {
        let mut all_run = true;
        for vm in (0..VMS).map(vm_id) {
            let counts = |machine: &&Machine| machine.executes(vm) && !machine.has_just_thawed(now_ms);
            let guests = self.machines.iter().filter(counts).count();
            if guests > 1 {
                return Err(format!(
                    "{guests} guests execute: {:?}",
                    self.leader.state.vm(vm).unwrap().status
                ));
            }
            all_run &= guests == 1 && self.leader.state.vm(vm).unwrap().status.phase == VmPhase::Running;
        }
        Ok(all_run
            && now_ms >= FAULTS_MS.end
            && self.machines.iter().all(Machine::is_well)
            && self.leader.state.active_migrations().next().is_none())
    }
}

/// Adds to `outcomes` what has happened.
fn run(seed: u64, mutant: Option<Mutant>, outcomes: &mut Outcomes) -> Result<(), String> {
    let mut site = Site::new(seed, mutant);
    for now_ms in (0..END_MS).step_by(usize::try_from(TICK_MS).unwrap()) {
        let checked = site.tick(now_ms).and_then(|()| site.has_settled(now_ms));
        if checked.map_err(|error| format!("seed {seed} at {now_ms} ms: {error}"))? {
            site.leader
                .outcomes
                .into_iter()
                .for_each(|(what, times)| *outcomes.entry(what).or_default() += times);
            return Ok(());
        }
    }
    let vms: Vec<_> = site
        .leader
        .state
        .active_vms()
        .map(|vm| (vm.status.phase, &vm.status.host_name, &vm.status.message))
        .collect();
    let migrations: Vec<_> =
        site.leader.state.active_migrations().map(|migration| &migration.status).collect();
    Err(format!("seed {seed} has not settled: {vms:?} {migrations:?}"))
}

fn holds_for(seeds: u64) -> Outcomes {
    let (first, mut outcomes) = (crate::number("DUNLIN_SIM_SEED", 0), Outcomes::new());
    let seeds = first..first + crate::number("DUNLIN_SIM_SEEDS", seeds);
    seeds.clone().for_each(|seed| run(seed, None, &mut outcomes).unwrap_or_else(|error| panic!("{error}")));
    println!("seeds {seeds:?}: {outcomes:#?}");
    outcomes
}

fn finds(mutant: Mutant, violation: &str) -> bool {
    (0..200).any(|seed| {
        run(seed, Some(mutant), &mut Outcomes::new()).is_err_and(|error| error.contains(violation))
    })
}

#[test]
fn leases_keep_guests_apart() {
    assert!(holds_for(24).contains_key("expired"));
}

#[test]
fn a_wait_that_is_too_short_is_found() {
    assert!(finds(Mutant::ShortWait, "2 guests execute"));
}

/// The time from the death of a host until its lease is revoked, ms, if agents wait for their sessions for so long.
fn revoked_after_ms(queue_ms: u64) -> Option<u64> {
    const DEATH_MS: u64 = 20_000;
    let mut rng = Rng::new(1);
    let mut machines: Vec<_> = (0..HOSTS).map(|number| Machine::new(number, None, None, &mut rng)).collect();
    let (mut leader, mut storage) = (Leader::found(HOSTS, 15, 100), Storage::new(0));
    for now_ms in (0..END_MS).step_by(usize::try_from(TICK_MS).unwrap()) {
        if now_ms == 1_000 {
            leader.create_vm(0, false);
        } else if now_ms == DEATH_MS {
            let host = leader.state.vm(vm_id(0))?.status.host?;
            machines.iter_mut().find(|machine| machine.id == host)?.begin(Fault::Power, END_MS);
        } else if now_ms < DEATH_MS + queue_ms {
            leader.note_queue();
        }
        leader.tick(now_ms, &mut storage, &mut machines).unwrap();
        machines.iter_mut().try_for_each(|machine| machine.tick(now_ms, &mut leader, &mut storage)).unwrap();
        if leader.state.hosts().any(|host| host.status.lease.is_revoked()) {
            return now_ms.checked_sub(DEATH_MS);
        }
    }
    None
}

#[test]
fn a_queue_of_agents_holds_a_revocation_back_for_a_minute_at_most() {
    let times_ms = [0, 25_000, END_MS].map(revoked_after_ms);
    assert!(
        matches!(times_ms, [Some(8_000..12_000), Some(27_000..33_000), Some(58_000..66_000)]),
        "{times_ms:?}"
    );
}

mod long {
    use super::*;

    #[test]
    fn leases_keep_guests_apart() {
        let outcomes = holds_for(1_000);
        let fences = ["expired", "expired with a watchdog", "powered off", "evicted"].map(str::to_owned);
        let work = ["migration Copying", "migration Switching", "backup", "move-disk", "restart"]
            .map(|work| format!("revoked during {work}"));
        for outcome in fences.iter().chain(&work) {
            assert!(outcomes.contains_key(outcome), "never happened: {outcome}");
        }
    }

    #[test]
    fn a_heartbeat_that_stops_with_the_guests_is_found() {
        assert!(finds(Mutant::NoIdleHeartbeat, "the power of a healthy host"));
    }

    #[test]
    fn a_late_write_is_found() {
        assert!(finds(Mutant::NoDisconnect, "has written after"));
    }
}
