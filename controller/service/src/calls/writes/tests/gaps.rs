//! Cases on the site of the random test for hosts whose QEMU or firmware lacks a part.

use dunlin_model::capabilities::HostCapabilities;
use dunlin_model::host_gap::Gap;
use dunlin_model::task::Act;
use dunlin_model::vm::{Power, VmPhase};
use dunlin_model::{Kind, Level, Revision, Timestamp};
use dunlin_state::Command;
use serde_json::json;

use super::super::Ask;
use super::site::{Site, admin, name};
use crate::doctor;

fn report(site: &mut Site, host: &str, version: &str, gaps: &[Gap]) {
    let host = site.state.host_named(&name(host)).unwrap();
    let (mut capabilities, host) = (HostCapabilities::clone(&host.status.capabilities), host.metadata.uid);
    capabilities.drivers[0].version = version.to_owned();
    capabilities.drivers[0].gaps = gaps.iter().map(|gap| gap.as_str().to_owned()).collect();
    let session = site.observed.host(host).unwrap().session;
    site.apply(&Command::SetCapabilities { host, session, capabilities }).unwrap();
}

#[test]
fn doctor_names_the_gaps_that_matter_to_a_vm() {
    let mut site = Site::found(Level::NEWEST);
    let found = |site: &Site| {
        let all = doctor::judge(&site.state, &[], Timestamp(0), None).into_iter();
        all.filter(|one| one.found.starts_with("its QEMU")).map(|one| one.found).collect::<Vec<_>>()
    };
    site.create(Kind::Vm, "plain", &json!({"mem_mib": 64}));
    report(&mut site, "h1", "7.2.0", &Gap::ALL);
    assert_eq!(found(&site), [""; 0], "no VM needs a part, and no host has an older QEMU");
    site.create(Kind::Vm, "guarded", &json!({"mem_mib": 64, "watchdog": true}));
    report(&mut site, "h1", "10.0.1", &Gap::ALL);
    let [board, device] = &found(&site)[..] else { panic!("{:?}", found(&site)) };
    assert!(device.contains("i6300esb") && device.ends_with("(guarded)"), "{device}");
    assert!(board.contains("cannot migrate") && board.contains("plain"), "{board}");
}

#[test]
fn a_request_for_keys_stays_until_a_host_has_them() {
    let mut site = Site::found(Level::NEWEST);
    let spec = json!({"mem_mib": 64, "uefi": {"secure_boot": true}, "enrol_keys": true, "placement": {"host": "h1"}});
    site.create(Kind::Vm, "web", &spec);
    for gaps in [&[Gap::SecureBoot2023][..], &[]] {
        report(&mut site, "h1", "7.2.0", gaps);
        for power in [Power::Running, Power::Stopped] {
            let request = Ask::SetPower { vm: "web".to_owned(), power, revision: Revision(0) };
            site.request(&admin(None), request).unwrap();
            site.settle();
        }
        assert_eq!(site.state.vms().next().unwrap().spec.enrol_keys, !gaps.is_empty());
    }
}

#[test]
fn a_request_for_keys_stays_through_a_resume() {
    let (mut site, admin) = (Site::found(Level::NEWEST), admin(None));
    let spec = json!({"mem_mib": 64, "uefi": {"secure_boot": true}, "enrol_keys": true, "placement": {"host": "h1"}});
    site.create(Kind::Vm, "web", &spec);
    let start = || Ask::SetPower { vm: "web".to_owned(), power: Power::Running, revision: Revision(0) };
    let save = Ask::StartTask { kind: Kind::Vm, name: "web".to_owned(), act: Act::Save };
    for (request, gaps) in [(start(), &[Gap::SecureBoot2023][..]), (save, &[]), (start(), &[])] {
        report(&mut site, "h1", "7.2.0", gaps);
        site.request(&admin, request).unwrap();
        site.settle();
    }
    let vm = site.state.vms().next().unwrap();
    assert_eq!((vm.status.phase, vm.spec.enrol_keys), (VmPhase::Running, true));
}
