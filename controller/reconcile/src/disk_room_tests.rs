//! Tests of migrations that copy disks: they go to hosts that report enough free disk space.

use dunlin_model::capabilities::{HostCapabilities, HostPool};
use dunlin_model::cluster::BalanceMode;
use dunlin_model::local_pool::local_pool;
use dunlin_model::migration::{
    Endpoint, MigrationCause, MigrationFigures, MigrationLimits, MigrationOutcome, MigrationSpec,
};
use dunlin_model::observed::ObservedVm;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::{Kind, MigrationId, PoolId, TaskId, Timestamp};
use dunlin_state::{Command, MigrationEvent, Write};
use uuid::Uuid;

use super::balance_tests::{Fleet, host, runs, vm};
use super::mirror::ROOM_REPORTED_MS;
use super::step;

/// Three guests on h0 whose disks take `taken_mib`, and the free disk space of h1 and h2. None: the host does not report it.
fn fleet(taken_mib: [Option<u64>; 3], free_mib: [Option<u64>; 2]) -> Fleet {
    let mut fleet = Fleet::new(BalanceMode::Off);
    let mut seen = Vec::new();
    for (number, taken_mib) in (0..).zip(taken_mib) {
        let incarnation = fleet.state.vm(vm(number)).unwrap().status.incarnation;
        seen.push(ObservedVm { taken_mib, ..runs(number, incarnation.0) });
    }
    fleet.hear(0, seen);
    for (number, free_mib) in (1..).zip(free_mib) {
        tell_room(&mut fleet, number, free_mib);
    }
    fleet
}

/// The host reports this much free space of 1000 MiB, of which a tenth is kept free. None: it does not report its disk space.
fn tell_room(fleet: &mut Fleet, number: u64, free_mib: Option<u64>) {
    let seen = free_mib.map(|free_mib| HostPool {
        prepared_by: Some(host(number)),
        total_mib: 1_000,
        free_mib,
        ..HostPool::new(PoolId(Uuid::from_u128(7)))
    });
    let known = HostCapabilities::clone(&fleet.state.host(host(number)).unwrap().status.capabilities);
    let pools = seen.into_iter().map(|seen| (local_pool(), seen)).collect();
    let capabilities = HostCapabilities { pools, ..known };
    fleet.ok(&Command::SetCapabilities { host: host(number), session: 1, capabilities });
}

fn migrate(fleet: &mut Fleet, number: u64) -> MigrationId {
    migrate_to(fleet, number, None)
}

pub(super) fn migrate_to(fleet: &mut Fleet, number: u64, to: Option<&str>) -> MigrationId {
    let uid = MigrationId(Uuid::from_u128(u128::from(number) + 1));
    let (name, vm_name) = (format!("m{number}").parse().unwrap(), format!("v{number}").parse().unwrap());
    let (cause, limits) = (MigrationCause::User, MigrationLimits::default());
    let to = to.map(|to| to.parse().unwrap());
    let spec = MigrationSpec { vm: vm(number), vm_name, to, cause, limits, grounds: None };
    fleet.write(Write::CreateMigration { uid, name, spec });
    uid
}

/// The leader takes one step. Returns what is new about the migrations: the host that each one goes to, or why it waits.
fn look(fleet: &mut Fleet) -> Vec<String> {
    let mut said = Vec::new();
    for command in step(&fleet.state, &fleet.observed, Timestamp(fleet.now)) {
        let Command::Migrate { event, .. } = &command else { continue };
        said.push(match event {
            MigrationEvent::Reserve { host, .. } => {
                fleet.state.host(*host).unwrap().metadata.name.to_string()
            }
            MigrationEvent::Wait { reason, message } => format!("{reason}: {message}"),
            other => panic!("{other:?}"),
        });
        fleet.ok(&command);
    }
    said
}

/// Takes a migration to its end, from the time when it has its destination.
fn arrive(fleet: &mut Fleet, migration: MigrationId, disk_mib: u64) {
    let figures = MigrationFigures { disk_bytes: disk_mib << 20, ..MigrationFigures::default() };
    for event in [
        MigrationEvent::Ready { endpoint: Endpoint::default() },
        MigrationEvent::Started,
        MigrationEvent::HandOver { figures },
        MigrationEvent::Arrived { figures, outcome: MigrationOutcome::Moved },
    ] {
        fleet.ok(&Command::Migrate { migration, event });
    }
}

/// The second migration waits for disk space while the first is under way to the only host that has enough, and until that
/// host has reported its free space since.
#[test]
fn migrations_to_one_host_share_its_room() {
    let mut fleet = fleet([Some(200), Some(200), None], [Some(400), Some(250)]);
    let first = migrate(&mut fleet, 0);
    migrate(&mut fleet, 1);
    let full = "DiskSpace: 2 hosts: not enough disk space for copies of its disks, with 10 % kept free (need 200 MiB, most free 150 \
                MiB); 1 host: the VM is already running there";
    assert_eq!(look(&mut fleet), ["h1", full]);
    assert!(look(&mut fleet).is_empty(), "nothing is new");
    arrive(&mut fleet, first, 200);
    fleet.now += ROOM_REPORTED_MS - 1;
    assert!(look(&mut fleet).is_empty(), "what is free there may be of before");
    fleet.now += 1;
    assert_eq!(look(&mut fleet), ["h1"]);
}

/// Older agents do not report what disks take, or how much is free: then no host is refused for lack of disk space.
#[test]
fn what_is_not_known_is_not_asked_for() {
    let mut fleet = fleet([None, Some(200), None], [Some(100), Some(100)]);
    migrate(&mut fleet, 0);
    migrate(&mut fleet, 1);
    let said = look(&mut fleet);
    assert!(said.len() == 2 && said[0] == "h1" && said[1].starts_with("DiskSpace: "), "{said:?}");
    tell_room(&mut fleet, 2, None);
    assert_eq!(look(&mut fleet), ["h2"]);
}

/// A migration to a host that the user has named may fill that host's disk, but needs enough free space, too.
#[test]
fn a_host_that_is_named_may_be_filled() {
    let mut fleet = fleet([Some(200), Some(200), Some(200)], [Some(250), Some(250)]);
    migrate(&mut fleet, 0);
    migrate_to(&mut fleet, 1, Some("h1"));
    migrate_to(&mut fleet, 2, Some("h1"));
    let said = look(&mut fleet);
    let [any, fills, late] = &said[..] else { panic!("{said:?}") };
    assert!(any.contains("with 10 % kept free (need 200 MiB, most free 150 MiB)"), "{any}");
    assert_eq!(fills, "h1");
    assert!(late.contains("copies of its disks (need 200 MiB, most free 50 MiB)"), "{late}");
}

/// A drain moves the VMs that it can, and names the one whose disks fit nowhere.
#[test]
fn a_drain_says_which_disks_fit_nowhere() {
    let mut fleet = fleet([Some(500), Some(10), None], [Some(400), Some(300)]);
    let (uid, name) = (TaskId(Uuid::from_u128(90)), "drain".parse().unwrap());
    let spec = TaskSpec { act: Act::Drain, kind: Kind::Host, uid: host(0).0, name: "h0".parse().unwrap() };
    fleet.write(Write::CreateTask { uid, name, spec });
    let commands = step(&fleet.state, &fleet.observed, Timestamp(fleet.now));
    let moved = commands.iter().filter_map(|command| match command {
        Command::Write { write: Write::CreateMigration { spec, .. }, .. } => Some(spec.vm),
        _ => None,
    });
    assert_eq!(moved.collect::<std::collections::BTreeSet<_>>(), [vm(1), vm(2)].into());
    let message = commands.iter().find_map(|command| match command {
        Command::Progress { message, .. } => Some(message.as_str()),
        _ => None,
    });
    let why = "VM v0: 2 hosts: not enough disk space for copies of its disks, with 10 % kept free (need 500 MiB, most free 300 MiB)";
    assert!(message.is_some_and(|message| message.contains(why)), "{message:?}");
}
