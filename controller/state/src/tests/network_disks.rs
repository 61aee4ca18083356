//! Tests of disks on the network that several VMs want.

use dunlin_model::vm::{Disk, DiskAuth, DiskFormat, DiskSource, Power, VmSpec};
use dunlin_model::{ClusterId, ErrorCode, Labels, Level, Object, Secret, Timestamp};

use super::{Fleet, host_id, vm_id};
use crate::Rejected;
use crate::command::{Seen, Write};

fn with(url: &str, read_only: bool) -> VmSpec {
    let source = DiskSource::Url(url.parse().unwrap());
    let data = Disk { format: DiskFormat::Raw, read_only, ..Disk::new("data".parse().unwrap(), source) };
    VmSpec { disks: vec![data], ..VmSpec::new(64) }
}

fn creation(number: u64, spec: VmSpec) -> Write {
    let name = format!("vm{number}").parse().unwrap();
    Write::CreateVm { uid: vm_id(number), own_uid: false, name, labels: Labels::new(), spec }
}

fn change(fleet: &mut Fleet, number: u64, spec: VmSpec) -> Result<(), Rejected> {
    let revision = fleet.state.vm(vm_id(number)).unwrap().metadata.revision;
    let command = fleet.write(Write::UpdateVm { uid: vm_id(number), revision, labels: Labels::new(), spec });
    fleet.try_apply(&command).map(drop)
}

/// Two VMs can have the same disk only while neither writes to it, however its URL is spelt. One VM can take it over from another.
#[test]
fn a_disk_on_the_network_has_one_writer() {
    let mut fleet = Fleet::new(1);
    fleet.create(1, with("nbd://nas/data", false));
    for read_only in [false, true] {
        let refused = fleet.write_refused(creation(2, with("nbd://NAS:10809/data", read_only)));
        assert_eq!(refused.code, ErrorCode::InvalidArgument);
        assert!(refused.message.contains("spec.disks[0].source.url: is a disk of VM vm1"), "{refused}");
    }
    let (uid, name, host) = (vm_id(2), "vm2".parse().unwrap(), host_id(0));
    let adopted = Write::AdoptVm {
        uid,
        name,
        spec: with("nbd://nas/data", false),
        host,
        continues: None,
        recorded: None,
    };
    assert!(fleet.write_refused(adopted).message.contains("is a disk of VM vm1"));
    change(&mut fleet, 1, with("nbd://nas/data", true)).unwrap();
    fleet.create(2, with("nbd://nas/data", true));
    change(&mut fleet, 2, with("nbd://nas/data", false)).unwrap_err();
    change(&mut fleet, 1, VmSpec::new(64)).unwrap();
    change(&mut fleet, 2, with("nbd://nas/data", false)).unwrap();
}

/// A new cluster made from the backup of another one must not write to that one's disks.
#[test]
fn another_cluster_has_no_disk_on_the_network() {
    let mut fleet = Fleet::new(1);
    let mut spec = with("nbd://nas/data", false);
    spec.disks.push(Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(8)));
    fleet.create(1, spec);
    let state = fleet.state.restored(Some(ClusterId(uuid::Uuid::from_u128(1))), Timestamp(fleet.now));
    let disks = &state.vm(vm_id(1)).unwrap().spec.disks;
    assert_eq!(disks.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>(), ["vda"]);
}

/// Such a disk is on no host, so its VM is not tied to one after it has stopped. It does not count for quotas.
#[test]
fn a_disk_on_the_network_ties_no_vm() {
    let mut fleet = Fleet::new(2);
    let spec = VmSpec { power: Power::Running, ..with("rbd:vms/data", false) };
    let project = spec.project.clone();
    fleet.create(1, spec);
    fleet.bind(1, 0).unwrap();
    fleet.observe(1, Seen::Running { pid: Some(7), vnc: None }).unwrap();
    assert_eq!(fleet.state.vm(vm_id(1)).unwrap().status.volumes_on, None);
    assert_eq!(fleet.state.used(&project).storage_mib, 0);
}

/// A password is never shown, and stays if somebody writes back the placeholder, as long as the disk keeps its name.
#[test]
fn a_login_is_kept_and_hidden() {
    let login = |password: &str| {
        let mut spec = with("iscsi://nas/iqn.2026-01.org.example:tank/1", false);
        spec.disks[0].auth = Some(DiskAuth { user: "ada".into(), password: Some(Secret::new(password)) });
        spec
    };
    let mut fleet = Fleet::new(1);
    assert_eq!(login("geheim").level(), Level::NETWORK_DISKS);
    fleet.write_refused(creation(1, login(Secret::REDACTED)));
    fleet.create(1, login("geheim"));
    change(&mut fleet, 1, VmSpec { cpus: 2, ..login(Secret::REDACTED) }).unwrap();
    let vm = fleet.state.vm(vm_id(1)).unwrap().clone();
    assert_eq!(*vm.spec, VmSpec { cpus: 2, ..login("geheim") });
    let mut shown = vm.clone();
    shown.status.built = Some(dunlin_model::vm::Built::of(&vm.spec).into());
    let mut shown = Object::from(shown);
    shown.redact();
    let text = serde_json::to_string(&shown).unwrap();
    assert_eq!((text.matches("geheim").count(), text.matches(Secret::REDACTED).count()), (0, 2), "{text}");
}
