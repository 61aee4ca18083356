//! Tests of snapshots.

use dunlin_model::project::ProjectSpec;
use dunlin_model::snapshot::{SNAPSHOTS_MAX, SnapshotPhase, SnapshotSize, SnapshotSpec};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::device::{Disk, DiskFormat, DiskSource};
use dunlin_model::vm::{Power, SavedState, Vm, VmPhase, VmSpec};
use dunlin_model::{Kind, Labels, Level, SnapshotId, TaskId};
use uuid::Uuid;

use super::{Fleet, host_id, vm_id};
use crate::command::{Command, RightsSpec, RightsWrite, Seen, Write};

pub(super) fn snapshot_id(number: u64) -> SnapshotId {
    SnapshotId(Uuid::from_u64_pair(5, number))
}

pub(super) fn task_id(number: u64) -> TaskId {
    TaskId(Uuid::from_u64_pair(6, number))
}

pub(super) fn disk(format: DiskFormat) -> Disk {
    Disk { format, ..Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(1)) }
}

/// Creates snapshot `number` of a VM, by a task with the same number.
pub(super) fn create(number: u64, vm: u64, memory: bool) -> Write {
    Write::CreateSnapshot {
        uid: snapshot_id(number),
        name: format!("s{number}").parse().unwrap(),
        labels: Labels::new(),
        task: task_id(number),
        task_name: format!("take-{number}").parse().unwrap(),
        spec: SnapshotSpec {
            vm: vm_id(vm),
            vm_name: "any".parse().unwrap(),
            memory,
            quiesce: false,
            copy_before_write: false,
            description: String::new(),
        },
    }
}

fn revert(task: u64, vm: u64, number: u64) -> Write {
    let act = Act::Revert { snapshot: format!("s{number}").parse().unwrap() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm_id(vm).0, name: "any".parse().unwrap() };
    Write::CreateTask { uid: task_id(task), name: format!("t{task}").parse().unwrap(), spec }
}

fn taken(number: u64) -> Command {
    Command::SnapshotTaken {
        task: task_id(number),
        size: SnapshotSize { disk_bytes: 7, memory_bytes: 0 },
        boot_entries: Default::default(),
    }
}

/// Two hosts, and a VM with a qcow2 disk that runs on the first.
fn fleet() -> Fleet {
    let mut fleet = Fleet::new(2);
    let disks = vec![disk(DiskFormat::Qcow2)];
    fleet.create(1, VmSpec { power: Power::Running, disks, ..VmSpec::new(64) });
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    fleet
}

fn vm(fleet: &Fleet) -> Vm {
    fleet.state.vm(vm_id(1)).unwrap().clone()
}

fn phase(fleet: &Fleet, number: u64) -> Option<SnapshotPhase> {
    fleet.state.snapshot(snapshot_id(number)).map(|snapshot| snapshot.status.phase)
}

/// While a snapshot is taken, the VM belongs to the task. Once its host has reported it, the snapshot is Ready, knows its
/// parent and the VM's spec, and keeps the VM on its host.
#[test]
fn taking_one() {
    let mut fleet = fleet();
    fleet.write_ok(create(1, 1, false));
    assert_eq!(phase(&fleet, 1), Some(SnapshotPhase::Creating));
    for write in [
        create(2, 1, false),
        Fleet::migration(1, 1, None),
        revert(9, 1, 1),
        Write::DeleteSnapshot { uid: snapshot_id(1) },
    ] {
        let refused = fleet.write_refused(write).message;
        assert!(refused.contains("s1"), "{refused}");
    }
    fleet.ok(&taken(1));
    fleet.write_ok(create(2, 1, true));
    fleet.ok(&taken(2));
    let second = fleet.state.snapshot(snapshot_id(2)).unwrap();
    assert_eq!(second.status.parent.as_ref().map(ToString::to_string).as_deref(), Some("s1"));
    assert_eq!(second.status.vm_spec.as_ref(), Some(&vm(&fleet).spec));
    assert_eq!(second.status.host, Some(host_id(0)));
    let refused = fleet.write_refused(Fleet::migration(1, 1, None)).message;
    assert!(
        refused.contains("its snapshots are on h0 (s1), and would be lost; delete them first, or save"),
        "{refused}"
    );
}

/// An impossible snapshot is refused before anything begins. A failed one has left nothing, and its name is free again.
#[test]
fn what_cannot_be_taken() {
    let mut fleet = fleet();
    fleet.create(2, VmSpec { disks: vec![disk(DiskFormat::Raw)], ..VmSpec::new(64) });
    let refused = fleet.write_refused(create(2, 2, false)).message;
    assert!(refused.contains("vda is raw, and cannot keep a snapshot"), "{refused}");
    fleet.write_ok(create(1, 1, false));
    let failed = |phase| Command::Progress {
        task: task_id(1),
        phase,
        progress_percent: 0,
        message: "no space left".to_owned(),
        drain: None,
    };
    fleet.ok(&failed(TaskPhase::Failed));
    let status = &fleet.state.snapshot(snapshot_id(1)).unwrap().status;
    assert_eq!((status.phase, status.message.as_str()), (SnapshotPhase::Failed, "no space left"));
    assert!(vm(&fleet).status.task.is_none());
    let Write::CreateSnapshot { uid, labels, task, task_name, spec, .. } = create(50, 1, false) else {
        unreachable!("it creates")
    };
    let name = "s1".parse().unwrap();
    fleet.write_ok(Write::CreateSnapshot { uid, name, labels, task, task_name, spec });
    assert_eq!((phase(&fleet, 1), phase(&fleet, 50)), (None, Some(SnapshotPhase::Creating)));
    fleet.ok(&taken(50));
    for number in 51..50 + SNAPSHOTS_MAX as u64 {
        fleet.write_ok(create(number, 1, false));
        fleet.ok(&taken(number));
    }
    let refused = fleet.write_refused(create(99, 1, false)).message;
    assert!(refused.contains("has 32 snapshots"), "{refused}");
}

/// Releases without snapshots are sent none.
#[test]
fn below_their_level_there_are_none() {
    let mut fleet = Fleet::at(Level::OLDEST, 1);
    fleet.running(1, 0, 64);
    let refused = fleet.write_refused(create(1, 1, true)).message;
    assert!(refused.contains("needs feature level 2"), "{refused}");
    fleet.ok(&Command::RaiseLevel { to: Level::SNAPSHOTS });
    let refused = fleet.write_refused(create(1, 1, true)).message;
    assert!(refused.contains("qemu snapshot: not supported"), "its host has not said that it can: {refused}");
}

/// Several VMs that are reverted at once count with their future sizes, so that the quota holds for all of them.
#[test]
fn going_back_together_stays_within_the_quota() {
    let mut fleet = Fleet::new(2);
    let quota = serde_json::json!({ "vcpus": 3 });
    let spec = ProjectSpec { quota: serde_json::from_value(quota).unwrap(), ..ProjectSpec::default() };
    let (uid, name) = (Uuid::from_u128(99), "small".parse().unwrap());
    let (labels, spec) = (Labels::new(), RightsSpec::Project(spec));
    fleet.write_ok(Write::Rights(RightsWrite::Create { uid, name, labels, spec, secret: None }));
    let sized = |cpus: u32| VmSpec {
        project: "small".parse().unwrap(),
        disks: vec![disk(DiskFormat::Qcow2)],
        cpus,
        ..VmSpec::new(64)
    };
    for number in [1, 2] {
        fleet.create(number, VmSpec { power: Power::Running, ..sized(2) });
        fleet.bind(number, number - 1).unwrap();
        fleet.observe(number, Seen::Running { pid: Some(7), vnc: None }).unwrap();
        fleet.write_ok(create(number, number, false));
        fleet.ok(&taken(number));
        fleet.write_ok(Write::SetPower { uid: vm_id(number), power: Power::Stopped });
        fleet.observe(number, Seen::Stopped).unwrap();
        let revision = fleet.state.vm(vm_id(number)).unwrap().metadata.revision;
        let (uid, labels, spec) = (vm_id(number), Labels::new(), sized(1));
        fleet.write_ok(Write::UpdateVm { uid, revision, labels, spec });
    }
    fleet.write_ok(revert(11, 1, 1));
    let refused = fleet.write_refused(revert(12, 2, 2));
    assert!(refused.message.contains("may have 3 vcpus, has 3, and would have 4"), "{refused}");
}

/// A failed snapshot has left nothing on its host, and does not tie its VM to it.
#[test]
fn a_failed_snapshot_ties_nothing() {
    let mut fleet = fleet();
    fleet.write_ok(create(1, 1, false));
    assert!(fleet.state.check_movable(&vm(&fleet)).is_err(), "it is being kept");
    let (task, phase) = (task_id(1), TaskPhase::Failed);
    let message = "no space left on device".to_owned();
    fleet.ok(&Command::Progress { task, phase, progress_percent: 0, message, drain: None });
    assert_eq!(fleet.state.held(vm_id(1)), None);
    fleet.state.check_movable(&vm(&fleet)).unwrap();
}

/// Reverting ends the guest and starts it anew with the old spec, under a higher incarnation, and with saved memory from there.
#[test]
fn going_back() {
    let check = |memory: bool, power: Power, expect: VmPhase| {
        let mut fleet = fleet();
        fleet.write_ok(create(1, 1, memory));
        fleet.ok(&taken(1));
        let mut spec = vm(&fleet).spec.into_inner();
        (spec.mem_mib, spec.power) = (128, power);
        let revision = vm(&fleet).metadata.revision;
        fleet.write_ok(Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec });
        if power == Power::Stopped {
            fleet.observe(1, Seen::Stopped).unwrap();
        }
        let before = vm(&fleet);
        fleet.write_ok(revert(2, 1, 1));
        let refused = fleet.write_refused(Write::SetPower { uid: vm_id(1), power: Power::Paused }).message;
        assert!(refused.contains("is being reverted to snapshot s1"), "{refused}");
        let saved = memory.then(|| SavedState { host: host_id(0), path: "/m".to_owned(), size_bytes: 3 });
        fleet.ok(&Command::Reverted { task: task_id(2), saved: saved.clone() });
        let now = vm(&fleet);
        assert_eq!((now.status.phase, now.spec.mem_mib, now.status.saved.clone()), (expect, 64, saved));
        assert_eq!(now.status.snapshot.as_ref().map(ToString::to_string).as_deref(), Some("s1"));
        if expect == VmPhase::Pending {
            fleet.bind(1, 0).unwrap();
            assert!(vm(&fleet).status.incarnation > before.status.incarnation);
        }
    };
    check(false, Power::Running, VmPhase::Pending);
    check(false, Power::Stopped, VmPhase::Stopped);
    check(true, Power::Running, VmPhase::Pending);
    check(true, Power::Stopped, VmPhase::Pending);
}

/// A deleted snapshot is gone once its host has removed it, and its children get its parent. Deleting a VM deletes all of its snapshots.
#[test]
fn deleting() {
    let mut fleet = fleet();
    for number in 1..=3 {
        fleet.write_ok(create(number, 1, false));
        fleet.ok(&taken(number));
    }
    fleet.write_ok(Write::DeleteSnapshot { uid: snapshot_id(2) });
    fleet.write_ok(Write::DeleteSnapshot { uid: snapshot_id(2) });
    let parent = fleet.state.snapshot(snapshot_id(3)).unwrap().status.parent.clone();
    assert_eq!(parent.as_ref().map(ToString::to_string).as_deref(), Some("s1"));
    assert!(fleet.write_refused(revert(9, 1, 2)).message.contains("is Deleting"));
    fleet.ok(&Command::ForgetSnapshot { snapshot: snapshot_id(2) });
    assert_eq!(phase(&fleet, 2), None);
    fleet.refused(&Command::ForgetSnapshot { snapshot: snapshot_id(1) });

    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    let doomed: Vec<_> = fleet.state.doomed_snapshots().map(|snapshot| snapshot.metadata.uid).collect();
    assert_eq!(doomed, [snapshot_id(1), snapshot_id(3)]);
    fleet.refused(&Command::ForgetVm { vm: vm_id(1) });
    for snapshot in doomed {
        fleet.ok(&Command::ForgetSnapshot { snapshot });
    }
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    assert!(fleet.state.vm(vm_id(1)).is_none());
}

/// Two VMs that run, each on a host of its own.
fn two(level: Level) -> Fleet {
    let mut fleet = Fleet::at(level, 2);
    for number in [1, 2] {
        let disks = vec![disk(DiskFormat::Qcow2)];
        fleet.create(number, VmSpec { power: Power::Running, disks, ..VmSpec::new(64) });
        fleet.bind(number, number - 1).unwrap();
        fleet.observe(number, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    }
    fleet
}

/// Creates snapshot `number` of a VM with this name.
fn named(number: u64, vm: u64, called: &str) -> Write {
    let Write::CreateSnapshot { uid, labels, task, task_name, spec, .. } = create(number, vm, false) else {
        unreachable!("it creates")
    };
    Write::CreateSnapshot { uid, name: called.parse().unwrap(), labels, task, task_name, spec }
}

/// The names of a snapshot in the cluster and in its VM.
fn names(fleet: &Fleet, number: u64) -> (String, String) {
    let snapshot = fleet.state.snapshot(snapshot_id(number)).unwrap();
    (snapshot.metadata.name.to_string(), snapshot.called().to_string())
}

/// Several VMs may have snapshots with the same name, and each is reverted to its own one. A name that only one has is also
/// its name in the cluster.
#[test]
fn vms_have_snapshots_of_the_same_name() {
    let mut fleet = two(Level::NEWEST);
    for number in [1, 2] {
        fleet.write_ok(named(number, number, "nightly"));
        fleet.ok(&taken(number));
    }
    assert_eq!(names(&fleet, 1), ("nightly".to_owned(), "nightly".to_owned()));
    assert_eq!(names(&fleet, 2), ("vm2.nightly".to_owned(), "nightly".to_owned()));
    for known in ["nightly", "vm2.nightly"] {
        let refused = fleet.write_refused(named(3, 2, known)).message;
        assert_eq!(refused, format!("a snapshot called {known} exists"));
    }
    let nightly = "nightly".parse().unwrap();
    assert_eq!(fleet.state.objects_called(Kind::Snapshot, &nightly).count(), 2);

    let act = Act::Revert { snapshot: nightly.clone() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm_id(2).0, name: "any".parse().unwrap() };
    fleet.write_ok(Write::CreateTask { uid: task_id(9), name: "back".parse().unwrap(), spec });
    fleet.ok(&Command::Reverted { task: task_id(9), saved: None });
    let came_from = fleet.state.vm(vm_id(2)).unwrap().status.snapshot.clone();
    assert_eq!(came_from.map(|name| name.to_string()).as_deref(), Some("vm2.nightly"));

    fleet.write_ok(Write::DeleteSnapshot { uid: snapshot_id(1) });
    fleet.ok(&Command::ForgetSnapshot { snapshot: snapshot_id(1) });
    let left = fleet.state.objects_called(Kind::Snapshot, &nightly).map(|left| left.uid());
    assert_eq!(left.collect::<Vec<_>>(), [snapshot_id(2).0]);
    fleet.bind(2, 1).unwrap();
    fleet.observe(2, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    let again = fleet.write_refused(named(3, 2, "nightly")).message;
    assert_eq!(again, "a snapshot called nightly exists", "its VM has it still");
}

/// However long the names are, the name in the cluster is unique.
#[test]
fn long_names_of_snapshots_are_cut() {
    let mut fleet = two(Level::NEWEST);
    let long = "x".repeat(63);
    for number in [1, 2] {
        fleet.write_ok(named(number, number, &long));
        fleet.ok(&taken(number));
    }
    let (in_cluster, in_vm) = names(&fleet, 2);
    assert_eq!((in_cluster.len(), in_vm), (63, long));
    assert!(in_cluster.starts_with("vm2.xxx"), "{in_cluster}");
}

/// Until every controller knows names within VMs, names must be unique in the cluster.
#[test]
fn below_their_level_names_are_the_clusters() {
    let mut fleet = two(Level(2));
    fleet.write_ok(named(1, 1, "nightly"));
    fleet.ok(&taken(1));
    assert_eq!(fleet.write_refused(named(2, 2, "nightly")).message, "a snapshot called nightly exists");
}
