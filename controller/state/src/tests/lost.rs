//! Tests of what VMs lose with a host that is removed, and how they continue.

use dunlin_model::event::Event;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Disk, DiskSource, LOST_WITH_HOST, Power, Uefi, Vm, VmPhase, VmSpec};
use dunlin_model::{Kind, Labels, Level};

use super::snapshots::{create as snapshot, task_id};
use super::{Fleet, host_id, join, open, vm_id};
use crate::Rejected;
use crate::command::{Command, Seen, Write};

fn disks(names: &[&str]) -> Vec<Disk> {
    names.iter().map(|name| Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(8))).collect()
}

/// Two hosts, and a VM with disk `vda` that runs on the first.
fn running(level: Level, uefi: Option<Uefi>) -> Fleet {
    let mut fleet = Fleet::at(level, 2);
    fleet.create(1, VmSpec { power: Power::Running, disks: disks(&["vda"]), uefi, ..VmSpec::new(64) });
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    fleet
}

fn stopped() -> Fleet {
    let mut fleet = running(Level::NEWEST, None);
    power(&mut fleet, Power::Stopped);
    fleet.observe(1, Seen::Stopped).unwrap();
    fleet
}

fn power(fleet: &mut Fleet, power: Power) {
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power });
}

fn lose_host(fleet: &mut Fleet) {
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
}

fn vm(fleet: &Fleet) -> &Vm {
    fleet.state.vm(vm_id(1)).unwrap()
}

fn change(fleet: &mut Fleet, names: &[&str]) -> Result<(), Rejected> {
    let spec = VmSpec { disks: disks(names), ..VmSpec::clone(&vm(fleet).spec) };
    let revision = vm(fleet).metadata.revision;
    let command = fleet.write(Write::UpdateVm { uid: vm_id(1), revision, labels: Labels::new(), spec });
    fleet.try_apply(&command).map(drop)
}

/// The reason that the VM shows. Checks that its message contains this text.
#[track_caller]
fn reason(fleet: &Fleet, says: &str) -> String {
    let status = &vm(fleet).status;
    assert!(status.message.contains(says), "{}", status.message);
    status.reason.clone()
}

/// Starts the VM, and checks whether it can be bound to the other host.
#[track_caller]
fn starts(fleet: &mut Fleet, expected: bool) {
    power(fleet, Power::Running);
    let bound = fleet.bind(1, 1);
    assert_eq!(bound.is_ok(), expected, "{bound:?}");
}

fn is_told(fleet: &Fleet, message: &str) -> bool {
    let mut events = fleet.state.all::<Event>();
    events.any(|event| event.spec.reason == LOST_WITH_HOST && event.spec.message == message)
}

/// A VM that ran on the removed host says what was lost. When it is started, it waits until the lost disk is taken out.
#[test]
fn a_vm_waits_for_a_lost_disk() {
    let mut fleet = running(Level::NEWEST, None);
    lose_host(&mut fleet);
    assert_eq!(vm(&fleet).status.phase, VmPhase::Failed);
    assert_eq!(reason(&fleet, "and disk vda went with it"), "HostRemoved");
    assert!(is_told(&fleet, "has lost disk vda with host h0"));
    starts(&mut fleet, false);
    assert_eq!(reason(&fleet, "`dunlin vm set vm1 --remove-disk vda`"), LOST_WITH_HOST);
    change(&mut fleet, &[]).unwrap();
    assert_eq!(reason(&fleet, ""), "");
    starts(&mut fleet, true);
}

/// New disks, as a restore makes them, must replace all lost ones, not only some.
#[test]
fn new_disks_replace_lost_ones() {
    let mut fleet = stopped();
    change(&mut fleet, &["vda", "vdb"]).unwrap();
    lose_host(&mut fleet);
    assert_eq!(reason(&fleet, "has lost disk vda, disk vdb"), LOST_WITH_HOST);
    let beside = change(&mut fleet, &["vda", "vdb", "vdc"]).unwrap_err();
    assert!(beside.message.contains("has lost disk vda, disk vdb"), "{beside}");
    change(&mut fleet, &["vdb"]).unwrap();
    starts(&mut fleet, false);
    assert_eq!(reason(&fleet, "has lost disk vdb with"), LOST_WITH_HOST);
    change(&mut fleet, &["vda-1"]).unwrap();
    starts(&mut fleet, true);
    fleet.observe(1, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    assert_eq!(vm(&fleet).status.volumes_on, Some(host_id(1)));
}

/// Earlier changes count: a disk that was taken out before is not missing. One that was to be restored may have been made
/// on that host, and is restored once more.
#[test]
fn what_was_changed_before_counts() {
    let mut fleet = running(Level::NEWEST, Some(Uefi::default()));
    power(&mut fleet, Power::Stopped);
    fleet.observe(1, Seen::Stopped).unwrap();
    change(&mut fleet, &[]).unwrap();
    assert_eq!(vm(&fleet).status.volumes_on, Some(host_id(0)));
    lose_host(&mut fleet);
    assert!(is_told(&fleet, "has lost its UEFI variables with host h0"));
    starts(&mut fleet, true);

    let mut fleet = stopped();
    change(&mut fleet, &["vda-1"]).unwrap();
    lose_host(&mut fleet);
    starts(&mut fleet, false);
    assert_eq!(reason(&fleet, "has lost disk vda-1 with"), LOST_WITH_HOST);
    change(&mut fleet, &["vda-2"]).unwrap();
    starts(&mut fleet, true);
}

/// If a host comes back unchanged, its disks are there again.
#[test]
fn a_host_brings_its_disks_back() {
    let mut fleet = stopped();
    lose_host(&mut fleet);
    assert_eq!(reason(&fleet, "has lost disk vda"), LOST_WITH_HOST);
    fleet.ok(&fleet.token("again"));
    fleet.ok(&join(0, "again", "new"));
    fleet.ok(&open(Level::NEWEST, 0, 1));
    assert_eq!(reason(&fleet, ""), "");
    starts(&mut fleet, false);
    fleet.bind(1, 0).unwrap();
}

/// A VM cannot be reverted to a snapshot that was lost with its host.
#[test]
fn snapshots_are_lost_too() {
    let mut fleet = running(Level::NEWEST, None);
    fleet.write_ok(snapshot(1, 1, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    lose_host(&mut fleet);
    change(&mut fleet, &["vda-1"]).unwrap();
    starts(&mut fleet, true);
    fleet.observe(1, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    let act = Act::Revert { snapshot: "s1".parse().unwrap() };
    let spec = TaskSpec { act, kind: Kind::Vm, uid: vm_id(1).0, name: "any".parse().unwrap() };
    let revert = Write::CreateTask { uid: task_id(2), name: "t2".parse().unwrap(), spec };
    let refused = fleet.write_refused(revert);
    assert!(refused.message.contains("snapshot s1 was lost with h0"), "{refused}");
}

/// Below the feature level a VM stays tied to the removed host, as before. It is untied once the level is raised.
#[test]
fn below_its_level_a_vm_stays_tied() {
    let mut fleet = running(Level(2), None);
    lose_host(&mut fleet);
    assert_eq!(vm(&fleet).status.message, "host h0 was removed while it was bound to it");
    change(&mut fleet, &["vda-1"]).unwrap();
    starts(&mut fleet, false);
    fleet.ok(&Command::RaiseLevel { to: Level::LOST_DISKS });
    starts(&mut fleet, false);
    change(&mut fleet, &["vda-2"]).unwrap();
    starts(&mut fleet, true);
}
