//! Tests of backups.

mod attempts;

use dunlin_model::backup::{Backup, BackupFigures, BackupPhase, BackupSpec, CheckedBackup, CheckedBackups};
use dunlin_model::backup_plan::BackupPlan;
use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::snapshot::{SnapshotPhase, SnapshotSize};
use dunlin_model::task::{Act, TaskPhase, TaskSpec};
use dunlin_model::vm::{BackupDisk, Disk, DiskFormat, DiskSource, Power, VmSpec};
use dunlin_model::{
    BackupId, ErrorCode, Kind, Labels, Level, Object, PoolId, ProjectId, Revision, SnapshotId, TaskId,
};
use uuid::Uuid;

use super::volumes::{name, written};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::changes::Owner;
use crate::command::{Command, ObjectWrite, RightsSpec, RightsWrite, Seen, Write};
use crate::rights::Scope;

pub(super) const BACKUP: BackupId = BackupId(Uuid::from_u128(80));
const SNAPSHOT: SnapshotId = SnapshotId(Uuid::from_u128(81));
/// The task that takes the snapshot.
const TAKING: TaskId = TaskId(Uuid::from_u128(82));
/// The task that reads the snapshot.
const MAKING: TaskId = TaskId(BACKUP.0);
pub(super) const POOL: Uuid = Uuid::from_u128(7);

pub(super) fn create(vm: &str) -> Write {
    create_as("nightly", BACKUP, vm)
}

fn create_as(called: &str, uid: BackupId, vm: &str) -> Write {
    let spec = BackupSpec::new(name(vm), name("nas"));
    let backup: Backup = written(called, BackupId(Uuid::nil()), Revision(0), spec);
    Write::Object(ObjectWrite::Create { uid: uid.0, object: Box::new(backup.into()) })
}

fn delete() -> Write {
    Write::Object(ObjectWrite::Delete { kind: Kind::Backup, uid: BACKUP.0 })
}

pub(super) fn backup(fleet: &Fleet) -> &Backup {
    fleet.state.backup(BACKUP).unwrap()
}

fn task(fleet: &Fleet, task: TaskId) -> TaskPhase {
    fleet.state.task(task).unwrap().status.phase
}

fn snapshot(fleet: &Fleet) -> Option<SnapshotPhase> {
    fleet.state.snapshot(SNAPSHOT).map(|snapshot| snapshot.status.phase)
}

pub(super) fn taken() -> Command {
    Command::SnapshotTaken {
        task: TAKING,
        size: SnapshotSize { disk_bytes: 7, memory_bytes: 0 },
        boot_entries: Default::default(),
    }
}

pub(super) fn made() -> Command {
    let disks = [(name("vda"), 8 << 20)].into();
    let figures = BackupFigures {
        disks,
        data_bytes: 5,
        stored_bytes: 3,
        read_bytes: 7,
        read_whole: Default::default(),
    };
    Command::BackupMade { task: MAKING, figures }
}

fn ended(task: TaskId, phase: TaskPhase, message: &str) -> Command {
    let message = message.to_owned();
    Command::Progress { task, phase, progress_percent: 0, message, drain: None }
}

/// Host h0 has the pool, or reports this problem with it.
pub(super) fn reports(fleet: &mut Fleet, problem: &str) {
    let seen = HostPool {
        prepared_by: Some(host_id(0)),
        total_mib: 1_024,
        free_mib: 1_024,
        problem: problem.to_owned(),
        ..HostPool::new(PoolId(POOL))
    };
    let capabilities = HostCapabilities { pools: [(name("nas"), seen)].into(), ..capabilities() };
    fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities });
}

/// A pool, and a VM that runs with one disk that is backed up and one that it only reads.
pub(super) fn fleet() -> Fleet {
    fleet_at(Level::NEWEST)
}

fn fleet_at(level: Level) -> Fleet {
    let mut fleet = Fleet::at(level, 2);
    let pool = PoolSpec { path: "/srv/nas".to_owned(), ..PoolSpec::default() };
    let pool: Pool = written::<_, _, PoolStatus>("nas", PoolId(Uuid::nil()), Revision(0), pool);
    fleet.write_ok(Write::Object(ObjectWrite::Create { uid: POOL, object: Box::new(Object::from(pool)) }));
    start(&mut fleet, 1, vec![disk("vda"), Disk { read_only: true, ..disk("vdb") }]);
    fleet
}

fn disk(called: &str) -> Disk {
    Disk::new(name(called), DiskSource::EmptyMib(8))
}

/// Creates a VM with these disks and starts it.
fn start(fleet: &mut Fleet, vm: u64, disks: Vec<Disk>) {
    fleet.create(vm, VmSpec { power: Power::Running, disks, ..VmSpec::new(64) });
    fleet.bind(vm, 0).unwrap();
    fleet.observe(vm, Seen::Running { pid: Some(7), vnc: None }).unwrap();
}

/// The times of all backups since then move into one minute, of which retention would keep only one.
#[test]
fn a_backup_from_a_time_that_is_corrected_does_not_expire() {
    const DAY_MS: u64 = 86_400_000;
    let expires_after = |set_back_ms| {
        let mut fleet = fleet();
        reports(&mut fleet, "");
        fleet.now += 10 * DAY_MS;
        let mut write = create("vm1");
        if let Write::Object(ObjectWrite::Create { object, .. }) = &mut write
            && let Object::Backup(backup) = &mut **object
        {
            backup.spec.expires = true;
        }
        fleet.write_ok(write);
        fleet.now += DAY_MS;
        fleet.ok(&Command::SetTimeBack { total_ms: set_back_ms });
        backup(&fleet).spec.expires
    };
    assert!(expires_after(DAY_MS / 2), "it was made before the corrected time");
    assert!(!expires_after(2 * DAY_MS));
}

/// The backup's snapshot is taken and read by its host, and then removed. Until then the VM cannot leave its host. The
/// backup stays when the VM is deleted. Deleting the backup removes its file.
#[test]
fn a_backup_outlives_its_vm() {
    let mut fleet = fleet();
    reports(&mut fleet, "it does not answer");
    let refused = fleet.write_refused(create("vm1"));
    assert!(refused.message.ends_with("cannot use storage pool nas: it does not answer"), "{refused}");
    reports(&mut fleet, "");
    let labels: Labels = [("tier".to_owned(), "prod".to_owned())].into();
    let vm = fleet.state.vm(vm_id(1)).unwrap();
    let (revision, spec) = (vm.metadata.revision, VmSpec::clone(&vm.spec));
    fleet.write_ok(Write::UpdateVm { uid: vm_id(1), revision, labels: labels.clone(), spec });
    let answer = fleet.write_ok(create("vm1"));
    assert_eq!(answer.object.map(|object| object.kind()), Some(Kind::Backup));
    assert_eq!(backup(&fleet).status.vm_labels, labels);
    assert_eq!(backup(&fleet).status.left_out.keys().collect::<Vec<_>>(), [&name("vdb")]);
    assert!(fleet.state.order_of(MAKING).is_none(), "there is nothing to read yet");

    fleet.ok(&taken());
    assert_eq!(fleet.state.order_of(MAKING).map(|order| order.host), Some(host_id(0)));
    let held = fleet.write_refused(Fleet::migration(1, 1, None)).message;
    assert!(held.contains("it is being backed up (nightly)"), "{held}");
    let held = fleet.write_refused(Write::DeleteSnapshot { uid: SNAPSHOT });
    assert_eq!(held.code, ErrorCode::InUse);
    assert!(fleet.write_refused(delete()).message.contains("is being made"));

    fleet.ok(&made());
    let status = &backup(&fleet).status;
    assert_eq!((status.phase, status.stored_bytes, status.read_bytes), (BackupPhase::Ready, 3, 7));
    assert_eq!(
        (task(&fleet, MAKING), snapshot(&fleet)),
        (TaskPhase::Succeeded, Some(SnapshotPhase::Deleting))
    );
    fleet.ok(&Command::ForgetSnapshot { snapshot: SNAPSHOT });
    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    assert_eq!(backup(&fleet).status.phase, BackupPhase::Ready);
    fleet.write_ok(delete());
    assert!(fleet.state.pool(PoolId(POOL)).unwrap().status.discard.contains(&BACKUP.0));
}

/// Whatever goes wrong, and whoever ends it: both tasks end, and the snapshot is removed.
#[test]
fn a_backup_that_comes_to_nothing_says_why() {
    let check = |commands: &[Command], phase: TaskPhase, why: &str, left: Option<SnapshotPhase>| {
        let mut fleet = fleet_at(Level::BACKUP_SCHEDULES);
        reports(&mut fleet, "");
        fleet.write_ok(create("vm1"));
        for command in commands {
            fleet.ok(command);
        }
        let status = &backup(&fleet).status;
        assert_eq!((status.phase, status.message.as_str()), (BackupPhase::Failed, why));
        assert_eq!((task(&fleet, MAKING), snapshot(&fleet)), (phase, left));
        assert!(fleet.state.active_tasks().next().is_none());
    };
    let failed = TaskPhase::Failed;
    check(&[ended(TAKING, failed, "no space left")], failed, "no space left", None);
    let deleting = Some(SnapshotPhase::Deleting);
    check(&[taken(), ended(MAKING, failed, "the pool is full")], failed, "the pool is full", deleting);
    let cancel = Command::Write { key: "cancel".to_owned(), write: Write::CancelTask { uid: MAKING } };
    check(&[cancel, taken()], TaskPhase::Cancelled, "cancelled: no backup was made", deleting);
}

/// A VM with a raw disk on shared storage.
fn with_raw_disk() -> Fleet {
    let mut fleet = fleet();
    reports(&mut fleet, "");
    let source = DiskSource::Path("/srv/shared".to_owned());
    let raw = Disk { format: DiskFormat::Raw, shared: true, ..Disk::new(name("vda"), source) };
    start(&mut fleet, 2, vec![raw]);
    fleet
}

/// A process keeps the old data of a raw disk for one backup at a time, and stays on its host meanwhile. But that does not
/// tie the VM: if the host fails, it starts elsewhere.
#[test]
fn a_raw_disk_is_backed_up_beside_its_process() {
    let mut fleet = with_raw_disk();
    fleet.write_ok(create("vm2"));
    let refused = fleet.write_refused(create_as("other", BackupId(Uuid::from_u128(90)), "vm2"));
    assert!(refused.message.contains("is being backed up already (backup nightly)"), "{refused}");
    fleet.ok(&taken());
    let held = fleet.write_refused(Fleet::migration(1, 2, None)).message;
    assert!(held.contains("it is being backed up (nightly)"), "{held}");
    let status = &fleet.state.vm(vm_id(2)).unwrap().status;
    assert_eq!((status.volumes_on, status.task), (None, None));
}

/// A VM that is off starts only once its raw disk was read, because nobody else keeps the old data.
#[test]
fn a_raw_disk_is_backed_up_before_its_vm_starts() {
    let mut fleet = with_raw_disk();
    let power = |power| Write::SetPower { uid: vm_id(2), power };
    fleet.write_ok(power(Power::Stopped));
    fleet.observe(2, Seen::Stopped).unwrap();
    fleet.write_ok(create("vm2"));
    fleet.ok(&taken());
    fleet.write_ok(power(Power::Running));
    let waits = fleet.bind(2, 1).unwrap_err();
    assert!(waits.message.starts_with("VM vm2 waits for task nightly"), "{waits}");
    fleet.ok(&made());
    fleet.bind(2, 1).unwrap();
}

/// No other VM gets a disk on the network that is still being read for a backup: what it wrote would be in the backup.
#[test]
fn a_disk_on_the_network_is_backed_up_before_another_vm_has_it() {
    let mut fleet = fleet();
    reports(&mut fleet, "");
    let lun = || Disk {
        format: DiskFormat::Raw,
        ..Disk::new(name("vda"), DiskSource::Url("nbd://nas/data".parse().unwrap()))
    };
    start(&mut fleet, 2, vec![lun()]);
    fleet.write_ok(Write::SetPower { uid: vm_id(2), power: Power::Stopped });
    fleet.observe(2, Seen::Stopped).unwrap();
    fleet.write_ok(create("vm2"));
    fleet.ok(&taken());
    let revision = fleet.state.vm(vm_id(2)).unwrap().metadata.revision;
    let (labels, spec) = (Default::default(), VmSpec::new(64));
    fleet.write_ok(Write::UpdateVm { uid: vm_id(2), revision, labels, spec });
    let other = || Write::CreateVm {
        uid: vm_id(3),
        own_uid: false,
        name: name("vm3"),
        labels: Default::default(),
        spec: VmSpec { disks: vec![lun()], ..VmSpec::new(64) },
    };
    assert!(fleet.write_refused(other()).message.contains("is a disk of VM vm2"));
    fleet.ok(&made());
    fleet.ok(&Command::ForgetSnapshot { snapshot: SNAPSHOT });
    fleet.write_ok(other());
}

/// A disk can be made from an existing backup, which cannot be deleted until that is done.
#[test]
fn a_backup_stays_until_its_disks_are_made() {
    let mut fleet = fleet();
    reports(&mut fleet, "");
    let with = |disk: &str| {
        let from = BackupDisk { name: name("nightly"), disk: name(disk), uid: None };
        let disks = vec![Disk { size_mib: Some(8), ..Disk::new(name("vda"), DiskSource::Backup(from)) }];
        let spec = VmSpec { power: Power::Running, disks, ..VmSpec::new(64) };
        let (uid, name) = (vm_id(2), name("vm2"));
        Write::CreateVm { uid, own_uid: false, name, labels: Default::default(), spec }
    };
    assert_eq!(fleet.write_refused(with("vda")).code, ErrorCode::NotFound);
    fleet.write_ok(create("vm1"));
    assert!(fleet.write_refused(with("vda")).message.contains("backup nightly is Creating"));
    fleet.ok(&taken());
    fleet.ok(&made());
    assert!(fleet.write_refused(with("vdb")).message.contains("has no disk vdb"));
    fleet.write_ok(with("vda"));
    assert!(fleet.write_refused(delete()).message.contains("is needed by VM vm2"));
    fleet.bind(2, 0).unwrap();
    fleet.observe(2, Seen::Running { pid: Some(8), vnc: None }).unwrap();

    // Another disk from the same backup needs it once more.
    let vm = fleet.state.vm(vm_id(2)).unwrap();
    let (revision, mut spec) = (vm.metadata.revision, VmSpec::clone(&vm.spec));
    spec.disks.push(Disk { name: name("vdb"), ..spec.disks[0].clone() });
    fleet.write_ok(Write::UpdateVm { uid: vm_id(2), revision, labels: Default::default(), spec });
    assert!(fleet.write_refused(delete()).message.contains("is needed by VM vm2"));
    fleet.observe(2, Seen::Built(None)).unwrap();
    fleet.write_ok(delete());
}

/// Has a host check the backups in the pool, with all their data or not.
fn look(number: u128, verify: bool) -> Write {
    let act = Act::CheckBackups { verify };
    let spec = TaskSpec { act, kind: Kind::Pool, uid: POOL, name: name("any") };
    Write::CreateTask { uid: looking(number), name: name(&format!("look-{number}")), spec }
}

fn looking(number: u128) -> TaskId {
    TaskId(Uuid::from_u128(number))
}

/// What a host reports about one backup.
fn one(uid: BackupId, backup: Option<&Backup>, damage: &str) -> Vec<CheckedBackup> {
    vec![CheckedBackup { uid, backup: backup.map(|backup| backup.clone().into()), damage: damage.to_owned() }]
}

fn found(number: u128, after: Option<BackupId>, backups: Vec<CheckedBackup>, is_last: bool) -> Command {
    Command::BackupsChecked {
        task: looking(number),
        checked: CheckedBackups { after, backups, is_last, damage_met: None, gone: Vec::new() },
    }
}

/// A cluster with a finished backup.
fn backed_up() -> Fleet {
    let mut fleet = fleet();
    reports(&mut fleet, "");
    fleet.write_ok(create("vm1"));
    fleet.ok(&taken());
    fleet.ok(&made());
    fleet
}

/// A host reports what it has found in a pool, some backups at a time. A damaged backup cannot be restored until it is
/// found intact again, and unknown ones are added. Only one task reads all data of a pool at a time.
#[test]
fn a_pool_is_looked_through() {
    let mut fleet = backed_up();
    fleet.write_ok(look(100, true));
    assert_eq!(fleet.state.order_of(looking(100)).map(|order| order.host), Some(host_id(0)));
    assert!(fleet.write_refused(look(101, true)).message.contains("already being verified (task look-100)"));
    fleet.clone().write_ok(look(101, false));
    let damaged = found(100, None, one(BACKUP, None, "its end is missing"), false);
    fleet.ok(&damaged);
    assert_eq!(backup(&fleet).status.phase, BackupPhase::Damaged);
    assert_eq!(fleet.refused(&damaged).code, ErrorCode::WrongState, "it was heard before");

    let (other, known) = (BackupId(Uuid::from_u128(90)), backup(&fleet).clone());
    fleet.ok(&found(100, Some(BACKUP), one(other, Some(&known), ""), true));
    let ended = &fleet.state.task(looking(100)).unwrap().status;
    assert_eq!((ended.phase, ended.message.as_str()), (TaskPhase::Failed, "2 backups, 1 of them damaged"));
    let adopted = fleet.state.backup(other).unwrap();
    assert!(adopted.metadata.name.as_str().starts_with("nightly-found-"), "{adopted:?}");
    assert_eq!((adopted.status.phase, adopted.status.disks.len()), (BackupPhase::Ready, 1));

    fleet.write_ok(look(101, true));
    fleet.ok(&found(101, None, one(BACKUP, None, ""), true));
    assert_eq!(
        (backup(&fleet).status.phase, task(&fleet, looking(101))),
        (BackupPhase::Ready, TaskPhase::Succeeded)
    );
}

/// A backup whose file is missing counts as damaged, also when only the files are listed. One that was made as the check began may not be
/// listed.
#[test]
fn a_missing_backup_is_found() {
    let mut fleet = backed_up();
    let mut check = |number: u128, later_ms: u64, files: Vec<CheckedBackup>, expected: BackupPhase| {
        fleet.now += later_ms;
        fleet.write_ok(look(number, false));
        fleet.ok(&found(number, None, files, true));
        assert_eq!(backup(&fleet).status.phase, expected, "{}", backup(&fleet).status.message);
    };
    check(100, 0, Vec::new(), BackupPhase::Ready);
    check(101, 1_000, Vec::new(), BackupPhase::Damaged);
    check(102, 1_000, one(BACKUP, None, ""), BackupPhase::Ready);
    // Backups after the last one of these were not checked yet.
    fleet.write_ok(look(103, false));
    let before = BackupId(Uuid::from_u128(BACKUP.0.as_u128() - 1));
    fleet.ok(&found(103, None, one(before, None, ""), false));
    assert_eq!(backup(&fleet).status.phase, BackupPhase::Ready);
}

/// Damage that is found before a host has reported its backup as made is not forgotten.
#[test]
fn damage_outlives_the_making() {
    let mut fleet = fleet();
    reports(&mut fleet, "");
    fleet.write_ok(create("vm1"));
    fleet.ok(&taken());
    fleet.write_ok(look(100, true));
    fleet.ok(&found(100, None, one(BACKUP, None, "disk vda: 1 of 2 MiB are missing or damaged"), true));
    assert_eq!(backup(&fleet).status.phase, BackupPhase::Creating);
    fleet.write_ok(look(101, false));
    fleet.ok(&found(101, None, one(BACKUP, None, ""), true));
    fleet.ok(&made());
    let status = &backup(&fleet).status;
    assert_eq!((status.phase, status.message.contains("1 of 2 MiB")), (BackupPhase::Damaged, true));
}

/// While a change of disks waits for a restart, a backup has the disks that the guest has, and names those that it has not.
#[test]
fn a_pending_change_of_disks_does_not_prevent_a_backup() {
    let mut fleet = fleet();
    reports(&mut fleet, "");
    let vm = fleet.state.vm(vm_id(1)).unwrap();
    let (revision, mut spec) = (vm.metadata.revision, VmSpec::clone(&vm.spec));
    spec.disks.push(disk("vdc"));
    fleet.write_ok(Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec });
    fleet.write_ok(create("vm1"));
    let names = |spec: &VmSpec| spec.disks.iter().map(|disk| disk.name.to_string()).collect::<Vec<_>>();
    assert_eq!(names(fleet.state.snapshot(SNAPSHOT).unwrap().status.vm_spec.as_ref().unwrap()), ["vda"]);
    let status = &backup(&fleet).status;
    assert_eq!(names(status.vm_spec.as_ref().unwrap()), ["vda", "vdb"]);
    assert_eq!(status.left_out[&name("vdc")], "not attached to the running VM yet");
    assert_eq!(fleet.state.vm(vm_id(1)).unwrap().status.pending, ["disks[vdc]"]);
}

/// A migration is accepted as soon as the backup is Ready, although its snapshot is still being removed.
#[test]
fn a_vm_can_be_migrated_once_its_backup_is_ready() {
    let mut fleet = backed_up();
    assert_eq!(snapshot(&fleet), Some(SnapshotPhase::Deleting));
    fleet.write_ok(Fleet::migration(1, 1, None));
}

/// At the level of release 0.3 the state is what that release makes of the same log, and has nothing that it cannot read.
#[test]
fn backups_at_level_3_are_as_they_were() {
    let mut fleet = fleet_at(Level::BACKUPS);
    reports(&mut fleet, "");
    let planned = |fleet: &Fleet, time_zone: &str| {
        let mut pool = fleet.state.pool(PoolId(POOL)).unwrap().clone();
        pool.spec.backups = Some(BackupPlan { time_zone: time_zone.to_owned(), ..BackupPlan::default() });
        Write::Object(ObjectWrite::Update { uid: POOL, object: Box::new(pool.into()) })
    };
    let refused = fleet.write_refused(planned(&fleet, "Europe/Berlin"));
    assert!(refused.message.contains("needs feature level 4"), "{refused}");
    fleet.write_ok(planned(&fleet, ""));
    fleet.write_ok(create("vm1"));
    fleet.ok(&taken());
    fleet.ok(&made());
    assert!(fleet.write_refused(Fleet::migration(1, 1, None)).message.contains("is being backed up"));
    fleet.write_ok(look(100, true));
    fleet.ok(&found(100, None, one(BACKUP, None, "its end is missing"), true));
    assert_eq!(task(&fleet, looking(100)), TaskPhase::Succeeded);
    let status = &fleet.state.pool(PoolId(POOL)).unwrap().status;
    assert!(status.schedules.is_empty() && status.verified.is_none(), "{status:?}");
}

/// A VM takes its tasks along to another project, which watches learn from its change. Its backups stay, and a project that gets the name
/// of their deleted one does not get them.
#[test]
fn a_backup_stays_with_its_project() {
    let project = |uid: u128| {
        let (uid, spec) = (Uuid::from_u128(uid), RightsSpec::Project(Default::default()));
        Write::Rights(RightsWrite::Create {
            uid,
            name: name("shop"),
            labels: Labels::new(),
            spec,
            secret: None,
        })
    };
    let move_to = |fleet: &mut Fleet, project: &str| {
        let vm = fleet.state.vm(vm_id(1)).unwrap();
        let (revision, spec) =
            (vm.metadata.revision, VmSpec { project: name(project), ..VmSpec::clone(&vm.spec) });
        fleet.write_ok(Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec });
    };
    let mut fleet = fleet();
    reports(&mut fleet, "");
    fleet.write_ok(project(500));
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Stopped });
    fleet.observe(1, Seen::Stopped).unwrap();
    move_to(&mut fleet, "shop");
    fleet.write_ok(create("vm1"));
    fleet.ok(&taken());
    fleet.ok(&made());

    let before = fleet.state.revision();
    move_to(&mut fleet, "default");
    let transfers =
        fleet.state.changes_after(before).unwrap().find_map(|change| change.transfers.clone()).unwrap();
    let shop = Owner::Project(ProjectId(Uuid::from_u128(500)));
    assert!(transfers.iter().all(|transfer| transfer.from == shop && transfer.to != shop));
    assert!(
        transfers
            .iter()
            .any(|transfer| transfer.object.uid() == MAKING.0 && transfer.object.kind() == Kind::Task)
    );

    assert_eq!(backup(&fleet).status.project, Some(name("shop")));
    fleet.write_ok(Write::Rights(RightsWrite::Delete { kind: Kind::Project, uid: Uuid::from_u128(500) }));
    fleet.write_ok(project(501));
    assert_eq!(backup(&fleet).status.project, None);
    assert_eq!(fleet.state.scope_of_owner(shop), Scope::Fleet);
}
