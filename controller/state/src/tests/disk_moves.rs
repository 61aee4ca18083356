//! Tests of disks that move between storages.

use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::project::default_project;
use dunlin_model::task::{Act, Task, TaskPhase, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, Power, Vm, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{ErrorCode, Kind, Labels, Level, Name, Object, PoolId, Revision, Timestamp, VolumeId};
use uuid::Uuid;

use super::snapshots::{create as snapshot, snapshot_id, task_id};
use super::volumes::{name, written};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::command::{Command, ObjectWrite, Seen, Write};

const VOLUME: VolumeId = VolumeId(Uuid::from_u128(70));
const FAST: Uuid = Uuid::from_u128(7);
const SLOW: Uuid = Uuid::from_u128(8);

fn object(uid: Uuid, object: impl Into<Object>) -> Write {
    Write::Object(ObjectWrite::Create { uid, object: Box::new(object.into()) })
}

fn disk(called: &str) -> Disk {
    Disk::new(name(called), DiskSource::EmptyMib(8))
}

/// Two hosts, of which the first has the pools `fast` and `slow`, and a VM that runs there with two local disks.
pub(super) fn fleet() -> Fleet {
    let mut fleet = Fleet::new(2);
    let mut seen = capabilities();
    for (called, uid) in [("fast", FAST), ("slow", SLOW)] {
        let spec = PoolSpec { path: format!("/srv/{called}"), ..PoolSpec::default() };
        let pool: Pool = written::<_, _, PoolStatus>(called, PoolId(Uuid::nil()), Revision(0), spec);
        fleet.write_ok(object(uid, pool));
        let there = HostPool {
            prepared_by: Some(host_id(0)),
            total_mib: 1_024,
            free_mib: 1_024,
            ..HostPool::new(PoolId(uid))
        };
        seen.pools.insert(name(called), there);
    }
    fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities: seen });
    let disks = vec![disk("vda"), disk("vdb")];
    fleet.create(1, VmSpec { power: Power::Running, disks, ..VmSpec::new(64) });
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    fleet
}

fn stop(fleet: &mut Fleet) {
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Stopped });
    fleet.observe(1, Seen::Stopped).unwrap();
}

pub(super) fn task_about(number: u64, act: Act, kind: Kind, uid: Uuid) -> Write {
    let spec = TaskSpec { act, kind, uid, name: name("any") };
    Write::CreateTask { uid: task_id(number), name: name(&format!("t{number}")), spec }
}

fn move_disk(number: u64, disk: &str, pool: Option<&str>) -> Write {
    let act = Act::MoveDisk { disk: name(disk), pool: pool.map(name), host: None, bandwidth_mib_s: 0 };
    task_about(number, act, Kind::Vm, vm_id(1).0)
}

fn move_volume(number: u64, pool: &str) -> Write {
    let act = Act::MoveDisk { disk: name("data"), pool: Some(name(pool)), host: None, bandwidth_mib_s: 0 };
    task_about(number, act, Kind::Volume, VOLUME.0)
}

pub(super) fn handed_over(number: u64) -> Command {
    Command::DiskHandedOver { task: task_id(number) }
}

pub(super) fn ended(number: u64, phase: TaskPhase) -> Command {
    let message = "its host says so".to_owned();
    Command::Progress { task: task_id(number), phase, progress_percent: 0, message, drain: None }
}

fn vm(fleet: &Fleet) -> &Vm {
    fleet.state.vm(vm_id(1)).unwrap()
}

fn task(fleet: &Fleet, number: u64) -> &Task {
    fleet.state.task(task_id(number)).unwrap()
}

/// The pool of each disk. None: on the host.
fn places(fleet: &Fleet) -> Vec<Option<Name>> {
    vm(fleet).spec.disks.iter().map(|disk| disk.pool.clone()).collect()
}

/// A disk stays where it was until its host has copied it. Meanwhile the VM belongs to the task, and its next disk waits. A
/// VM whose disks are all in pools may start on any host.
#[test]
fn disks_move_one_after_the_other() {
    let mut fleet = fleet();
    fleet.write_ok(move_disk(1, "vda", Some("fast")));
    fleet.write_ok(move_disk(2, "vdb", Some("slow")));
    assert!(task(&fleet, 2).status.message.contains("waits for task t1"), "{:?}", task(&fleet, 2).status);
    assert!(fleet.write_refused(move_disk(3, "vdb", Some("fast"))).message.contains("already being moved"));
    let busy = "is having its disk vda moved (task t1)";
    assert!(fleet.write_refused(Fleet::migration(1, 1, None)).message.contains(busy));
    assert!(fleet.write_refused(snapshot(9, 1, false)).message.contains(busy));
    let mut spec = VmSpec::clone(&vm(&fleet).spec);
    spec.disks[1] = spec.disks[1].sized(Some(16));
    let grown = Write::UpdateVm {
        uid: vm_id(1),
        revision: vm(&fleet).metadata.revision,
        labels: Labels::new(),
        spec,
    };
    assert!(fleet.write_refused(grown).message.contains(busy));
    assert_eq!(places(&fleet), [None, None]);

    fleet.ok(&handed_over(1));
    assert_eq!(places(&fleet), [Some(name("fast")), None]);
    assert_eq!(task(&fleet, 1).status.progress_percent, 100);
    assert_eq!(vm(&fleet).status.volumes_on, Some(host_id(0)));
    fleet.refused(&handed_over(1));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    assert_eq!(vm(&fleet).status.task, Some(task_id(2)));
    fleet.ok(&handed_over(2));
    fleet.ok(&ended(2, TaskPhase::Succeeded));
    assert_eq!(places(&fleet), [Some(name("fast")), Some(name("slow"))]);
    assert_eq!((vm(&fleet).status.volumes_on, vm(&fleet).status.task), (None, None));

    fleet.write_ok(move_disk(4, "vda", None));
    fleet.ok(&handed_over(4));
    assert_eq!(vm(&fleet).status.volumes_on, Some(host_id(0)), "it has a disk on its host again");
}

/// After the hand-over, the host's report decides where the disk is. If the host is gone, the copy counts.
#[test]
fn a_move_that_fails_leaves_one_disk() {
    let mut fleet = fleet();
    fleet.write_ok(move_disk(1, "vda", Some("fast")));
    fleet.write_ok(Write::CancelTask { uid: task_id(1) });
    assert!(fleet.refused(&handed_over(1)).message.contains("was cancelled"));
    fleet.ok(&ended(1, TaskPhase::Cancelled));
    assert_eq!(places(&fleet), [None, None]);

    fleet.write_ok(move_disk(2, "vda", Some("fast")));
    fleet.ok(&handed_over(2));
    let late = fleet.write_refused(Write::CancelTask { uid: task_id(2) });
    assert!(late.message.contains("move it back"), "{late}");
    fleet.ok(&ended(2, TaskPhase::Failed));
    assert_eq!(places(&fleet), [None, None], "its host went on with the old file");

    fleet.write_ok(move_disk(3, "vda", Some("fast")));
    fleet.ok(&ended(3, TaskPhase::Failed));
    fleet.write_ok(move_disk(4, "vdb", Some("fast")));
    fleet.ok(&handed_over(4));
    fleet.ok(&ended(4, TaskPhase::Succeeded));
    fleet.write_ok(move_disk(5, "vdb", Some("slow")));
    fleet.ok(&handed_over(5));
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
    fleet.ok(&ended(5, TaskPhase::Failed));
    assert_eq!(places(&fleet), [None, Some(name("slow"))]);
    assert_eq!(vm(&fleet).status.left_in, [name("fast")].into(), "nobody has removed the old file");
}

/// A copy that was lost with its host is not the disk, whatever was reported before.
#[test]
fn a_copy_is_lost_with_its_host() {
    let mut fleet = fleet();
    for (number, disk) in [(1, "vda"), (2, "vdb")] {
        fleet.write_ok(move_disk(number, disk, Some("fast")));
        fleet.ok(&handed_over(number));
        fleet.ok(&ended(number, TaskPhase::Succeeded));
    }
    fleet.write_ok(move_disk(3, "vda", None));
    fleet.ok(&handed_over(3));
    assert_eq!(places(&fleet), [None, Some(name("fast"))]);
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
    fleet.ok(&ended(3, TaskPhase::Failed));
    assert_eq!(places(&fleet), [Some(name("fast")), Some(name("fast"))]);
    assert_eq!(vm(&fleet).status.volumes_on, None, "any host can start it");
}

/// A VM that has lost one of its disks with a host says which one. Its other disks can move once that one is taken out.
#[test]
fn a_lost_disk_keeps_the_others() {
    let mut fleet = fleet();
    let capabilities = HostCapabilities::clone(&fleet.state.host(host_id(0)).unwrap().status.capabilities);
    fleet.ok(&Command::SetCapabilities { host: host_id(1), session: 1, capabilities });
    fleet.write_ok(move_disk(1, "vda", Some("fast")));
    fleet.ok(&handed_over(1));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
    let refused = fleet.write_refused(move_disk(2, "vda", Some("slow")));
    assert!(refused.message.contains("has lost disk vdb with a host that was removed"), "{refused}");
    assert!(refused.message.ends_with("`dunlin vm set vm1 --remove-disk vdb`"), "{refused}");

    let mut spec = VmSpec { power: Power::Stopped, ..VmSpec::clone(&vm(&fleet).spec) };
    spec.disks.truncate(1);
    let revision = vm(&fleet).metadata.revision;
    fleet.write_ok(Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec });
    fleet.write_ok(move_disk(2, "vda", Some("slow")));
    assert_eq!(fleet.state.order_of(task_id(2)).map(|order| order.host), Some(host_id(1)));
}

/// A restored controller accepts the end of a move of which it only knows the beginning.
#[test]
fn a_host_knows_better_than_a_backup() {
    let mut fleet = fleet();
    fleet.write_ok(move_disk(1, "vda", Some("fast")));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    assert_eq!(places(&fleet), [Some(name("fast")), None]);
}

/// A task ends even if the VM whose disk it moved is gone.
#[test]
fn a_move_ends_without_its_vm() {
    let mut fleet = fleet();
    fleet.write_ok(move_disk(1, "vda", Some("fast")));
    fleet.ok(&handed_over(1));
    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    fleet.ok(&ended(1, TaskPhase::Cancelled));
    assert_eq!(task(&fleet, 1).status.phase, TaskPhase::Cancelled);
}

/// Snapshots are in the file of a disk: they move with it, but only while no guest writes to it.
#[test]
fn snapshots_move_while_the_vm_is_off() {
    let mut fleet = fleet();
    fleet.write_ok(snapshot(1, 1, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    let refused = fleet.write_refused(move_disk(2, "vda", Some("fast")));
    assert!(refused.message.contains("has snapshots (s1)"), "{refused}");
    stop(&mut fleet);
    for (number, disk) in [(3, "vda"), (4, "vdb")] {
        fleet.write_ok(move_disk(number, disk, Some("fast")));
        let busy = fleet.write_refused(Write::DeleteSnapshot { uid: snapshot_id(1) });
        assert!(busy.message.contains("moved"), "{busy}");
        fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
        let early = fleet.bind(1, 0).unwrap_err();
        assert!(early.message.contains("waits for task"), "{early}");
        fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Stopped });
        fleet.ok(&handed_over(number));
        fleet.ok(&ended(number, TaskPhase::Succeeded));
    }
    let kept = fleet.state.snapshot(snapshot_id(1)).unwrap();
    let then = kept.status.vm_spec.as_ref().unwrap();
    assert!(then.disks.iter().all(|disk| disk.pool == Some(name("fast"))), "{then:?}");
    assert_eq!((kept.status.host, vm(&fleet).status.volumes_on), (None, None), "it is on no host any more");
}

/// The volume `data` in the pool `slow`.
fn create_volume(fleet: &mut Fleet) {
    let spec = VolumeSpec {
        project: default_project(),
        description: String::new(),
        pool: name("slow"),
        host: None,
        size_mib: 8,
        format: Default::default(),
        image: None,
        lun: None,
        linked: false,
        sector_bytes: None,
        shareable: false,
        upload: None,
    };
    let volume: Volume = written("data", VolumeId(Uuid::nil()), Revision(0), spec);
    fleet.write_ok(object(VOLUME.0, volume));
}

fn pool_of_volume(fleet: &Fleet) -> Name {
    fleet.state.volume(VOLUME).unwrap().spec.pool.clone()
}

/// A volume moves with a VM that has it, or without one. Meanwhile no other VM gets it, and neither pool can be deleted.
#[test]
fn a_volume_moves() {
    let mut fleet = fleet();
    create_volume(&mut fleet);
    fleet.write_ok(move_volume(1, "fast"));
    let mut spec = VmSpec::clone(&vm(&fleet).spec);
    spec.disks.push(Disk::new(name("vdc"), DiskSource::Volume(name("data"))));
    let with_it = |fleet: &Fleet| Write::UpdateVm {
        uid: vm_id(1),
        revision: vm(fleet).metadata.revision,
        labels: Labels::new(),
        spec: spec.clone(),
    };
    let early = with_it(&fleet);
    assert!(fleet.write_refused(early).message.contains("is being moved (task t1)"));
    for (kind, uid) in [(Kind::Volume, VOLUME.0), (Kind::Pool, FAST), (Kind::Pool, SLOW)] {
        let delete = Write::Object(ObjectWrite::Delete { kind, uid });
        assert_eq!(fleet.write_refused(delete).code, ErrorCode::InUse);
    }
    fleet.ok(&handed_over(1));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    assert_eq!(pool_of_volume(&fleet), name("fast"));

    let now = with_it(&fleet);
    fleet.write_ok(now);
    fleet.observe(1, Seen::Built(None)).unwrap();
    fleet.write_ok(move_volume(2, "slow"));
    assert_eq!(vm(&fleet).status.task, Some(task_id(2)));
    fleet.ok(&handed_over(2));
    assert_eq!((pool_of_volume(&fleet), places(&fleet).pop()), (name("slow"), Some(Some(name("slow")))));
}

/// If the disk of a VM is a volume, the volume itself moves: it is there when the VM is gone, and it cannot move while several VMs read it.
#[test]
fn a_volume_moves_as_itself() {
    let mut fleet = fleet();
    create_volume(&mut fleet);
    let with_it = |read_only| Disk { read_only, ..Disk::new(name("vda"), DiskSource::Volume(name("data"))) };
    let of_vm = |task, vm| {
        let act =
            Act::MoveDisk { disk: name("vda"), pool: Some(name("fast")), host: None, bandwidth_mib_s: 0 };
        task_about(task, act, Kind::Vm, vm_id(vm).0)
    };
    for number in [2, 3] {
        fleet.create(number, VmSpec { disks: vec![with_it(true)], ..VmSpec::new(64) });
    }
    let read = fleet.write_refused(of_vm(1, 2));
    assert!(read.message.contains("2 VMs have it"), "{read}");
    for number in [2, 3] {
        fleet.write_ok(Write::DeleteVm { uid: vm_id(number) });
        fleet.ok(&Command::ForgetVm { vm: vm_id(number) });
    }

    fleet.create(4, VmSpec { disks: vec![with_it(false)], ..VmSpec::new(64) });
    fleet.write_ok(of_vm(2, 4));
    assert_eq!((task(&fleet, 2).spec.kind, task(&fleet, 2).spec.uid), (Kind::Volume, VOLUME.0));
    fleet.ok(&handed_over(2));
    fleet.write_ok(Write::DeleteVm { uid: vm_id(4) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(4) });
    let moving = fleet.state.moving_disk(task(&fleet, 2));
    assert_eq!(moving.and_then(|disk| disk.pool), Some(name("slow")), "its host is still told of it");
    fleet.ok(&ended(2, TaskPhase::Succeeded));
    assert_eq!(pool_of_volume(&fleet), name("fast"));

    fleet.write_ok(move_volume(3, "slow"));
    fleet.ok(&handed_over(3));
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
    fleet.ok(&ended(3, TaskPhase::Failed));
    let doomed = &fleet.state.pool(PoolId(FAST)).unwrap().status.discard;
    assert!(!doomed.contains(&VOLUME.0), "its host may have gone on with the old file");
}

/// A host that copies a disk cannot be removed until that is done, except by force, even if it has nothing of its own.
#[test]
fn a_host_that_moves_a_disk_stays() {
    let mut fleet = fleet();
    create_volume(&mut fleet);
    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    fleet.write_ok(move_volume(1, "fast"));
    let remove = |force| Write::RemoveHost { uid: host_id(0), force };
    let refused = fleet.write_refused(remove(false));
    assert_eq!(refused.code, ErrorCode::InUse);
    assert!(refused.message.contains("moving a disk of data (task t1)"), "{refused}");
    fleet.clone().write_ok(remove(true));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    fleet.write_ok(remove(false));
}

/// For a disk that no host has made yet, only its place changes.
#[test]
fn what_was_never_made_moves_at_once() {
    let mut fleet = fleet();
    fleet.create(2, VmSpec { disks: vec![disk("vda")], ..VmSpec::new(64) });
    let act = Act::MoveDisk { disk: name("vda"), pool: Some(name("fast")), host: None, bandwidth_mib_s: 0 };
    fleet.write_ok(task_about(1, act, Kind::Vm, vm_id(2).0));
    assert_eq!(task(&fleet, 1).status.phase, TaskPhase::Succeeded);
    assert_eq!(fleet.state.vm(vm_id(2)).unwrap().spec.disks[0].pool, Some(name("fast")));
}

/// A move that was running in a backup has failed after the restore, with the disk in its old place. Its host may have
/// cancelled it since, and is not told to continue.
#[test]
fn a_restore_ends_moves() {
    let mut fleet = fleet();
    fleet.write_ok(move_disk(1, "vda", Some("fast")));
    fleet.ok(&handed_over(1));
    let now = Timestamp(fleet.now + 60_000);
    let state = fleet.state.restored(None, now);
    assert!(state.active_tasks().next().is_none() && state.order_of(task_id(1)).is_none());
    assert_eq!(state.vm(vm_id(1)).unwrap().spec.disks[0].pool, None);
}

/// After a restore, a VM may have been started on any host since the backup, also for the first time. So its disks are not
/// copied under its guest, and do not count as disks that nobody has made.
#[test]
fn a_vm_that_may_run_keeps_its_disks() {
    let mut fleet = fleet();
    stop(&mut fleet);
    fleet.create(2, VmSpec { disks: vec![disk("vda")], ..VmSpec::new(64) });
    let now = Timestamp(fleet.now + 60_000);
    let state = fleet.state.restored(None, now);
    let mut fleet = Fleet { index: state.index(), now: now.0, state };
    super::restored::hear_all_hosts(&mut fleet);
    for number in [1, 2] {
        let act =
            Act::MoveDisk { disk: name("vda"), pool: Some(name("fast")), host: None, bandwidth_mib_s: 0 };
        let refused = fleet.write_refused(task_about(1, act, Kind::Vm, vm_id(number).0));
        assert!(refused.message.contains(&format!("VM vm{number} may run on a host")), "{refused}");
    }
}

/// An impossible move is refused with the reason.
#[test]
fn what_cannot_move_is_refused() {
    let mut fleet = fleet();
    let path = Disk::new(name("vda"), DiskSource::Path("/srv/disk".to_owned()));
    fleet.create(2, VmSpec { disks: vec![path], ..VmSpec::new(64) });
    let of_path =
        Act::MoveDisk { disk: name("vda"), pool: Some(name("fast")), host: None, bandwidth_mib_s: 0 };
    let all_to = |pool: &str, bandwidth_mib_s| Act::DrainPool { to: name(pool), bandwidth_mib_s };
    let drain = |to: &str| task_about(1, all_to(to, 0), Kind::Pool, FAST);
    for (write, says) in [
        (move_disk(1, "vdx", Some("fast")), "has no disk vdx"),
        (move_disk(1, "vda", Some("none")), "none"),
        (move_disk(1, "vda", None), "on the host of the VM already"),
        (task_about(1, of_path, Kind::Vm, vm_id(2).0), "given by its path"),
        (task_about(1, all_to("slow", 0), Kind::Vm, vm_id(1).0), "not possible for a"),
        (task_about(1, all_to("slow", u64::MAX), Kind::Pool, FAST), "spec.act.bandwidth_mib_s"),
        (drain("fast"), "into itself"),
    ] {
        let refused = fleet.write_refused(write);
        assert!(refused.message.contains(says), "{refused}");
    }
    fleet.write_ok(drain("slow"));
    let again = task_about(2, all_to("slow", 0), Kind::Pool, FAST);
    assert!(fleet.write_refused(again).message.contains("already being drained"));

    let mut old = Fleet::at(Level(2), 1);
    assert!(old.write_refused(move_disk(1, "vda", Some("fast"))).message.contains("needs feature level 3"));
}
