//! Tests of the room that the balancer makes, and of the hosts that it refills, in a cluster of three small hosts with idle guests.

use dunlin_model::cluster::BalanceMode;
use dunlin_model::migration::MigrationSpec;
use dunlin_model::vm::{Power, Vm, VmSpec};
use dunlin_model::{Labels, Level, MigrationId, Timestamp};
use dunlin_state::vm::START_ORDER;
use dunlin_state::{Command, Write};
use uuid::Uuid;

use super::waiting::waiting;
use crate::advise::{BalanceGoal, balance_plan};
use crate::balance_tests::{Fleet, host, vm};
use crate::place_at_once;

/// One guest of 256 MiB on each host, and VM 9, which needs an empty host.
fn crowded(mode: BalanceMode, level: Level) -> Fleet {
    let mut fleet = Fleet::at_level(level, mode, |number| number);
    fleet.run_at(60, 1);
    let mem_mib = whole_host_mib(&fleet);
    create(&mut fleet, 9, 1, mem_mib);
    place(&mut fleet);
    assert_eq!(fleet.state.vm(vm(9)).unwrap().status.reason, "Memory");
    fleet
}

/// Memory that leaves less on a host than a guest has.
fn whole_host_mib(fleet: &Fleet) -> u64 {
    let snapshot = fleet.view().mirror();
    snapshot.host(snapshot.find_host(host(0)).unwrap()).total.mem_mib - 200
}

fn create(fleet: &mut Fleet, number: u64, cpus: u32, mem_mib: u64) {
    let spec = VmSpec { power: Power::Running, cpus, ..VmSpec::new(mem_mib) };
    let name = format!("v{number}").parse().unwrap();
    fleet.write(Write::CreateVm { uid: vm(number), own_uid: false, name, labels: Labels::new(), spec });
}

fn place(fleet: &mut Fleet) {
    let commands = place_at_once(&fleet.state, &fleet.observed, Timestamp(fleet.now));
    fleet.all_ok(&commands);
}

fn under_way(fleet: &Fleet) -> Vec<MigrationSpec> {
    fleet.state.active_migrations().map(|m| MigrationSpec::clone(&m.spec)).collect()
}

fn planned_moves(fleet: &Fleet) -> usize {
    balance_plan(&fleet.view(), BalanceGoal::default()).0.moves.len()
}

/// The move needs nothing of the newest feature level, and is not judged.
#[test]
fn a_waiting_vm_starts_after_one_move() {
    for level in [Level(5), Level::NEWEST] {
        let mut fleet = crowded(BalanceMode::Auto, level);
        fleet.settle();
        let moves = under_way(&fleet);
        let reason = &moves[0].grounds.as_ref().unwrap().reason;
        assert!(moves.len() == 1 && reason.contains("waits for room") && !reason.contains("v9"), "{moves:?}");
        fleet.carry_through();
        fleet.run_at(600, 1);
        assert_eq!(fleet.settle(), 0, "the room stays free");
        place(&mut fleet);
        assert!(fleet.state.vm(vm(9)).unwrap().status.host.is_some());
    }
}

#[test]
fn room_is_recommended_once_and_by_another_vm_after_a_dismissal() {
    let mut fleet = crowded(BalanceMode::Recommend, Level::NEWEST);
    let mut decide = |approve| {
        assert_eq!((fleet.settle(), fleet.settle()), (1, 0));
        let open = fleet.state.open_recommendations().next().unwrap().clone();
        let (migration, name) = (MigrationId(Uuid::from_u128(77)), "m".parse().unwrap());
        fleet.write(Write::DecideRecommendation { uid: open.metadata.uid, approve, migration, name });
        open.spec.vm
    };
    assert_ne!(decide(false), decide(true));
    assert_eq!(fleet.settle(), 0, "the approved move is enough");
}

#[test]
fn a_recommendation_expires_when_its_vm_opts_out() {
    let mut fleet = crowded(BalanceMode::Recommend, Level::NEWEST);
    fleet.settle();
    let uid = fleet.state.open_recommendations().next().unwrap().spec.vm;
    let Vm { metadata, spec, .. } = fleet.state.vm(uid).unwrap().clone();
    let mut spec = spec.into_inner();
    spec.placement.no_balancing = true;
    fleet.write(Write::UpdateVm { uid, revision: metadata.revision, labels: metadata.labels, spec });
    fleet.settle();
    assert!(fleet.state.open_recommendations().all(|open| open.spec.vm != uid));
}

#[test]
fn an_approved_move_that_cannot_start_is_cancelled() {
    let mut fleet = crowded(BalanceMode::Recommend, Level::NEWEST);
    fleet.settle();
    let uid = fleet.state.open_recommendations().next().unwrap().metadata.uid;
    let (migration, name) = (MigrationId(Uuid::from_u128(77)), "m".parse().unwrap());
    fleet.write(Write::DecideRecommendation { uid, approve: true, migration, name });
    let left = [55, 10].map(|seconds| {
        fleet.run_at(seconds, 1);
        fleet.settle();
        fleet.state.active_migrations().filter(|m| !m.status.cancel).count()
    });
    assert_eq!(left, [1, 0]);
}

/// `balance apply` twice in a row: the moves of the first plan have no reservation yet.
#[test]
fn a_plan_counts_the_moves_that_are_queued() {
    let mut fleet = Fleet::new(BalanceMode::Off);
    fleet.run_at(60, 100);
    let (_, moves) = balance_plan(&fleet.view(), BalanceGoal::default());
    assert_eq!(moves.len(), 2);
    for found in &moves {
        let (key, write) = crate::level_by(&fleet.state, found);
        fleet.ok(&Command::Write { key, write });
    }
    assert_eq!(planned_moves(&fleet), 0);
}

#[test]
fn room_is_planned_on_request_while_balancing_is_off() {
    let mut fleet = crowded(BalanceMode::Off, Level::NEWEST);
    assert_eq!((fleet.settle(), planned_moves(&fleet)), (0, 1));
}

#[test]
fn nothing_moves_for_a_vm_that_waits_for_something_else() {
    for reason in [START_ORDER, "SpareHosts", "PoolMaintenance", "DiskMoves"] {
        let mut fleet = crowded(BalanceMode::Auto, Level::NEWEST);
        let generation = fleet.state.vm(vm(9)).unwrap().metadata.generation;
        let (reason, message) = (reason.to_owned(), "it waits".to_owned());
        fleet.ok(&Command::ExplainPending { vm: vm(9), generation, reason, message });
        assert_eq!(fleet.settle(), 0);
    }
}

/// Those that no host could hold are not searched for at all, and of the others only a few.
#[test]
fn many_waiting_vms_cost_few_searches_and_hold_up_no_other_kind() {
    let mut fleet = crowded(BalanceMode::Auto, Level::NEWEST);
    fleet.is_checked = false;
    let mem_mib = whole_host_mib(&fleet);
    for number in 10..310 {
        create(&mut fleet, number, 1, if number < 200 { mem_mib } else { mem_mib + 200 + number });
    }
    fleet.now += 1;
    create(&mut fleet, 400, 2, mem_mib);
    place(&mut fleet);
    let mut snapshot = fleet.view().mirror();
    let requests = waiting(&fleet.state, &mut snapshot).requests;
    let chosen: Vec<_> = requests.iter().map(|request| snapshot.vm(request.vm.unwrap()).uid).collect();
    assert!(chosen.len() <= 8 && chosen.contains(&vm(400)), "{chosen:?}");
    assert!(!(200..310).any(|number| chosen.contains(&vm(number))), "{chosen:?}");
}

/// Three idle guests on one host, at the default level.
fn uneven() -> Fleet {
    let mut fleet = Fleet::new(BalanceMode::Auto);
    fleet.change_cluster(|spec| spec.balance.level = 3);
    fleet
}

#[test]
fn empty_hosts_are_refilled_once_they_have_been_up_for_a_while() {
    let mut fleet = uneven();
    fleet.run_at(240, 1);
    assert_eq!(fleet.settle(), 0);
    for _ in 0..12 {
        fleet.run_at(600, 1);
        fleet.settle();
        fleet.carry_through();
    }
    let counts = [0, 1, 2].map(|number| fleet.state.host_vms(host(number)).count());
    assert_eq!((counts, fleet.state.migrations().count()), ([1, 1, 1], 2));
}

#[test]
fn no_host_is_refilled_while_empty_ones_are_switched_off() {
    let mut fleet = uneven();
    fleet.run_at(600, 1);
    assert_eq!(planned_moves(&fleet), 2);
    fleet.change_cluster(|spec| spec.power_saving.idle_s = Some(600));
    assert_eq!(planned_moves(&fleet), 0);
}
