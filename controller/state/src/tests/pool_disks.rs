//! Tests that disks keep their data, count with their real size and can be removed, and that stopped VMs need no particular host.

use dunlin_model::backup::{Backup, BackupFigures};
use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::pool_leftovers::Leftovers;
use dunlin_model::project::default_project;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Power, Vm, VmPhase, VmSpec};
use dunlin_model::{BackupId, ErrorCode, HostId, ImageId, Kind, Labels, Level, Object, TaskId};
use serde_json::{Value, json};
use uuid::Uuid;

use super::disk_moves::{ended, handed_over, task_about};
use super::snapshots::{create as snapshot, snapshot_id, task_id};
use super::volumes::{name, refused};
use super::{Fleet, capabilities, host_id, vm_id};
use crate::Rejected;
use crate::backup::snapshot_of;
use crate::command::{Claim, Command, NewVm, ObjectWrite, Seen, Write};

const POOLS: [(&str, Uuid); 2] = [("gold", Uuid::from_u128(11)), ("tin", Uuid::from_u128(12))];
const FIRST: BackupId = BackupId(Uuid::from_u128(0x100));
const SECOND: BackupId = BackupId(Uuid::from_u128(0x200));

fn create(kind: Kind, uid: Uuid, called: &str, spec: &Value) -> Write {
    let object = dunlin_model::document::object(kind, &json!({"metadata": {"name": called}, "spec": spec}));
    Write::Object(ObjectWrite::Create { uid, object: Box::new(object.unwrap()) })
}

/// The host reports both pools, and a problem with those that are `away`.
fn reports(fleet: &mut Fleet, host: u64, away: &[&str]) {
    let seen = |(called, uid): (&str, Uuid)| {
        let problem = if away.contains(&called) { "it is not mounted" } else { "" };
        let seen = json!({"uid": uid, "prepared_by": host_id(0), "total_mib": 4096, "free_mib": 4096, "problem": problem});
        (name(called), serde_json::from_value(seen).unwrap())
    };
    let capabilities = HostCapabilities { pools: POOLS.map(seen).into(), ..capabilities() };
    fleet.ok(&Command::SetCapabilities { host: host_id(host), session: 1, capabilities });
}

fn spec(disks: &Value) -> VmSpec {
    serde_json::from_value(json!({"mem_mib": 64, "disks": disks})).unwrap()
}

fn root() -> Value {
    json!({"name": "root", "pool": "gold", "source": {"empty_mib": 20}})
}

/// This disk with other values of some fields.
fn but(mut disk: Value, changes: &Value) -> Value {
    disk.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    disk
}

fn from_backup(called: &str) -> Value {
    json!({"name": called, "pool": "gold", "source": {"backup": {"name": "weekly", "disk": "root"}}})
}

fn run_once(fleet: &mut Fleet, vm: u64) {
    fleet.write_ok(Write::SetPower { uid: vm_id(vm), power: Power::Running });
    fleet.bind(vm, 0).unwrap();
    fleet.observe(vm, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    fleet.write_ok(Write::SetPower { uid: vm_id(vm), power: Power::Stopped });
    fleet.observe(vm, Seen::Stopped).unwrap();
}

/// Three hosts with two pools, and VM 1, which has run on the first with this disk and is stopped.
fn fleet_at(level: Level, disk: &Value) -> Fleet {
    let mut fleet = Fleet::at(level, 3);
    for (called, uid) in POOLS {
        fleet.write_ok(create(Kind::Pool, uid, called, &json!({"path": format!("/srv/{called}")})));
    }
    (0..3).for_each(|host| reports(&mut fleet, host, &[]));
    fleet.create(1, spec(&json!([disk])));
    run_once(&mut fleet, 1);
    fleet
}

fn fleet() -> Fleet {
    fleet_at(Level::NEWEST, &root())
}

fn vm(fleet: &Fleet, number: u64) -> &Vm {
    fleet.state.vm(vm_id(number)).unwrap()
}

fn update(fleet: &Fleet, number: u64, disks: &Value) -> Write {
    let revision = vm(fleet, number).metadata.revision;
    Write::UpdateVm { uid: vm_id(number), revision, labels: Labels::new(), spec: spec(disks) }
}

fn try_write(fleet: &mut Fleet, write: Write) -> Result<(), Rejected> {
    let command = fleet.write(write);
    fleet.try_apply(&command).map(drop)
}

fn patch(fleet: &mut Fleet, number: u64, disks: &Value) -> Result<(), Rejected> {
    try_write(fleet, update(fleet, number, disks))
}

fn apply(fleet: &mut Fleet, number: u64, disks: &Value) -> Result<(), Rejected> {
    let claim = Some(Claim { manager: "ci".to_owned(), fields: Default::default(), force: false });
    let write = Box::new(update(fleet, number, disks));
    try_write(fleet, Write::Checked { expect: None, claim, asked: String::new(), write })
}

fn begin_backup(uid: BackupId) -> Write {
    create(Kind::Backup, uid.0, "weekly", &json!({"vm_name": "vm1", "pool": "tin"}))
}

/// Backs VM 1 up as `weekly`. Returns the host that has read its disk.
fn back_up(fleet: &mut Fleet, uid: BackupId) -> HostId {
    fleet.write_ok(begin_backup(uid));
    let taking = vm(fleet, 1).status.task.unwrap();
    let taker = fleet.state.order_of(taking).unwrap().host;
    fleet.ok(&Command::SnapshotTaken {
        task: taking,
        size: SnapshotSize::default(),
        boot_entries: Default::default(),
    });
    assert_eq!(fleet.state.order_of(TaskId(uid.0)).unwrap().host, taker);
    let figures = BackupFigures { disks: [(name("root"), 20 << 20)].into(), ..BackupFigures::default() };
    fleet.ok(&Command::BackupMade { task: TaskId(uid.0), figures });
    fleet.ok(&Command::ForgetSnapshot { snapshot: snapshot_of(fleet.state.backup(uid).unwrap()) });
    taker
}

fn delete(kind: Kind, uid: Uuid) -> Write {
    Write::Object(ObjectWrite::Delete { kind, uid })
}

/// Backs VM 1 up, and restores it over itself.
fn restore(fleet: &mut Fleet) {
    back_up(fleet, FIRST);
    let write = Box::new(update(fleet, 1, &json!([from_backup("root-0badcafe")])));
    fleet.write_ok(Write::RestoreVm { backup: FIRST, notes: Vec::new(), fills: Default::default(), write });
}

fn used_mib(fleet: &Fleet) -> u64 {
    fleet.state.used(&default_project()).storage_mib
}

fn discard(number: u64, disk: &str) -> Write {
    task_about(number, Act::DiscardDisk { disk: name(disk) }, Kind::Vm, vm_id(1).0)
}

fn go_down(fleet: &mut Fleet, host: u64) {
    fleet.ok(&Command::CloseSession { host: host_id(host), session: 1, message: String::new() });
}

/// Whatever would name another file for a disk is refused, also when the disk returns. Release 0.3 took some of it.
#[test]
fn a_disk_keeps_its_file() {
    let raw = but(root(), &json!({"format": "raw"}));
    let mut fleet = fleet_at(Level::NEWEST, &raw);
    fleet.write_ok(create(
        Kind::Volume,
        Uuid::from_u128(30),
        "data",
        &json!({"pool": "gold", "size_mib": 20}),
    ));
    refused(patch(&mut fleet, 1, &json!([root()])), "spec.disks[root].format");
    refused(
        patch(&mut fleet, 1, &json!([but(root(), &json!({"source": {"volume": "data"}}))])),
        "spec.disks[root].source",
    );
    refused(
        apply(&mut fleet, 1, &json!([but(raw.clone(), &json!({"name": "boot"}))])),
        "would replace disk root",
    );

    patch(&mut fleet, 1, &json!([])).unwrap();
    refused(patch(&mut fleet, 1, &json!([root()])), "in pool gold, in format raw");
    refused(patch(&mut fleet, 1, &json!([but(raw.clone(), &json!({"pool": "tin"}))])), "in pool gold");
    patch(&mut fleet, 1, &json!([raw])).unwrap();
    assert!(vm(&fleet, 1).status.kept_in_pools.is_empty());

    patch(&mut fleet_at(Level::BACKUPS, &raw), 1, &json!([root()])).unwrap();
}

/// The document from before a restore is refused, also once the earlier disk is discarded. With the new name it changes nothing. Whoever
/// wants the earlier disk back takes the restored one out first.
#[test]
fn a_restore_is_not_undone_by_accident() {
    let mut fleet = fleet();
    restore(&mut fleet);
    let restored = vm(&fleet, 1).spec.disks[0].source.clone();
    for write in [apply, patch] {
        refused(write(&mut fleet, 1, &json!([root()])), "was restored from backup weekly");
    }
    let renamed = json!([but(root(), &json!({"name": "root-0badcafe"}))]);
    refused(patch(&mut fleet, 1, &renamed), "has the data of backup weekly/root");
    apply(&mut fleet, 1, &renamed).unwrap();
    assert_eq!(vm(&fleet, 1).spec.disks[0].source, restored);

    let mut discarded = fleet.clone();
    discarded.write_ok(discard(1, "root"));
    discarded.ok(&ended(1, TaskPhase::Succeeded));
    refused(apply(&mut discarded, 1, &json!([root()])), "was restored from backup weekly");

    patch(&mut fleet, 1, &json!([])).unwrap();
    patch(&mut fleet, 1, &json!([root()])).unwrap();
}

/// Pending changes take over in one write, however many it took to make them.
#[test]
fn pending_changes_do_not_undo_a_restore() {
    let mut fleet = fleet();
    restore(&mut fleet);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    let mut set_next = |disks: Value| {
        let Vm { metadata, spec: present, .. } = vm(&fleet, 1).clone();
        let mut changed = VmSpec::clone(&present);
        changed.set_next(spec(&disks));
        let (uid, revision) = (metadata.uid, metadata.revision);
        try_write(&mut fleet, Write::UpdateVm { uid, revision, labels: Labels::new(), spec: changed })
    };
    set_next(json!([])).unwrap();
    refused(set_next(json!([root()])), "was restored from backup weekly");
}

/// The disk from before a restore counts until any host with its pool has removed it. Otherwise it goes with its VM.
#[test]
fn an_earlier_disk_is_listed_and_goes() {
    let mut fleet = fleet();
    restore(&mut fleet);
    assert_eq!(vm(&fleet, 1).status.kept_in_pools[&name("root")].pool, name("gold"));
    assert_eq!((used_mib(&fleet), fleet.state.promised_in(&name("gold"))), (40, 40));
    run_once(&mut fleet, 1);
    let to_tin = Act::MoveDisk {
        disk: name("root-0badcafe"),
        pool: Some(name("tin")),
        host: None,
        bandwidth_mib_s: 0,
    };
    fleet.write_ok(task_about(1, to_tin, Kind::Vm, vm_id(1).0));
    fleet.ok(&handed_over(1));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    let (gold, delete_gold) = (name("gold"), || delete(Kind::Pool, POOLS[0].1));
    assert!(fleet.write_refused(delete_gold()).message.contains("dunlin vm discard-disk vm1 root"));

    let mut deleted = fleet.clone();
    deleted.write_ok(Write::DeleteVm { uid: vm_id(1) });
    deleted.ok(&Command::ForgetVm { vm: vm_id(1) });
    assert!(deleted.state.pool_named(&gold).unwrap().status.discard.contains(&vm_id(1).0));

    go_down(&mut fleet, 0);
    fleet.write_ok(discard(2, "root"));
    assert_eq!(fleet.state.order_of(task_id(2)).unwrap().host, host_id(1));
    fleet.ok(&ended(2, TaskPhase::Succeeded));
    assert_eq!(used_mib(&fleet), 20);
    fleet.write_ok(delete_gold());
}

/// A pool that no host reaches can be deleted once no spec names it, whatever a host that is down has last said of it.
#[test]
fn a_dead_pool_can_be_deleted() {
    let mut fleet = fleet();
    go_down(&mut fleet, 0);
    (1..3).for_each(|host| reports(&mut fleet, host, &["gold"]));
    assert_eq!(fleet.write_refused(delete(Kind::Pool, POOLS[0].1)).code, ErrorCode::InUse);
    patch(&mut fleet, 1, &json!([])).unwrap();
    assert!(fleet.write_refused(discard(1, "root")).message.contains("dunlin pool delete gold"));
    fleet.write_ok(delete(Kind::Pool, POOLS[0].1));
    assert!(vm(&fleet, 1).status.kept_in_pools.is_empty() && used_mib(&fleet) == 0);
}

/// A VM that is restored with its old uid does not start before the files of the deleted one are gone: its new disks would go with them.
#[test]
fn a_restored_vm_waits_for_the_removal_of_its_old_files() {
    let mut fleet = fleet();
    back_up(&mut fleet, FIRST);
    let had = vm(&fleet, 1).status.incarnation;
    fleet.write_ok(Write::DeleteVm { uid: vm_id(1) });
    fleet.ok(&Command::ForgetVm { vm: vm_id(1) });
    let spec = VmSpec { power: Power::Running, ..spec(&json!([from_backup("root")])) };
    let write =
        Write::CreateVm { uid: vm_id(1), own_uid: false, name: name("vm1"), labels: Labels::new(), spec };
    fleet.write_ok(Write::RestoreVm {
        backup: FIRST,
        notes: Vec::new(),
        fills: Default::default(),
        write: Box::new(write),
    });
    refused(fleet.bind(1, 0).map(drop), "still being removed from pool gold");

    let mut capabilities =
        HostCapabilities::clone(&fleet.state.host(host_id(0)).unwrap().status.capabilities);
    capabilities.pools.get_mut(&name("gold")).unwrap().discarded.insert(vm_id(1).0);
    fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities });
    fleet.bind(1, 0).unwrap();
    assert!(vm(&fleet, 1).status.incarnation > had, "hosts refuse the incarnations that they have seen");
}

/// A later backup of the same name is not the one that a disk was made from: neither for a new disk, nor for one whose file is missing.
#[test]
fn a_disk_refers_to_its_backup_by_uid() {
    let mut fleet = fleet();
    back_up(&mut fleet, FIRST);
    fleet.create(2, spec(&json!([from_backup("root")])));
    run_once(&mut fleet, 2);
    fleet.write_ok(delete(Kind::Backup, FIRST.0));
    back_up(&mut fleet, SECOND);
    patch(&mut fleet, 2, &json!([from_backup("root")])).unwrap();
    assert_eq!(vm(&fleet, 2).spec.disks[0].backup().unwrap().uid, Some(FIRST));
    assert!(fleet.state.disks_of_replaced_backups(vm(&fleet, 2)).eq([&name("root")]));
    let again = but(from_backup("more"), &json!({"source": vm(&fleet, 2).spec.disks[0].source}));
    refused(patch(&mut fleet, 2, &json!([from_backup("root"), again])), "with this uid was deleted");
}

/// A disk that release 0.3 stored has no uid. It counts with its real size once the level is raised, and no backup of another project is
/// taken for its own.
#[test]
fn a_disk_of_release_0_3_is_held_to_its_project() {
    let mut fleet = fleet_at(Level::BACKUPS, &root());
    back_up(&mut fleet, FIRST);
    fleet.create(2, spec(&json!([from_backup("root")])));
    run_once(&mut fleet, 2);
    assert_eq!((used_mib(&fleet), vm(&fleet, 2).spec.level()), (20, Level::BACKUPS));
    fleet.ok(&Command::RaiseLevel { to: Level::BACKUP_UIDS });
    assert_eq!(used_mib(&fleet), 40);

    let mut other = vm(&fleet, 2).clone();
    let from = other.spec.disks[0].backup().unwrap().clone();
    assert_eq!(fleet.state.backup_of(&other, &from).map(|backup: &Backup| backup.metadata.uid), Some(FIRST));
    other.spec.project = name("lab");
    assert!(fleet.state.disks_of_replaced_backups(&other).eq([&name("root")]));
}

/// A disk counts with the size of its backup or its copy if the spec says less, and goes on doing so when these are gone.
#[test]
fn a_disk_counts_what_it_has() {
    let mut fleet = fleet();
    back_up(&mut fleet, FIRST);
    for (number, changes) in [(2, json!({})), (3, json!({"size_mib": 1})), (4, json!({"read_only": true}))] {
        fleet.create(number, spec(&json!([but(from_backup("root"), &changes)])));
        assert_eq!(used_mib(&fleet), 20 * number, "{changes}");
        run_once(&mut fleet, number);
    }
    fleet.write_ok(delete(Kind::Backup, FIRST.0));
    patch(&mut fleet, 2, &json!([but(root(), &json!({"source": {"empty_mib": 1}}))])).unwrap();
    assert_eq!(used_mib(&fleet), 80);

    let image = json!({"metadata": {"name": "copy"}, "spec": {"format": "raw", "sha256": "5".repeat(64), "size_bytes": 30 << 20}});
    let Ok(Object::Image(image)) = dunlin_model::document::object(Kind::Image, &image) else {
        panic!("{image}")
    };
    let (uid, labels) = (ImageId(Uuid::from_u128(40)), Labels::new());
    fleet.write_ok(Write::CreateImage { uid, name: name("copy"), labels, spec: image.spec.clone() });
    let new = NewVm {
        uid: vm_id(5),
        own_uid: false,
        name: name("vm5"),
        labels: Labels::new(),
        spec: spec(&json!([root()])),
    };
    fleet.write_ok(Write::CloneVm { from: vm_id(1), new, disk_copies: [(name("root"), image.spec)].into() });
    assert_eq!(used_mib(&fleet), 110);
}

/// Another host works on the disks of a stopped VM whose last host is down or removed. It needs the VM's pools, and that of the backup.
#[test]
fn a_stopped_vm_needs_no_particular_host() {
    let remove =
        |fleet: &mut Fleet| drop(fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: false }));
    let losses: [fn(&mut Fleet); 2] = [|fleet| go_down(fleet, 0), remove];
    for lose in losses {
        let mut fleet = fleet();
        fleet.write_ok(snapshot(1, 1, false));
        assert_eq!(fleet.state.order_of(task_id(1)).unwrap().host, host_id(0), "the last host comes first");
        fleet.ok(&Command::SnapshotTaken {
            task: task_id(1),
            size: SnapshotSize::default(),
            boot_entries: Default::default(),
        });
        lose(&mut fleet);
        reports(&mut fleet, 1, &["tin"]);
        assert_eq!(back_up(&mut fleet, FIRST), host_id(2));
        assert!(fleet.state.stand_ins(vm(&fleet, 1)).eq([host_id(1)]));

        fleet.write_ok(Write::DeleteSnapshot { uid: snapshot_id(1) });
        assert_eq!(
            fleet.state.snapshot_host(fleet.state.snapshot(snapshot_id(1)).unwrap()),
            Some(host_id(1))
        );
        fleet.ok(&Command::ForgetSnapshot { snapshot: snapshot_id(1) });

        let mut without = fleet.clone();
        (1..3).for_each(|host| reports(&mut without, host, &["gold"]));
        let refusal = without.write_refused(snapshot(2, 1, false)).message;
        assert!(refusal.contains("needs a host that is up and has: driver qemu, pool gold"), "{refusal}");

        let to_host = Act::MoveDisk { disk: name("root"), pool: None, host: None, bandwidth_mib_s: 0 };
        fleet.write_ok(task_about(3, to_host, Kind::Vm, vm_id(1).0));
        fleet.ok(&handed_over(3));
        assert_eq!(vm(&fleet, 1).status.volumes_on, Some(host_id(1)));
    }
}

/// No other host stands in for one on which the VM may still run, nor below the feature level.
#[test]
fn a_vm_that_may_run_stays_with_its_host() {
    let mut running = fleet();
    running.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    running.bind(1, 0).unwrap();
    running.observe(1, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    for mut fleet in [running, fleet_at(Level::BACKUPS, &root())] {
        go_down(&mut fleet, 0);
        assert!(fleet.write_refused(begin_backup(FIRST)).message.contains("on host h0, which is not up"));
    }
}

/// A VM still shows as running while its host is down, but that does not prove where its disks are.
#[test]
fn the_leftovers_of_a_vm_stay_while_its_host_is_down() {
    let (mut fleet, (tin, pool)) = (fleet(), POOLS[1]);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    for host in (0..3).map(host_id) {
        let mut capabilities = HostCapabilities::clone(&fleet.state.host(host).unwrap().status.capabilities);
        let found = Leftovers { owners: [vm_id(1).0].into(), ..Leftovers::default() };
        capabilities.pools.get_mut(&name(tin)).unwrap().leftovers = Some(found);
        fleet.ok(&Command::SetCapabilities { host, session: 1, capabilities });
    }
    let remove = || task_about(1, Act::RemoveLeftovers { uids: [vm_id(1).0].into() }, Kind::Pool, pool);
    try_write(&mut fleet.clone(), remove()).unwrap();
    go_down(&mut fleet, 0);
    assert_eq!(vm(&fleet, 1).status.phase, VmPhase::Running);
    let refusal = try_write(&mut fleet, remove()).unwrap_err();
    assert!(refusal.message.contains("has to run on a host that is up"), "{refusal}");
}
