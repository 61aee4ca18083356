//! Tests of VMs with UEFI variables and a TPM whose disks are in storage pools: they are tied to a host only as long as no
//! pool has the newest data.

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Disk, DiskSource, Power, Uefi, VmSpec, VmStatus};
use dunlin_model::{Kind, Labels, Level, Name};

use super::disk_moves::{self, ended, handed_over, task_about};
use super::snapshots::{create as snapshot, task_id};
use super::volumes::name;
use super::{Fleet, host_id, vm_id};
use crate::Rejected;
use crate::command::{Command, FirmwareCopied, Seen, Write};

/// A spec with one disk for each of these pools, named after it. None: a disk on the host.
fn spec(pools: &[Option<&str>]) -> VmSpec {
    let disk = |pool: &Option<&str>| Disk {
        pool: pool.map(name),
        ..Disk::new(name(pool.unwrap_or("own")), DiskSource::EmptyMib(8))
    };
    let disks = pools.iter().map(disk).collect();
    VmSpec { uefi: Some(Uefi::default()), tpm: true, disks, power: Power::Running, ..VmSpec::new(64) }
}

/// Two hosts with the pools `fast` and `slow`, and a VM that has run on the first one and is off.
fn fleet(pools: &[Option<&str>]) -> Fleet {
    let mut fleet = disk_moves::fleet();
    let capabilities = HostCapabilities::clone(&fleet.state.host(host_id(0)).unwrap().status.capabilities);
    fleet.ok(&Command::SetCapabilities { host: host_id(1), session: 1, capabilities });
    fleet.create(2, spec(pools));
    run(&mut fleet, 0);
    stop(&mut fleet);
    fleet
}

fn run(fleet: &mut Fleet, host: u64) {
    power(fleet, Power::Running);
    fleet.bind(2, host).unwrap();
    fleet.observe(2, Seen::Running { pid: Some(7), vnc: None }).unwrap();
}

fn stop(fleet: &mut Fleet) {
    power(fleet, Power::Stopped);
    fleet.observe(2, Seen::Stopped).unwrap();
}

fn power(fleet: &mut Fleet, power: Power) {
    fleet.write_ok(Write::SetPower { uid: vm_id(2), power });
}

fn status(fleet: &Fleet) -> &VmStatus {
    &fleet.state.vm(vm_id(2)).unwrap().status
}

/// What the leader proposes when this host has reported that these pools have everything.
fn copied(fleet: &Fleet, host: u64, pools: &[&str]) -> Command {
    let vm = fleet.state.vm(vm_id(2)).unwrap();
    Command::FirmwareCopied(FirmwareCopied {
        vm: vm_id(2),
        generation: vm.metadata.generation,
        incarnation: vm.status.incarnation,
        host: host_id(host),
        pools: pools.iter().map(|pool| name(pool)).collect(),
        ran: vm.status.incarnation,
    })
}

#[track_caller]
fn copy(fleet: &mut Fleet, host: u64, pools: &[&str]) {
    fleet.ok(&copied(fleet, host, pools));
}

/// Checks to which host the VM is tied, and which pools have copies of its firmware data.
#[track_caller]
fn is(fleet: &Fleet, tied: Option<u64>, pools: &[&str]) {
    let pools: Vec<Name> = pools.iter().map(|pool| name(pool)).collect();
    let found = (status(fleet).volumes_on, status(fleet).firmware_in.iter().cloned().collect::<Vec<_>>());
    assert_eq!(found, (tied.map(host_id), pools));
}

fn set(fleet: &mut Fleet, pools: &[Option<&str>]) -> Result<(), Rejected> {
    change(fleet, spec(pools))
}

fn change(fleet: &mut Fleet, spec: VmSpec) -> Result<(), Rejected> {
    let revision = fleet.state.vm(vm_id(2)).unwrap().metadata.revision;
    let spec = VmSpec { power: Power::Stopped, ..spec };
    let write = fleet.write(Write::UpdateVm { uid: vm_id(2), revision, labels: Labels::new(), spec });
    fleet.try_apply(&write).map(drop)
}

fn move_disk(fleet: &mut Fleet, number: u64, pool: Option<&str>) -> Result<(), Rejected> {
    let act = Act::MoveDisk { disk: name("fast"), pool: pool.map(name), host: None, bandwidth_mib_s: 0 };
    let write = fleet.write(task_about(number, act, Kind::Vm, vm_id(2).0));
    fleet.try_apply(&write).map(drop)
}

/// Once its host has copied the newest data, the VM starts on any host, which then has the newest. Earlier copies no longer
/// count, nor do reports of a host that had the VM before.
#[test]
fn the_last_copy_sets_it_free() {
    let mut fleet = fleet(&[Some("fast")]);
    is(&fleet, Some(0), &[]);
    let early = copied(&fleet, 0, &["fast"]);
    run(&mut fleet, 0);
    fleet.refused(&early);
    fleet.refused(&copied(&fleet, 0, &["fast"]));
    stop(&mut fleet);
    fleet.refused(&early);
    fleet.refused(&copied(&fleet, 1, &["fast"]));
    copy(&mut fleet, 0, &["fast"]);
    is(&fleet, None, &["fast"]);
    assert_eq!(status(&fleet).firmware_incarnation, Some(status(&fleet).incarnation));
    run(&mut fleet, 1);
    is(&fleet, Some(1), &[]);
    stop(&mut fleet);
    fleet.refused(&copied(&fleet, 0, &["fast"]));
    copy(&mut fleet, 1, &["fast"]);
    run(&mut fleet, 0);
    is(&fleet, Some(0), &[]);
}

/// A host that could not start the VM has no newer data, so the host before still counts as the last.
#[test]
fn a_refused_start_changes_nothing() {
    let mut fleet = fleet(&[Some("fast")]);
    copy(&mut fleet, 0, &["fast"]);
    power(&mut fleet, Power::Running);
    fleet.bind(2, 1).unwrap();
    fleet.observe(2, Seen::Refused { message: "no".to_owned() }).unwrap();
    is(&fleet, None, &["fast"]);
    assert_eq!(status(&fleet).last_host, Some(host_id(0)));
}

/// A local disk ties the VM all the same. A VM that dies and is to run again need not wait for its host.
#[test]
fn it_waits_for_disks_alone() {
    let mut fleet = fleet(&[Some("fast"), None]);
    copy(&mut fleet, 0, &["fast"]);
    is(&fleet, Some(0), &["fast"]);
    set(&mut fleet, &[Some("fast")]).unwrap();
    is(&fleet, None, &["fast"]);

    run(&mut fleet, 0);
    fleet.observe(2, Seen::Died { message: "killed".to_owned() }).unwrap();
    fleet.bind(2, 1).unwrap_err();
    copy(&mut fleet, 0, &["fast"]);
    fleet.bind(2, 1).unwrap();
}

/// The VM starts with copies in the pools where it has disks. If those have none, it is tied to its last host.
#[test]
fn other_pools_have_no_copy() {
    let mut fleet = fleet(&[Some("fast"), Some("slow")]);
    copy(&mut fleet, 0, &["fast", "slow"]);
    set(&mut fleet, &[Some("slow")]).unwrap();
    is(&fleet, None, &["slow"]);
    set(&mut fleet, &[Some("fast")]).unwrap();
    is(&fleet, Some(0), &[]);
    copy(&mut fleet, 0, &["fast"]);
    is(&fleet, None, &["fast"]);
}

/// A host that has made a new disk of the VM, but could not start it, does not have the copy yet. Until the VM has started
/// there, nothing is done that needs data which only the pool and the last host have.
#[test]
fn it_starts_once_where_it_got_a_disk() {
    let mut fleet = fleet(&[Some("fast")]);
    copy(&mut fleet, 0, &["fast"]);
    set(&mut fleet, &[Some("fast"), None]).unwrap();
    power(&mut fleet, Power::Running);
    fleet.bind(2, 1).unwrap();
    fleet.observe(2, Seen::VolumesMade).unwrap();
    fleet.observe(2, Seen::Refused { message: "no".to_owned() }).unwrap();
    is(&fleet, Some(1), &["fast"]);
    fleet.refused(&copied(&fleet, 1, &["fast"]));
    let refusals = [
        fleet.write_refused(snapshot(1, 2, false)),
        set(&mut fleet, &[None]).unwrap_err(),
        move_disk(&mut fleet, 1, None).unwrap_err(),
    ];
    for refused in refusals {
        assert!(refused.message.contains("start it once"), "{refused}");
    }
    run(&mut fleet, 1);
    stop(&mut fleet);
    set(&mut fleet, &[None]).unwrap();
    is(&fleet, Some(1), &[]);
}

/// The last disk cannot leave the pool with the only copy, if no host has the newest data any more.
#[test]
fn the_only_copy_stays() {
    let mut fleet = fleet(&[Some("fast")]);
    copy(&mut fleet, 0, &["fast"]);
    fleet.write_ok(Write::RemoveHost { uid: host_id(0), force: true });
    is(&fleet, None, &["fast"]);
    let refused = set(&mut fleet, &[Some("slow")]).unwrap_err();
    assert!(refused.message.contains("start it once"), "{refused}");
    set(&mut fleet, &[Some("slow"), Some("fast")]).unwrap();
    run(&mut fleet, 1);
    stop(&mut fleet);
    set(&mut fleet, &[Some("slow")]).unwrap();
    is(&fleet, Some(1), &[]);
}

/// A VM without UEFI variables and TPM is not tied by them, and neither is one that got them and has yet to start. The same
/// holds for a spec that a snapshot brings back.
#[test]
fn firmware_comes_and_goes() {
    let mut fleet = fleet(&[Some("fast")]);
    copy(&mut fleet, 0, &["fast"]);
    change(&mut fleet, VmSpec { uefi: None, tpm: false, ..spec(&[Some("fast")]) }).unwrap();
    is(&fleet, None, &[]);
    fleet.write_ok(snapshot(1, 2, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    set(&mut fleet, &[Some("fast")]).unwrap();
    is(&fleet, None, &[]);
    run(&mut fleet, 0);
    stop(&mut fleet);
    is(&fleet, Some(0), &[]);
    fleet.write_ok(task_about(2, Act::Revert { snapshot: name("s1") }, Kind::Vm, vm_id(2).0));
    fleet.ok(&Command::Reverted { task: task_id(2), saved: None });
    is(&fleet, None, &[]);
}

/// No pool has the firmware data that a snapshot keeps or brings back, however its task ends.
#[test]
fn a_revert_ties_it_again() {
    let mut fleet = fleet(&[Some("fast")]);
    copy(&mut fleet, 0, &["fast"]);
    fleet.write_ok(snapshot(1, 2, false));
    fleet.ok(&Command::SnapshotTaken {
        task: task_id(1),
        size: Default::default(),
        boot_entries: Default::default(),
    });
    is(&fleet, Some(0), &[]);
    copy(&mut fleet, 0, &["fast"]);
    let revert = |fleet: &mut Fleet, task: u64, end: Command| {
        fleet.write_ok(task_about(task, Act::Revert { snapshot: name("s1") }, Kind::Vm, vm_id(2).0));
        is(fleet, Some(0), &[]);
        fleet.refused(&copied(fleet, 0, &["fast"]));
        let early = copied(fleet, 0, &["fast"]);
        fleet.ok(&end);
        is(fleet, Some(0), &[]);
        early
    };
    revert(&mut fleet, 2, ended(2, TaskPhase::Failed));
    copy(&mut fleet, 0, &["fast"]);
    let early = revert(&mut fleet, 3, Command::Reverted { task: task_id(3), saved: None });
    fleet.refused(&early);
    copy(&mut fleet, 0, &["fast"]);
    is(&fleet, None, &["fast"]);
}

/// The copy moves to another pool with the disk, whichever host moves it. To a host the disk can only move if that has the newest data.
#[test]
fn a_copy_moves_with_its_disk() {
    let mut fleet = fleet(&[Some("fast")]);
    copy(&mut fleet, 0, &["fast"]);
    fleet.ok(&Command::CloseSession { host: host_id(0), session: 1, message: String::new() });
    let refused = move_disk(&mut fleet, 1, None).unwrap_err();
    assert!(refused.message.contains("host h0, which is not up"), "{refused}");
    move_disk(&mut fleet, 1, Some("slow")).unwrap();
    assert_eq!(fleet.state.order_of(task_id(1)).map(|order| order.host), Some(host_id(1)));
    fleet.ok(&handed_over(1));
    fleet.ok(&ended(1, TaskPhase::Succeeded));
    is(&fleet, None, &["slow"]);
}

/// A cluster with releases that do not know of such copies behaves as before.
#[test]
fn below_its_level_it_stays_tied() {
    let mut fleet = Fleet::at(Level(2), 2);
    fleet.create(2, spec(&[]));
    run(&mut fleet, 0);
    stop(&mut fleet);
    let refused = fleet.refused(&copied(&fleet, 0, &["fast"]));
    assert!(refused.message.contains("needs feature level 3"), "{refused}");
    is(&fleet, Some(0), &[]);
}
