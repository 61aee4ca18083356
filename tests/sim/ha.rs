//! Simulates the lease protocol from a seed. The state machine, reconcilers, monitor and lease table are real.
//!
//! Hosts lose their power, network or storage, write late, or are frozen with their clocks; leaders come and go. Disks have no locks here,
//! so the lease alone has to keep two guests of a VM apart. After every tick:
//! - No two guests of a VM execute, except within 2 s of a thaw.
//! - No guest is frozen or killed whose host could renew its lease throughout.
//!
//! In the end every VM runs once.

mod host;
mod leader;

use self::host::{Fault, Machine, Pool};
use self::leader::{Leader, host_id, vm_id};
use crate::rng::Rng;

const TICK_MS: u64 = 200;
const HOSTS: u64 = 5;
const VMS: u64 = 4;
/// Faults begin until then, ms.
const FAULTS_MS: u64 = 40_000;
/// By then everything has settled, ms: the longest fault, and the hold after most hosts were silent.
const END_MS: u64 = 150_000;
const FAULTS: [Fault; 6] =
    [Fault::Power, Fault::Network, Fault::Storage, Fault::LateWrites, Fault::Isolated, Fault::Frozen];

/// Returns the number of VMs that were restarted elsewhere. `speed` is that of the leader's clock: above 1 its waits are too short.
fn run(seed: u64, speed: u64) -> Result<usize, String> {
    let mut rng = Rng::new(seed);
    let mut leader = Leader::found(if rng.chance(50) { 6 } else { 15 }, speed);
    let mut machines: Vec<Machine> = (0..HOSTS).map(|number| Machine::new(host_id(number))).collect();
    let mut pool = Pool::default();
    for now_ms in (0..END_MS).step_by(usize::try_from(TICK_MS).unwrap()) {
        if now_ms == 1_000 {
            (0..VMS).for_each(|number| leader.create_vm(number));
        }
        if (3_000..FAULTS_MS).contains(&now_ms) && rng.chance(3) {
            let (index, until_ms) = (rng.index(machines.len() + 1), now_ms + rng.below(40_000));
            match machines.get_mut(index) {
                Some(machine) => machine.begin(rng.pick(&FAULTS).unwrap(), until_ms),
                None => leader.fail(now_ms + rng.below(10_000)),
            }
        }
        leader.tick(now_ms, &mut pool, |id| machines.iter().any(|machine| machine.can_witness(id)));
        for machine in &mut machines {
            machine
                .tick(now_ms, &mut leader, &mut pool)
                .map_err(|e| format!("seed {seed} at {now_ms} ms: {e}"))?;
        }
        for vm in (0..VMS).map(vm_id) {
            let guests = machines
                .iter()
                .filter(|machine| machine.executes(vm) && !machine.has_just_thawed(now_ms))
                .count();
            if guests > 1 || guests == 0 && now_ms + TICK_MS == END_MS {
                return Err(format!(
                    "seed {seed} at {now_ms} ms: {guests} guests execute: {:?}",
                    leader.state.vm(vm).map(|vm| &vm.status)
                ));
            }
        }
    }
    Ok(leader.state.active_vms().filter(|vm| vm.status.outage.is_some()).count())
}

fn holds_for(seeds: u64) {
    let seeds = std::env::var("DUNLIN_SIM_SEEDS").map_or(seeds, |seeds| seeds.parse().unwrap());
    let restarts: usize = (0..seeds).map(|seed| run(seed, 1).unwrap()).sum();
    println!("{seeds} seeds, {restarts} VMs restarted elsewhere");
    assert!(restarts > 0);
}

#[test]
fn leases_keep_guests_apart() {
    holds_for(24);
}

#[test]
fn a_wait_that_is_too_short_is_found() {
    let is_twice = |seed| run(seed, 4).is_err_and(|error| error.contains("2 guests execute"));
    assert!((0..100).any(is_twice));
}

mod long {
    #[test]
    fn leases_keep_guests_apart() {
        super::holds_for(1_000);
    }
}
