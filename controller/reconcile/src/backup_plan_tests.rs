//! Tests of scheduled backups.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::backup::{BackupFigures, BackupPhase, CheckedBackups};
use dunlin_model::backup_plan::{BackupPlan, KeepRules};
use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::cluster::BalanceMode;
use dunlin_model::desired::BackupPlace;
use dunlin_model::pool::{Pool, PoolSpec, PoolStatus};
use dunlin_model::snapshot::{SnapshotPhase, SnapshotSize};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::timetable::{Timetable, Weekday};
use dunlin_model::vm::{Disk, DiskSource, VmSpec};
use dunlin_model::{Generation, Kind, Labels, Metadata, Name, PoolId, Revision, Timestamp};
use dunlin_state::answers::ANSWER_LIFETIME_MS;
use dunlin_state::command::ObjectWrite;
use dunlin_state::{Command, Write};
use uuid::Uuid;

use super::balance_tests::{Fleet, host};
use super::{backup_plan, backup_upkeep, snapshot};

const DAY_MS: u64 = 24 * 3_600_000;
const POOL: Uuid = Uuid::from_u128(7);

/// Three guests with one disk each on one host, and a storage pool that backs them up every day and keeps two backups of each.
fn fleet() -> Fleet {
    let mut fleet = Fleet::new(BalanceMode::Off);
    for number in 10..13 {
        let disk = Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(8));
        fleet.begin(number, 0, VmSpec { disks: vec![disk], ..VmSpec::new(256) });
    }
    let metadata = Metadata {
        name: "nas".parse().unwrap(),
        uid: PoolId(Uuid::nil()),
        labels: Labels::new(),
        generation: Generation(0),
        revision: Revision(0),
        created: Timestamp(0),
    };
    let keep = KeepRules { latest: 2, ..KeepRules::default() };
    let backups = Some(BackupPlan { keep, bandwidth_mib_s: 7, ..BackupPlan::default() });
    let spec = PoolSpec { path: "/srv/nas".to_owned(), backups, ..PoolSpec::default() };
    let pool = Pool { metadata, spec, status: PoolStatus::default() };
    fleet.write(Write::Object(ObjectWrite::Create { uid: POOL, object: Box::new(pool.into()) }));
    fleet
}

/// The host reports the pool, and a problem of it unless `problem` is empty.
fn report(fleet: &mut Fleet, problem: &str) {
    report_free(fleet, 1_024, problem);
}

fn report_free(fleet: &mut Fleet, free_mib: u64, problem: &str) {
    let seen = HostPool {
        prepared_by: Some(host(0)),
        total_mib: 1_024,
        free_mib,
        problem: problem.to_owned(),
        ..HostPool::new(PoolId(POOL))
    };
    let mut capabilities = HostCapabilities::clone(&fleet.state.host(host(0)).unwrap().status.capabilities);
    capabilities.pools = BTreeMap::from([("nas".parse().unwrap(), seen)]);
    fleet.ok(&Command::SetCapabilities { host: host(0), session: 1, capabilities });
}

/// Starts the backups that are due. Returns their number.
fn look(fleet: &mut Fleet) -> usize {
    let mut commands = Vec::new();
    backup_plan::step(&fleet.state, Timestamp(fleet.now), &mut commands);
    commands.iter().for_each(|command| fleet.ok(command));
    commands
        .iter()
        .filter(|command| matches!(command, Command::Write { write: Write::Object(_), .. }))
        .count()
}

/// The host makes all backups that were started.
fn make(fleet: &mut Fleet) {
    make_of(fleet, "v");
}

/// The host takes the snapshots for all backups that were started, and makes the backups of the VMs whose names begin with `vms`.
fn make_of(fleet: &mut Fleet, vms: &str) {
    let tasks = |fleet: &Fleet, is_one: fn(&Act) -> bool| {
        let tasks = fleet.state.active_tasks().filter(|task| is_one(&task.spec.act));
        tasks.map(|task| (task.metadata.uid, task.spec.name.clone())).collect::<Vec<_>>()
    };
    for (task, _) in tasks(fleet, |act| matches!(act, Act::Snapshot { .. })) {
        fleet.ok(&Command::SnapshotTaken {
            task,
            size: SnapshotSize::default(),
            boot_entries: Default::default(),
        });
    }
    let backups = tasks(fleet, |act| matches!(act, Act::Backup { .. }));
    for (task, _) in backups.into_iter().filter(|(_, vm)| vm.as_str().starts_with(vms)) {
        fleet.ok(&Command::BackupMade { task, figures: BackupFigures::default() });
    }
    let is_doomed = |phase| phase == SnapshotPhase::Deleting;
    let doomed = fleet.state.snapshots().filter(|snapshot| is_doomed(snapshot.status.phase));
    for snapshot in doomed.map(|snapshot| snapshot.metadata.uid).collect::<Vec<_>>() {
        fleet.ok(&Command::ForgetSnapshot { snapshot });
    }
}

/// Every VM gets a backup once a day, at most two at a time on one host, and the oldest are deleted. When none can be made
/// any more, the pool lists the VMs with the reason, once.
#[test]
fn every_vm_is_backed_up_every_day() {
    let mut fleet = fleet();
    report(&mut fleet, "it is not mounted");
    assert_eq!(look(&mut fleet), 0, "no host has the pool");
    report_free(&mut fleet, 50, "");
    assert_eq!(look(&mut fleet), 0, "the pool is full");
    report(&mut fleet, "");
    for kept in [3, 6, 6] {
        assert_eq!((look(&mut fleet), look(&mut fleet)), (2, 0));
        make(&mut fleet);
        assert_eq!((look(&mut fleet), look(&mut fleet)), (1, 0));
        make(&mut fleet);
        assert_eq!(look(&mut fleet), 0);
        let ready = fleet.state.backups().filter(|backup| backup.status.phase == BackupPhase::Ready);
        assert_eq!(ready.count(), kept);
        fleet.now += DAY_MS;
    }
    assert!(fleet.state.backups().all(|backup| backup.spec.bandwidth_mib_s == 7));
    let overdue = |fleet: &Fleet| fleet.state.pool(PoolId(POOL)).unwrap().status.overdue.clone();
    assert!(overdue(&fleet).is_empty());

    report(&mut fleet, "it does not answer");
    fleet.now += 2 * DAY_MS;
    assert_eq!(look(&mut fleet), 0);
    let told = overdue(&fleet);
    assert!(told.len() == 3 && told.values().all(|why| why.contains("it does not answer")), "{told:?}");
    let revision = fleet.state.revision();
    look(&mut fleet);
    assert_eq!(fleet.state.revision(), revision, "nothing is said twice");
}

/// The host that takes a snapshot is told which backup it is for.
#[test]
fn a_snapshot_is_taken_for_its_backup() {
    let mut fleet = fleet();
    report(&mut fleet, "");
    assert_eq!(look(&mut fleet), 2);
    let orders = fleet.state.active_tasks().filter_map(|task| snapshot::order(&fleet.state, &task.spec.act));
    let told: Vec<BackupPlace> = orders.filter_map(|order| order.backup).collect();
    let are_known =
        told.iter().all(|told| fleet.state.backup(told.uid).is_some() && told.pool.as_str() == "nas");
    assert!(told.len() == 2 && are_known, "{told:?}");
}

/// While a backup of a VM takes longer than a day, no other is started for that VM.
#[test]
fn a_backup_under_way_is_waited_for() {
    let mut fleet = fleet();
    report(&mut fleet, "");
    assert_eq!(look(&mut fleet), 2);
    make_of(&mut fleet, "v11");
    fleet.now += DAY_MS;
    assert_eq!(look(&mut fleet), 1);
    let under_way = fleet.state.backups().filter(|backup| backup.status.phase == BackupPhase::Creating);
    let vms: Vec<&str> = under_way.map(|backup| backup.spec.vm_name.as_str()).collect();
    assert!(vms.len() == 2 && vms[0] != vms[1], "{vms:?}");
}

/// A backup that is started again gets another uid. There may be data of the first one that the cluster no longer knows:
/// after a restore from an older state, or after somebody has deleted the backup.
#[test]
fn no_two_backups_have_the_same_uid() {
    let mut fleet = fleet();
    report(&mut fleet, "");
    let before = fleet.state.clone();
    let mut known = BTreeSet::new();
    let mut begin = |fleet: &mut Fleet| {
        assert_eq!(look(fleet), 2);
        for backup in fleet.state.backups() {
            assert!(known.insert(backup.metadata.uid), "{}", backup.metadata.name);
        }
    };
    begin(&mut fleet);
    fleet.state = before;
    fleet.restore();
    begin(&mut fleet);

    make(&mut fleet);
    fleet.now += ANSWER_LIFETIME_MS + 1;
    fleet.ok(&Command::Sweep);
    for uid in fleet.state.backups().map(|backup| backup.metadata.uid.0).collect::<Vec<_>>() {
        fleet.write(Write::Object(ObjectWrite::Delete { kind: Kind::Backup, uid }));
    }
    begin(&mut fleet);
}

fn pool(fleet: &Fleet) -> &Pool {
    fleet.state.pool(PoolId(POOL)).unwrap()
}

fn change(fleet: &mut Fleet, edit: impl FnOnce(&mut PoolSpec)) {
    let mut pool = pool(fleet).clone();
    edit(&mut pool.spec);
    fleet.write(Write::Object(ObjectWrite::Update { uid: POOL, object: Box::new(pool.into()) }));
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// Makes all backups that are due. Returns their number.
fn make_all(fleet: &mut Fleet) -> usize {
    let round = || Some(look(fleet)).filter(|begun| *begun > 0).inspect(|_| make(fleet));
    std::iter::from_fn(round).sum()
}

fn events(fleet: &Fleet, reason: &str) -> usize {
    fleet.state.events().filter(|event| event.spec.reason == reason).count()
}

fn skipped(fleet: &Fleet) -> Vec<String> {
    pool(fleet).status.schedules.values().flat_map(|status| status.skipped.values().cloned()).collect()
}

/// A second schedule waits for its weekday in its time zone, and each schedule deletes only its own backups.
#[test]
fn each_schedule_makes_and_keeps_its_own_backups() {
    let mut fleet = fleet();
    report(&mut fleet, "");
    // A Monday.
    fleet.now = serde_json::from_str::<Timestamp>("\"2040-01-02T12:00:00Z\"").unwrap().0;
    assert_eq!(make_all(&mut fleet), 3);
    let weekly = BackupPlan {
        days: [Weekday::Thu].into(),
        time_zone: "Pacific/Auckland".to_owned(),
        keep: KeepRules { latest: 1, ..KeepRules::default() },
        ..BackupPlan::default()
    };
    change(&mut fleet, |spec| spec.schedules = [(name("weekly"), weekly)].into());
    assert_eq!(make_all(&mut fleet), 0);
    let next_day = |_| {
        fleet.now += DAY_MS;
        make_all(&mut fleet)
    };
    // At noon on Wednesday it is Thursday in Auckland.
    assert_eq!((0..10).map(next_day).collect::<Vec<_>>(), [3, 6, 3, 3, 3, 3, 3, 3, 6, 3]);
    let kept = |schedule: Option<Name>, utc_offset_min| {
        let specs = fleet.state.backups().map(|backup| &backup.spec);
        specs.filter(|spec| spec.schedule == schedule && spec.utc_offset_min == utc_offset_min).count()
    };
    assert_eq!((kept(None, 0), kept(Some(name("weekly")), 13 * 60)), (6, 3));
    assert_eq!(events(&fleet, "BackupSkipped") + events(&fleet, "BackupOverdue"), 0);
}

/// Whatever keeps a backup from being made is stored at the first look, is one event, and is forgotten once the backup is made.
#[test]
fn a_skipped_backup_is_reported_at_once() {
    let mut fleet = fleet();
    report(&mut fleet, "it does not answer");
    assert_eq!((look(&mut fleet), look(&mut fleet)), (0, 0));
    assert_eq!(skipped(&fleet).iter().filter(|why| why.contains("it does not answer")).count(), 3);
    assert_eq!(events(&fleet, "BackupSkipped"), 3);
    report(&mut fleet, "");
    assert_eq!((make_all(&mut fleet), skipped(&fleet).len()), (3, 0));

    fleet.now += DAY_MS;
    assert_eq!(look(&mut fleet), 2);
    assert!(skipped(&fleet).is_empty(), "the third only waits for its turn");
    fleet.now += DAY_MS;
    look(&mut fleet);
    let why = skipped(&fleet);
    assert!(why[0].contains("is still being made") && why[2].contains("waits for other backups"), "{why:?}");

    make_of(&mut fleet, "none");
    let is_backup = |act: &Act| matches!(act, Act::Backup { .. });
    let task = fleet.state.active_tasks().find(|task| is_backup(&task.spec.act)).unwrap().metadata.uid;
    fleet.now -= DAY_MS - 1;
    let message = "no space left".to_owned();
    fleet.ok(&Command::Progress {
        task,
        phase: TaskPhase::Failed,
        progress_percent: 0,
        message,
        drain: None,
    });
    look(&mut fleet);
    assert!(
        skipped(&fleet).iter().any(|why| why.ends_with("is Failed: no space left")),
        "{:?}",
        skipped(&fleet)
    );
}

#[test]
fn a_selector_that_matches_nothing_is_reported_once() {
    let mut fleet = fleet();
    change(&mut fleet, |spec| spec.backups.as_mut().unwrap().vms = "teir=prod".to_owned());
    assert_eq!((look(&mut fleet), look(&mut fleet)), (0, 0));
    assert_eq!(events(&fleet, "BackupSelectsNothing"), 1);
}

/// The tasks on the pool after the leader has started those that are due.
fn upkeep(fleet: &mut Fleet) -> Vec<Act> {
    let mut commands = Vec::new();
    backup_upkeep::step(&fleet.state, Timestamp(fleet.now), &mut commands);
    commands.iter().for_each(|command| fleet.ok(command));
    fleet
        .state
        .active_tasks()
        .filter(|task| task.spec.uid == POOL)
        .map(|task| task.spec.act.clone())
        .collect()
}

fn end_check(fleet: &mut Fleet, damage_met: Option<Timestamp>) {
    let task = fleet.state.active_tasks().next().unwrap().metadata.uid;
    let checked = CheckedBackups { is_last: true, damage_met, ..CheckedBackups::default() };
    fleet.ok(&Command::BackupsChecked { task, checked });
}

#[test]
fn a_full_pool_is_cleaned_up_for_backups_that_are_due() {
    let mut fleet = fleet();
    report_free(&mut fleet, 50, "");
    assert_eq!((look(&mut fleet), look(&mut fleet)), (0, 0));
    assert_eq!(upkeep(&mut fleet), [Act::Reclaim]);
}

/// Each time that a host meets damage, the pool is checked once.
#[test]
fn damage_that_a_host_meets_starts_a_check() {
    let mut fleet = fleet();
    report(&mut fleet, "");
    assert_eq!(upkeep(&mut fleet), []);
    for met in [5, 9].map(|at| Some(Timestamp(at))) {
        let mut capabilities =
            HostCapabilities::clone(&fleet.state.host(host(0)).unwrap().status.capabilities);
        capabilities.pools.values_mut().for_each(|seen| seen.damage_met = met);
        fleet.ok(&Command::SetCapabilities { host: host(0), session: 1, capabilities });
        upkeep(&mut fleet);
        assert_eq!(upkeep(&mut fleet), [Act::CheckBackups { verify: false }]);
        end_check(&mut fleet, met);
        fleet.now += DAY_MS;
        assert_eq!(upkeep(&mut fleet), []);
    }
}

/// A pool is verified once in each turn. A verification that could not be completed is tried again after a pause.
#[test]
fn a_pool_is_verified_by_its_schedule() {
    let mut fleet = fleet();
    report(&mut fleet, "");
    fleet.now = fleet.now.next_multiple_of(DAY_MS);
    change(&mut fleet, |spec| spec.verify = Some(Timetable::default()));
    let verifies = [Act::CheckBackups { verify: true }];
    assert_eq!(upkeep(&mut fleet), verifies);
    let task = fleet.state.active_tasks().next().unwrap().metadata.uid;
    let message = "its host is down".to_owned();
    fleet.ok(&Command::Progress {
        task,
        phase: TaskPhase::Failed,
        progress_percent: 0,
        message,
        drain: None,
    });
    assert_eq!(upkeep(&mut fleet), []);
    fleet.now += backup_upkeep::RETRY_MS;
    assert_eq!(upkeep(&mut fleet), verifies);
    end_check(&mut fleet, None);
    fleet.now += DAY_MS / 2;
    assert_eq!(upkeep(&mut fleet), []);
    fleet.now += DAY_MS / 2;
    assert_eq!(upkeep(&mut fleet), verifies);
}

#[test]
fn a_queued_backup_starts_when_its_host_is_free_and_only_if_still_selected() {
    for (selector, expected) in [("", 1), ("tier=prod", 0)] {
        let (mut fleet, mut commands) = (fleet(), Vec::new());
        report(&mut fleet, "");
        let mut queue = backup_plan::step(&fleet.state, Timestamp(fleet.now), &mut commands);
        fleet.all_ok(&commands);
        let mut resume = |fleet: &mut Fleet| {
            let mut commands = Vec::new();
            queue.step(&fleet.state, Timestamp(fleet.now), &mut commands);
            fleet.all_ok(&commands);
            commands.len()
        };
        assert_eq!(resume(&mut fleet), 0);
        make_of(&mut fleet, "v10");
        change(&mut fleet, |spec| spec.backups.as_mut().unwrap().vms = selector.to_owned());
        assert_eq!([resume(&mut fleet), resume(&mut fleet), look(&mut fleet)], [expected, 0, 0]);
    }
}

#[test]
fn a_backup_waits_for_the_pool_with_the_disks() {
    let mut fleet = fleet();
    let (uid, mut disks) = (Uuid::from_u128(8), pool(&fleet).clone());
    disks.metadata.name = name("disks");
    disks.spec = PoolSpec { path: "/srv/disks".to_owned(), ..PoolSpec::default() };
    fleet.write(Write::Object(ObjectWrite::Create { uid, object: Box::new(disks.into()) }));
    report(&mut fleet, "");
    let report_disks = |fleet: &mut Fleet, problem: &str| {
        let mut capabilities =
            HostCapabilities::clone(&fleet.state.host(host(0)).unwrap().status.capabilities);
        let seen = HostPool {
            uid: PoolId(uid),
            problem: problem.to_owned(),
            ..capabilities.pools[&name("nas")].clone()
        };
        capabilities.pools.insert(name("disks"), seen);
        fleet.ok(&Command::SetCapabilities { host: host(0), session: 1, capabilities });
    };
    report_disks(&mut fleet, "");
    let disk = Disk { pool: Some(name("disks")), ..Disk::new(name("vda"), DiskSource::EmptyMib(8)) };
    fleet.begin(13, 0, VmSpec { disks: vec![disk], ..VmSpec::new(256) });
    report_disks(&mut fleet, "it does not answer");
    assert_eq!((make_all(&mut fleet), skipped(&fleet).len()), (3, 1));
    report_disks(&mut fleet, "");
    assert_eq!(look(&mut fleet), 1);
}
