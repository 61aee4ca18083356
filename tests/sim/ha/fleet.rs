//! A large cluster loses a tenth of its hosts at once.

mod long {
    use std::collections::BTreeSet;
    use std::time::{Duration, Instant};

    use dunlin_model::vm::VmPhase;

    use crate::ha::host::{Fault, Machine};
    use crate::ha::leader::{Leader, vm_id};
    use crate::ha::storage::Storage;
    use crate::ha::users::GROUP_SIZE;
    use crate::ha::{END_MS, Site, TICK_MS};
    use crate::rng::Rng;

    const HOSTS: u64 = 200;
    const LOST: usize = 20;
    const VMS: u64 = 4_000;

    /// Runs until so many VMs are protected on hosts that are well. Returns the time that the leader has worked meanwhile.
    fn run_until_protected(site: &mut Site, now_ms: &mut u64, vms: u64) -> Duration {
        let mut worked = Duration::ZERO;
        loop {
            *now_ms += TICK_MS;
            assert!(*now_ms < END_MS, "not all VMs run");
            let began = Instant::now();
            site.leader.tick(*now_ms, &mut site.storage, &mut site.machines).unwrap();
            worked += began.elapsed();
            for machine in &mut site.machines {
                machine.tick(*now_ms, &mut site.leader, &mut site.storage).unwrap();
            }
            let well: BTreeSet<_> =
                site.machines.iter().filter(|machine| machine.is_well()).map(|machine| machine.id).collect();
            let all = site
                .leader
                .state
                .active_vms()
                .filter(|vm| vm.status.phase == VmPhase::Running && vm.status.lease.is_some());
            if all.filter(|vm| vm.status.host.is_some_and(|host| well.contains(&host))).count() as u64 == vms
            {
                return worked;
            }
        }
    }

    #[test]
    fn twenty_of_two_hundred_hosts_are_lost() {
        let mut rng = Rng::new(1);
        let machines = (0..HOSTS).map(|number| Machine::new(number, None, None, &mut rng)).collect();
        let (mut site, mut now_ms) =
            (Site { rng, leader: Leader::found(HOSTS, 6, 100), machines, storage: Storage::new(0) }, 0);
        // The hosts connect, and their lease daemons are confirmed.
        for _ in 0..3 {
            run_until_protected(&mut site, &mut now_ms, 0);
        }
        (0..VMS).for_each(|number| site.leader.create_vm(number, false));
        let started = run_until_protected(&mut site, &mut now_ms, VMS);
        site.machines[..LOST].iter_mut().for_each(|machine| machine.begin(Fault::Power, END_MS));
        let lost_ms = now_ms;
        let restarted = run_until_protected(&mut site, &mut now_ms, VMS);
        let state = &site.leader.state;
        dunlin_state::invariant::check(state).unwrap();
        let places: BTreeSet<_> = (0..VMS)
            .map(|number| (number / GROUP_SIZE, state.vm(vm_id(number)).unwrap().status.host))
            .collect();
        assert_eq!(places.len() as u64, VMS, "two VMs of a group share a host");
        let moved = state.active_vms().filter(|vm| vm.status.outage.is_some()).count();
        assert_eq!(moved as u64, VMS / HOSTS * LOST as u64);
        println!(
            "{moved} VMs ran again after {} simulated ms; the leader worked {restarted:.2?}, and {started:.2?} to start all {VMS}",
            now_ms - lost_ms
        );
    }
}
