//! Tests of disks that move, with a leader, and a host that copies whatever it is told to.

use std::collections::BTreeMap;

use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::cluster::BalanceMode;
use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::observed::{ActReport, EndCause, ObservedVm, Process, Report};
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, Power, VmPhase, VmSpec};
use dunlin_model::volume::{Volume, VolumeSpec, VolumeStatus};
use dunlin_model::{
    Generation, ImageId, Kind, Labels, Metadata, Name, Object, PoolId, Revision, TaskId, Timestamp, VolumeId,
};
use dunlin_state::command::ObjectWrite;
use dunlin_state::{Command, Seen, Write};
use uuid::Uuid;

use super::balance_tests::{Fleet, host, runs, vm};
use super::{desired_set, pool_drain, step, task};

const OLD: Uuid = Uuid::from_u128(7);
const NEW: Uuid = Uuid::from_u128(8);
pub(super) const VOLUME: Uuid = Uuid::from_u128(70);
const DRAIN: TaskId = TaskId(Uuid::from_u128(90));
/// Number of steps, far more than two disks need.
const LOOKS_MAX: usize = 40;

pub(super) fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn card<Id>(called: &str, uid: Id) -> Metadata<Id> {
    let (labels, generation, revision) = (Labels::new(), Generation(0), Revision(0));
    Metadata { name: name(called), uid, labels, generation, revision, created: Timestamp(0) }
}

fn create(fleet: &mut Fleet, uid: Uuid, object: impl Into<Object>) {
    fleet.write(Write::Object(ObjectWrite::Create { uid, object: Box::new(object.into()) }));
}

/// A host with the storage pools `old` and `new`. In `old` are a volume that no VM has, and a disk of a running VM.
pub(super) fn fleet() -> Fleet {
    let mut fleet = Fleet::new(BalanceMode::Off);
    let mut pools = BTreeMap::new();
    for (called, uid) in [("old", OLD), ("new", NEW)] {
        let spec = PoolSpec { path: format!("/srv/{called}"), ..PoolSpec::default() };
        let metadata = card(called, PoolId(Uuid::nil()));
        create(&mut fleet, uid, Pool { metadata, spec, status: PoolStatus::default() });
        let seen = HostPool {
            prepared_by: Some(host(0)),
            total_mib: 1_024,
            free_mib: 1_024,
            ..HostPool::new(PoolId(uid))
        };
        pools.insert(name(called), seen);
    }
    let known = HostCapabilities::clone(&fleet.state.host(host(0)).unwrap().status.capabilities);
    let capabilities = HostCapabilities { pools, ..known };
    fleet.ok(&Command::SetCapabilities { host: host(0), session: 1, capabilities });
    let spec = VolumeSpec {
        project: name("default"),
        description: String::new(),
        pool: name("old"),
        host: None,
        size_mib: 8,
        format: Default::default(),
        image: None,
        lun: None,
        upload: None,
        linked: false,
        sector_bytes: None,
        shareable: false,
    };
    let metadata = card("data", VolumeId(Uuid::nil()));
    create(&mut fleet, VOLUME, Volume { metadata, spec, status: VolumeStatus::default() });
    let disk = Disk { pool: Some(name("old")), ..Disk::new(name("vda"), DiskSource::EmptyMib(8)) };
    fleet.begin(10, 0, VmSpec { disks: vec![disk], ..VmSpec::new(256) });
    fleet
}

/// The leader takes one step, and the host then does what it is told.
fn look(fleet: &mut Fleet) {
    let mut commands = Vec::new();
    task::step(&fleet.state, &fleet.observed, Timestamp(fleet.now), (&mut None, &mut None), &mut commands);
    commands.iter().for_each(|command| fleet.ok(command));
    let told = desired_set(&fleet.state, &fleet.observed, host(0), Timestamp(fleet.now)).unwrap();
    let report = |task, is_over: bool| ActReport {
        task,
        phase: if is_over { TaskPhase::Succeeded } else { TaskPhase::Running },
        progress_percent: 100,
        message: String::new(),
        size: None,
        backup: None,
        boot_entries: Default::default(),
    };
    let moving = told.acts.iter().filter_map(|act| Some((act.task, act.disk_move.as_ref()?)));
    let acts = moving.map(|(task, moving)| {
        assert_eq!((moving.disk.pool.clone(), moving.to.clone()), (Some(name("old")), Some(name("new"))));
        report(task, moving.handed_over)
    });
    let acts = acts.collect();
    fleet.observed.take_in(host(0), 1, Report { acts, ..Report::default() });
}

/// A storage pool is emptied one disk after the other, volumes and disks of VMs alike. Images stay.
#[test]
fn a_pool_is_emptied() {
    let mut fleet = fleet();
    let (format, sha256, pool) = (ImageFormat::Qcow2, "7".repeat(64), Some(name("old")));
    let spec = ImageSpec {
        cloned_from: None,
        project: None,
        format,
        sha256,
        size_bytes: 1,
        source: String::new(),
        pool,
        arch: None,
    };
    let (uid, labels) = (ImageId(Uuid::from_u128(91)), Labels::new());
    fleet.write(Write::CreateImage { uid, name: name("golden"), labels, spec });
    let spec = TaskSpec {
        act: Act::DrainPool { to: name("new"), bandwidth_mib_s: 7 },
        kind: Kind::Pool,
        uid: OLD,
        name: name("old"),
    };
    fleet.write(Write::CreateTask { uid: DRAIN, name: name("drain"), spec });
    for _ in 0..LOOKS_MAX {
        look(&mut fleet);
        let moves = fleet.state.active_tasks().filter(|task| task.metadata.uid != DRAIN);
        assert!(moves.count() <= 1, "they come one after the other");
    }
    let drain = &fleet.state.task(DRAIN).unwrap().status;
    assert_eq!(drain.phase, TaskPhase::Succeeded, "{}", drain.message);
    assert_eq!(
        drain.message,
        "2 disks moved, none is left in the pool; it keeps 1 image; see `dunlin image move`"
    );
    let speeds = fleet.state.tasks().map(|task| task.spec.act.bandwidth_mib_s());
    assert_eq!(speeds.collect::<Vec<_>>(), [7; 3], "each disk moves as fast as the pool may be emptied");
    assert_eq!(fleet.state.volume(VolumeId(VOLUME)).unwrap().spec.pool, name("new"));
    assert_eq!(fleet.state.vm(vm(10)).unwrap().spec.disks[0].pool, Some(name("new")));
}

/// If disks cannot leave a pool, its drain says so, and fails in the end.
#[test]
fn a_pool_that_cannot_be_emptied_says_why() {
    let mut fleet = fleet();
    let spec = TaskSpec {
        act: Act::DrainPool { to: name("new"), bandwidth_mib_s: 0 },
        kind: Kind::Pool,
        uid: OLD,
        name: name("old"),
    };
    fleet.write(Write::CreateTask { uid: DRAIN, name: name("drain"), spec });
    let unmounted = HostPool { problem: "it is not mounted".to_owned(), ..HostPool::new(PoolId(NEW)) };
    for number in 0..3 {
        fleet.change_capabilities(number, |has| drop(has.pools.insert(name("new"), unmounted.clone())));
    }
    look(&mut fleet);
    let drain = |fleet: &Fleet| fleet.state.task(DRAIN).unwrap().status.clone();
    assert_eq!(drain(&fleet).phase, TaskPhase::Running);
    assert!(drain(&fleet).message.contains("0 disks moved, 2 left"), "{}", drain(&fleet).message);
    fleet.now += 600_000;
    look(&mut fleet);
    assert_eq!(drain(&fleet).phase, TaskPhase::Failed);
}

/// After a restore, a guest that no host has reported yet may have the volume. It leaves its pool once every host has reported its guests.
#[test]
fn a_volume_waits_for_unknown_guests() {
    let mut fleet = fleet();
    fleet.restore();
    let spec = TaskSpec {
        act: Act::DrainPool { to: name("new"), bandwidth_mib_s: 0 },
        kind: Kind::Pool,
        uid: OLD,
        name: name("old"),
    };
    fleet.write(Write::CreateTask { uid: DRAIN, name: name("drain"), spec });
    for number in 0..3 {
        fleet.reconnect(number, Vec::new());
        let drain = fleet.state.task(DRAIN).unwrap();
        let next = pool_drain::step(&fleet.state, &fleet.observed, Timestamp(fleet.now), drain);
        let moves_it = matches!(
            &next,
            Some(Command::Write { write: Write::CreateTask { spec, .. }, .. }) if spec.uid == VOLUME
        );
        assert_eq!(moves_it, number == 2, "{next:?}");
    }
}

/// If a VM is stopped while its disk moves, it is Stopped as soon as its process has ended. If it is started again, it says
/// which task it waits for.
#[test]
fn a_vm_ends_while_its_disk_moves() {
    let mut fleet = fleet();
    let act = Act::MoveDisk { disk: name("vda"), pool: Some(name("new")), host: None, bandwidth_mib_s: 0 };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm(10).0, name: name("v10") };
    fleet.write(Write::CreateTask { uid: TaskId(Uuid::from_u128(91)), name: name("away"), spec });
    fleet.write(Write::SetPower { uid: vm(10), power: Power::Stopped });
    let status = |fleet: &Fleet| fleet.state.vm(vm(10)).unwrap().status.clone();
    let process = Process::Ended { cause: EndCause::Told, message: String::new(), ever_ran: true };
    fleet.hear(0, vec![ObservedVm { process, ..runs(10, status(&fleet).incarnation.0) }]);
    let look = |fleet: &Fleet| step(&fleet.state, &fleet.observed, Timestamp(fleet.now));
    let told = look(&fleet);
    let stopped = told.iter().find(|command| matches!(command, Command::Observe { seen: Seen::Stopped, .. }));
    fleet.ok(stopped.unwrap_or_else(|| panic!("it still runs: {told:?}")));

    fleet.write(Write::SetPower { uid: vm(10), power: Power::Running });
    let told = look(&fleet);
    let explained = told.iter().find(|command| matches!(command, Command::ExplainPending { .. }));
    fleet.ok(explained.unwrap_or_else(|| panic!("it waits for nothing: {told:?}")));
    let status = status(&fleet);
    assert_eq!((status.phase, status.message.contains("task away")), (VmPhase::Pending, true), "{status:?}");
}
