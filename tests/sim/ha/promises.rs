//! A crowded cluster of VMs with random settings has faults, reboots, a maintenance and power saving, and then loses one host. Beside the
//! checks of the parent module:
//! - Every VM for which the forecast has named a time runs within it. So it does if the host loses only its storage.
//! - Nothing that Dunlin does leaves the controllers without a quorum.

use dunlin_model::VmId;
use dunlin_model::migration::{Migration, MigrationOutcome};
use dunlin_model::vm::{Cdrom, FileRef, MachineType, Uefi, VmPhase, VmSpec};
use dunlin_reconcile::advise::forecast;

use super::bmc::Bmc;
use super::controllers::Controllers;
use super::host::{Fault, Machine};
use super::leader::{Leader, POOLS, host_id};
use super::storage::Storage;
use super::upkeep::Upkeep;
use super::{Mutant, Site, TICK_MS};
use crate::Outcomes;
use crate::rng::Rng;

const CREATE_MS: u64 = 1_000;
/// The VMs that have room run by then, ms.
const STARTED_MS: u64 = 6_000;
/// Faults and the maintenance begin before then, ms.
const DISTURBED_MS: u64 = 30_000;
/// A leader knows of a fault after so long, ms, also of one from before its time.
/// The forecast promises nothing about two at once.
const NOTICED_MS: u64 = 14_000;
/// Longest fault, and longest time from `NOTICED_MS` after the last one until the host is lost, ms.
const WAIT_MAX_MS: u64 = 40_000;
const FAULTS: [Fault; 5] = [Fault::Power, Fault::Network, Fault::DaemonsHang, Fault::Upgrade, Fault::Reboot];

fn draw_settings(rng: &mut Rng, number: u64, spec: &mut VmSpec) {
    spec.mem_mib = 256 << rng.below(4);
    if rng.chance(60) {
        spec.placement.apart_from.clear();
    }
    if rng.chance(30) {
        let medium = Some(FileRef::Path("/media/tools.iso".to_owned()));
        (spec.machine, spec.cdroms) =
            (MachineType::Q35, vec![Cdrom { name: "cd0".parse().unwrap(), medium, boot_order: None }]);
    }
    if let Some(pool) = &mut spec.disks[0].pool {
        *pool = rng.pick(&POOLS).unwrap().parse().unwrap();
        if rng.chance(30) {
            (spec.machine, spec.uefi, spec.tpm) = (MachineType::Q35, Some(Uefi::default()), rng.chance(50));
        }
    }
    let ha = spec.ha.as_mut().unwrap();
    ha.priority = rng.pick(&[0, 50, 50, 100]).unwrap();
    ha.lease_pool = rng.pick(&POOLS).map(|pool| pool.parse().unwrap());
    if number > 0 && rng.chance(25) {
        ha.after.insert(format!("v{}", rng.below(number)).parse().unwrap());
    }
    spec.ha.take_if(|_| rng.chance(10));
}

struct Scenario {
    site: Site,
    /// None: the only controller is on a machine of its own.
    controllers: Option<Controllers>,
    upkeep: Upkeep,
    vms: u64,
    now_ms: u64,
}

impl Scenario {
    fn new(seed: u64, mutant: Option<Mutant>) -> Self {
        let mut rng = Rng::new(seed);
        let hosts = 2 + rng.below(4);
        let mut leader = Leader::found(hosts, if rng.chance(50) { 6 } else { 15 }, 100);
        leader.checks_every_commit = false;
        let machine = |number| {
            let bmc = Bmc::checked(host_id(number), None, rng.below(10_000), &mut leader);
            Machine::new(number, mutant, Some(bmc), &mut rng)
        };
        let machines = (0..hosts).map(machine).collect();
        let controllers = (hosts >= 3 && rng.chance(60)).then(|| Controllers::found(&mut leader, mutant));
        if rng.chance(40) {
            leader.change_cluster(|spec| {
                (spec.power_saving.idle_s, spec.power_saving.ready_hosts) = (Some(1), 0);
            });
        }
        let vms = 1 + rng.below(hosts * 3);
        let site = Site { rng, leader, machines, storage: Storage::new(0) };
        Self { site, controllers, upkeep: Upkeep::new(mutant), vms, now_ms: 0 }
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now_ms += TICK_MS;
        let (Site { leader, machines, storage, .. }, now_ms) = (&mut self.site, self.now_ms);
        if let Some(controllers) = &mut self.controllers {
            controllers.tick(now_ms, leader, machines)?;
        }
        leader.tick(now_ms, storage, machines)?;
        self.upkeep.tick(now_ms, leader, machines)?;
        machines.iter_mut().try_for_each(|machine| machine.tick(now_ms, leader, storage))
    }

    fn run_until(&mut self, until_ms: u64) -> Result<(), String> {
        while self.now_ms < until_ms {
            self.tick()?;
        }
        Ok(())
    }

    fn start_vms(&mut self) -> Result<(), String> {
        self.run_until(CREATE_MS)?;
        for number in 0..self.vms {
            let Site { rng, leader, .. } = &mut self.site;
            leader.create_vm_with(number, rng.chance(30), |spec| draw_settings(rng, number, spec));
        }
        self.run_until(STARTED_MS)?;
        let Site { rng, leader, machines, .. } = &mut self.site;
        for number in 0..self.vms {
            if rng.chance(15) {
                leader.snapshot(number, rng);
            }
        }
        machines.iter_mut().filter(|_| rng.chance(50)).for_each(Machine::lose_media);
        Ok(())
    }

    fn disturb(&mut self) {
        let Site { rng, leader, machines, .. } = &mut self.site;
        let (index, until_ms) = (rng.index(machines.len()), self.now_ms + rng.below(WAIT_MAX_MS));
        match (rng.below(4), &mut self.controllers) {
            (0 | 1, _) => leader.maintain(rng),
            (2, Some(controllers)) => controllers.crash(index, until_ms + WAIT_MAX_MS),
            _ => machines[index].begin(rng.pick(&FAULTS).unwrap(), until_ms),
        }
    }

    /// Takes a host that is well, and returns for each of its protected VMs by when it has to run again.
    fn lose_host(&mut self) -> Vec<(VmId, u64)> {
        let Site { rng, leader, machines, .. } = &mut self.site;
        let (index, has_power) = (rng.index(machines.len()), rng.chance(20));
        let machine = &mut machines[index];
        let has_noticed =
            leader.is_there() && leader.time().millis_since(leader.observed.since()) >= NOTICED_MS;
        if !has_noticed || !machine.is_well() {
            return Vec::new();
        }
        machine.begin(if has_power { Fault::Storage } else { Fault::Power }, u64::MAX);
        let mut deadlines = Vec::new();
        for vm in forecast(&leader.view(), |vm| vm.status.host == Some(machine.id)).vms {
            let bound_s = if has_power { vm.storage_bound_s } else { vm.bound_s };
            let outcome = match (bound_s, has_power) {
                (None, _) => "not promised",
                (Some(_), true) => "promised without storage",
                (Some(_), false) => "promised",
            };
            *leader.outcomes.entry(outcome.to_owned()).or_default() += 1;
            let uid = leader.state.vm_named(&vm.vm).unwrap().metadata.uid;
            deadlines.extend(bound_s.map(|bound_s| (uid, self.now_ms + bound_s * 1_000)));
        }
        deadlines
    }

    fn await_restarts(&mut self, mut deadlines: Vec<(VmId, u64)>) -> Result<(), String> {
        while let Some((first, deadline_ms)) = deadlines.iter().copied().min_by_key(|(_, at_ms)| *at_ms) {
            if self.now_ms > deadline_ms {
                let vm = self.site.leader.state.vm(first).unwrap();
                let (name, status) = (&vm.metadata.name, &vm.status);
                return Err(format!("a promise is broken: {name} is {}: {}", status.phase, status.message));
            }
            self.tick()?;
            let Site { leader, machines, .. } = &self.site;
            deadlines.retain(|(vm, _)| {
                let status = &leader.state.vm(*vm).unwrap().status;
                let is_back = |machine: &Machine| machine.has_storage() && machine.executes(*vm);
                status.phase != VmPhase::Running || !machines.iter().any(is_back)
            });
        }
        Ok(())
    }

    fn run(&mut self) -> Result<(), String> {
        self.start_vms()?;
        for _ in 0..self.site.rng.below(4) {
            let pause_ms = self.site.rng.below(DISTURBED_MS / 3);
            self.run_until(self.now_ms + pause_ms)?;
            self.disturb();
        }
        let pause_ms = NOTICED_MS + self.site.rng.below(WAIT_MAX_MS);
        self.run_until(self.now_ms + pause_ms)?;
        let deadlines = self.lose_host();
        self.await_restarts(deadlines)?;
        dunlin_state::invariant::check(&self.site.leader.state).map_err(|broken| format!("{broken:?}"))
    }
}

fn run(seed: u64, mutant: Option<Mutant>) -> Result<Outcomes, String> {
    let mut scenario = Scenario::new(seed, mutant);
    scenario.run().map_err(|error| format!("seed {seed} at {} ms: {error}", scenario.now_ms))?;
    Ok(scenario.site.leader.outcomes)
}

fn hold_for(seeds: u64) -> Outcomes {
    let (first, mut all, mut failures) = (crate::number("DUNLIN_SIM_SEED", 0), Outcomes::new(), Vec::new());
    for seed in first..first + crate::number("DUNLIN_SIM_SEEDS", seeds) {
        match run(seed, None) {
            Ok(outcomes) => {
                outcomes.into_iter().for_each(|(what, times)| *all.entry(what).or_default() += times);
            }
            Err(failure) => failures.push(failure),
        }
    }
    println!("{all:#?}");
    assert!(failures.is_empty(), "{failures:#?}");
    all
}

#[test]
fn promises_are_kept() {
    assert!(hold_for(24).contains_key("promised"));
}

/// With this seed a host loses its power at the hand-over of a VM whose CD the destination lacks.
#[test]
fn a_vm_that_is_lost_at_a_hand_over_is_recovered() {
    let mut scenario = Scenario::new(6_136, None);
    scenario.run().unwrap();
    let state = &scenario.site.leader.state;
    let lost = state
        .all::<Migration>()
        .find(|migration| migration.status.outcome == Some(MigrationOutcome::Restarted));
    let lost = lost.expect("the seed no longer draws this case");
    let outage = state.vm(lost.spec.vm).unwrap().status.outage.as_ref().unwrap();
    assert_eq!((Some(&outage.host), outage.ended.is_some()), (lost.status.from_name.as_ref(), true));
}

mod long {
    use super::*;

    fn finds(mutant: Mutant, violation: &str) -> bool {
        (0..2_000).any(|seed| run(seed, Some(mutant)).is_err_and(|error| error.contains(violation)))
    }

    #[test]
    fn promises_are_kept() {
        let outcomes = hold_for(1_000);
        for outcome in ["promised without storage", "not promised", "snapshot", "maintained", "standby"] {
            assert!(outcomes.contains_key(outcome), "never happened: {outcome}");
        }
    }

    #[test]
    fn a_restart_that_needs_its_cd_is_found() {
        assert!(finds(Mutant::NeedsMedia, "a promise is broken"));
    }

    #[test]
    fn a_promise_without_a_quorum_is_found() {
        assert!(finds(Mutant::CountsDeadControllers, "a promise is broken"));
    }

    #[test]
    fn a_maintenance_that_reboots_the_quorum_away_is_found() {
        assert!(finds(Mutant::NoCheckWithinWaves, "the quorum is taken"));
    }
}
