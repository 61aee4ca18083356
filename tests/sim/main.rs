//! Simulates a whole cluster from a seed. The state machine, reconcilers, agents and protocol are real, and the clock, network, disks and
//! hypervisors are simulated. The same seed always gives the same run.
//!
//! ```text
//!   users --writes--> controllers (apply, step, desired_set: real) <--sessions--> agents (table, plan, workers, journal: real)
//!                        |                                                            |               |
//!                     log: simulated guarantees                       disk: simulated POSIX   hypervisor: simulated
//! ```
//! Phase 1: requests, migrations, drains and changes of members, with every kind of fault: partitions in one or both directions, crashes,
//! power losses with partial and lost writes, slow and full disks, delayed and repeated messages, lost answers, outdated leaders, wrong
//! clocks, [copies] of machines and [restores].
//! Phase 2: there are no more faults, and everything must settle as in the specs. The [invariants] hold after every step.
//!
//! The step alone, with simple hosts, is tested in `controller/reconcile/src/sim.rs`.
//!
//! Not covered here: consensus itself (tested in `controller/raft`), TLS and HTTP, images, and checks of certificates and rights.

#![allow(clippy::print_stdout)] // What a test or bench says is meant for its reader.

mod controllers;
mod copies;
mod disk;
mod faults;
#[cfg(test)]
mod ha;
mod hosts;
mod hypervisor;
mod invariants;
mod net;
mod no_quorum;
mod restores;
mod rng;
mod sessions;
mod snapshots;
mod time;
mod users;
mod verbs;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub(crate) use world::World;
use world::run;

/// Seeds in `make test`. `DUNLIN_SIM_SEEDS` sets their number (`make sim SEEDS=10000`), and `DUNLIN_SIM_SEED` the first one. A single seed
/// replays a failure, and `DUNLIN_SIM_TRACE=1` prints its steps.
const SEEDS: u64 = 16;

/// Seeds in `make test-long`: enough for every outcome to occur.
const LONG_SEEDS: u64 = 120;

/// Number of seeds within which a deliberate fault must be found.
const SEEDS_TO_FIND: u64 = 60;

/// A deliberate fault in one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// The disks of the hosts report syncs that they have not done.
    DisksLie,
    /// Each new leader lacks the last committed entry of the one before.
    LogLosesItsEnd,
    /// A backup is started as it is, without the preparation of a restore.
    BackupIsTakenAsOrder,
}

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

/// Counts how the runs ended, because an outcome that never occurs was not tested.
type Outcomes = BTreeMap<String, u64>;

const FAILED: &str = "failed";

fn run_all(seeds: impl Iterator<Item = u64>) -> Outcomes {
    let mut outcomes = Outcomes::new();
    for seed in seeds {
        // A seed that fails does not hide the later ones.
        let ended = catch_unwind(|| run(seed, None).outcomes());
        for (what, times) in ended.unwrap_or_else(|_| [(FAILED.to_owned(), 1)].into()) {
            *outcomes.entry(what).or_default() += times;
        }
    }
    outcomes
}

/// With any faults, no VM runs twice, nothing acknowledged is lost, incarnations only increase, watchers see every revision in order, and
/// tasks end. When the faults stop, the cluster settles as in the specs.
#[test]
fn whatever_breaks_the_fleet_heals() {
    simulate(number("DUNLIN_SIM_SEED", 1), number("DUNLIN_SIM_SEEDS", SEEDS));
}

fn simulate(from: u64, count: u64) {
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get() as u64).min(4);
    let outcomes = std::thread::scope(|scope| {
        let share = |n: u64| move || run_all((from..from + count).filter(move |seed| seed % threads == n));
        let shares: Vec<_> = (0..threads).map(|n| scope.spawn(share(n))).collect();
        let mut all = Outcomes::new();
        for one in shares {
            for (what, times) in one.join().expect("it catches the panics of its seeds") {
                *all.entry(what).or_default() += times;
            }
        }
        all
    });
    println!("{count} seeds from {from}: {outcomes:?}");
    assert_eq!(outcomes.get(FAILED), None, "seeds have failed: they are printed above");
    if count >= LONG_SEEDS {
        for what in [
            "Moved",
            "StayedOnSource",
            "HandedBack",
            "save Succeeded",
            "drain Succeeded",
            "snapshot Succeeded",
            "snapshot Failed",
            "revert Succeeded",
            "terms",
            "lists",
            "backup restored",
            "survivor promoted",
            "adoption",
            "host set back",
            "clone refused",
        ] {
            assert!(outcomes.get(what).is_some_and(|times| *times > 0), "never {what}: {outcomes:?}");
        }
    }
}

/// The same seed gives the same log and the same processes. One call in an agent that uses another thread breaks that.
#[test]
fn the_same_seed_goes_the_same_way() {
    for seed in 1..=3 {
        assert!(run(seed, None).print() == run(seed, None).print(), "seed {seed}");
    }
}

mod long {
    use super::*;

    #[test]
    fn every_outcome_occurs() {
        simulate(1, LONG_SEEDS);
    }

    /// Deliberate faults are found by some seed, which proves that the checks work.
    #[test]
    fn what_is_broken_is_found() {
        for mutant in [Mutant::DisksLie, Mutant::LogLosesItsEnd, Mutant::BackupIsTakenAsOrder] {
            let found =
                |seed: &u64| catch_unwind(AssertUnwindSafe(|| drop(run(*seed, Some(mutant))))).is_err();
            let seed = (1..=SEEDS_TO_FIND).find(found);
            println!("{mutant:?}: found by seed {seed:?}");
            assert!(seed.is_some(), "{mutant:?} was not found");
        }
    }
}
