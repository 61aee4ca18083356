//! Tests of disks that were taken out of a spec.

use dunlin_model::event::Event;
use dunlin_model::project::{ProjectSpec, Quota};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{Disk, DiskFormat, DiskSource, Power, VmSpec};
use dunlin_model::{ErrorCode, Kind, Labels, Name};

use super::snapshots::{create as snapshot, task_id};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::Rejected;
use crate::command::{Command, RightsSpec, RightsWrite, Seen, Write};

const STORAGE_MIB: u64 = 10;

fn small() -> Name {
    "small".parse().unwrap()
}

fn with(disks: &[(&str, u64)]) -> VmSpec {
    let disk = |(name, mib): &(&str, u64)| Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(*mib));
    let disks = disks.iter().map(disk).collect();
    VmSpec { power: Power::Running, project: small(), disks, ..VmSpec::new(64) }
}

/// A VM that runs with one disk of 4 MiB, in a project with a quota of 10 MiB.
fn fleet() -> Fleet {
    let mut fleet = Fleet::new(2);
    let quota = Quota { storage_mib: Some(STORAGE_MIB), ..Quota::default() };
    fleet.write_ok(Write::Rights(RightsWrite::Create {
        uid: uuid::Uuid::from_u64_pair(7, 7),
        name: small(),
        labels: Labels::new(),
        spec: RightsSpec::Project(ProjectSpec { quota, ..ProjectSpec::default() }),
        secret: None,
    }));
    fleet.create(1, with(&[("vda", 4)]));
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    fleet
}

fn change(fleet: &mut Fleet, disks: &[(&str, u64)]) -> Result<(), Rejected> {
    let revision = fleet.state.vm(vm_id(1)).unwrap().metadata.revision;
    let write = Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec: with(disks) };
    let command = fleet.write(write);
    fleet.try_apply(&command).map(drop)
}

fn discard(number: u64, disk: &str) -> Write {
    let act = Act::DiscardDisk { disk: disk.parse().unwrap() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm_id(1).0, name: "any".parse().unwrap() };
    Write::CreateTask { uid: task_id(number), name: format!("t{number}").parse().unwrap(), spec }
}

fn used(fleet: &Fleet) -> u64 {
    fleet.state.used(&small()).storage_mib
}

/// A disk that was taken out still counts. It can come back as it was, but not smaller. It makes room once its host has
/// removed it: so replacing disks gets nobody more than the project's quota.
#[test]
fn what_is_taken_out_counts_until_it_is_discarded() {
    let mut fleet = fleet();
    let over = change(&mut fleet, &[("vdb", 8)]).expect_err("4 and 8 MiB are too much");
    assert_eq!(over.code, ErrorCode::QuotaExceeded, "{over}");
    change(&mut fleet, &[("vdb", 6)]).unwrap();
    assert_eq!(used(&fleet), STORAGE_MIB);
    let mut raw = with(&[("vdb", 6)]);
    raw.disks[0].format = DiskFormat::Raw;
    let revision = fleet.state.vm(vm_id(1)).unwrap().metadata.revision;
    let other = Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec: raw };
    assert!(
        fleet.write_refused(other).message.contains("in format qcow2"),
        "its guest may have written anything"
    );
    let less = change(&mut fleet, &[("vda", 3), ("vdb", 6)]).expect_err("it has 4 MiB");
    assert!(less.code == ErrorCode::InvalidArgument && less.message.contains("with 4 MiB"), "{less}");
    change(&mut fleet, &[("vda", 4), ("vdb", 6)]).unwrap();
    change(&mut fleet, &[("vdb", 6)]).unwrap();

    let plugged = fleet.write_refused(discard(1, "vda")).message;
    assert!(plugged.contains("still uses disk vda"), "{plugged}");
    fleet.observe(1, Seen::Built(None)).unwrap();
    assert!(fleet.write_refused(discard(1, "vdb")).message.contains("allowed: vda"));
    fleet.write_ok(discard(1, "vda"));
    let back = change(&mut fleet, &[("vda", 4), ("vdb", 6)]).expect_err("it is on its way out");
    assert!(back.message.contains("is being discarded (task t1)"), "{back}");
    assert_eq!(used(&fleet), STORAGE_MIB);
    let (phase, message) = (TaskPhase::Succeeded, String::new());
    fleet.ok(&Command::Progress { task: task_id(1), phase, progress_percent: 100, message, drain: None });
    assert_eq!(used(&fleet), 6);
    change(&mut fleet, &[("vda", 2), ("vdb", 6)]).unwrap();
}

/// A disk that a snapshot has cannot be discarded. Disks that a VM has kept on a host which it has left no longer belong to it.
#[test]
fn what_is_kept_elsewhere() {
    let mut fleet = fleet();
    fleet.write_ok(snapshot(1, 1, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    change(&mut fleet, &[]).unwrap();
    fleet.observe(1, Seen::Built(None)).unwrap();
    let held = fleet.write_refused(discard(2, "vda")).message;
    assert!(held.contains("has disk vda in snapshot s1"), "{held}");
    fleet.write_ok(Write::DeleteSnapshot { uid: super::snapshots::snapshot_id(1) });
    fleet.ok(&Command::ForgetSnapshot { snapshot: super::snapshots::snapshot_id(1) });
    assert_eq!(used(&fleet), 4);

    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Stopped });
    fleet.observe(1, Seen::Stopped).unwrap();
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    fleet.bind(1, 1).unwrap();
    assert_eq!(used(&fleet), 4);
    fleet.observe(1, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    assert_eq!(used(&fleet), 0);

    // The disk is still on its old host, and nowhere else.
    let remove = |force| Write::RemoveHost { uid: host_id(0), force };
    let refused = fleet.write_refused(remove(false));
    assert!(
        refused.code == ErrorCode::InUse && refused.message.contains("vm1-vda, set aside (4 MiB)"),
        "{refused}"
    );
    let mut before = fleet.clone();
    before.write_ok(remove(true));
    let mut capabilities = capabilities();
    capabilities.set_aside.insert("vm1-3-vda.qcow2".to_owned(), 1);
    fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities: capabilities.clone() });
    assert!(fleet.write_refused(remove(false)).message.contains("vm1-3-vda.qcow2, set aside (1 MiB)"));
    capabilities.set_aside.clear();
    fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities });
    fleet.write_ok(remove(false));
}

/// A refusal to remove a host lists what only that host has, by VM.
#[test]
fn a_host_tells_what_is_lost_with_it() {
    let mut fleet = fleet();
    fleet.write_ok(snapshot(1, 1, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    change(&mut fleet, &[("vdb", 6)]).unwrap();
    let refused = fleet.write_refused(Write::RemoveHost { uid: host_id(0), force: false }).message;
    assert!(
        refused.contains("VM vm1 (its guest, its disks, disk vda, taken out of it, snapshot s1)"),
        "{refused}"
    );
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
    let said = fleet.state.all::<Event>().any(|event| {
        event.spec.reason == "HostRemoved" && event.spec.message.contains("and with it VM vm1 (its guest")
    });
    assert!(said, "nobody can look it up later");
}
