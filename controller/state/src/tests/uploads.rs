//! Tests of volumes that are made from uploads.

use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::local_pool::local_pool;
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::project::default_project;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec, VolumeUpload};
use dunlin_model::{ErrorCode, Kind, Labels, Object, PoolId, Revision, VolumeId};
use uuid::Uuid;

use super::snapshots::task_id;
use super::volumes::{name, written};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::command::{Command, ObjectWrite, Write};

const VOLUME: VolumeId = VolumeId(Uuid::from_u128(70));
const POOL: Uuid = Uuid::from_u128(7);

/// A host with a pool of 1 GiB.
fn fleet() -> Fleet {
    let mut fleet = Fleet::new(1);
    let spec = PoolSpec { path: "/srv/vms".to_owned(), ..PoolSpec::default() };
    let pool: Pool = written::<_, _, PoolStatus>("share", PoolId(Uuid::nil()), Revision(0), spec);
    fleet.write_ok(Write::Object(ObjectWrite::Create { uid: POOL, object: Box::new(pool.into()) }));
    let seen = HostPool {
        promised_mib: 0,
        uid: PoolId(POOL),
        prepared_by: Some(host_id(0)),
        total_mib: 1_024,
        free_mib: 1_024,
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
    fleet
}

/// A volume of 8 GiB, from a file of this size.
fn create(file_mib: u64) -> Write {
    let upload = VolumeUpload {
        sha256: "0f".repeat(32),
        size_bytes: file_mib << 20,
        format: Default::default(),
        source: "disk.qcow2".to_owned(),
    };
    let spec = VolumeSpec {
        host: None,
        linked: false,
        sector_bytes: None,
        shareable: false,
        project: default_project(),
        description: String::new(),
        pool: name("share"),
        size_mib: 8_192,
        format: Default::default(),
        image: None,
        lun: None,
        upload: Some(upload),
    };
    let volume: Volume = written("data", VolumeId(Uuid::nil()), Revision(0), spec);
    Write::Object(ObjectWrite::Create { uid: VOLUME.0, object: Box::new(volume.into()) })
}

fn vm_with_it() -> Write {
    let disks = vec![Disk::new(name("vda"), DiskSource::Volume(name("data")))];
    let (labels, spec) = (Labels::new(), VmSpec { disks, ..VmSpec::new(64) });
    Write::CreateVm { uid: vm_id(1), own_uid: false, name: name("vm1"), labels, spec }
}

fn ended(failure: &str) -> Command {
    Command::UploadEnded { volume: VOLUME, failure: failure.to_owned() }
}

fn events(fleet: &Fleet) -> Vec<String> {
    fleet.state.events().map(|event| event.spec.reason.clone()).collect()
}

/// No VM can have a volume before it is complete, and it cannot be moved. Then it is like any other, whatever is reported
/// about its upload later.
#[test]
fn a_volume_is_had_once_it_is_whole() {
    let mut fleet = fleet();
    fleet.write_ok(create(1_000));
    let early = fleet.write_refused(vm_with_it());
    assert_eq!(early.message, "VM vm1 cannot have volume data yet: it is being uploaded");
    let act = Act::MoveDisk { host: None, disk: name("data"), pool: Some(name("share")), bandwidth_mib_s: 0 };
    let spec = TaskSpec { act, kind: Kind::Volume, uid: VOLUME.0, name: name("any") };
    let moved = fleet.write_refused(Write::CreateTask { uid: task_id(1), name: name("t1"), spec });
    assert!(moved.message.contains("it is being uploaded"), "{moved}");
    let mut volume = fleet.state.volume(VOLUME).unwrap().clone();
    volume.metadata.name = name("logs");
    let object = Box::new(volume.into());
    let renamed = fleet.write_refused(Write::Object(ObjectWrite::Update { uid: VOLUME.0, object }));
    assert!(renamed.message.contains("it is being uploaded"), "{renamed}");

    fleet.ok(&ended(""));
    fleet.write_ok(vm_with_it());
    fleet.ok(&ended("nobody has sent the rest"));
    assert!(fleet.state.volume(VOLUME).is_some_and(|volume| !volume.status.uploading));
    assert!(events(&fleet).contains(&"VolumeUploaded".to_owned()));
}

/// A volume whose upload has failed is deleted with its data. An upload without enough room is refused before it begins.
#[test]
fn a_failed_upload_leaves_nothing() {
    let mut fleet = fleet();
    let full = fleet.write_refused(create(1_025));
    assert_eq!((full.code, fleet.state.volumes().count()), (ErrorCode::NoCapacity, 0), "{full}");
    fleet.write_ok(create(1_024));
    fleet.ok(&ended("it is encrypted"));
    assert!(fleet.state.volume(VOLUME).is_none());
    assert!(events(&fleet).contains(&"VolumeUploadFailed".to_owned()));
    assert_eq!(fleet.state.pool_named(&name("share")).unwrap().status.discard, [VOLUME.0].into());
    assert_eq!(fleet.refused(&ended("")).code, ErrorCode::NotFound);
}

/// An upload to a host needs room on that host, whatever others have.
#[test]
fn a_host_takes_in_what_it_has_room_for() {
    let mut fleet = Fleet::new(2);
    let local = fleet.state.pool_named(&local_pool()).unwrap().metadata.uid;
    for (host, free_mib) in [(0, 1_024), (1, 8)] {
        let seen = HostPool {
            promised_mib: 0,
            uid: local,
            prepared_by: Some(host_id(host)),
            total_mib: 1_024,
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
        let capabilities = HostCapabilities { pools: [(local_pool(), seen)].into(), ..capabilities() };
        fleet.ok(&Command::SetCapabilities { host: host_id(host), session: 1, capabilities });
    }
    let on = |host: &str| {
        let Write::Object(ObjectWrite::Create { uid, object }) = create(64) else { panic!("it is new") };
        let Object::Volume(mut volume) = *object else { panic!("it is a volume") };
        (volume.spec.pool, volume.spec.host) = (local_pool(), Some(name(host)));
        Write::Object(ObjectWrite::Create { uid, object: Box::new(volume.into()) })
    };
    let refused = fleet.write_refused(on("h1"));
    assert!(refused.message.contains("host h1 has only 8 MiB free"), "{refused}");
    fleet.write_ok(on("h0"));
}
