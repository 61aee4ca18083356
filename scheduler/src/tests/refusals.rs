//! Tests of the reasons that exclude a host, one for each filter.

use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::{AccelChoice, MachineType, Nic, NicNetwork, SavedState, VmSpec};

use dunlin_model::host::Host;

use super::{ANY, Case, Tweak, check, uid, vm};

/// The only host is excluded for this reason.
#[track_caller]
fn refused(case: &Case, reason: &str, text: &str) {
    check(case, &format!("- | - | {reason} | 1 host: {text}"));
}

/// A VM with this change in its spec, and a host without restrictions.
fn spec(tweak: fn(&mut VmSpec)) -> Case {
    Case::new(&[ANY], tweak)
}

/// A host is excluded for exactly the property that it lacks.
#[test]
fn hosts_are_refused_for_what_they_lack() {
    refused(
        &spec(|spec| spec.accel = AccelChoice::Kvm),
        "AccelUnusable",
        "vCPUs cannot run there as requested (probed)",
    );
    refused(&spec(|spec| spec.cpus = 256), "AccelUnusable", "vCPUs cannot run there as requested (probed)");
    refused(&spec(|spec| spec.driver = DriverName::Test), "DriverMissing", "no driver test");
    refused(&spec(|spec| spec.machine = MachineType::Microvm), "MachineType", "no machine type microvm");
    refused(&spec(|spec| "host,+vmx".clone_into(&mut spec.cpu_model)), "CpuModel", "no CPU model host");
    let network = |spec: &mut VmSpec| {
        let network = NicNetwork::Network("lan".parse().unwrap());
        spec.nics.push(Nic { network, ..Default::default() });
    };
    refused(&spec(network), "NetworkMissing", "no network lan");
    refused(
        &spec(|spec| spec.placement.host = Some("h9".parse().unwrap())),
        "OtherHostAsked",
        "the VM must run on host h9",
    );
    let labels =
        |spec: &mut VmSpec| drop(spec.placement.host_labels.insert("rack".to_owned(), "a".to_owned()));
    refused(&spec(labels), "HostLabels", "no label rack=a");
    let takes = |spec: &mut VmSpec| {
        spec.placement.resources.insert("licence/db".to_owned(), 2);
    };
    refused(&spec(takes), "Licences", "not enough licence/db (need 2, most free 0)");
    let has: Tweak = |host| {
        host.spec.resources.insert("licence/db".to_owned(), 3);
    };
    let mut taken = Case::new(&[has], takes);
    check(&taken, "h1 12180 | - | NoHosts | ");
    let mut other = vm(2, &[], VmSpec::new(0));
    takes(&mut other.spec);
    taken.guests = vec![(uid(1), other)];
    refused(&taken, "Licences", "not enough licence/db (need 2, most free 1)");
    let container = |spec: &mut VmSpec| spec.driver = DriverName::Lxc;
    let arm: Tweak = |host| {
        "aarch64".clone_into(&mut host.status.capabilities.arch);
        host.status.capabilities.drivers[0].name = DriverName::Lxc;
    };
    refused(&Case::new(&[arm], container), "Arch", "no guests of architecture x86_64");
}

/// A host is excluded because of disks, saved memory or VMs that are there or elsewhere.
#[test]
fn hosts_are_refused_for_where_things_are() {
    let mut elsewhere = spec(|_| {});
    elsewhere.vm.status.volumes_on = Some(uid(7));
    refused(&elsewhere, "VolumesElsewhere", "the VM's disks are on another host");
    let mut kept = spec(|spec| spec.tpm = true);
    kept.vm.status.volumes_on = Some(uid(7));
    refused(&kept, "VolumesElsewhere", "the VM's UEFI variables or TPM data are on another host");
    elsewhere.vm.status.saved = Some(SavedState { host: uid(7), path: "/saved".into(), size_bytes: 1 });
    refused(&elsewhere, "SavedElsewhere", "the VM's saved memory is on another host");
    let mut apart = spec(|spec| drop(spec.placement.apart_from.insert("app".to_owned(), "db".to_owned())));
    apart.guests = vec![(uid(1), vm(2, &[("app", "db")], VmSpec::new(64)))];
    refused(&apart, "ApartFrom", "a VM labelled app=db is there");
    let mut moving = spec(|_| {});
    moving.from = Some(uid(1));
    refused(&moving, "IsSource", "the VM is already running there");
    let mut unable = Case::new(&[|host| host.status.capabilities.drivers[0].powers.clear()], |_| {});
    unable.from = Some(uid(9));
    refused(&unable, "CannotMigrate", "its driver cannot receive live migrations");
}

/// A running `microvm` migrates only within a release of QEMU. Other boards migrate to any.
#[test]
fn a_microvm_stays_with_its_release() {
    fn with_qemu(host: &mut Host, version: &str) {
        let driver = &mut host.status.capabilities.drivers[0];
        version.clone_into(&mut driver.version);
        driver.machines.insert("microvm".to_owned());
    }
    let decide = |machine: MachineType, destination: Tweak| {
        let mut case =
            Case::new(&[|host| with_qemu(host, "7.2.9"), destination], |spec| spec.machine = machine);
        (case.from, case.guests) = (Some(uid(1)), vec![(uid(1), case.vm.clone())]);
        case.decide()
    };
    let refused = decide(MachineType::Microvm, |host| with_qemu(host, "10.0.2"));
    assert!(
        refused.starts_with("- ") && refused.contains("no machine type microvm of QEMU 7.2 ("),
        "{refused}"
    );
    assert!(decide(MachineType::Microvm, |host| with_qemu(host, "7.2.15")).starts_with("h2 "));
    assert!(decide(MachineType::Q35, |host| with_qemu(host, "10.0.2")).starts_with("h2 "));
}
