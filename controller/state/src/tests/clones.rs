//! Tests of clones.

use std::collections::BTreeMap;

use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::vm::{Disk, DiskSource, Power, VmSpec};
use dunlin_model::{ErrorCode, Labels, Level, Name};

use super::{Fleet, vm_id};
use crate::command::{Command, NewVm, Seen, Write};

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// A spec with disks of these names and sizes.
fn with(disks: &[(&str, u64)]) -> VmSpec {
    let disk = |(text, mib): &(&str, u64)| Disk::new(name(text), DiskSource::EmptyMib(*mib));
    VmSpec { disks: disks.iter().map(disk).collect(), ..VmSpec::new(64) }
}

/// A clone of VM 1 with two disks, each made from a copy.
fn clone(sha256: &str) -> Write {
    let spec = with(&[("vda", 4), ("vdb", 4)]);
    let new = NewVm { uid: vm_id(2), own_uid: false, name: name("vm2"), labels: Labels::new(), spec };
    let format = ImageFormat::Qcow2;
    let copy = ImageSpec {
        format,
        sha256: sha256.to_owned(),
        size_bytes: 7,
        source: String::new(),
        pool: None,
        cloned_from: None,
        project: None,
        arch: None,
    };
    let disk_copies = BTreeMap::from([(name("vda"), copy.clone()), (name("vdb"), copy)]);
    Write::CloneVm { from: vm_id(1), new, disk_copies }
}

fn copied(fleet: &Fleet) -> Vec<String> {
    fleet.state.vm(vm_id(2)).unwrap().status.disk_copies.keys().map(ToString::to_string).collect()
}

fn change(fleet: &mut Fleet, spec: VmSpec) {
    let revision = fleet.state.vm(vm_id(2)).unwrap().metadata.revision;
    fleet.write_ok(Write::UpdateVm { uid: vm_id(2), revision, labels: Labels::new(), spec });
}

/// The copies are stored until the VM has run. If a disk is replaced by another one before that, its copy is dropped; if it
/// is only to be larger, its copy stays.
#[test]
fn copies_are_known_until_the_first_start() {
    let mut fleet = Fleet::new(1);
    fleet.create(1, with(&[("vda", 4), ("vdb", 4)]));
    assert_eq!(fleet.write_refused(clone("7")).code, ErrorCode::InvalidArgument);
    fleet.write_ok(clone(&"7".repeat(64)));
    assert_eq!(copied(&fleet), ["vda", "vdb"]);
    change(&mut fleet, with(&[("vda", 8), ("vdb", 4)]));
    assert_eq!(copied(&fleet), ["vda", "vdb"], "it is larger");
    change(&mut fleet, with(&[("vda", 8), ("vdc", 4)]));
    assert_eq!(copied(&fleet), ["vda"]);

    fleet.write_ok(Write::SetPower { uid: vm_id(2), power: Power::Running });
    fleet.bind(2, 0).unwrap();
    fleet.observe(2, Seen::Refused { message: "no room".to_owned() }).unwrap();
    assert_eq!(copied(&fleet), ["vda"], "it may never have had its disks");
    fleet.write_ok(Write::SetPower { uid: vm_id(2), power: Power::Running });
    fleet.bind(2, 0).unwrap();
    fleet.observe(2, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    assert!(copied(&fleet).is_empty());
}

/// Releases without clones are sent none.
#[test]
fn below_their_level_there_are_none() {
    let mut fleet = Fleet::at(Level::SNAPSHOTS, 1);
    fleet.create(1, with(&[("vda", 4)]));
    let refused = fleet.write_refused(clone(&"7".repeat(64))).message;
    assert!(refused.contains("needs feature level 3"), "{refused}");
    fleet.ok(&Command::RaiseLevel { to: Level::CLONES });
    fleet.write_ok(clone(&"7".repeat(64)));
}
