use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::pool::{PoolSpec, PoolStatus};
use dunlin_model::vm::{Disk, DiskSource, VmSpec};
use dunlin_model::{Kind, Labels, Level, Metadata, Object, PoolId, Revision, Timestamp};

use super::*;
use crate::command::{Command, ObjectWrite, Write};
use crate::tests::{Fleet, capabilities, host_id, vm_id};

pub(super) const UID: Uuid = Uuid::from_u128(7);

pub(super) fn written(name: &str, description: &str, revision: Revision) -> Box<Object> {
    let metadata = Metadata {
        name: name.parse().unwrap(),
        uid: PoolId(Uuid::nil()),
        labels: Labels::new(),
        generation: Default::default(),
        revision,
        created: Timestamp(0),
    };
    let spec =
        PoolSpec { description: description.to_owned(), path: "/srv/vms".to_owned(), ..PoolSpec::default() };
    Box::new(Pool { metadata, spec, status: PoolStatus::default() }.into())
}

fn create(name: &str, uid: Uuid) -> Write {
    Write::Object(ObjectWrite::Create { uid, object: written(name, "", Revision(0)) })
}

/// A pool is created once, changed by whoever has read its latest revision, and deleted. Below its feature level there are none.
#[test]
fn a_pool_is_written_whole() {
    let mut old = Fleet::at(Level(2), 0);
    assert!(old.write_refused(create("fast", UID)).message.contains("needs feature level 3"));

    let mut fleet = Fleet::new(0);
    assert_eq!(fleet.write_refused(create("local", UID)).code, ErrorCode::InvalidArgument);
    fleet.write_ok(create("fast", UID));
    assert_eq!(fleet.write_refused(create("fast", Uuid::from_u128(8))).code, ErrorCode::AlreadyExists);
    let made = fleet.state.pool(PoolId(UID)).unwrap().metadata.revision;

    // Each try generates another uid, but with the same key it is the same request.
    let tried = |uid| Command::Write { key: "k".to_owned(), write: create("slow", Uuid::from_u128(uid)) };
    fleet.ok(&tried(9));
    let again = fleet.ok(&tried(10));
    assert!(again.repeated && again.object.unwrap().uid() == Uuid::from_u128(9));

    let update = |description: &str, revision| {
        let object = written("fast", description, revision);
        Write::Object(ObjectWrite::Update { uid: UID, object })
    };
    assert_eq!(fleet.write_refused(update("ssd", Revision(0))).code, ErrorCode::StaleRevision);
    assert_eq!(fleet.write_refused(update(&"x".repeat(2_000), made)).code, ErrorCode::InvalidArgument);
    fleet.write_ok(update("ssd", made));
    let pool = fleet.state.pool(PoolId(UID)).unwrap();
    assert_eq!((pool.spec.description.as_str(), pool.metadata.generation.0), ("ssd", 2));
    let delete = Write::Object(ObjectWrite::Delete { kind: Kind::Pool, uid: UID });
    fleet.write_ok(delete.clone());
    assert_eq!(fleet.write_refused(delete).code, ErrorCode::NotFound);
    let vm = Write::Object(ObjectWrite::Delete { kind: Kind::Vm, uid: UID });
    assert_eq!(fleet.write_refused(vm).code, ErrorCode::WrongState);
}

fn reported(fleet: &mut Fleet, host: u64, prepared_by: Option<u64>, problem: &str, discarded: &[u64]) {
    let seen = HostPool {
        prepared_by: prepared_by.map(host_id),
        total_mib: 1_024,
        free_mib: 1_024,
        problem: problem.to_owned(),
        discarded: discarded.iter().map(|vm| vm_id(*vm).0).collect(),
        ..HostPool::new(PoolId(UID))
    };
    let pools = [("fast".parse().unwrap(), seen)].into();
    let capabilities = HostCapabilities { pools, ..capabilities() };
    fleet.ok(&Command::SetCapabilities { host: host_id(host), session: 1, capabilities });
}

/// One host prepares the pool, and another one if that cannot. The first marker that is reported counts from then on.
#[test]
fn one_host_prepares_a_pool() {
    let mut fleet = Fleet::new(3);
    fleet.write_ok(create("fast", UID));
    let status = |fleet: &Fleet| fleet.state.pool(PoolId(UID)).unwrap().status.clone();
    reported(&mut fleet, 0, None, "no such directory", &[]);
    assert_eq!(status(&fleet).keeper, None);
    reported(&mut fleet, 2, None, "", &[]);
    reported(&mut fleet, 1, None, "", &[]);
    assert_eq!(status(&fleet).keeper, Some(host_id(2)), "whoever was chosen stays so");
    reported(&mut fleet, 2, None, "read-only", &[]);
    assert_eq!(status(&fleet).keeper, Some(host_id(1)));
    reported(&mut fleet, 1, Some(1), "", &[]);
    reported(&mut fleet, 2, Some(2), "", &[]);
    assert_eq!(status(&fleet).prepared_by, Some(host_id(1)));
}

/// A pool always has a keeper, as long as any host has the pool.
#[test]
fn a_pool_gets_another_keeper() {
    let mut fleet = Fleet::new(3);
    fleet.write_ok(create("fast", UID));
    let keeper = |fleet: &Fleet| fleet.state.pool(PoolId(UID)).unwrap().status.keeper;
    for host in 0..3 {
        reported(&mut fleet, host, Some(0), "", &[]);
    }
    assert_eq!(keeper(&fleet), Some(host_id(0)));
    reported(&mut fleet, 0, None, "it does not answer", &[]);
    assert_eq!(keeper(&fleet), Some(host_id(1)));
    reported(&mut fleet, 0, Some(0), "", &[]);
    fleet.ok(&Command::CloseSession { host: host_id(1), session: 1, message: String::new() });
    assert_eq!(keeper(&fleet), Some(host_id(0)));
}

/// A pool with this path, and with this share if there is one.
fn make(name: &str, path: &str, share: Option<&str>, uid: u128) -> Write {
    let Object::Pool(mut pool) = *written(name, "", Revision(0)) else { panic!("it is a pool") };
    pool.spec.path = path.to_owned();
    pool.spec.nfs = share.map(|share| share.parse().unwrap());
    Write::Object(ObjectWrite::Create { uid: Uuid::from_u128(uid), object: Box::new(pool.into()) })
}

/// A share stays mounted while a VM has a file on it, whoever has put the file there.
#[test]
fn a_share_with_a_medium_stays() {
    let mut fleet = Fleet::new(0);
    fleet.write_ok(make("share", "/srv/vms", Some("nas:/vms"), 1));
    fleet.write_ok(make("files", "/srv/local", None, 2));
    let source = |path: &str| DiskSource::Path(path.to_owned());
    let disk = |name: &str, path: &str| Disk::new(name.parse().unwrap(), source(path));
    let disks = vec![disk("vda", "/srv/vms/iso/a.img"), disk("vdb", "/srv/local/b.img")];
    fleet.create(0, VmSpec { disks, ..VmSpec::new(64) });
    let delete = |uid| Write::Object(ObjectWrite::Delete { kind: Kind::Pool, uid: Uuid::from_u128(uid) });
    let refused = fleet.write_refused(delete(1));
    assert!(refused.message.contains("files of VM vm0"), "{refused}");
    fleet.write_ok(delete(2));
}

/// A share cannot be mounted where another pool is: not over its directory, nor within or around it.
#[test]
fn shares_have_places_of_their_own() {
    let mut fleet = Fleet::new(0);
    fleet.write_ok(make("share", "/srv/vms", Some("nas:/vms"), 1));
    for (path, share) in [
        ("/srv/vms/", Some("nas:/other")),
        ("/srv/vms/b", Some("nas:/other")),
        ("/srv", Some("nas:/other")),
        ("/srv/vms", None),
    ] {
        let refused = fleet.write_refused(make("b", path, share, 2));
        assert!(refused.message.contains("overlaps with the path of pool share"), "{refused}");
    }
    fleet.write_ok(make("b", "/srv/vms-b", Some("nas:/other"), 2));
    fleet.write_ok(make("c", "/srv/c", None, 3));
    fleet.write_ok(make("d", "/srv/c/d", None, 4));
}

/// A wrong path can be corrected until a host can prepare the directory.
#[test]
fn a_prepared_pool_keeps_its_path() {
    let mut fleet = Fleet::new(1);
    fleet.write_ok(create("fast", UID));
    let moved = |fleet: &Fleet, path: &str| {
        let mut pool = fleet.state.pool(PoolId(UID)).unwrap().clone();
        pool.spec.path = path.to_owned();
        Write::Object(ObjectWrite::Update { uid: UID, object: Box::new(Object::from(pool)) })
    };
    reported(&mut fleet, 0, None, "no such directory", &[]);
    let corrected = moved(&fleet, "/srv/other");
    fleet.write_ok(corrected);
    reported(&mut fleet, 0, Some(0), "", &[]);
    let late = moved(&fleet, "/srv/vms");
    let refused = fleet.write_refused(late);
    assert!(refused.message.contains("create it with the new path"), "{refused}");
}

/// Neither a pool nor its path can change while a VM has a disk in it.
#[test]
fn a_pool_in_use_stays() {
    let mut fleet = Fleet::new(1);
    let disk = Disk {
        pool: Some("fast".parse().unwrap()),
        ..Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(8))
    };
    let spec = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
    let name = "vm0".parse().unwrap();
    let vm = Write::CreateVm { uid: vm_id(0), own_uid: true, name, labels: Labels::new(), spec };
    let again = vm.clone();
    assert_eq!(fleet.write_refused(vm.clone()).code, ErrorCode::NotFound);
    fleet.write_ok(create("fast", UID));
    fleet.write_ok(vm);
    let delete = Write::Object(ObjectWrite::Delete { kind: Kind::Pool, uid: UID });
    let refused = fleet.write_refused(delete.clone());
    assert_eq!(refused.code, ErrorCode::InUse);
    assert!(refused.message.contains("vm0"), "{refused}");
    let mut moved = fleet.state.pool(PoolId(UID)).unwrap().clone();
    moved.spec.path = "/srv/other".to_owned();
    let object = Box::new(Object::from(moved));
    let update = Write::Object(ObjectWrite::Update { uid: UID, object });
    assert_eq!(fleet.write_refused(update).code, ErrorCode::InUse);
    reported(&mut fleet, 0, Some(0), "", &[]);
    fleet.write_ok(Write::DeleteVm { uid: vm_id(0) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(0) });
    assert_eq!(fleet.write_refused(delete.clone()).code, ErrorCode::InUse, "its disk is there");
    assert_eq!(fleet.write_refused(again).code, ErrorCode::WrongState, "it would get the old disk");
    reported(&mut fleet, 0, Some(0), "", &[0]);
    fleet.write_ok(delete);
}

/// A file that another VM names by its path is not removed with the VM that it was made for.
#[test]
fn a_disk_that_another_vm_names_stays() {
    let mut fleet = Fleet::new(1);
    fleet.write_ok(create("fast", UID));
    reported(&mut fleet, 0, Some(0), "", &[]);
    let disk = |source| Disk::new("vda".parse().unwrap(), source);
    let pooled = Disk { pool: Some("fast".parse().unwrap()), ..disk(DiskSource::EmptyMib(8)) };
    let path = format!("/srv/vms/volumes/{}/vda.qcow2", vm_id(0));
    fleet.create(0, VmSpec { disks: vec![pooled], ..VmSpec::new(64) });
    fleet.create(1, VmSpec { disks: vec![disk(DiskSource::Path(path))], ..VmSpec::new(64) });
    fleet.write_ok(Write::DeleteVm { uid: vm_id(0) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(0) });
    assert!(fleet.state.pool(PoolId(UID)).unwrap().status.discard.is_empty());
}
