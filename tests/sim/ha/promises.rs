//! A crowded cluster of VMs with random settings loses one host. Every VM for which the forecast has named a time runs within it.

use dunlin_model::ha::forecast::VmForecast;
use dunlin_model::vm::{VmPhase, VmSpec};
use dunlin_reconcile::advise::{FleetView, forecast};

use super::host::{Fault, Machine};
use super::leader::Leader;
use super::storage::Storage;
use super::{END_MS, Site, TICK_MS};
use crate::Outcomes;
use crate::rng::Rng;

/// All VMs that have room run by then, ms. Those that wait for one without room have been started without it.
const SETTLED_MS: u64 = 20_000;

fn draw_settings(rng: &mut Rng, number: u64, spec: &mut VmSpec) {
    spec.mem_mib = 512 << rng.below(4);
    if rng.chance(60) {
        spec.placement.apart_from.clear();
    }
    let ha = spec.ha.as_mut().unwrap();
    ha.priority = rng.pick(&[0, 50, 50, 100]).unwrap();
    if number > 0 && rng.chance(35) {
        ha.after.insert(format!("v{}", rng.below(number)).parse().unwrap());
    }
}

fn tick(site: &mut Site, now_ms: u64) {
    site.leader.tick(now_ms, &mut site.storage, &mut site.machines).unwrap();
    for machine in &mut site.machines {
        machine.tick(now_ms, &mut site.leader, &mut site.storage).unwrap();
    }
}

fn crowded_site(seed: u64) -> Site {
    let mut rng = Rng::new(seed);
    let hosts = 2 + rng.below(2);
    let leader = Leader::found(hosts, if rng.chance(50) { 6 } else { 15 }, 100);
    let machines = (0..hosts).map(|number| Machine::new(number, None, None, &mut rng)).collect();
    let mut site = Site { rng, leader, machines, storage: Storage::new(0) };
    for now_ms in (0..SETTLED_MS).step_by(usize::try_from(TICK_MS).unwrap()) {
        tick(&mut site, now_ms);
        for number in (0..hosts * 3).filter(|_| now_ms == 1_000) {
            let (rng, is_on_network) = (&mut site.rng, number % 3 == 2);
            site.leader.create_vm_with(number, is_on_network, |spec| draw_settings(rng, number, spec));
        }
    }
    site
}

fn run(seed: u64, outcomes: &mut Outcomes) {
    let mut site = crowded_site(seed);
    let lost = site.rng.index(site.machines.len());
    let (host, leader) = (site.machines[lost].id, &site.leader);
    let fleet = FleetView { state: &leader.state, observed: &leader.observed, now: leader.time() };
    let mut vms = forecast(&fleet, |vm| vm.status.host == Some(host)).vms;
    for vm in &vms {
        *outcomes
            .entry(if vm.bound_s.is_some() { "promised" } else { "not promised" }.to_owned())
            .or_default() += 1;
    }
    vms.retain(|vm| vm.bound_s.is_some());
    site.machines[lost].begin(Fault::Power, END_MS);
    for now_ms in (SETTLED_MS..).step_by(usize::try_from(TICK_MS).unwrap()) {
        tick(&mut site, now_ms);
        let status = |vm: &VmForecast| &site.leader.state.vm_named(&vm.vm).unwrap().status;
        vms.retain(|vm| status(vm).phase != VmPhase::Running || status(vm).host == Some(host));
        let Some(first) = vms.iter().min_by_key(|vm| vm.bound_s) else { return };
        let is_in_time = Some((now_ms - SETTLED_MS).div_ceil(1_000)) <= first.bound_s;
        assert!(is_in_time, "seed {seed}: {first:?} is {}: {}", status(first).phase, status(first).message);
    }
}

fn hold_for(seeds: u64) {
    let (first, mut outcomes) = (crate::number("DUNLIN_SIM_SEED", 0), Outcomes::new());
    (first..first + crate::number("DUNLIN_SIM_SEEDS", seeds)).for_each(|seed| run(seed, &mut outcomes));
    assert_eq!(outcomes.len(), 2, "room has to be scarce, but not gone: {outcomes:?}");
}

#[test]
fn promises_are_kept() {
    hold_for(24);
}

mod long {
    #[test]
    fn promises_are_kept() {
        super::hold_for(1_000);
    }
}
