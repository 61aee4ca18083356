//! Tests of volumes in VMs.

use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::project::{ProjectSpec, Quota, default_project};
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, Power, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{
    ErrorCode, Generation, Kind, Labels, Level, Metadata, Name, Object, PoolId, Resource, Revision,
    Timestamp, VolumeId,
};
use uuid::Uuid;

use super::snapshots::{create as snapshot, snapshot_id, task_id};
use super::{Fleet, random, vm_id};
use crate::Rejected;
use crate::command::{Command, ObjectWrite, RightsSpec, RightsWrite, Seen, Write};

pub(super) const VOLUME: VolumeId = VolumeId(Uuid::from_u128(70));

pub(super) fn name(text: &str) -> Name {
    text.parse().unwrap()
}

pub(super) fn written<Id, Spec, Status: Default>(
    called: &str,
    uid: Id,
    revision: Revision,
    spec: Spec,
) -> Resource<Id, Spec, Status> {
    let (labels, generation, created) = (Labels::new(), Generation(0), Timestamp(0));
    let metadata = Metadata { name: name(called), uid, labels, generation, revision, created };
    Resource { metadata, spec, status: Status::default() }
}

fn spec(size_mib: u64) -> VolumeSpec {
    VolumeSpec {
        project: default_project(),
        description: String::new(),
        pool: name("share"),
        host: None,
        size_mib,
        format: Default::default(),
        image: None,
        lun: None,
        linked: false,
        sector_bytes: None,
        shareable: false,
        upload: None,
    }
}

fn create(spec: VolumeSpec) -> Write {
    let volume: Volume = written("data", VolumeId(Uuid::nil()), Revision(0), spec);
    Write::Object(ObjectWrite::Create { uid: VOLUME.0, object: Box::new(volume.into()) })
}

fn delete() -> Write {
    Write::Object(ObjectWrite::Delete { kind: Kind::Volume, uid: VOLUME.0 })
}

/// Writes the volume with another spec, as a user would who has just read it.
fn change(fleet: &Fleet, spec: VolumeSpec) -> Write {
    let volume: Volume = written("data", VOLUME, volume(fleet).metadata.revision, spec);
    Write::Object(ObjectWrite::Update { uid: VOLUME.0, object: Box::new(volume.into()) })
}

fn volume(fleet: &Fleet) -> &Volume {
    fleet.state.volume(VOLUME).unwrap()
}

/// Two hosts, a pool, and an empty volume of 8 MiB in it.
pub(super) fn fleet() -> Fleet {
    let mut fleet = Fleet::new(2);
    let pool = PoolSpec { path: "/srv/vms".to_owned(), ..PoolSpec::default() };
    let pool: Pool = written::<_, _, PoolStatus>("share", PoolId(Uuid::nil()), Revision(0), pool);
    let (uid, object) = (Uuid::from_u128(7), Box::new(Object::from(pool)));
    fleet.write_ok(Write::Object(ObjectWrite::Create { uid, object }));
    fleet.write_ok(create(spec(8)));
    fleet
}

/// A VM with the volume as its disk vdb.
pub(super) fn with(read_only: bool) -> VmSpec {
    let disk = Disk { read_only, ..Disk::new(name("vdb"), DiskSource::Volume(name("data"))) };
    VmSpec { power: Power::Running, disks: vec![disk], ..VmSpec::new(64) }
}

pub(super) fn without() -> VmSpec {
    VmSpec { disks: Vec::new(), ..with(false) }
}

pub(super) fn run(fleet: &mut Fleet, number: u64, spec: VmSpec) {
    fleet.create(number, spec);
    fleet.bind(number, 0).unwrap();
    fleet.observe(number, Seen::Running { pid: Some(7), vnc: None }).unwrap();
}

pub(super) fn try_set(fleet: &mut Fleet, number: u64, spec: VmSpec) -> Result<(), Rejected> {
    let revision = fleet.state.vm(vm_id(number)).unwrap().metadata.revision;
    let write = Write::UpdateVm { uid: vm_id(number), revision, labels: Labels::new(), spec };
    let command = fleet.write(write);
    fleet.try_apply(&command).map(drop)
}

#[track_caller]
pub(super) fn refused(result: Result<(), Rejected>, says: &str) {
    let refused = result.expect_err("it should be refused");
    assert!(refused.message.contains(says), "{refused}");
}

/// A volume has one writer: while a VM has it in its spec, or its guest still has it, no other VM gets it.
#[test]
fn a_volume_has_one_writer() {
    let mut fleet = fleet();
    run(&mut fleet, 1, with(false));
    run(&mut fleet, 2, without());
    let disk = &fleet.state.vm(vm_id(1)).unwrap().spec.disks[0];
    assert_eq!((disk.pool.as_ref(), disk.size_mib), (Some(&name("share")), Some(8)), "it is the volume's");
    refused(try_set(&mut fleet, 2, with(false)), "VM vm2 cannot have volume data: VM vm1 has it");
    refused(try_set(&mut fleet, 2, with(true)), "VM vm1 has it");

    try_set(&mut fleet, 1, without()).unwrap();
    refused(try_set(&mut fleet, 2, with(false)), "the guest of VM vm1 still uses it");
    fleet.observe(1, Seen::Built(None)).unwrap();
    try_set(&mut fleet, 2, with(false)).unwrap();
    assert_eq!(volume(&fleet).status.vms, [name("vm2")].into());
}

/// A volume that is removed from a spec before the host has reported it may still be on its way to the guest, so no other VM gets it.
#[test]
fn a_volume_on_its_way_to_a_guest_is_taken() {
    let mut fleet = fleet();
    run(&mut fleet, 1, without());
    run(&mut fleet, 2, without());
    try_set(&mut fleet, 1, with(false)).unwrap();
    try_set(&mut fleet, 1, without()).unwrap();
    refused(try_set(&mut fleet, 2, with(false)), "the guest of VM vm1 still uses it");
    fleet.observe(1, Seen::Built(None)).unwrap();
    try_set(&mut fleet, 2, with(false)).unwrap();
}

/// A volume is made for the first guest that has it, and not made again when that VM is gone. After a restore, every volume
/// may have been made since the backup, and have moved.
#[test]
fn a_volume_is_made_for_its_first_guest() {
    let is_made = |fleet: &Fleet| volume(fleet).status.made;
    let (mut started, mut fleet) = (fleet(), fleet());
    run(&mut started, 1, with(false));
    assert!(is_made(&started));
    run(&mut fleet, 1, without());
    // Removed and added again before the host has reported anything, it may never have reached the guest.
    for spec in [with(false), without(), with(false)] {
        try_set(&mut fleet, 1, spec).unwrap();
        assert!(!is_made(&fleet), "its host is at it");
    }
    let now = Timestamp(fleet.now + 60_000);
    let state = fleet.state.clone().restored(None, now);
    assert!(is_made(&Fleet { state, index: 0, now: now.0 }));

    fleet.observe(1, Seen::Built(None)).unwrap();
    assert!(is_made(&fleet));
    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    assert!(is_made(&fleet) && volume(&fleet).status.vms.is_empty());
}

/// A disk in a pool, or a volume, cannot get the name of a disk that the VM has kept on its host: one would be taken for the other.
#[test]
fn a_kept_disk_has_its_name_alone() {
    let mut fleet = fleet();
    let local = Disk::new(name("vdb"), DiskSource::EmptyMib(8));
    let pooled = Disk { pool: Some(name("share")), ..local.clone() };
    run(&mut fleet, 1, VmSpec { disks: vec![local.clone()], ..without() });
    try_set(&mut fleet, 1, without()).unwrap();
    for spec in [with(false), VmSpec { disks: vec![pooled], ..without() }] {
        refused(try_set(&mut fleet, 1, spec), "the VM already has a disk of this name on its host");
    }
    try_set(&mut fleet, 1, VmSpec { disks: vec![local], ..without() }).unwrap();
}

/// Any number of VMs can read a volume, as long as none writes to it.
#[test]
fn a_volume_has_many_readers() {
    let mut fleet = fleet();
    fleet.create(1, with(true));
    fleet.create(2, with(true));
    let status = &volume(&fleet).status;
    assert!(status.read_only && status.vms.len() == 2, "{status:?}");
    refused(try_set(&mut fleet, 2, with(false)), "VM vm1 has it");
    try_set(&mut fleet, 1, without()).unwrap();
    try_set(&mut fleet, 2, with(false)).unwrap();
    assert!(!volume(&fleet).status.read_only);
}

/// A disk that contradicts its volume is refused with the name of the field. So is a volume that does not exist, or is in another project.
#[test]
fn a_disk_is_as_its_volume() {
    let mut fleet = fleet();
    fleet.create(1, without());
    let but = |change: fn(&mut Disk)| {
        let mut spec = with(false);
        change(&mut spec.disks[0]);
        spec
    };
    type Change = fn(&mut Disk);
    let cases: [(Change, &str); 4] = [
        (|disk| disk.size_mib = Some(9), "spec.disks[vdb].size_mib: volume data has 8 MiB"),
        (|disk| disk.pool = Some(name("fast")), "spec.disks[vdb].pool: volume data is in pool share"),
        (|disk| disk.format = dunlin_model::vm::DiskFormat::Raw, "spec.disks[vdb].format"),
        (
            |disk| disk.source = DiskSource::Volume(name("logs")),
            "project default has no volume called \"logs\"",
        ),
    ];
    for (change, says) in cases {
        refused(try_set(&mut fleet, 1, but(change)), says);
    }
    try_set(&mut fleet, 1, but(|disk| disk.size_mib = Some(8))).unwrap();
}

/// A volume cannot be deleted while a VM has it, and stays when the VM is deleted. When it is deleted, its file is removed.
#[test]
fn a_volume_outlives_its_vm() {
    let mut fleet = fleet();
    run(&mut fleet, 1, with(false));
    let held = fleet.write_refused(delete());
    assert_eq!(
        (held.code, held.details.object.map(|object| object.kind)),
        (ErrorCode::InUse, Some(Kind::Volume))
    );
    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    assert_eq!(fleet.write_refused(delete()).code, ErrorCode::InUse, "its guest may still run");
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    let pool = |fleet: &Fleet| fleet.state.pool_named(&name("share")).unwrap().clone();
    assert_eq!(pool(&fleet).status.discard, [vm_id(1).0].into(), "what it was stood there");
    let gone = Write::Object(ObjectWrite::Delete { kind: Kind::Pool, uid: pool(&fleet).metadata.uid.0 });
    assert!(fleet.write_refused(gone).message.contains("volume data"));
    fleet.write_ok(delete());
    assert_eq!(pool(&fleet).status.discard, [vm_id(1).0, VOLUME.0].into());
}

/// A volume can only grow. A VM that writes to it gets the new size, whether or not it runs.
#[test]
fn a_volume_grows_with_its_vm() {
    let mut fleet = fleet();
    run(&mut fleet, 1, with(false));
    let bigger = change(&fleet, spec(9));
    fleet.write_ok(bigger);
    let vm = fleet.state.vm(vm_id(1)).unwrap();
    assert_eq!(
        (vm.spec.disks[0].size_mib, &vm.status.pending[..]),
        (Some(9), &["disks[vdb]".to_owned()][..])
    );
    let smaller = change(&fleet, spec(8));
    assert!(fleet.write_refused(smaller).message.contains("volumes cannot shrink"));
    let moved = change(&fleet, VolumeSpec { pool: name("fast"), ..spec(9) });
    assert!(fleet.write_refused(moved).message.starts_with("spec.pool: cannot change"));
    fleet.observe(1, Seen::Built(None)).unwrap();
    try_set(&mut fleet, 1, without()).unwrap();
}

/// A volume in a snapshot still belongs to the VM: it can be taken out of the spec, but no other VM gets it.
#[test]
fn a_snapshot_holds_its_volumes() {
    let mut fleet = fleet();
    run(&mut fleet, 1, with(false));
    fleet.create(2, without());
    fleet.write_ok(snapshot(1, 1, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    try_set(&mut fleet, 1, without()).unwrap();
    fleet.observe(1, Seen::Built(None)).unwrap();
    refused(try_set(&mut fleet, 2, with(false)), "snapshot s1 of VM vm1 has it; delete that snapshot first");
    let bigger = change(&fleet, spec(9));
    fleet.write_ok(bigger);

    let act = Act::Revert { snapshot: name("s1") };
    let revert = TaskSpec { act, kind: Kind::Vm, uid: vm_id(1).0, name: name("any") };
    fleet.write_ok(Write::CreateTask { uid: task_id(2), name: name("back"), spec: revert });
    fleet.ok(&Command::Reverted { task: task_id(2), saved: None });
    let vm = fleet.state.vm(vm_id(1)).unwrap();
    assert_eq!(vm.spec.disks[0].size_mib, Some(9), "it has grown since");

    try_set(&mut fleet, 1, without()).unwrap();
    fleet.write_ok(Write::DeleteSnapshot { uid: snapshot_id(1) });
    fleet.ok(&Command::ForgetSnapshot { snapshot: snapshot_id(1) });
    try_set(&mut fleet, 2, with(false)).unwrap();
}

/// A volume counts once, for its own project, and no VM of another project can have it.
#[test]
fn a_volume_counts_for_its_project() {
    let mut fleet = fleet();
    let quota = Quota { storage_mib: Some(10), ..Quota::default() };
    fleet.write_ok(Write::Rights(RightsWrite::Create {
        uid: Uuid::from_u128(9),
        name: name("small"),
        labels: Labels::new(),
        spec: RightsSpec::Project(ProjectSpec { quota, ..ProjectSpec::default() }),
        secret: None,
    }));
    let small = |size_mib| VolumeSpec { project: name("small"), ..spec(size_mib) };
    let used = |fleet: &Fleet| fleet.state.used(&name("small")).storage_mib;
    let moved = change(&fleet, small(8));
    fleet.write_ok(moved);
    assert_eq!(used(&fleet), 8);
    let much = change(&fleet, small(11));
    assert_eq!(fleet.write_refused(much).code, ErrorCode::QuotaExceeded);
    let elsewhere = Write::CreateVm {
        uid: vm_id(1),
        own_uid: false,
        name: name("vm1"),
        labels: Labels::new(),
        spec: with(false),
    };
    assert_eq!(fleet.write_refused(elsewhere).code, ErrorCode::NotFound);
    fleet.create(1, VmSpec { project: name("small"), ..with(false) });
    assert_eq!(used(&fleet), 8, "it counts once");
    let back = change(&fleet, spec(8));
    assert_eq!(fleet.write_refused(back).code, ErrorCode::InUse);
}

/// The volume with another name, as a user would write it who has just read it.
fn renamed(fleet: &Fleet, to: &str) -> Write {
    let mut volume = volume(fleet).clone();
    volume.metadata.name = name(to);
    Write::Object(ObjectWrite::Update { uid: VOLUME.0, object: Box::new(volume.into()) })
}

/// A renamed volume stays in its VMs: in what the guest has, and in what a snapshot brings back. Its old name is free.
#[test]
fn a_volume_is_renamed() {
    let mut fleet = fleet();
    run(&mut fleet, 1, with(false));
    fleet.write_ok(snapshot(1, 1, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    try_set(&mut fleet, 1, VmSpec { mem_mib: 128, ..with(false) }).unwrap();
    let rename = renamed(&fleet, "archive");
    fleet.write_ok(rename);
    assert!(fleet.state.volume_named(&name("data")).is_none());
    assert_eq!(volume(&fleet).status.vms, [name("vm1")].into());
    let vm = fleet.state.vm(vm_id(1)).unwrap();
    let then = fleet.state.snapshot(snapshot_id(1)).unwrap().status.vm_spec.as_ref().unwrap();
    let built = vm.status.built.as_ref().unwrap();
    for disks in [&vm.spec.disks, &then.disks, &built.disks] {
        assert_eq!(disks[0].volume(), Some(&name("archive")));
    }
    assert_eq!(vm.status.pending, ["mem_mib"], "its guest has the volume that it is to have");

    let other: Volume = written("data", VolumeId(Uuid::nil()), Revision(0), spec(8));
    let create = ObjectWrite::Create { uid: Uuid::from_u128(71), object: Box::new(other.into()) };
    fleet.write_ok(Write::Object(create));
    let back = renamed(&fleet, "data");
    assert_eq!(fleet.write_refused(back).message, "a volume called data exists in pool share");
    fleet.create(2, with(false));
    try_set(&mut fleet, 1, without()).unwrap();
    fleet.create(3, without());
    let archive = Disk::new(name("vdb"), DiskSource::Volume(name("archive")));
    let spec = VmSpec { disks: vec![archive], ..without() };
    refused(try_set(&mut fleet, 3, spec), "the guest of VM vm1 still uses it");
}

/// All VMs that read a volume get its new name.
#[test]
fn a_volume_is_renamed_for_all_its_readers() {
    let mut fleet = fleet();
    fleet.create(1, with(true));
    fleet.create(2, with(true));
    let rename = renamed(&fleet, "archive");
    fleet.write_ok(rename);
    let status = &volume(&fleet).status;
    assert!(status.read_only && status.vms.len() == 2, "{status:?}");
}

/// Adds the volume to the VM of a write.
pub(super) fn give(write: &mut Write, disk: &Disk) {
    match write {
        Write::Checked { write, .. } => give(write, disk),
        Write::CreateVm { spec, .. } | Write::UpdateVm { spec, .. } => spec.disks.push(disk.clone()),
        _ => {}
    }
}

/// Whatever happens to its VMs and its name, a volume knows which VMs have it, and has one writer. The invariants check
/// that after each command.
#[test]
fn any_commands_keep_one_writer() {
    let (mut was_read, mut was_written, mut was_renamed) = (false, false, false);
    for seed in 1..40_u64 {
        let mut fleet = fleet();
        let mut number = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        for _ in 0..300 {
            number = number.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            let [.., d, c, b, a] = number.to_le_bytes();
            fleet.now += 1_000;
            let mut command = random::command(&fleet, (a, b, c));
            let called = volume(&fleet).metadata.name.clone();
            if let Command::Write { write, .. } = &mut command
                && d.is_multiple_of(2)
            {
                let source = DiskSource::Volume(called.clone());
                give(write, &Disk { read_only: !d.is_multiple_of(8), ..Disk::new(name("vdb"), source) });
            }
            let _ = fleet.try_apply(&command);
            if d % 16 == 3 {
                let rename = renamed(&fleet, if called == name("data") { "archive" } else { "data" });
                let rename = fleet.write(rename);
                was_renamed |= fleet.try_apply(&rename).is_ok() && !volume(&fleet).status.vms.is_empty();
            }
            let status = &volume(&fleet).status;
            was_read |= status.read_only && status.vms.len() > 1;
            was_written |= !status.read_only && !status.vms.is_empty();
        }
    }
    assert!(was_read && was_written && was_renamed, "no VM got it");
}

/// Below their feature level there are no volumes.
#[test]
fn volumes_need_their_level() {
    let mut old = Fleet::at(Level(2), 0);
    assert!(old.write_refused(create(spec(8))).message.contains("needs feature level 3"));
    let write = Write::CreateVm {
        uid: vm_id(1),
        own_uid: false,
        name: name("vm1"),
        labels: Labels::new(),
        spec: with(false),
    };
    assert!(old.write_refused(write).message.contains("needs feature level 3"));
}
