//! Power saving in a cluster of hosts with 4 GiB, whose BMCs are played by the test.

use dunlin_model::bmc::{Bmc, PowerAction};
use dunlin_model::cluster::{BalanceMode, PlacementPolicy};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Power, VmSpec};
use dunlin_model::{Labels, Secret};
use dunlin_state::command::{Ask, ObjectWrite};
use dunlin_state::{HaChange, TrustChange, Write};
use serde_json::json;

use super::*;
use crate::balance_tests::{Fleet, host, vm};

fn give_bmcs(fleet: &mut Fleet) {
    for number in 0..3 {
        let bmc = Bmc {
            address: format!("ipmi://192.0.2.10{number}"),
            user: "admin".to_owned(),
            password: Secret::new("secret"),
            ca: String::new(),
            insecure: false,
            cipher_suite: None,
            machine_uuid: None,
            privilege: Default::default(),
        };
        let (uid, revision) = (host(number), fleet.state.host(host(number)).unwrap().metadata.revision);
        let (labels, taints, resources, bmc) =
            (Labels::new(), Labels::new(), BTreeMap::new(), Some(bmc.into()));
        fleet.write(Write::UpdateHost {
            uid,
            revision,
            labels,
            cordoned: false,
            rack: None,
            zone: None,
            taints,
            resources,
            bmc,
        });
        let generation = fleet.state.host(uid).unwrap().metadata.generation;
        fleet.ok(&Command::Ha(HaChange::BmcChecked {
            host: uid,
            generation,
            problem: None,
            detail: String::new(),
        }));
    }
}

/// Three small VMs run on the first of three hosts.
fn cluster(ready_hosts: u32) -> Fleet {
    let mut fleet = Fleet::new(BalanceMode::Off);
    give_bmcs(&mut fleet);
    fleet.change_cluster(|spec| spec.power_saving = PowerSaving { idle_s: Some(60), ready_hosts });
    fleet
}

/// Lets time pass, in which BMCs do what they are told and no host boots. Returns the states of the hosts.
fn after(fleet: &mut Fleet, seconds: u64) -> String {
    let mut planner = PowerPlanner::default();
    for _ in 0..seconds / 5 {
        fleet.now += 5_000;
        planner.step(&fleet.view()).iter().for_each(|command| fleet.ok(command));
        for task in fleet.state.active_tasks().cloned().collect::<Vec<_>>() {
            if task.spec.act == (Act::Power { action: PowerAction::Shutdown, force: false }) {
                fleet.ok(&Command::Ha(HaChange::PoweredOff { host: HostId(task.spec.uid), session: 1 }));
            }
            let (task, phase) = (task.metadata.uid, TaskPhase::Succeeded);
            fleet.ok(&Command::Progress {
                task,
                phase,
                progress_percent: 100,
                message: String::new(),
                drain: None,
            });
        }
    }
    let state =
        |host: &Host| host.status.standby.map_or("on", |standby| standby.woken.map_or("off", |_| "boots"));
    fleet.state.hosts().map(state).collect::<Vec<_>>().join(" ")
}

#[test]
fn idle_hosts_go_off_but_the_reserve_stays() {
    assert_eq!(after(&mut cluster(0), 55), "on on on");
    assert_eq!(after(&mut cluster(0), 300), "on off off");
    assert_eq!(after(&mut cluster(1), 300), "on off on");
    let mut fleet = cluster(0);
    fleet.change_cluster(|spec| spec.spare_hosts = 1);
    assert_eq!(after(&mut fleet, 300), "on off on");
    assert!(!fleet.state.is_expected(fleet.state.host(host(1)).unwrap()));
    fleet.change_cluster(|spec| spec.power_saving.idle_s = None);
    assert_eq!(after(&mut fleet, 5), "on boots on");
}

#[test]
fn a_host_is_switched_on_before_the_room_is_needed() {
    let mut fleet = cluster(1);
    after(&mut fleet, 300);
    fleet.guest(5, 2);
    assert_eq!(after(&mut fleet, 5), "on boots on");
}

#[test]
fn a_host_is_switched_on_for_a_pool_that_it_has_not_checked() {
    let mut fleet = cluster(0);
    assert_eq!(after(&mut fleet, 300), "on off off");
    let (uid, pool) =
        (uuid::Uuid::from_u128(77), json!({"metadata": {"name": "nas"}, "spec": {"path": "/srv/nas"}}));
    let object = Box::new(dunlin_model::document::object(dunlin_model::Kind::Pool, &pool).unwrap());
    fleet.write(Write::Object(ObjectWrite::Create { uid, object }));
    let seen = json!({"uid": uid, "prepared_by": host(0), "total_mib": 999, "free_mib": 999});
    fleet.change_capabilities(0, |has| has.pools = serde_json::from_value(json!({"nas": seen})).unwrap());
    let disk = json!({"name": "vda", "pool": "nas", "source": {"empty_mib": 8}});
    let spec =
        serde_json::from_value(json!({"mem_mib": 3_500, "power": "running", "disks": [disk]})).unwrap();
    fleet.write(Write::CreateVm {
        uid: vm(5),
        own_uid: false,
        name: "v5".parse().unwrap(),
        labels: Labels::new(),
        spec,
    });
    assert_eq!(after(&mut fleet, 5), "on boots off");
}

#[test]
fn another_host_is_tried_if_one_does_not_come_back() {
    let mut fleet = cluster(0);
    after(&mut fleet, 300);
    for (number, mem_mib, expected) in [(5, 100_000, "on off off"), (6, 3_500, "on boots off")] {
        let (name, spec) =
            (format!("v{number}").parse().unwrap(), VmSpec { power: Power::Running, ..VmSpec::new(mem_mib) });
        fleet.write(Write::CreateVm { uid: vm(number), own_uid: false, name, labels: Labels::new(), spec });
        assert_eq!(after(&mut fleet, 600), expected);
    }
    assert_eq!(after(&mut fleet, 600), "on boots boots");
}

#[test]
fn a_host_is_switched_on_before_its_certificate_expires() {
    let mut fleet = cluster(0);
    let ask = Ask { expires: Timestamp(fleet.now + RENEW_BEFORE_MS + 400_000), ..crate::sim::ask("new key") };
    let identity = Identity::Host(host(2));
    let serial = fleet.state.trust().newest(&identity).unwrap().serial;
    fleet.ok(&Command::Trust(TrustChange::Renew { identity, serial, ask }));
    assert_eq!(after(&mut fleet, 300), "on off off");
    assert_eq!(after(&mut fleet, 300), "on off boots");
}

/// The balancer empties hosts, and does not spread their VMs again.
#[test]
fn the_balancer_consolidates() {
    let mut fleet = Fleet::placed(BalanceMode::Auto, |number| number);
    give_bmcs(&mut fleet);
    fleet.change_cluster(|spec| {
        (spec.placement, spec.power_saving.idle_s) = (PlacementPolicy::PowerSaving, Some(60));
    });
    for _ in 0..40 {
        fleet.run_at(300, 30);
        fleet.settle();
        fleet.carry_through();
    }
    let used = fleet.state.hosts().filter(|host| host.status.reserved.vms > 0).count();
    assert_eq!((used, fleet.state.migrations().count()), (1, 2));
}
