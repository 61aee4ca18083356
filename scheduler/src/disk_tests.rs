//! Tests that migrations which copy disks go only to hosts with enough free space.

use dunlin_model::dice::Dice;
use proptest::prelude::*;

use crate::budget::Budgets;
use crate::evacuate::{Certainty, depart};
use crate::plan_tests::{add_host, add_vm, empty_fleet};
use crate::snapshot::{HostEntry, HostIdx, Location, NodeSet};
use crate::{Placer, Request, Snapshot, VmIdx, place};

/// Adds a host with this much free space for disks, MiB. None: it does not report that.
fn host(fleet: &mut Snapshot, disk_room_mib: Option<u64>) -> HostIdx {
    let host = add_host(fleet, 32, 128);
    let row = fleet.host(host);
    let entry = HostEntry { disk_room_mib, ..HostEntry::new(row.uid, row.name.clone(), row.total) };
    fleet.update_host(host, &entry);
    host
}

/// Adds a VM whose disks take this much space, MiB.
fn vm(fleet: &mut Snapshot, host: HostIdx, taken_mib: u64) -> VmIdx {
    let vm = add_vm(fleet, host, (1, 1), (100, 200), None);
    fleet.set_disks(vm, taken_mib);
    vm
}

/// Name of the destination that is chosen for the VM, or why there is none.
fn goes_to(fleet: &Snapshot, vm: VmIdx) -> String {
    let request = Request::to_move(fleet, vm);
    let decision = place(fleet, &request);
    assert_eq!(Placer::new().place(fleet, &request).map(|pick| pick.location), decision.location());
    decision.winner.as_ref().map_or_else(|| decision.explain(), |winner| winner.name.to_string())
}

/// If the free space of a host or the size of a VM's disks is unknown, no free space is required.
#[test]
fn disks_go_where_they_fit() {
    let mut fleet = empty_fleet();
    let from = host(&mut fleet, Some(0));
    host(&mut fleet, Some(99));
    let [small, large, silent] = [99, 100, 0].map(|taken_mib| vm(&mut fleet, from, taken_mib));
    assert_eq!(goes_to(&fleet, small), "h2");
    assert_eq!(
        goes_to(&fleet, large),
        "1 host: the VM is already running there; 1 host: not enough disk space for copies of its disks, with 10 % kept free (need 100 \
         MiB, most free 99 MiB)"
    );
    assert_eq!(goes_to(&fleet, silent), "h2");
    host(&mut fleet, None);
    assert_eq!(goes_to(&fleet, large), "h3");
}

/// Disks that are being copied to a host, or that have arrived since it reported its free space, reduce that space.
#[test]
fn moves_to_one_host_count_together() {
    let mut fleet = empty_fleet();
    let from = host(&mut fleet, None);
    let to = host(&mut fleet, Some(100));
    let [first, second] = [60, 60].map(|taken_mib| vm(&mut fleet, from, taken_mib));
    let there = Location { host: to, nodes: NodeSet::default() };
    let is_full = |fleet: &Snapshot| goes_to(fleet, second).contains("(need 60 MiB, most free 40 MiB)");
    fleet.hold(first, there);
    assert!(is_full(&fleet));
    fleet.release(first);
    assert_eq!(goes_to(&fleet, second), "h2");
    fleet.move_to(first, there);
    assert!(is_full(&fleet));
    fleet.set_disks(first, 60);
    assert_eq!(goes_to(&fleet, second), "h2", "the host has told its room anew");
    fleet.bring_disks(to, 60);
    assert!(is_full(&fleet));
}

/// Data that was sent before the host reported its free space does not count twice.
#[test]
fn what_is_there_already_takes_no_more_room() {
    let mut fleet = empty_fleet();
    let from = host(&mut fleet, None);
    let to = host(&mut fleet, Some(100));
    let [first, second] = [90, 60].map(|taken_mib| vm(&mut fleet, from, taken_mib));
    fleet.hold(first, Location { host: to, nodes: NodeSet::default() });
    fleet.set_sent(first, 49);
    assert!(goes_to(&fleet, second).contains("(need 60 MiB, most free 59 MiB)"));
    fleet.set_sent(first, 50);
    assert_eq!(goes_to(&fleet, second), "h2");
    fleet.release(first);
    assert_eq!(fleet.disk_room_mib(to, false), Some(100));
}

/// A drain leaves a VM whose disks fit nowhere on its host, and says how much space they need.
#[test]
fn a_drain_names_disks_that_fit_nowhere() {
    let mut fleet = empty_fleet();
    let from = host(&mut fleet, None);
    for room_mib in [100, 70] {
        host(&mut fleet, Some(room_mib));
    }
    for taken_mib in [60, 200, 60] {
        vm(&mut fleet, from, taken_mib);
    }
    let plan = depart(&fleet, &[from], &Budgets::default());
    assert_eq!(plan.certainty, Certainty::DoesNotFit);
    let hosts = plan.waves.iter().flat_map(|wave| &wave.moves).map(|step| step.to_name.as_str());
    assert_eq!(hosts.collect::<std::collections::BTreeSet<_>>(), ["h2", "h3"].into());
    let [misfit] = &plan.misfits[..] else { panic!("{plan:?}") };
    assert!(misfit.alone && misfit.reason.contains("(need 200 MiB, most free 100 MiB)"), "{misfit:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// However hosts are emptied, no other host gets more than it has room for.
    #[test]
    fn no_drain_fills_a_disk(seed: u64, hosts in 2_usize..6, vms in 1_usize..12) {
        let mut dice = Dice::new(seed);
        let mut fleet = empty_fleet();
        let from = host(&mut fleet, None);
        let others: Vec<(HostIdx, u64)> = (1..hosts)
            .map(|_| {
                let room_mib = dice.within(0, 200);
                (host(&mut fleet, Some(room_mib)), room_mib)
            })
            .collect();
        for _ in 0..vms {
            let taken_mib = dice.within(0, 100);
            vm(&mut fleet, from, taken_mib);
        }
        let plan = depart(&fleet, &[from], &Budgets::default());
        for (host, room_mib) in others {
            let uid = fleet.host(host).uid;
            let came = plan.waves.iter().flat_map(|wave| &wave.moves).filter(|step| step.to == uid);
            let taken = came.map(|step| fleet.vm(fleet.find_vm(step.vm).unwrap()).taken_mib);
            prop_assert!(taken.sum::<u64>() <= room_mib, "{:?}", plan);
        }
    }
}
