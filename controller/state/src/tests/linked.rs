//! Tests of linked disks, which build on images in storage pools.

use dunlin_model::image::{ClonedFrom, ImageFormat, ImageSpec};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Disk, DiskSource, Power, VmSpec};
use dunlin_model::{ErrorCode, ImageId, Kind, Labels, Timestamp};
use uuid::Uuid;

use super::disk_moves::{ended, fleet, handed_over, task_about};
use super::snapshots::create as snapshot;
use super::snapshots::{snapshot_id, task_id};
use super::volumes::name;
use super::{Fleet, vm_id};
use crate::command::{Command, NewVm, ObjectWrite, Seen, Write};

const IMAGE: ImageId = ImageId(Uuid::from_u128(90));

/// The image `debian`, and two VMs that run with linked disks of it in the pool `fast`.
fn linked() -> Fleet {
    let mut fleet = fleet();
    let (format, sha256) = (ImageFormat::Qcow2, "7".repeat(64));
    let spec = ImageSpec {
        format,
        sha256,
        size_bytes: 1,
        source: String::new(),
        pool: None,
        cloned_from: None,
        project: None,
        arch: None,
    };
    fleet.write_ok(Write::CreateImage { uid: IMAGE, name: name("debian"), labels: Labels::new(), spec });
    for number in [2, 3] {
        let disk = Disk {
            pool: Some(name("fast")),
            linked: true,
            ..Disk::new(name("vda"), DiskSource::Image(name("debian")))
        };
        fleet.create(number, VmSpec { power: Power::Running, disks: vec![disk], ..VmSpec::new(64) });
        fleet.bind(number, 0).unwrap();
        fleet.observe(number, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    }
    fleet
}

fn move_disk(number: u64, pool: &str) -> Write {
    let act = Act::MoveDisk { host: None, disk: name("vda"), pool: Some(name(pool)), bandwidth_mib_s: 0 };
    task_about(number, act, Kind::Vm, vm_id(2).0)
}

/// The image `golden`, whose data are only in this pool.
fn in_pool(pool: &str) -> Write {
    let (format, sha256, pool) = (ImageFormat::Qcow2, "8".repeat(64), Some(name(pool)));
    let spec = ImageSpec {
        format,
        sha256,
        size_bytes: 1,
        source: String::new(),
        pool,
        cloned_from: None,
        project: None,
        arch: None,
    };
    let (uid, name) = (ImageId(Uuid::from_u128(91)), name("golden"));
    Write::CreateImage { uid, name, labels: Labels::new(), spec }
}

/// Whether the first disk of VM 2 is linked, and its pool.
fn place(fleet: &Fleet) -> (bool, String) {
    let disk = &fleet.state.vm(vm_id(2)).unwrap().spec.disks[0];
    (disk.linked, disk.pool.as_ref().unwrap().to_string())
}

/// An image with linked disks cannot be deleted, and the refusal says who needs it.
#[test]
fn an_image_with_linked_disks_stays() {
    let refused = linked().write_refused(Write::DeleteImage { uid: IMAGE });
    assert_eq!(refused.code, ErrorCode::InUse);
    assert!(refused.message.contains("vm2") && refused.message.contains("vm3"), "{refused}");
}

/// A copy is a full disk, wherever it is. Until it becomes the disk, and if it never does, the disk stays linked.
#[test]
fn a_disk_that_moves_is_linked_no_more() {
    for pool in ["fast", "slow"] {
        let mut fleet = linked();
        fleet.write_ok(move_disk(1, pool));
        let told = |fleet: &Fleet| fleet.state.moving_disk(fleet.state.task(task_id(1)).unwrap()).unwrap();
        assert!(told(&fleet).linked && place(&fleet) == (true, "fast".to_owned()));
        fleet.ok(&handed_over(1));
        assert_eq!(place(&fleet), (false, pool.to_owned()));
        assert!(told(&fleet).linked, "its host has to find the old file");
        let mut failed = fleet.clone();
        failed.ok(&ended(1, TaskPhase::Failed));
        assert_eq!(place(&failed), (true, "fast".to_owned()));
        fleet.ok(&ended(1, TaskPhase::Succeeded));
        assert!(fleet.write_refused(move_disk(2, pool)).message.contains("already"));
    }
}

#[test]
fn a_linked_disk_with_snapshots_moves_while_its_vm_is_off() {
    let mut fleet = linked();
    fleet.write_ok(snapshot(1, 2, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    let refused = fleet.write_refused(move_disk(2, "slow"));
    assert!(refused.message.contains("only move while the VM is off"), "{refused}");
    fleet.write_ok(Write::SetPower { uid: vm_id(2), power: Power::Stopped });
    fleet.observe(2, Seen::Stopped).unwrap();
    fleet.write_ok(move_disk(2, "fast"));
}

/// A pool with the data of an image cannot be deleted, nor can the image while a disk is still to be made from it.
#[test]
fn an_image_is_in_a_pool() {
    let mut fleet = linked();
    assert_eq!(fleet.write_refused(in_pool("none")).code, ErrorCode::NotFound);
    let on_a_host = fleet.write_refused(in_pool("local"));
    assert!(on_a_host.message.contains("pool local is the storage of each host itself"), "{on_a_host}");
    fleet.write_ok(in_pool("slow"));
    let delete = Write::Object(ObjectWrite::Delete { kind: Kind::Pool, uid: Uuid::from_u128(8) });
    let refused = fleet.write_refused(delete.clone());
    assert!(refused.message.contains("image golden"), "{refused}");

    let image = fleet.state.image_named(&name("golden")).unwrap().clone();
    let disk = Disk::new(name("vda"), DiskSource::EmptyMib(8));
    let new = NewVm {
        uid: vm_id(9),
        own_uid: false,
        name: name("copy"),
        labels: Labels::new(),
        spec: VmSpec { disks: vec![disk], ..VmSpec::new(64) },
    };
    let disk_copies = [(name("vda"), image.spec.clone())].into();
    fleet.write_ok(Write::CloneVm { from: vm_id(2), new, disk_copies });
    let gone = Write::DeleteImage { uid: image.metadata.uid };
    assert_eq!(fleet.write_refused(gone.clone()).code, ErrorCode::InUse);
    fleet.write_ok(Write::DeleteVm { uid: vm_id(9) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(9) });
    fleet.write_ok(gone);
    fleet.write_ok(delete);
}

/// An image that was made for linked clones is deleted automatically, but not while a VM needs it or another clone may follow.
#[test]
fn an_image_of_clones_goes_by_itself() {
    let mut fleet = linked();
    fleet.write_ok(snapshot(1, 2, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    let Write::CreateImage { uid, name: golden, labels, spec } = in_pool("fast") else { unreachable!() };
    let cloned_from = Some(ClonedFrom::new(snapshot_id(1), name("vda")));
    let spec = ImageSpec { cloned_from, ..spec };
    fleet.write_ok(Write::CreateImage { uid, name: golden.clone(), labels, spec });
    let spent = |fleet: &Fleet, after_h: u64| {
        let now = Timestamp(fleet.now + after_h * 3_600_000);
        fleet.state.spent_images(now)
    };
    assert!(spent(&fleet, 23).is_empty(), "the clone may be under way");
    assert_eq!(spent(&fleet, 24), [uid]);

    let source = DiskSource::Image(golden);
    let disk = Disk { pool: Some(name("fast")), linked: true, ..Disk::new(name("vda"), source) };
    fleet.create(9, VmSpec { disks: vec![disk], ..VmSpec::new(64) });
    fleet.write_ok(Write::DeleteSnapshot { uid: snapshot_id(1) });
    fleet.ok(&Command::ForgetSnapshot { snapshot: snapshot_id(1) });
    assert!(spent(&fleet, 24).is_empty(), "a VM needs it");
    fleet.write_ok(Write::DeleteVm { uid: vm_id(9) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(9) });
    assert_eq!(spent(&fleet, 0), [uid]);
    fleet.write_ok(Write::DeleteImage { uid });
    assert!(spent(&fleet, 24).is_empty(), "what users have made stays");
}

/// The pool `local` cannot have images, because not every host could reach them.
#[test]
fn no_image_is_on_a_host() {
    let refused = linked().write_refused(in_pool("local"));
    assert!(refused.message.starts_with("spec.pool: pool local is the storage of each host"), "{refused}");
}
