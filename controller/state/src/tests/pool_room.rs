//! Tests of the room in storage pools.

use dunlin_model::capabilities::{DriverName, HostCapabilities, HostPool};
use dunlin_model::event::Event;
use dunlin_model::local_pool::local_pool;
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::pool_room::PoolRoom;
use dunlin_model::project::{ProjectSpec, Quota, default_project};
use dunlin_model::san::SanLun;
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, Power, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec};
use dunlin_model::{ErrorCode, Kind, Labels, Level, PoolId, Revision, VolumeId};
use uuid::Uuid;

use super::snapshots::task_id;
use super::volumes::{name, written};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::command::{Command, ObjectWrite, RightsSpec, RightsWrite, Seen, Write};

const VOLUME: Uuid = Uuid::from_u128(70);
const SHARE: Uuid = Uuid::from_u128(7);
/// The size of the pool, MiB.
const TOTAL_MIB: u64 = 1_000;

/// The first host reports this much free room in the pool.
fn reports(fleet: &mut Fleet, free_mib: u64) {
    let seen = HostPool {
        promised_mib: 0,
        uid: PoolId(SHARE),
        prepared_by: Some(host_id(0)),
        total_mib: TOTAL_MIB,
        free_mib,
        problem: String::new(),
        discarded: Default::default(),
        lock: None,
        luns: Default::default(),
        damage_met: None,
        backups_version: String::new(),
        leftovers: None,
        warnings: Vec::new(),
        has_barrier: false,
        is_server: false,
    };
    let capabilities = HostCapabilities { pools: [(name("share"), seen)].into(), ..capabilities() };
    fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities });
}

/// One host with a pool.
fn fleet() -> Fleet {
    fleet_with(PoolSpec { path: "/srv/vms".to_owned(), ..PoolSpec::default() })
}

fn fleet_with(spec: PoolSpec) -> Fleet {
    let mut fleet = Fleet::new(1);
    let pool: Pool = written::<_, _, PoolStatus>("share", PoolId(Uuid::nil()), Revision(0), spec);
    fleet.write_ok(Write::Object(ObjectWrite::Create { uid: SHARE, object: Box::new(pool.into()) }));
    reports(&mut fleet, 900);
    fleet
}

/// Gives the pool other settings.
fn set(fleet: &mut Fleet, change: fn(&mut PoolSpec)) {
    let mut pool = pool(fleet).clone();
    change(&mut pool.spec);
    fleet.write_ok(Write::Object(ObjectWrite::Update { uid: SHARE, object: Box::new(pool.into()) }));
}

fn pool(fleet: &Fleet) -> &Pool {
    fleet.state.pool(PoolId(SHARE)).unwrap()
}

/// A VM with a disk of that size in the pool.
fn with_disk(size_mib: u64) -> VmSpec {
    let disk = Disk::new(name("vda"), DiskSource::EmptyMib(size_mib));
    VmSpec { disks: vec![Disk { pool: Some(name("share")), ..disk }], ..VmSpec::new(64) }
}

fn volume(size_mib: u64) -> Write {
    let spec = VolumeSpec {
        host: None,
        linked: false,
        sector_bytes: None,
        shareable: false,
        upload: None,
        project: default_project(),
        description: String::new(),
        pool: name("share"),
        size_mib,
        format: Default::default(),
        image: None,
        lun: None,
    };
    let volume: Volume = written("data", VolumeId(Uuid::nil()), Revision(0), spec);
    Write::Object(ObjectWrite::Create { uid: VOLUME, object: Box::new(volume.into()) })
}

fn resize(fleet: &Fleet, number: u64, spec: VmSpec) -> Write {
    let revision = fleet.state.vm(vm_id(number)).unwrap().metadata.revision;
    Write::UpdateVm { uid: vm_id(number), revision, labels: Labels::new(), spec }
}

/// What is promised of a pool is the size of everything in it, whoever has that. What is deleted is promised no more.
#[test]
fn a_pool_knows_what_it_has_promised() {
    let mut fleet = fleet();
    let room = |fleet: &Fleet| fleet.state.room_of_pool(pool(fleet));
    let known = PoolRoom { total_mib: 1_000, used_mib: Some(100), free_mib: Some(900), promised_mib: 0 };
    assert_eq!(room(&fleet), known);
    fleet.create(1, with_disk(100));
    fleet.create(2, with_disk(200));
    fleet.write_ok(volume(400));
    assert_eq!(room(&fleet).promised_mib, 700);
    assert_eq!(fleet.state.used(&default_project()).pools_mib, [(name("share"), 700)].into());
    let grown = resize(&fleet, 1, with_disk(150));
    fleet.write_ok(grown);
    assert_eq!(room(&fleet).promised_mib, 750);
    fleet.write_ok(Write::DeleteVm { uid: vm_id(2) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(2) });
    fleet.write_ok(Write::Object(ObjectWrite::Delete { kind: Kind::Volume, uid: VOLUME }));
    assert_eq!(room(&fleet).promised_mib, 150);

    let message = "it was switched off".to_owned();
    fleet.ok(&Command::CloseSession { host: host_id(0), session: 1, message });
    let unseen = PoolRoom { total_mib: 1_000, used_mib: None, free_mib: None, promised_mib: 150 };
    assert_eq!(room(&fleet), unseen, "nobody can say what is free");
}

/// A write is refused if a pool would promise more than it may, with the numbers, whatever the write is. One that needs no
/// more room is accepted.
#[test]
fn a_pool_promises_no_more_than_it_may() {
    let mut fleet = fleet();
    fleet.create(1, with_disk(900));
    set(&mut fleet, |spec| spec.overcommit_percent = Some(150));
    let create = |number: u64, spec: VmSpec| {
        let (name, labels) = (name(&format!("vm{number}")), Labels::new());
        Write::CreateVm { uid: vm_id(number), own_uid: false, name, labels, spec }
    };
    let grown = resize(&fleet, 1, with_disk(1_501));
    for write in [create(2, with_disk(601)), volume(601), grown] {
        let refused = fleet.write_refused(write);
        let says = "storage pool share may promise 1500 MiB, has promised 900, and cannot promise 601 more";
        assert!(refused.code == ErrorCode::NoCapacity && refused.message.contains(says), "{refused}");
    }
    fleet.write_ok(volume(600));
    assert_eq!(fleet.write_refused(create(2, with_disk(1))).code, ErrorCode::NoCapacity, "the last is taken");
    set(&mut fleet, |spec| spec.overcommit_percent = Some(100));
    let more_cpus = resize(&fleet, 1, VmSpec { cpus: 2, ..with_disk(900) });
    fleet.write_ok(more_cpus);
    set(&mut fleet, |spec| spec.overcommit_percent = None);
    fleet.write_ok(create(2, with_disk(10_000)));
}

#[test]
fn a_san_promises_only_what_its_lun_has() {
    let san = Some(SanLun { wwid: "3600a".to_owned(), wipe: false });
    let mut fleet = fleet_with(PoolSpec { san, ..PoolSpec::default() });
    let with_disk =
        |size_mib| VmSpec { driver: DriverName::Qemu, power: Power::Stopped, ..with_disk(size_mib) };
    fleet.create(1, with_disk(400));
    reports(&mut fleet, 100);
    for (write, left) in [(volume(601), "600 MiB left"), (resize(&fleet, 1, with_disk(501)), "100 MiB left")]
    {
        let refused = fleet.write_refused(write);
        assert!(refused.code == ErrorCode::NoCapacity && refused.message.contains(left), "{refused}");
    }
    fleet.write_ok(resize(&fleet, 1, with_disk(500)));
}

/// A disk that moves into the pool has its room there from the start, until its host has reported the result.
#[test]
fn a_disk_on_its_way_has_its_room() {
    let mut fleet = fleet();
    set(&mut fleet, |spec| spec.overcommit_percent = Some(100));
    let disks = with_disk(600).disks.into_iter().map(|disk| Disk { pool: None, ..disk }).collect();
    fleet.create(1, VmSpec { disks, power: Power::Running, ..VmSpec::new(64) });
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    let moved = |number: u64, pool: Option<&str>| {
        let act = Act::MoveDisk { host: None, disk: name("vda"), pool: pool.map(name), bandwidth_mib_s: 0 };
        let spec = TaskSpec { act, kind: Kind::Vm, uid: vm_id(1).0, name: name("any") };
        Write::CreateTask { uid: task_id(number), name: name(&format!("t{number}")), spec }
    };
    let ended = |number: u64, phase: TaskPhase| {
        let message = String::new();
        Command::Progress { task: task_id(number), phase, progress_percent: 0, message, drain: None }
    };
    fleet.write_ok(moved(1, Some("share")));
    assert_eq!(fleet.write_refused(volume(500)).code, ErrorCode::NoCapacity);
    fleet.ok(&Command::DiskHandedOver { task: task_id(1) });
    assert_eq!(fleet.write_refused(volume(500)).code, ErrorCode::NoCapacity);
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    fleet.write_ok(moved(2, None));
    fleet.ok(&Command::DiskHandedOver { task: task_id(2) });
    assert_eq!(fleet.write_refused(volume(500)).code, ErrorCode::NoCapacity, "it may have to go back");
    fleet.ok(&ended(2, TaskPhase::Succeeded));
    fleet.write_ok(volume(500));
    let refused = fleet.write_refused(moved(3, Some("share")));
    assert!(refused.message.contains("has promised 500, and cannot promise 600 more"), "{refused}");
}

/// A project can have a quota for a pool. Its VMs and volumes there count together; what is in other pools does not.
#[test]
fn a_project_has_a_quota_of_a_pool() {
    let mut fleet = fleet();
    let project = |pool: &str| {
        let quota = Quota { pools_mib: [(name(pool), 500)].into(), ..Quota::default() };
        let spec = RightsSpec::Project(ProjectSpec { quota, ..ProjectSpec::default() });
        let (uid, labels) = (Uuid::from_u128(9), Labels::new());
        Write::Rights(RightsWrite::Create { uid, name: name("web"), labels, spec, secret: None })
    };
    assert_eq!(fleet.write_refused(project("shore")).code, ErrorCode::NotFound);
    fleet.write_ok(project("share"));
    let web = |spec: VmSpec| VmSpec { project: name("web"), ..spec };
    fleet.create(1, web(with_disk(300)));
    fleet.create(2, with_disk(300));
    let elsewhere = Disk::new(name("vdb"), DiskSource::EmptyMib(900));
    let both = VmSpec { disks: [with_disk(500).disks, vec![elsewhere]].concat(), ..with_disk(1) };
    let grown = resize(&fleet, 1, web(both));
    fleet.write_ok(grown);
    let beyond = resize(&fleet, 1, web(with_disk(501)));
    let refused = fleet.write_refused(beyond);
    let says = "project web may have 500 MiB in pool share, has 500, and would have 501";
    assert!(refused.code == ErrorCode::QuotaExceeded && refused.message.contains(says), "{refused}");

    let mut old = Fleet::at(Level(2), 0);
    assert!(old.write_refused(project("share")).message.contains("needs feature level 3"));
}

/// Local disks of VMs count for the quota of the pool `local`, also after they were taken out of their VMs.
#[test]
fn the_storage_of_the_hosts_has_a_quota() {
    let mut fleet = Fleet::new(1);
    let quota = Quota { pools_mib: [(local_pool(), 100)].into(), ..Quota::default() };
    let spec = RightsSpec::Project(ProjectSpec { quota, ..ProjectSpec::default() });
    let (uid, labels) = (Uuid::from_u128(9), Labels::new());
    fleet.write_ok(Write::Rights(RightsWrite::Create { uid, name: name("web"), labels, spec, secret: None }));
    let web = |size_mib: u64| {
        let disks = vec![Disk::new(name("vda"), DiskSource::EmptyMib(size_mib))];
        VmSpec { project: name("web"), power: Power::Running, disks, ..VmSpec::new(64) }
    };
    fleet.create(1, web(60));
    let second = |size_mib: u64| {
        let (name, labels) = (name("vm2"), Labels::new());
        Write::CreateVm { uid: vm_id(2), own_uid: false, name, labels, spec: web(size_mib) }
    };
    let refused = fleet.write_refused(second(41));
    let says = "project web may have 100 MiB in pool local, has 60, and would have 101";
    assert!(refused.code == ErrorCode::QuotaExceeded && refused.message.contains(says), "{refused}");
    fleet.write_ok(second(40));
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    let without = resize(&fleet, 1, VmSpec { disks: Vec::new(), ..web(60) });
    fleet.write_ok(without);
    assert_eq!(fleet.state.used(&name("web")).pools_mib, [(local_pool(), 100)].into());
}

/// There is one event when a pool is nearly full, and one when it has room again. A new limit counts from when it is set.
#[test]
fn a_pool_that_runs_full_is_told_of() {
    let mut fleet = fleet();
    let told = |fleet: &Fleet| -> Vec<String> {
        let about = fleet.state.all::<Event>().filter(|event| event.spec.about.kind == Kind::Pool);
        about.map(|event| format!("{}: {}", event.spec.reason, event.spec.message)).collect()
    };
    for free_mib in [150, 140, 170, 130, 160] {
        reports(&mut fleet, free_mib);
    }
    assert_eq!(told(&fleet), ["PoolNearlyFull: 140 of 1000 MiB are free, and 0 MiB are promised"]);
    assert!(pool(&fleet).status.nearly_full.is_some());
    reports(&mut fleet, 190);
    assert_eq!(told(&fleet)[1..], ["PoolHasRoom: 190 of 1000 MiB are free, and 0 MiB are promised"]);
    assert_eq!(pool(&fleet).status.nearly_full, None);
    set(&mut fleet, |spec| spec.alarm_percent = Some(80));
    assert!(pool(&fleet).status.nearly_full.is_some());
    assert_eq!(told(&fleet).len(), 3);
}
