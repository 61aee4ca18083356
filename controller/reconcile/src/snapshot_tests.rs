//! Tests of acts on snapshots whose VM and snapshot are deleted meanwhile.

use dunlin_model::cluster::BalanceMode;
use dunlin_model::observed::{ActReport, Report};
use dunlin_model::snapshot::{SnapshotSize, SnapshotSpec};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::{Kind, Labels, SnapshotId, TaskId, Timestamp};
use dunlin_state::{Command, Write};
use uuid::Uuid;

use super::balance_tests::{Fleet, host, vm};
use super::task;

/// If a VM is deleted while its host reverts it to a snapshot, the task ends when the host reports that it is done.
#[test]
fn going_back_ends_with_the_vm() {
    let mut fleet = Fleet::new(BalanceMode::Off);
    let snapshot = SnapshotId(Uuid::from_u128(5));
    let [taking, going_back] = [6, 7].map(|number| TaskId(Uuid::from_u128(number)));
    let vm_name = "v0".parse().unwrap();
    let spec = SnapshotSpec {
        vm: vm(0),
        vm_name,
        memory: true,
        quiesce: false,
        copy_before_write: false,
        description: String::new(),
    };
    fleet.write(Write::CreateSnapshot {
        uid: snapshot,
        name: "s0".parse().unwrap(),
        labels: Labels::new(),
        task: taking,
        task_name: "taking".parse().unwrap(),
        spec,
    });
    fleet.ok(&Command::SnapshotTaken {
        task: taking,
        size: SnapshotSize::default(),
        boot_entries: Default::default(),
    });
    let act = Act::Revert { snapshot: "s0".parse().unwrap() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm(0).0, name: "v0".parse().unwrap() };
    fleet.write(Write::CreateTask { uid: going_back, name: "going-back".parse().unwrap(), spec });
    fleet.write(Write::DeleteVm { uid: vm(0) });
    fleet.ok(&Command::ForgetSnapshot { snapshot });
    fleet.ok(&Command::ForgetVm { vm: vm(0) });

    let (phase, message) = (TaskPhase::Succeeded, String::new());
    let done = ActReport {
        task: going_back,
        phase,
        progress_percent: 100,
        message,
        size: None,
        backup: None,
        boot_entries: Default::default(),
    };
    fleet.observed.take_in(host(0), 1, Report { acts: vec![done], ..Report::default() });
    let mut commands = Vec::new();
    task::step(&fleet.state, &fleet.observed, Timestamp(fleet.now), (&mut None, &mut None), &mut commands);
    commands.iter().for_each(|command| fleet.ok(command));
    assert_eq!(fleet.state.active_tasks().count(), 0, "{commands:?}");
}
