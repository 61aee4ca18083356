//! Tests of volumes after a restore: guests that the state does not know may have them.

use dunlin_model::host::Stranger;
use dunlin_model::vm::{Built, Disk, DiskSource, Vm, VmPhase, VmSpec};
use dunlin_model::{Incarnation, Level, Timestamp};

use super::restored::uncordon;
use super::volumes::{VOLUME, fleet, give, name, refused, run, try_set, with, without};
use super::{Fleet, host_id, open, random, vm_id};
use crate::State;
use crate::command::{Command, Seen, Write};

/// The cluster as restored from a backup taken now. Both hosts have connected since, and take VMs.
fn restored(Fleet { state, now, .. }: Fleet) -> Fleet {
    let now = now + 60_000;
    let state = state.restored(None, Timestamp(now));
    let mut fleet = Fleet { index: state.index(), now, state };
    for host in 0..2 {
        fleet.ok(&open(Level::NEWEST, host, 2));
        uncordon(&mut fleet, host);
    }
    fleet
}

/// A host reports its guests: none that the state does not know, or one that has the volume.
fn told(fleet: &Fleet, host: u64, has_volume: bool) -> Command {
    let host = host_id(host);
    let session = fleet.state.host(host).map_or(1, |host| host.status.session);
    let later = Stranger {
        vm: vm_id(9),
        name: name("later"),
        volumes: [VOLUME].into(),
        undescribed: false,
        project: None,
        addresses: Vec::new(),
        lacks: Vec::new(),
    };
    Command::Strangers { host, session, found: if has_volume { vec![later] } else { Vec::new() } }
}

/// A VM gets its volume only once every host has reported that no unknown guest has it. A host that is down has not
/// reported, until it is removed.
#[test]
fn a_volume_waits_for_every_host() {
    let mut fleet = fleet();
    fleet.create(1, with(false));
    let mut fleet = restored(fleet);
    refused(fleet.bind(1, 0).map(drop), "a VM on host h0 may have it");
    fleet.ok(&told(&fleet, 0, false));
    refused(fleet.bind(1, 0).map(drop), "a VM on host h1 may have it");
    fleet.ok(&told(&fleet, 1, true));
    refused(fleet.bind(1, 0).map(drop), "guest later on host h1 has it");

    fleet.ok(&Command::CloseSession { host: host_id(1), session: 2, message: String::new() });
    refused(fleet.bind(1, 0).map(drop), "dunlin host remove h1 --force");
    let remove = |force| Write::RemoveHost { uid: host_id(1), force };
    let held = fleet.write_refused(remove(false)).message;
    assert!(held.contains("guest later, which the cluster does not know"), "{held}");
    fleet.write_ok(remove(true));
    fleet.bind(1, 0).unwrap();
}

/// A running VM does not get the volume either. Once the unknown guest is adopted, the volume belongs to that VM.
#[test]
fn a_running_vm_does_not_get_it() {
    let mut fleet = restored(fleet());
    run(&mut fleet, 1, without());
    fleet.ok(&told(&fleet, 0, true));
    fleet.ok(&told(&fleet, 1, false));
    refused(try_set(&mut fleet, 1, with(false)), "guest later on host h0 has it");
    let (uid, host, continues) = (vm_id(9), host_id(0), Some(Incarnation(1)));
    fleet.write_ok(Write::AdoptVm {
        uid,
        name: name("later"),
        spec: with(false),
        host,
        continues,
        recorded: None,
    });
    assert!(fleet.state.host(host).unwrap().status.strangers.is_empty());
    refused(try_set(&mut fleet, 1, with(false)), "VM later has it");
}

#[test]
fn a_disk_that_was_replaced_since_the_backup_is_kept_after_the_adoption() {
    let with_disk =
        |called| VmSpec { disks: vec![Disk::new(name(called), DiskSource::EmptyMib(8))], ..without() };
    let mut fleet = fleet();
    run(&mut fleet, 1, with_disk("old"));
    let mut fleet = restored(fleet);
    let (uid, host, continues) = (vm_id(1), host_id(0), Some(Incarnation(9)));
    fleet.write_ok(Write::AdoptVm {
        uid,
        name: name("vm1"),
        spec: with_disk("new"),
        host,
        continues,
        recorded: None,
    });
    assert_eq!(Vec::from_iter(fleet.state.vm(uid).unwrap().status.kept_disks.keys()), [&name("old")]);
}

/// A guest that the backup knows may have got the volume since. The VM that has it in the backup waits until it is free.
#[test]
fn a_known_guest_may_have_it() {
    let mut fleet = fleet();
    run(&mut fleet, 1, without());
    fleet.create(2, with(false));
    let mut fleet = restored(fleet);
    for host in 0..2 {
        fleet.ok(&told(&fleet, host, false));
    }
    fleet.observe(1, Seen::Built(Some(Built::of(&with(false))))).unwrap();
    refused(fleet.bind(2, 0).map(drop), "the guest of VM vm1 still uses it");
    fleet.observe(1, Seen::Built(None)).unwrap();
    fleet.bind(2, 0).unwrap();
}

/// Whatever hosts report and users do, no VM starts with a volume that somebody else may be writing to.
#[test]
fn any_commands_after_a_restore_keep_one_writer() {
    let (mut has_started, mut has_waited) = (false, false);
    for seed in 1..40_u64 {
        let mut fleet = restored(fleet());
        let mut number = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        for _ in 0..300 {
            number = number.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            let [.., d, c, b, a] = number.to_le_bytes();
            fleet.now += 1_000;
            let mut command = random::command(&fleet, (a, b, c));
            if d % 4 == 1 {
                command = told(&fleet, u64::from(a % 2), d % 16 == 1);
            } else if let Command::Write { write, .. } = &mut command {
                give(write, &Disk::new(name("vdb"), DiskSource::Volume(name("data"))));
            }
            let before = fleet.state.clone();
            let result = fleet.try_apply(&command);
            has_waited |= result.is_err_and(|refused| refused.message.contains("has to wait: volume data"));
            if fleet.state.vms().any(|vm| starts_with_volume(&before, vm)) {
                let is_free = before.hosts().all(|host| {
                    let status = &host.status;
                    !status.unheard && status.strangers.is_empty()
                });
                assert!(is_free, "somebody else may have it: {command:?}");
                has_started = true;
            }
        }
    }
    assert!(has_started && has_waited, "no VM with the volume was to start");
}

fn starts_with_volume(before: &State, vm: &Vm) -> bool {
    let started = before.vm(vm.metadata.uid).is_some_and(|old| old.status.phase == VmPhase::Starting);
    let has_volume = vm.spec.disks.iter().any(|disk| disk.volume().is_some());
    vm.status.phase == VmPhase::Starting && !started && has_volume
}
