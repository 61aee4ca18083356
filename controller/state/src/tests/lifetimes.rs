//! Tests of transient VMs, of the spec for the next start, and of numeric ids and UUIDs.

use dunlin_model::vm::{Disk, DiskSource, Power, Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Labels, Level};
use uuid::Uuid;

use super::{Fleet, vm_id};
use crate::command::{Seen, Write};

fn running() -> Fleet {
    let mut fleet = Fleet::new(1);
    fleet.running(1, 0, 64);
    fleet
}

fn vm(fleet: &Fleet) -> &Vm {
    fleet.state.vm(vm_id(1)).unwrap()
}

fn update(fleet: &Fleet, edit: impl FnOnce(&mut VmSpec)) -> Write {
    let mut spec = VmSpec::clone(&vm(fleet).spec);
    edit(&mut spec);
    Write::UpdateVm { uid: vm_id(1), revision: vm(fleet).metadata.revision, labels: Labels::new(), spec }
}

#[test]
fn a_transient_vm_ends_with_its_guest_and_stays_if_that_never_ran() {
    let mut fleet = running();
    fleet.write_ok(update(&fleet, |spec| spec.transient = true));
    fleet.observe(1, Seen::PoweredOff).unwrap();
    assert!(fleet.state.vm(vm_id(1)).is_none_or(|vm| vm.status.phase == VmPhase::Deleting));

    fleet.create(2, VmSpec { power: Power::Running, transient: true, ..VmSpec::new(64) });
    fleet.bind(2, 0).unwrap();
    fleet.observe(2, Seen::Refused { message: "no such file".into() }).unwrap();
    assert!(fleet.state.vm(vm_id(2)).unwrap().status.message.contains("no such file"));
}

#[test]
fn the_next_spec_takes_over_with_the_changes_that_were_made_since() {
    let mut fleet = running();
    fleet.write_ok(update(&fleet, |spec| spec.set_next(VmSpec::new(128))));
    fleet.write_ok(update(&fleet, |spec| spec.title = "Till".into()));
    assert_eq!((vm(&fleet).spec.mem_mib, &vm(&fleet).status.pending), (64, &Vec::new()));
    fleet.observe(1, Seen::PoweredOff).unwrap();
    let spec = &vm(&fleet).spec;
    assert_eq!((spec.mem_mib, spec.title.as_str(), &spec.next), (128, "Till", &None));
}

#[test]
fn a_next_spec_that_cannot_take_over_refuses_the_start() {
    let mut fleet = running();
    let disks = vec![Disk::new("vdb".parse().unwrap(), DiskSource::Volume("later".parse().unwrap()))];
    fleet.write_ok(update(&fleet, |spec| spec.set_next(VmSpec { disks, ..VmSpec::new(64) })));
    fleet.observe(1, Seen::PoweredOff).unwrap();
    let refused = fleet.write_refused(update(&fleet, |spec| spec.power = Power::Running));
    assert!(refused.message.contains("later"), "{refused}");
    fleet.write_ok(update(&fleet, |spec| (spec.power, spec.next) = (Power::Running, None)));
}

#[test]
fn each_run_has_a_new_id() {
    let mut fleet = running();
    assert_eq!(fleet.state.vm_with_id(1), Some(vm(&fleet)));
    fleet.observe(1, Seen::PoweredOff).unwrap();
    assert_eq!((fleet.state.vm_with_id(1), vm(&fleet).status.id), (None, None));
    fleet.write_ok(update(&fleet, |spec| spec.power = Power::Running));
    fleet.bind(1, 0).unwrap();
    assert_eq!(vm(&fleet).status.id, Some(2));
}

#[test]
fn no_two_vms_have_one_uuid() {
    let (mut fleet, with) = (running(), |uuid| VmSpec { uuid: Some(uuid), ..VmSpec::new(64) });
    fleet.create(2, with(Uuid::max()));
    for spec in [with(Uuid::max()), with(vm_id(1).0)] {
        let write = Write::CreateVm {
            uid: vm_id(3),
            own_uid: false,
            name: "vm3".parse().unwrap(),
            labels: Labels::new(),
            spec,
        };
        assert_eq!(fleet.write_refused(write).code, ErrorCode::AlreadyExists);
    }
}

#[test]
fn all_of_it_needs_its_level() {
    let mut fleet = Fleet::at(Level(3), 1);
    fleet.running(1, 0, 64);
    assert_eq!(vm(&fleet).status.id, None);
    let edits: [fn(&mut VmSpec); 4] = [
        |spec| spec.transient = true,
        |spec| spec.autostart = true,
        |spec| spec.description = "text".into(),
        |spec| spec.set_next(VmSpec::new(128)),
    ];
    for edit in edits {
        let refused = fleet.write_refused(update(&fleet, edit));
        assert!(refused.message.contains("level"), "{refused}");
    }
}
