//! A maintenance in a cluster of hosts with 4 GiB, whose agents are played by the test.

use dunlin_model::capabilities::{DriverPower, HostPool};
use dunlin_model::cluster::{BalanceMode, Controller};
use dunlin_model::maintenance::MaintenancePlan;
use dunlin_model::observed::{ActReport, Report};
use dunlin_model::task::TaskSpec;
use dunlin_model::vm::{Placement, VmSpec};
use dunlin_model::{Kind, PoolId, Timestamp};
use dunlin_state::{Seen, Write};
use uuid::Uuid;

use super::*;
use crate::balance_tests::{Fleet, host, vm};

const TASK: TaskId = TaskId(Uuid::from_u128(77));

/// Three small VMs run on the first host.
fn cluster(hosts: u64) -> Fleet {
    let mut fleet = Fleet::new(BalanceMode::Off);
    (3..hosts).for_each(|number| fleet.host(number));
    for number in 0..hosts {
        fleet
            .change_capabilities(number, |it| "/etc/dunlin/maintain".clone_into(&mut it.maintenance_program));
    }
    fleet
}

fn planned(fleet: &Fleet) -> MaintenancePlan {
    plan(&fleet.view(), &Maintenance::default()).unwrap()
}

fn widths(fleet: &Fleet) -> Vec<usize> {
    planned(fleet).waves.iter().map(|wave| wave.hosts.len()).collect()
}

fn start(fleet: &mut Fleet) {
    let cluster = &fleet.state.cluster().unwrap().metadata;
    let act = Act::Maintain(Maintenance::default().into());
    let spec = TaskSpec { act, kind: Kind::Cluster, uid: cluster.uid.0, name: cluster.name.clone() };
    fleet.write(Write::CreateTask { uid: TASK, name: "maintain".parse().unwrap(), spec });
}

/// Runs the maintenance and its drains until they have nothing more to propose. Returns the message of the task.
fn settle(fleet: &mut Fleet, silent: &[ControllerId]) -> String {
    settle_with(fleet, silent, &StopChecks::new())
}

fn settle_with(fleet: &mut Fleet, silent: &[ControllerId], checks: &StopChecks) -> String {
    loop {
        let mut commands = step(&fleet.view(), silent, checks);
        commands.iter().for_each(|command| fleet.ok(command));
        let of_maintenance = commands.len();
        crate::task::step(
            &fleet.state,
            &fleet.observed,
            Timestamp(fleet.now),
            (&mut None, &mut None),
            &mut commands,
        );
        commands[of_maintenance..].iter().for_each(|command| fleet.ok(command));
        fleet.carry_through();
        if commands.is_empty() {
            return fleet.state.task(TASK).unwrap().status.message.clone();
        }
    }
}

fn end_program(fleet: &mut Fleet, number: u64, phase: TaskPhase) {
    let acts =
        crate::desired_set(&fleet.state, &fleet.observed, host(number), Timestamp(fleet.now)).unwrap().acts;
    assert_eq!(acts.len(), 1, "h{number} is told to run its program");
    let message = format!("{phase}");
    let report = ActReport {
        task: acts[0].task,
        phase,
        progress_percent: 0,
        message,
        size: None,
        backup: None,
        boot_entries: Default::default(),
    };
    fleet.observed.take_in(host(number), 1, Report { acts: vec![report], ..Report::default() });
}

fn cordoned(fleet: &Fleet) -> Vec<String> {
    fleet.state.hosts().filter(|host| host.spec.cordoned).map(|host| host.metadata.name.to_string()).collect()
}

#[test]
fn waves_leave_a_majority_room_and_the_other_controllers() {
    let mut fleet = cluster(7);
    assert_eq!(widths(&fleet), [3, 3, 1]);
    let controller = |id| Controller { id: ControllerId(id), endpoint: format!("https://192.0.2.{id}:7400") };
    fleet.ok(&Command::SetControllers { controllers: [1, 2, 3].map(controller).into() });
    assert_eq!(widths(&fleet), [3, 3, 1]);
    assert_eq!(planned(&fleet).waves[0].hosts, ["h0", "h1", "h4"].map(|name| name.parse::<Name>().unwrap()));

    let mut fleet = cluster(7);
    (1..6).for_each(|number| fleet.begin(10 + number, number, VmSpec::new(3_000)));
    assert_eq!(widths(&fleet)[..2], [2, 2], "two hosts have room for a large VM");
    fleet.change_cluster(|spec| spec.spare_hosts = 1);
    assert_eq!((widths(&fleet)[1], planned(&fleet).warnings.len()), (1, 0));
    fleet.change_cluster(|spec| spec.spare_hosts = 2);
    assert!(!planned(&fleet).warnings.is_empty());
    fleet.change_capabilities(6, |it| it.maintenance_program.clear());
    assert!(planned(&fleet).obstacles[0].starts_with("host h6 has no maintenance program"));
}

#[test]
fn one_of_two_controllers_is_rebooted_only_by_force() {
    let mut fleet = cluster(3);
    let controller = |id| Controller { id: ControllerId(id), endpoint: format!("https://h{id}:7400") };
    fleet.ok(&Command::SetControllers { controllers: [1, 2].map(controller).into() });
    assert!(planned(&fleet).obstacles[0].starts_with("host h1 runs a controller that the quorum needs"));
    let forced = plan(&fleet.view(), &Maintenance { force: true, ..Maintenance::default() }).unwrap();
    assert_eq!((forced.obstacles.len(), forced.waves.len()), (0, 3));
}

#[test]
fn a_controller_counts_as_gone_while_its_machine_runs_the_program() {
    let mut fleet = cluster(3);
    let controller = |id| Controller { id: ControllerId(id), endpoint: format!("https://h{id}:7400") };
    fleet.ok(&Command::SetControllers { controllers: [0, 1, 2].map(controller).into() });
    start(&mut fleet);
    settle(&mut fleet, &[]);
    let departing: Vec<_> = fleet.state.departing_controllers().collect();
    assert_eq!(departing, [ControllerId(0)]);
    assert!(fleet.state.needs_for_quorum(fleet.state.host(host(1)).unwrap(), &departing));
}

#[test]
fn a_failure_lets_running_programs_end_and_starts_no_other() {
    let mut fleet = cluster(5);
    start(&mut fleet);
    settle(&mut fleet, &[]);
    assert_eq!(
        (cordoned(&fleet), fleet.state.host_vms(host(0)).count()),
        (vec!["h0".into(), "h1".into()], 0)
    );
    end_program(&mut fleet, 0, TaskPhase::Failed);
    assert_eq!(settle(&mut fleet, &[]), "wave 1: h1 is starting its program");
    end_program(&mut fleet, 1, TaskPhase::Succeeded);
    assert_eq!(settle(&mut fleet, &[]), "host h0: Failed; 1 host maintained");
    assert_eq!(cordoned(&fleet), ["h0"]);
}

#[test]
fn a_host_has_to_become_healthy_in_time() {
    let mut fleet = cluster(3);
    start(&mut fleet);
    settle(&mut fleet, &[]);
    end_program(&mut fleet, 0, TaskPhase::Succeeded);
    fleet.change_capabilities(0, |it| it.drivers[0].accels[0].usable = false);
    assert_eq!(settle(&mut fleet, &[]), "wave 1: h0 lacks driver qemu with tcg");
    fleet.now += 3_601_000;
    assert!(settle(&mut fleet, &[]).starts_with("host h0: after 3600 s it still lacks driver"));
    assert_eq!(cordoned(&fleet), ["h0"]);
}

#[test]
fn a_pause_and_a_silent_controller_hold_the_next_wave_back() {
    let mut fleet = cluster(3);
    let controllers =
        vec![Controller { id: ControllerId(1), endpoint: "https://H1.example.org:7400".to_owned() }];
    fleet.ok(&Command::SetControllers { controllers });
    start(&mut fleet);
    settle(&mut fleet, &[]);
    fleet.write(Write::PauseTask { uid: TASK, paused: true });
    end_program(&mut fleet, 0, TaskPhase::Succeeded);
    assert_eq!(settle(&mut fleet, &[]), "paused; 1 host maintained");
    fleet.write(Write::PauseTask { uid: TASK, paused: false });
    assert!(settle(&mut fleet, &[ControllerId(2)]).starts_with("waiting for controller 2"));
    step(&fleet.view(), &[], &StopChecks::new()).iter().for_each(|command| fleet.ok(command));
    assert_eq!(cordoned(&fleet), ["h1"]);
    fleet.write(Write::CancelTask { uid: TASK });
    assert_eq!(settle(&mut fleet, &[]), "cancelled; 1 host maintained");
    assert_eq!((cordoned(&fleet).len(), fleet.state.active_tasks().count()), (0, 0));
}

/// A maintenance has begun, and VM 9 may only run on the first host.
fn with_pinned_vm(shut_down_for_maintenance: bool) -> Fleet {
    let mut fleet = cluster(3);
    fleet.change_capabilities(0, |it| it.drivers[0].powers.extend([DriverPower::Shutdown]));
    let placement = Placement { host: "h0".parse().ok(), shut_down_for_maintenance, ..Placement::default() };
    fleet.begin(9, 0, VmSpec { placement, ..VmSpec::new(64) });
    start(&mut fleet);
    fleet
}

fn power_off(fleet: &mut Fleet) {
    let incarnation = fleet.state.vm(vm(9)).unwrap().status.incarnation;
    fleet.ok(&Command::Observe { vm: vm(9), host: host(0), incarnation, seen: Seen::PoweredOff });
}

#[test]
fn a_vm_that_cannot_leave_blocks_or_is_shut_down_meanwhile() {
    assert!(settle(&mut with_pinned_vm(false), &[]).starts_with("host h0 cannot be drained: VM v9"));

    let mut fleet = with_pinned_vm(true);
    assert_eq!(planned(&fleet).warnings[0], "VM v9 cannot leave host h0, and is shut down meanwhile");
    assert_eq!(settle(&mut fleet, &[]), "wave 1: h0 waits for VM v9 to shut down");
    power_off(&mut fleet);
    assert_eq!(settle(&mut fleet, &[]), "wave 1: h0 is starting its program");
    end_program(&mut fleet, 0, TaskPhase::Succeeded);
    assert_eq!(settle(&mut fleet, &[]), "waiting for VM v9 to start; 1 host maintained");
}

#[test]
fn a_vm_that_its_user_powers_off_meanwhile_stays_off() {
    let mut fleet = with_pinned_vm(true);
    settle(&mut fleet, &[]);
    power_off(&mut fleet);
    settle(&mut fleet, &[]);
    fleet.write(Write::SetPower { uid: vm(9), power: dunlin_model::vm::Power::Stopped });
    end_program(&mut fleet, 0, TaskPhase::Succeeded);
    settle(&mut fleet, &[]);
    assert_eq!(fleet.state.vm(vm(9)).unwrap().status.phase, VmPhase::Stopped);
}

#[test]
fn a_cancelled_maintenance_starts_what_it_was_shutting_down() {
    let mut fleet = with_pinned_vm(true);
    settle(&mut fleet, &[]);
    fleet.write(Write::CancelTask { uid: TASK });
    assert_eq!(settle(&mut fleet, &[]), "wave 1: h0 waits for VM v9 to shut down");
    power_off(&mut fleet);
    assert_eq!(settle(&mut fleet, &[]), "cancelled; 0 hosts maintained");
    assert_eq!(fleet.state.vm(vm(9)).unwrap().status.phase, VmPhase::Pending);
}

#[test]
fn storage_servers_go_singly_and_only_with_consent() {
    let mut fleet = cluster(7);
    let pool = HostPool { is_server: true, ..HostPool::new(PoolId(Uuid::nil())) };
    for number in 0..4 {
        fleet.change_capabilities(number, |it| it.pools = [("ceph".parse().unwrap(), pool.clone())].into());
    }
    assert_eq!(widths(&fleet), [3, 2, 1, 1]);
    start(&mut fleet);
    let [refusal, consent] =
        [Err("degraded".to_owned()), Ok(())].map(|check| StopChecks::from([(host(0), check)]));
    assert!(
        settle_with(&mut fleet, &[], &refusal)
            .starts_with("waiting for Ceph to do without host h0 (degraded)")
    );
    assert!(cordoned(&fleet).is_empty());
    step(&fleet.view(), &[], &consent).iter().for_each(|command| fleet.ok(command));
    assert!(
        settle(&mut fleet, &[]).contains("h0 waits for Ceph"),
        "a consent from before the drain is too old"
    );
    assert_eq!(hosts_to_check(&fleet.state)[0].metadata.uid, host(0));
    assert!(settle_with(&mut fleet, &[], &consent).contains("h0 is starting its program"));
}
