//! Tests of the room that the balancer makes for waiting VMs.

use super::Waiting;
use crate::balance::tests::waves;
use crate::balance::{Ask, BalancePlan, balance};
use crate::history::{COOL_DOWN_MS, History, Made};
use crate::plan_tests::{NOW_MS, add_host, add_vm, empty_fleet};
use crate::request::Request;
use crate::snapshot::{Amounts, HostEntry, HostIdx, HostState, Location, NodeSet, Snapshot, VmIdx};
use crate::waves::Step;

const NOTHING: [&str; 0] = [];

/// Hosts of so many GiB with idle VMs of so many GiB, and a VM that waits.
fn cluster(hosts: &[(u64, &[u64])], waiting_gib: u64) -> (Snapshot, Waiting) {
    let mut fleet = empty_fleet();
    for (gib, vms) in hosts {
        let host = add_host(&mut fleet, 8, *gib);
        for gib in *vms {
            add_vm(&mut fleet, host, (1, *gib), (10, 10), None);
        }
    }
    let requests = vec![wait(&mut fleet, waiting_gib)];
    (fleet, Waiting { requests, ..Waiting::default() })
}

fn wait(fleet: &mut Snapshot, gib: u64) -> Request {
    let vm = add_vm(fleet, HostIdx::of(0), (1, gib), (0, 0), None);
    fleet.take(vm);
    fleet.observe_vm(vm, None);
    Request::start(fleet, vm)
}

/// 12 GiB fit once either VM has joined the other.
fn two_hosts() -> (Snapshot, Waiting) {
    cluster(&[(16, &[6]), (16, &[8])], 12)
}

fn plan_with(fleet: &Snapshot, waiting: &Waiting, history: &History) -> BalancePlan {
    balance(fleet, &Ask { waiting: Some(waiting), ..Ask::new(history) })
}

fn moves(fleet: &Snapshot, waiting: &Waiting) -> Vec<String> {
    waves(&plan_with(fleet, waiting, &History::default()))
}

fn on(host: usize) -> Location {
    Location { host: HostIdx::of(host), nodes: NodeSet::default() }
}

#[test]
fn the_cheapest_move_makes_room_and_its_reason_names_no_other_vm() {
    let (fleet, waiting) = two_hosts();
    assert_eq!(moves(&fleet, &Waiting::default()), NOTHING);
    let plan = plan_with(&fleet, &waiting, &History::default());
    assert_eq!(plan.verdict(), "1 move in 1 wave: to make room for VMs that wait");
    let told: Vec<_> = plan.moves().map(|one| (one.reason.as_str(), one.gain_milli)).collect();
    assert_eq!(told, [("another VM waits for room on h1; v1 moves to h2: 6 CPU-s spent", 0)]);
}

#[test]
fn only_vms_that_the_balancer_may_move_make_room() {
    let keep: [fn(&mut Snapshot, &mut Waiting, VmIdx); 5] = [
        |fleet, _, vm| fleet.exempt_from_balancing(vm),
        |fleet, _, vm| fleet.tie(vm, "it has a device".to_owned()),
        |fleet, _, vm| fleet.set_moved(vm, Some(NOW_MS - 1)),
        |fleet, _, vm| fleet.observe_vm(vm, None),
        |fleet, waiting, vm| waiting.dismissed.extend([fleet.vm(vm).uid]),
    ];
    for keep in keep {
        let (mut fleet, mut waiting) = two_hosts();
        keep(&mut fleet, &mut waiting, VmIdx::of(0));
        assert_eq!(moves(&fleet, &waiting), ["v2>h1"]);
        keep(&mut fleet, &mut waiting, VmIdx::of(1));
        assert_eq!(moves(&fleet, &waiting), NOTHING);
    }
}

#[test]
fn no_vm_returns_to_a_host_that_it_has_just_left() {
    let (fleet, waiting) = two_hosts();
    let [to, from] = [0, 1].map(|host| fleet.host(HostIdx::of(host)).uid);
    let (vm, at_ms) = (fleet.vm(VmIdx::of(0)).uid, NOW_MS - COOL_DOWN_MS);
    let mut history = History::default();
    history.record(Made { vm, from, to, at_ms, promised_milli: 0, observed_milli: None });
    assert_eq!(waves(&plan_with(&fleet, &waiting, &history)), ["v2>h1"]);
}

#[test]
fn a_restart_is_not_held_up_by_recent_moves() {
    let (mut fleet, mut waiting) = two_hosts();
    let [to, from] = [0, 1].map(|host| fleet.host(HostIdx::of(host)).uid);
    let (vm, at_ms, mut history) = (fleet.vm(VmIdx::of(0)).uid, NOW_MS - 1, History::default());
    for _ in 0..4 {
        history.record(Made { vm, from, to, at_ms, promised_milli: 0, observed_milli: None });
    }
    fleet.set_moved(VmIdx::of(0), Some(at_ms));
    fleet.exempt_from_balancing(VmIdx::of(1));
    assert_eq!(waves(&plan_with(&fleet, &waiting, &history)), NOTHING);
    waiting.restarts.extend(waiting.requests[0].vm);
    assert_eq!(waves(&plan_with(&fleet, &waiting, &history)), ["v1>h2"]);
}

#[test]
fn a_vm_gets_all_its_moves_or_none() {
    let (fleet, waiting) = cluster(&[(16, &[4, 4]), (14, &[2, 2])], 16);
    let (history, waiting) = (History::default(), Some(&waiting));
    let within = |moves_max| waves(&balance(&fleet, &Ask { waiting, moves_max, ..Ask::new(&history) }));
    assert_eq!(within(2), ["v1>h2 v2>h2"]);
    assert_eq!(within(1), NOTHING);
}

/// Planning anew after each wave leads to the same end.
#[test]
fn a_chain_is_finished_wave_by_wave() {
    let (mut fleet, waiting) = cluster(&[(16, &[8]), (10, &[4]), (6, &[2])], 16);
    assert_eq!(moves(&fleet, &waiting), ["v2>h3", "v1>h2"]);
    fleet.move_to(VmIdx::of(1), on(2));
    assert_eq!(moves(&fleet, &waiting), ["v1>h2"]);
    fleet.move_to(VmIdx::of(0), on(1));
    assert_eq!(moves(&fleet, &waiting), NOTHING);
}

#[test]
fn a_migration_under_way_is_waited_for() {
    let (mut fleet, waiting) = cluster(&[(16, &[6]), (16, &[6]), (16, &[6]), (16, &[6])], 12);
    let mut reserved = fleet.clone();
    reserved.hold(VmIdx::of(0), on(1));
    assert_eq!(moves(&reserved, &waiting), NOTHING);
    fleet.tie(VmIdx::of(0), "it is being migrated".to_owned());
    fleet.hold_queued(&[Step { vm: VmIdx::of(0), to: HostIdx::of(1) }]);
    assert_eq!(moves(&fleet, &waiting), NOTHING);
}

#[test]
fn the_room_is_not_given_to_another_vm() {
    let (mut fleet, waiting) = cluster(&[(16, &[]), (16, &[8])], 16);
    for _ in 0..2 {
        add_vm(&mut fleet, HostIdx::of(1), (8, 2), (6_000, 6_000), None);
    }
    assert_ne!(moves(&fleet, &Waiting::default()), NOTHING);
    assert_eq!(moves(&fleet, &waiting), NOTHING);
}

#[test]
fn two_vms_do_not_count_on_the_same_room() {
    let (mut fleet, mut waiting) = cluster(&[(16, &[6]), (16, &[6]), (16, &[6]), (16, &[6])], 12);
    waiting.requests.extend([wait(&mut fleet, 12), wait(&mut fleet, 12)]);
    assert_eq!(plan_with(&fleet, &waiting, &History::default()).moves().count(), 2);
}

#[test]
fn nothing_moves_for_a_vm_that_would_take_the_spare_room() {
    let (fleet, mut waiting) = two_hosts();
    waiting.requests[0].spare = 1;
    assert_eq!(moves(&fleet, &waiting), NOTHING);
}

#[test]
fn nothing_moves_if_a_host_in_standby_has_room() {
    let with_sleeper = |gib: u64| {
        let (mut fleet, waiting) = two_hosts();
        let total = Amounts::new(8_000, gib << 10);
        let entry = HostEntry::new(crate::plan_tests::host_id(3), "h3".parse().unwrap(), total);
        fleet.add_host(&HostEntry { state: HostState::Asleep, ..entry });
        moves(&fleet, &waiting)
    };
    assert_eq!(with_sleeper(16), NOTHING);
    assert_eq!(with_sleeper(8), ["v1>h2"]);
}
