//! Tests of restored backups. In the same cluster, guests in the backup may still run; in another one, none does.

use dunlin_model::vm::{Disk, DiskSource, Power, VmSpec};
use dunlin_model::{ClusterId, ControllerId, Identity, Incarnation, Level, Timestamp};
use uuid::Uuid;

use super::{Fleet, host_id, open, vm_id};
use crate::command::{Command, NewVm, Seen, Write};
use crate::state::Fence;
use crate::trust::Holder;
use crate::{State, invariant};

/// One VM that ran on a host, and one that never did.
fn backup() -> (State, Timestamp) {
    let mut fleet = Fleet::new(1);
    fleet.running(1, 0, 256);
    fleet.create(2, VmSpec::new(256));
    (fleet.state, Timestamp(fleet.now + 60_000))
}

/// Every host reports that it has no guest which is newer than the backup.
pub(super) fn hear_all_hosts(fleet: &mut Fleet) {
    let hosts: Vec<_> = fleet.state.hosts().map(|host| (host.metadata.uid, host.status.session)).collect();
    for (host, session) in hosts {
        fleet.ok(&Command::Strangers { host, session, found: Vec::new() });
    }
}

/// Uncordons a host.
pub(super) fn uncordon(fleet: &mut Fleet, number: u64) {
    let uid = host_id(number);
    let revision = fleet.state.host(uid).unwrap().metadata.revision;
    fleet.write_ok(Write::UpdateHost {
        uid,
        bmc: None,
        revision,
        labels: Default::default(),
        cordoned: false,
        rack: None,
        zone: None,
        taints: Default::default(),
        resources: Default::default(),
    });
}

#[test]
fn the_same_cluster_waits_to_hear_of_its_guests() {
    let (mut saved, now) = backup();
    // The host that keeps the disks of a stopped VM was told an incarnation that the VM never had.
    let held = Incarnation(7);
    let fence = saved.fence(vm_id(2));
    saved.fences.insert(vm_id(2), Fence { highest: held, ..fence });
    let old = Identity::Controller(ControllerId(2));
    saved.trust.holders.insert(old.clone(), Holder::default());
    let state = saved.clone().restored(None, now);
    assert_eq!(state.vm(vm_id(2)).unwrap().status.incarnation, held);
    assert!(saved.trust().admits(&old, 3) && !state.trust().admits(&old, 3), "an old controller is heard");
    invariant::check(&state).unwrap();
    assert!(state.hosts().all(|host| host.spec.cordoned));
    assert!(state.revision() > saved.revision() && state.restored_at().0 > saved.index);
    assert!(state.is_unconfirmed(state.vm(vm_id(1)).unwrap()));
}

/// After a restore, nobody makes a new disk where a VM had one, until the VM has started: the disk may have moved since. A
/// new disk is made, but if its VM may have started since the backup, it is looked for first.
#[test]
fn what_a_vm_had_is_not_made_anew() {
    let mut fleet = Fleet::new(1);
    let disks = |names: &[&str]| {
        let disk = |name: &&str| Disk::new(name.parse().unwrap(), DiskSource::EmptyMib(8));
        VmSpec { power: Power::Running, disks: names.iter().map(disk).collect(), ..VmSpec::new(64) }
    };
    fleet.create(1, disks(&["vda", "vdb"]));
    fleet.create(2, disks(&["vda"]));
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    let now = Timestamp(fleet.now + 60_000);
    let state = fleet.state.restored(None, now);
    let mut fleet = Fleet { index: state.index(), now: now.0, state };
    let had = |fleet: &Fleet, vm| {
        let status = &fleet.state.vm(vm_id(vm)).unwrap().status;
        status.restored_disks.iter().map(ToString::to_string).collect::<Vec<String>>()
    };
    assert_eq!((had(&fleet, 1), had(&fleet, 2)), (vec!["vda".to_owned(), "vdb".to_owned()], Vec::new()));
    let unsure = |fleet: &Fleet, vm| fleet.state.vm(vm_id(vm)).unwrap().status.unsure_disks.len();
    assert_eq!((unsure(&fleet, 1), unsure(&fleet, 2)), (0, 1));

    for names in [&["vda"][..], &["vda", "vdb"]] {
        let revision = fleet.state.vm(vm_id(1)).unwrap().metadata.revision;
        let (uid, labels, spec) = (vm_id(1), Default::default(), disks(names));
        fleet.write_ok(Write::UpdateVm { uid, revision, labels, spec });
        assert_eq!(had(&fleet, 1), ["vda"], "the other one is new");
    }
    uncordon(&mut fleet, 0);
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Stopped });
    fleet.observe(1, Seen::Stopped).unwrap();
    fleet.write_ok(Write::SetPower { uid: vm_id(1), power: Power::Running });
    fleet.bind(1, 0).unwrap();
    assert_eq!(had(&fleet, 1), ["vda"]);
    fleet.observe(1, Seen::Running { pid: Some(8), vnc: None }).unwrap();
    assert!(had(&fleet, 1).is_empty());
    fleet.bind(2, 0).unwrap();
    assert_eq!(unsure(&fleet, 2), 1);
    fleet.observe(2, Seen::Running { pid: Some(9), vnc: None }).unwrap();
    assert_eq!(unsure(&fleet, 2), 0);
}

/// A VM that had never run when the backup was taken may have data by now, which a clone without copies would lack.
#[test]
fn what_may_have_started_since_is_not_cloned() {
    let mut fleet = Fleet::new(1);
    let disk = Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(8));
    let spec = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
    fleet.create(1, spec.clone());
    let clone = |number| {
        let name = format!("copy-{number}").parse().unwrap();
        let new = NewVm {
            uid: vm_id(number),
            own_uid: false,
            name,
            labels: Default::default(),
            spec: spec.clone(),
        };
        Write::CloneVm { from: vm_id(1), new, disk_copies: Default::default() }
    };
    fleet.write_ok(clone(2));
    let now = Timestamp(fleet.now + 60_000);
    let state = fleet.state.restored(None, now);
    let mut fleet = Fleet { index: state.index(), now: now.0, state };
    let refused = fleet.write_refused(clone(3)).message;
    assert!(refused.contains("it may run on host h0"), "{refused}");
    hear_all_hosts(&mut fleet);
    let refused = fleet.write_refused(clone(3)).message;
    assert!(refused.contains("may run on a host since the backup"), "{refused}");
}

/// A host that has not reported since the restore may run guests that the backup does not know. It is not removed without
/// force before it has reported.
#[test]
fn a_host_that_was_not_heard_since_is_not_removed() {
    let (saved, now) = backup();
    let state = saved.restored(None, now);
    let mut fleet = Fleet { index: state.index(), now: now.0, state };
    fleet.ok(&Command::CloseSession { host: host_id(0), session: 1, message: String::new() });
    let refused = fleet.write_refused(Write::DeleteVm { uid: vm_id(1) }).message;
    assert!(refused.contains("it may run on host h0"), "{refused}");
    let remove = || Write::RemoveHost { uid: host_id(0), force: false };
    let refused = fleet.write_refused(remove()).message;
    assert!(refused.contains("has not connected since"), "{refused}");
    fleet.ok(&open(Level::NEWEST, 0, 2));
    fleet.ok(&Command::Strangers { host: host_id(0), session: 2, found: Vec::new() });
    assert!(!fleet.write_refused(remove()).message.contains("has not connected since"));
}

#[test]
fn another_cluster_waits_for_no_host() {
    let (saved, now) = backup();
    let other = ClusterId(Uuid::from_u64_pair(9, 10));
    let state = saved.restored(Some(other), now);
    invariant::check(&state).unwrap();
    assert_eq!(state.cluster().unwrap().metadata.uid, other);
    assert_eq!(state.hosts().count(), 0);
    assert_eq!(state.vms().count(), 2);
    assert!(state.vms().all(|vm| vm.status.host.is_none() && !state.is_unconfirmed(vm)));
}

#[test]
fn a_certificate_in_the_backup_may_have_been_renewed() {
    let (saved, now) = backup();
    let issued = saved.trust().newest(&Identity::Host(host_id(0))).unwrap().clone();
    assert!(!saved.is_from_backup(&issued) && saved.restored(None, now).is_from_backup(&issued));
}
