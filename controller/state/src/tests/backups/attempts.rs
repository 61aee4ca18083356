//! Tests of backups that are repeated, that wait, and that replace others.

use dunlin_model::backup_plan::KeepRules;

use super::*;
use crate::backup::snapshot_of;
use crate::plain::Plain as _;

const RESUME: Command = Command::ResumeBackup { backup: BACKUP };

fn interrupt(attempt: u32) -> Command {
    Command::InterruptBackup { backup: BACKUP, attempt, why: "it has stopped".to_owned() }
}

fn begun(level: Level) -> Fleet {
    let mut fleet = fleet_at(level);
    reports(&mut fleet, "");
    fleet.write_ok(create("vm1"));
    fleet
}

/// The host takes the snapshot of the present attempt. Returns whether by copy-before-write.
fn take(fleet: &mut Fleet) -> bool {
    let snapshot = fleet.state.snapshot(snapshot_of(backup(fleet))).unwrap().clone();
    fleet.ok(&Command::SnapshotTaken {
        task: snapshot.status.task.unwrap(),
        size: SnapshotSize::default(),
        boot_entries: Default::default(),
    });
    snapshot.spec.copy_before_write
}

/// Each attempt has its own order. The last one has its snapshot in the disks, and cannot be interrupted.
#[test]
fn an_interrupted_backup_is_repeated() {
    let mut fleet = begun(Level::NEWEST);
    let mut orders = std::collections::BTreeSet::new();
    for attempt in 0..5 {
        assert!(take(&mut fleet));
        assert!(orders.insert(fleet.state.id_on_host(fleet.state.task(MAKING).unwrap())));
        fleet.refused(&RESUME);
        fleet.refused(&interrupt(attempt + 1));
        fleet.ok(&interrupt(attempt));
        assert!(fleet.state.is_waiting(backup(&fleet)));
        fleet.ok(&RESUME);
    }
    assert!(!take(&mut fleet));
    fleet.refused(&interrupt(5));
    fleet.ok(&made());
    assert_eq!(
        (backup(&fleet).status.phase, task(&fleet, MAKING)),
        (BackupPhase::Ready, TaskPhase::Succeeded)
    );
    assert!(fleet.state.snapshots().all(|snapshot| snapshot.status.phase == SnapshotPhase::Deleting));
}

/// The disks store the snapshot below the feature level, and if the process cannot keep it.
#[test]
fn without_copy_before_write_the_disks_store_the_snapshot() {
    assert!(!take(&mut begun(Level::BACKUP_SCHEDULES)));
    let mut fleet = begun(Level::NEWEST);
    fleet.ok(&ended(TAKING, TaskPhase::Failed, "file too large"));
    fleet.ok(&RESUME);
    assert!(!take(&mut fleet));
    fleet.ok(&ended(MAKING, TaskPhase::Failed, "the pool is full"));
    assert_eq!(backup(&fleet).status.phase, BackupPhase::Failed);
}

#[test]
fn a_second_backup_waits_for_the_first() {
    let (mut fleet, other) = (begun(Level::NEWEST), BackupId(Uuid::from_u128(90)));
    take(&mut fleet);
    fleet.write_ok(create_as("other", other, "vm1"));
    let resume = Command::ResumeBackup { backup: other };
    assert_eq!(fleet.refused(&resume).code, ErrorCode::WrongState);
    fleet.ok(&made());
    fleet.ok(&resume);
    assert!(!fleet.state.is_waiting(fleet.state.backup(other).unwrap()));
}

/// The next attempt would keep the VM from starting.
#[test]
fn the_backup_of_a_raw_disk_is_not_repeated_after_a_stop() {
    let mut fleet = with_raw_disk();
    fleet.write_ok(create("vm2"));
    take(&mut fleet);
    fleet.write_ok(Write::SetPower { uid: vm_id(2), power: Power::Stopped });
    fleet.ok(&interrupt(0));
    assert_eq!(fleet.refused(&RESUME).code, ErrorCode::WrongState);
    fleet.observe(2, Seen::Stopped).unwrap();
    assert_eq!(fleet.refused(&RESUME).code, ErrorCode::Unsupported);
}

#[test]
fn only_a_backup_that_replaces_another_may_exceed_the_limit() {
    let exceeds = |level: Level, latest: u32, expires: bool| {
        let mut fleet = fleet_at(level);
        reports(&mut fleet, "");
        let mut pool = fleet.state.pool(PoolId(POOL)).unwrap().clone();
        let keep = KeepRules { latest, ..KeepRules::default() };
        pool.spec.backups = Some(BackupPlan { keep, ..BackupPlan::default() });
        fleet.write_ok(Write::Object(ObjectWrite::Update { uid: POOL, object: Box::new(pool.into()) }));
        let spec = BackupSpec { expires: true, ..BackupSpec::new(name("vm1"), name("nas")) };
        let mut new: Backup = written("nightly", BackupId(Uuid::nil()), Revision(0), spec);
        fleet.write_ok(Write::Object(ObjectWrite::Create {
            uid: BACKUP.0,
            object: Box::new(new.clone().into()),
        }));
        take(&mut fleet);
        fleet.ok(&made());
        fleet.state.time.0 += 1;
        new.spec.expires = expires;
        new.count_max(&fleet.state) > Backup::COUNT_MAX
    };
    assert!(exceeds(Level::NEWEST, 1, true));
    assert!(!exceeds(Level::NEWEST, 2, true));
    assert!(!exceeds(Level::NEWEST, 1, false));
    assert!(!exceeds(Level::BACKUP_SCHEDULES, 1, true));
}
