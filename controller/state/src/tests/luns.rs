//! Tests of volumes that are LUNs of an iSCSI target.

use dunlin_model::backup::{Backup, BackupSpec};
use dunlin_model::capabilities::{DriverName, HostCapabilities, HostPool, Lun};
use dunlin_model::iscsi::IscsiTarget;
use dunlin_model::pool::{Pool, PoolSpec};
use dunlin_model::project::default_project;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Disk, DiskAuth, DiskBus, DiskFormat, DiskSource, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{BackupId, ErrorCode, Kind, Labels, Object, PoolId, Revision, Secret, VolumeId};
use uuid::Uuid;

use super::snapshots::task_id;
use super::volumes::{name, written};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::command::{Command, ObjectWrite, Write};

const POOL: Uuid = Uuid::from_u128(7);
/// A LUN with sectors of 4096 bytes. All others have 512.
const LARGE: u16 = 40;
const TARGET: &str = "iscsi://nas/iqn.2026-01.org.example:tank";

fn target(password: &str) -> IscsiTarget {
    let auth = DiskAuth { user: "ada".to_owned(), password: Some(Secret::new(password)) };
    IscsiTarget { auth: Some(auth), ..TARGET.parse().unwrap() }
}

fn pool(called: &str, revision: Revision, iscsi: IscsiTarget) -> Box<Object> {
    let spec = PoolSpec { iscsi: Some(iscsi), ..PoolSpec::default() };
    let pool: Pool = written(called, PoolId(Uuid::nil()), revision, spec);
    Box::new(pool.into())
}

fn create(uid: Uuid, object: Box<Object>) -> Write {
    Write::Object(ObjectWrite::Create { uid, object })
}

fn lun(number: Option<u16>) -> VolumeSpec {
    VolumeSpec {
        project: default_project(),
        description: String::new(),
        pool: name("san"),
        host: None,
        size_mib: 0,
        format: DiskFormat::default(),
        image: None,
        lun: number,
        linked: false,
        sector_bytes: None,
        shareable: false,
        upload: None,
    }
}

fn volume(called: &str, uid: u128, spec: VolumeSpec) -> Write {
    let volume: Volume = written(called, VolumeId(Uuid::nil()), Revision(0), spec);
    create(Uuid::from_u128(uid), Box::new(volume.into()))
}

/// The first host reports LUNs with these sizes, MiB.
fn reports(fleet: &mut Fleet, luns: &[(u16, u64)]) {
    reports_of(fleet, 0, luns);
}

fn reports_of(fleet: &mut Fleet, host: u64, luns: &[(u16, u64)]) {
    let luns = luns.iter().map(|(number, size_mib)| Lun {
        number: *number,
        size_mib: *size_mib,
        volume: None,
        sector_bytes: (*number == LARGE).then_some(4_096),
    });
    let seen = HostPool {
        prepared_by: Some(host_id(host)),
        total_mib: 1,
        luns: luns.collect(),
        ..HostPool::new(PoolId(POOL))
    };
    let capabilities = HostCapabilities { pools: [(name("san"), seen)].into(), ..capabilities() };
    fleet.ok(&Command::SetCapabilities { host: host_id(host), session: 1, capabilities });
}

/// Two hosts, of which the first reports LUNs 1 and 3 of a pool.
fn fleet() -> Fleet {
    let mut fleet = Fleet::new(2);
    fleet.write_ok(create(POOL, pool("san", Revision(0), target("geheim"))));
    assert_eq!(fleet.write_refused(volume("db", 70, lun(Some(3)))).code, ErrorCode::WrongState);
    reports(&mut fleet, &[(1, 10), (3, 4_096)]);
    fleet
}

fn with(disk: Disk) -> VmSpec {
    VmSpec { disks: vec![disk], ..VmSpec::new(64) }
}

fn vm(number: u64, spec: VmSpec) -> Write {
    let (uid, name, labels) = (vm_id(number), name(&format!("vm{number}")), Labels::new());
    Write::CreateVm { uid, own_uid: false, name, labels, spec }
}

/// A LUN can be one volume, whose size comes from the target. When that volume is deleted, the LUN can become another one.
#[test]
fn a_lun_is_a_volume() {
    let mut fleet = fleet();
    fleet.write_ok(volume("db", 70, lun(Some(3))));
    let spec = |fleet: &Fleet| fleet.state.volume_named(&name("db")).unwrap().spec.clone();
    assert_eq!((spec(&fleet).size_mib, spec(&fleet).format), (4_096, DiskFormat::Raw));
    for (wrong, says) in [
        (lun(Some(3)), "LUN 3 of pool san cannot be volume logs: it is volume db"),
        (lun(Some(7)), "spec.lun: no host sees a LUN 7 in pool san; allowed: 1, 3"),
        (VolumeSpec { size_mib: 9, ..lun(None) }, "spec.lun: is missing, and pool san has LUNs"),
        (VolumeSpec { size_mib: 9, ..lun(Some(1)) }, "spec.size_mib: LUN 1 has 10 MiB"),
        (VolumeSpec { image: Some(name("debian")), ..lun(Some(1)) }, "spec.image"),
    ] {
        let refused = fleet.write_refused(volume("logs", 71, wrong));
        assert!(refused.message.contains(says), "{refused}");
    }

    fleet.create(1, with(Disk::new(name("vdb"), DiskSource::Volume(name("db")))));
    let disk = fleet.state.vm(vm_id(1)).unwrap().spec.disks[0].clone();
    assert_eq!((disk.pool, disk.format, disk.size_mib), (Some(name("san")), DiskFormat::Raw, None));
    reports(&mut fleet, &[(1, 10), (3, 8_192)]);
    assert_eq!(spec(&fleet).size_mib, 8_192, "it has grown there");
    let pool = fleet.state.pool(PoolId(POOL)).unwrap().clone();
    let luns = fleet.state.luns_of_pool(&pool);
    assert_eq!(luns.iter().map(|lun| lun.volume.clone()).collect::<Vec<_>>(), [None, Some(name("db"))]);

    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    fleet.write_ok(Write::Object(ObjectWrite::Delete { kind: Kind::Volume, uid: Uuid::from_u128(70) }));
    assert!(fleet.state.pool(PoolId(POOL)).unwrap().status.discard.is_empty(), "nobody wipes a LUN");
    fleet.write_ok(volume("logs", 71, lun(Some(3))));
}

/// The sector size of a LUN comes from its target, and the disk of a VM takes it over.
#[test]
fn a_lun_has_its_own_sectors() {
    let mut fleet = fleet();
    reports(&mut fleet, &[(1, 10), (LARGE, 64)]);
    for (number, asked, says) in [
        (LARGE, 512, "spec.sector_bytes: LUN 40 has sectors of 4096 bytes"),
        (1, 4_096, "spec.sector_bytes: LUN 1 has sectors of 512 bytes"),
    ] {
        let wrong = VolumeSpec { sector_bytes: Some(asked), ..lun(Some(number)) };
        let refused = fleet.write_refused(volume("db", 70, wrong));
        assert!(refused.message.starts_with(says), "{refused}");
    }
    fleet.write_ok(volume("db", 70, lun(Some(LARGE))));
    fleet.write_ok(volume("logs", 71, lun(Some(1))));
    let disk = |called: &str| Disk::new(name("vdb"), DiskSource::Volume(name(called)));
    let refused = fleet.write_refused(vm(1, with(Disk { bus: DiskBus::Sata, ..disk("db") })));
    assert!(refused.message.contains("disks on sata have sectors of 512 bytes"), "{refused}");
    let refused = fleet.write_refused(vm(1, with(Disk { sector_bytes: Some(512), ..disk("db") })));
    assert!(refused.message.contains("volume db has sectors of 4096 bytes"), "{refused}");
    for (number, called, expected) in [(1, "db", Some(4_096)), (2, "logs", None)] {
        fleet.create(number, with(disk(called)));
        assert_eq!(fleet.state.vm(vm_id(number)).unwrap().spec.disks[0].sector_bytes, expected);
    }
}

/// Reports of a host that is down do not count: a LUN may have grown since, or be gone.
#[test]
fn only_hosts_that_are_up_know_luns() {
    let mut fleet = fleet();
    fleet.write_ok(volume("db", 70, lun(Some(3))));
    reports_of(&mut fleet, 1, &[(3, 4_096), (9, 8)]);
    fleet.ok(&Command::CloseSession { host: host_id(1), session: 1, message: String::new() });
    reports(&mut fleet, &[(3, 8_192)]);
    let pool = fleet.state.pool(PoolId(POOL)).unwrap();
    let luns = fleet.state.luns_of_pool(pool);
    assert_eq!(luns.iter().map(|lun| (lun.number, lun.size_mib)).collect::<Vec<_>>(), [(3, 8_192)]);
    assert_eq!(fleet.state.volume_named(&name("db")).unwrap().spec.size_mib, 8_192);
}

/// A LUN that a VM has by its URL cannot become a volume, and one that is a volume cannot be used by its URL.
#[test]
fn a_lun_has_one_name() {
    let mut fleet = fleet();
    // A target answers at several addresses.
    let elsewhere = TARGET.replace("nas", "10.0.0.5");
    let by_url = |number: u16| {
        let source = DiskSource::Url(format!("{elsewhere}/{number}").parse().unwrap());
        with(Disk { format: DiskFormat::Raw, ..Disk::new(name("data"), source) })
    };
    fleet.create(1, by_url(1));
    let refused = fleet.write_refused(volume("db", 70, lun(Some(1))));
    assert!(refused.message.contains("it is a disk of VM vm1"), "{refused}");
    fleet.write_ok(volume("db", 70, lun(Some(3))));
    let refused = fleet.write_refused(vm(2, by_url(3)));
    assert!(refused.message.contains("spec.disks[0].source.url: is volume db"), "{refused}");
    let again = create(Uuid::from_u128(8), pool("other", Revision(0), elsewhere.parse().unwrap()));
    assert!(fleet.write_refused(again).message.contains("spec.iscsi: is the target of pool san"));
}

/// A pool of LUNs takes no files, and its volumes can only be used by drivers that can open them.
#[test]
fn luns_are_no_place_for_files() {
    let mut fleet = fleet();
    fleet.write_ok(volume("db", 70, lun(Some(3))));
    let pooled = Disk { pool: Some(name("san")), ..Disk::new(name("vda"), DiskSource::EmptyMib(8)) };
    let refused = fleet.write_refused(vm(1, with(pooled)));
    assert!(refused.message.starts_with("spec.disks[0].pool: pool san has LUNs"), "{refused}");
    let volume = Disk::new(name("vda"), DiskSource::Volume(name("db")));
    for driver in [DriverName::Lxc, DriverName::Libvirt] {
        let refused = fleet.write_refused(vm(1, VmSpec { driver, ..with(volume.clone()) }));
        assert!(
            refused.message.starts_with("spec.disks[vda].source.volume: volume db is a LUN"),
            "{refused}"
        );
    }
    fleet.create(1, VmSpec::new(64));
    let spec = BackupSpec::new(name("vm1"), name("san"));
    let backup: Backup = written("b", BackupId(Uuid::nil()), Revision(0), spec);
    let refused = fleet.write_refused(create(Uuid::from_u128(9), Box::new(backup.into())));
    assert!(refused.message.starts_with("spec.pool: pool san has LUNs"), "{refused}");
}

/// Data on a LUN cannot move away, and no file can move to a LUN: not even a disk that nobody has made yet.
#[test]
fn nothing_moves_between_luns_and_files() {
    let mut fleet = fleet();
    let spec = PoolSpec { path: "/srv/files".to_owned(), ..PoolSpec::default() };
    let files: Pool = written("files", PoolId(Uuid::nil()), Revision(0), spec);
    let files_uid = Uuid::from_u128(8);
    fleet.write_ok(create(files_uid, Box::new(files.into())));
    fleet.write_ok(volume("db", 70, lun(Some(3))));
    fleet.create(1, with(Disk::new(name("vda"), DiskSource::EmptyMib(8))));
    let to = |disk: &str, pool: &str| Act::MoveDisk {
        disk: name(disk),
        pool: Some(name(pool)),
        host: None,
        bandwidth_mib_s: 0,
    };
    let drain = |pool: &str| Act::DrainPool { to: name(pool), bandwidth_mib_s: 0 };
    for (act, kind, uid, says) in [
        (to("vda", "san"), Kind::Vm, vm_id(1).0, "spec.act.pool: pool san has LUNs"),
        (to("db", "files"), Kind::Volume, Uuid::from_u128(70), "volume db is a LUN"),
        (drain("files"), Kind::Pool, POOL, "name: pool san has LUNs"),
        (drain("san"), Kind::Pool, files_uid, "spec.act.to: pool san has LUNs"),
    ] {
        let spec = TaskSpec { act, kind, uid, name: name("any") };
        let refused = fleet.write_refused(Write::CreateTask { uid: task_id(1), name: name("t1"), spec });
        assert!(refused.message.contains(says), "{refused}");
    }
}

/// The password of a pool's login is never shown, and stays if somebody writes back the placeholder.
#[test]
fn the_login_of_a_pool_is_kept_and_hidden() {
    let mut fleet = fleet();
    let stored = |fleet: &Fleet| fleet.state.pool(PoolId(POOL)).unwrap().clone();
    let update = |fleet: &Fleet, iscsi: IscsiTarget| {
        let object = pool("san", stored(fleet).metadata.revision, iscsi);
        Write::Object(ObjectWrite::Update { uid: POOL, object })
    };
    let moved = IscsiTarget { portal: "10.0.0.5".to_owned(), ..target(Secret::REDACTED) };
    let write = update(&fleet, moved);
    fleet.write_ok(write);
    let iscsi = stored(&fleet).spec.iscsi.unwrap();
    assert_eq!((iscsi.portal.as_str(), iscsi.auth), ("10.0.0.5", target("geheim").auth));
    let mut shown = Object::from(stored(&fleet));
    shown.redact();
    let text = serde_json::to_string(&shown).unwrap();
    assert!(!text.contains("geheim") && text.contains(Secret::REDACTED), "{text}");

    let other =
        IscsiTarget { target: "iqn.2026-01.org.example:other".to_owned(), ..target(Secret::REDACTED) };
    let new = create(Uuid::from_u128(8), pool("other", Revision(0), other.clone()));
    assert!(fleet.write_refused(new).message.starts_with("spec.iscsi.auth.password"));
    fleet.write_ok(volume("db", 70, lun(Some(3))));
    let write = update(&fleet, other);
    assert_eq!(fleet.write_refused(write).code, ErrorCode::InUse, "its volumes are there");
}

/// A pool of LUNs can never get a directory: its hosts would seem to have prepared that already.
#[test]
fn luns_become_no_directory() {
    let mut fleet = fleet();
    let spec = PoolSpec { path: "/srv/vms".to_owned(), ..PoolSpec::default() };
    let revision = fleet.state.pool(PoolId(POOL)).unwrap().metadata.revision;
    let pool: Pool = written("san", PoolId(POOL), revision, spec);
    let write = Write::Object(ObjectWrite::Update { uid: POOL, object: Box::new(pool.into()) });
    assert!(fleet.write_refused(write).message.contains("cannot become each other"));
}
