//! Networks, security groups, and the ports of VMs.

use dunlin_model::network::Port;
use dunlin_model::{ErrorCode, Kind, document};
use serde_json::{Value, json};

use super::*;
use crate::command::ObjectWrite;

fn create(fleet: &mut Fleet, kind: Kind, name: &str, spec: &Value) -> Result<Outcome, Rejected> {
    let object = document::object(kind, &json!({"metadata": {"name": name}, "spec": spec})).unwrap().into();
    let command =
        fleet.write(Write::Object(ObjectWrite::Create { uid: Uuid::from_u64_pair(7, fleet.index), object }));
    fleet.try_apply(&command)
}

fn delete(fleet: &mut Fleet, kind: Kind, name: &str) -> Result<Outcome, Rejected> {
    let uid = fleet.state.object_named(kind, &name.parse().unwrap()).unwrap().uid();
    let command = fleet.write(Write::Object(ObjectWrite::Delete { kind, uid }));
    fleet.try_apply(&command)
}

fn nic(network: &str, mac: u8, mut settings: Value) -> Value {
    (settings["network"], settings["mac"]) =
        (json!({"network": network}), json!(format!("52:54:00:00:00:{mac:02x}")));
    settings
}

/// Creates a VM with these NICs, or changes them.
fn set_nics(fleet: &mut Fleet, number: u64, nics: &[Value]) -> Result<Vec<Port>, Rejected> {
    let spec = serde_json::from_value(json!({"mem_mib": 64, "power": "running", "nics": nics})).unwrap();
    let (uid, labels) = (vm_id(number), Labels::new());
    let command = fleet.write(match fleet.state.vm(uid) {
        Some(vm) => Write::UpdateVm { uid, revision: vm.metadata.revision, labels, spec },
        None => Write::CreateVm {
            uid,
            own_uid: false,
            name: format!("vm{number}").parse().unwrap(),
            labels,
            spec,
        },
    });
    fleet.try_apply(&command).map(|_| ports(fleet, number))
}

fn ports(fleet: &Fleet, number: u64) -> Vec<Port> {
    fleet.state.vm(vm_id(number)).unwrap().status.ports.clone()
}

fn last_bytes(ports: &[Port]) -> Vec<u8> {
    ports.iter().map(|port| port.ip.unwrap().octets()[3]).collect()
}

fn run(fleet: &mut Fleet, number: u64) {
    fleet.bind(number, 0).unwrap();
    fleet.observe(number, Seen::Running { pid: None, vnc: None }).unwrap();
}

fn with_blue() -> Fleet {
    let mut fleet = Fleet::new(1);
    create(&mut fleet, Kind::Network, "blue", &json!({"subnet": "10.90.0.0/29"})).unwrap();
    create(&mut fleet, Kind::SecurityGroup, "web", &json!({})).unwrap();
    fleet
}

#[test]
fn addresses_last_as_long_as_their_nics() {
    let mut fleet = with_blue();
    let auto = |mac| nic("blue", mac, json!({}));
    let fixed = nic("blue", 2, json!({"ip": "10.90.0.2"}));
    assert_eq!(last_bytes(&set_nics(&mut fleet, 1, &[auto(1), fixed, auto(3)]).unwrap()), [3, 2, 4]);
    assert_eq!(last_bytes(&set_nics(&mut fleet, 1, &[auto(4), auto(3), auto(2)]).unwrap()), [5, 4, 2]);
    assert_eq!(last_bytes(&set_nics(&mut fleet, 2, &[auto(5), auto(6)]).unwrap()), [3, 6]);
    let full = set_nics(&mut fleet, 3, &[auto(7)]).unwrap_err();
    assert!(full.code == ErrorCode::WrongState && full.message.contains("blue"), "{full}");

    let mut stored = Vec::new();
    crate::snapshot::encode(&fleet.state, &mut stored).unwrap();
    assert_eq!(crate::snapshot::decode(&mut &stored[..]).unwrap(), fleet.state);
}

#[test]
fn what_is_taken_or_does_not_fit_is_refused() {
    let mut fleet = with_blue();
    set_nics(&mut fleet, 1, &[nic("blue", 1, json!({"publish": ["8080:80"]}))]).unwrap();
    for (mac, settings, code, field) in [
        (1, json!({}), ErrorCode::InUse, "mac"),
        (2, json!({"ip": "10.90.0.2"}), ErrorCode::InUse, "ip"),
        (2, json!({"publish": ["8080:22"]}), ErrorCode::InUse, "publish"),
        (2, json!({"publish": ["81:1", "81:2"]}), ErrorCode::InUse, "publish"),
        (2, json!({"ip": "10.90.0.1"}), ErrorCode::InvalidArgument, "ip"),
        (2, json!({"ip": "10.90.0.7"}), ErrorCode::InvalidArgument, "ip"),
        (2, json!({"ip6": "2001:db8::7"}), ErrorCode::InvalidArgument, "ip6"),
        (2, json!({"vlan": 7}), ErrorCode::InvalidArgument, "vlan"),
        (2, json!({"groups": ["wbe"]}), ErrorCode::NotFound, "groups"),
    ] {
        let refused = set_nics(&mut fleet, 2, &[nic("blue", mac, settings)]).unwrap_err();
        assert!(
            refused.code == code && refused.message.starts_with(&format!("spec.nics[0].{field}:")),
            "{refused}"
        );
    }
    let overlap = create(&mut fleet, Kind::Network, "wide", &json!({"subnet": "10.0.0.0/8"})).unwrap_err();
    assert!(overlap.message.contains("network blue"), "{overlap}");
}

#[test]
fn a_port_changes_at_once_and_stays_until_the_guest_has_given_it_up() {
    let mut fleet = with_blue();
    set_nics(&mut fleet, 1, &[nic("blue", 1, json!({}))]).unwrap();
    run(&mut fleet, 1);
    let guarded = set_nics(&mut fleet, 1, &[nic("blue", 1, json!({"groups": ["web"]}))]).unwrap();
    assert_eq!((guarded[0].groups.len(), fleet.state.vm(vm_id(1)).unwrap().status.pending.len()), (1, 0));
    assert_eq!(set_nics(&mut fleet, 1, &[]).unwrap(), guarded);
    let both = [(Kind::Network, "blue"), (Kind::SecurityGroup, "web")];
    for (kind, name) in both {
        assert_eq!(delete(&mut fleet, kind, name).unwrap_err().code, ErrorCode::InUse);
    }
    fleet.observe(1, Seen::Built(None)).unwrap();
    for (kind, name) in both {
        delete(&mut fleet, kind, name).unwrap();
    }
}

#[test]
fn networks_of_agents_are_listed_and_only_the_default_gives_way() {
    let mut fleet = Fleet::at(Level(3), 1);
    let define = |fleet: &mut Fleet, networks: Value| {
        let capabilities =
            HostCapabilities { networks: serde_json::from_value(networks).unwrap(), ..capabilities() };
        fleet.ok(&Command::SetCapabilities { host: host_id(0), session: 1, capabilities });
    };
    let listed = |fleet: &Fleet| fleet.state.networks().filter(|network| network.spec.host_defined).count();
    define(&mut fleet, json!({"default": "user", "lan": "bridge:br0"}));
    set_nics(&mut fleet, 1, &[nic("default", 1, json!({}))]).unwrap();
    run(&mut fleet, 1);
    assert_eq!(listed(&fleet), 0);
    fleet.ok(&Command::RaiseLevel { to: Level::NETWORKS });
    assert_eq!(listed(&fleet), 2);

    let overlay = json!({"subnet": "10.90.0.0/24"});
    assert_eq!(
        create(&mut fleet, Kind::Network, "lan", &overlay).unwrap_err().code,
        ErrorCode::AlreadyExists
    );
    create(&mut fleet, Kind::Network, "default", &overlay).unwrap();
    assert_eq!(ports(&fleet, 1), [], "a running guest stays where it is");
    fleet.observe(1, Seen::Stopped).unwrap();
    assert_eq!(last_bytes(&ports(&fleet, 1)), [2]);

    define(&mut fleet, json!({"default": "user"}));
    assert_eq!(listed(&fleet), 0);
    set_nics(&mut fleet, 1, &[]).unwrap();
    delete(&mut fleet, Kind::Network, "default").unwrap();
    assert_eq!(listed(&fleet), 1);
}

fn set_ranges(fleet: &mut Fleet, ranges: Value) -> Result<Outcome, Rejected> {
    let mut cluster = fleet.state.cluster().unwrap().clone();
    cluster.spec.networking = serde_json::from_value(ranges).unwrap();
    let command = fleet.write(Write::UpdateCluster {
        revision: cluster.metadata.revision,
        labels: Labels::new(),
        spec: cluster.spec,
    });
    fleet.try_apply(&command)
}

fn change_blue(fleet: &mut Fleet, spec: Value) -> Result<Outcome, Rejected> {
    let mut network = fleet.state.network_named(&"blue".parse().unwrap()).unwrap().clone();
    network.spec = serde_json::from_value(spec).unwrap();
    let command = fleet.write(Write::Object(ObjectWrite::Update {
        uid: network.metadata.uid.0,
        object: Box::new(network.into()),
    }));
    fleet.try_apply(&command)
}

#[test]
fn a_floating_address_has_one_holder() {
    let mut fleet = with_blue();
    let request = |fleet: &mut Fleet, number: u8, floating: Value| {
        set_nics(fleet, number.into(), &[nic("blue", number, json!({"floating": floating}))])
            .map(|ports| ports[0].floating.map(|address| address.octets()[3]))
            .map_err(|refusal| refusal.code)
    };
    assert_eq!(request(&mut fleet, 1, json!("auto")), Err(ErrorCode::InvalidArgument));
    set_ranges(&mut fleet, json!({"floating_range": "10.90.0.5-10.90.0.6"})).unwrap_err();
    set_ranges(&mut fleet, json!({"floating_range": "192.0.2.50-192.0.2.51"})).unwrap();
    for (number, floating, expected) in [
        (1, json!("192.0.2.51"), Ok(Some(51))),
        (1, json!("auto"), Ok(Some(51))),
        (2, json!("auto"), Ok(Some(50))),
        (3, json!("auto"), Err(ErrorCode::WrongState)),
        (3, json!("192.0.2.51"), Err(ErrorCode::InUse)),
        (3, json!("192.0.2.52"), Err(ErrorCode::InvalidArgument)),
        (1, Value::Null, Ok(None)),
        (3, json!("auto"), Ok(Some(51))),
    ] {
        assert_eq!(request(&mut fleet, number, floating), expected);
    }
    assert_eq!(set_ranges(&mut fleet, json!({})).unwrap_err().code, ErrorCode::InUse);
}

#[test]
fn a_network_changes_as_far_as_its_guests_survive() {
    let mut fleet = with_blue();
    set_nics(&mut fleet, 1, &[nic("blue", 1, json!({}))]).unwrap();
    run(&mut fleet, 1);
    let wider = json!({"subnet": "10.88.0.0/14", "reserved": ["10.90.0.7=52:54:00:00:00:01", "10.88.0.1"]});
    change_blue(&mut fleet, wider).unwrap();
    assert_eq!(fleet.state.networks().find_map(|network| network.spec.router()), Some([10, 90, 0, 1].into()));
    assert_eq!(last_bytes(&ports(&fleet, 1)), [2]);
    assert_eq!(
        set_nics(&mut fleet, 2, &[nic("blue", 2, json!({}))]).unwrap()[0].ip,
        Some([10, 88, 0, 2].into())
    );
    let other = json!({"subnet": "10.99.0.16/28", "encrypted": true});
    assert_eq!(change_blue(&mut fleet, other.clone()).unwrap_err().code, ErrorCode::InUse);
    fleet.observe(1, Seen::Stopped).unwrap();
    assert_eq!(last_bytes(&ports(&fleet, 1)), [7]);
    change_blue(&mut fleet, other).unwrap();
    assert_eq!(last_bytes(&ports(&fleet, 1)), [18]);
    assert_eq!(fleet.state.networks().find_map(|network| network.status.mtu), Some(1_370));
}

#[test]
fn one_nic_has_the_default_route_unless_its_port_is_older() {
    let mut fleet = Fleet::at(Level::NETWORKS, 1);
    create(&mut fleet, Kind::Network, "blue", &json!({"subnet": "10.90.0.0/24"})).unwrap();
    let routers = |fleet: &mut Fleet, macs: &[u8], chosen: u8| {
        let nics: Vec<_> =
            macs.iter().map(|mac| nic("blue", *mac, json!({"default_route": *mac == chosen}))).collect();
        set_nics(fleet, 1, &nics).unwrap().iter().map(Port::has_router).collect::<Vec<_>>()
    };
    assert_eq!(routers(&mut fleet, &[1, 2], 0), [true, true]);
    fleet.ok(&Command::RaiseLevel { to: Level::MORE_NETWORKING });
    assert_eq!(routers(&mut fleet, &[1, 2, 3], 0), [true, true, false]);
    assert_eq!(routers(&mut fleet, &[1, 2, 3], 2), [false, true, false]);
    assert_eq!(routers(&mut fleet, &[3, 4], 0), [true, false]);
}

#[test]
fn a_nic_that_changes_its_network_keeps_its_groups_and_ways_in() {
    let mut fleet = with_blue();
    create(&mut fleet, Kind::Network, "red", &json!({"subnet": "10.91.0.0/24"})).unwrap();
    set_ranges(&mut fleet, json!({"floating_range": "192.0.2.50-192.0.2.51"})).unwrap();
    set_nics(&mut fleet, 1, &[nic("blue", 1, json!({}))]).unwrap();
    run(&mut fleet, 1);
    let spec = |fleet: &Fleet| fleet.state.vm(vm_id(1)).unwrap().spec.clone();
    let (then, settings) =
        (spec(&fleet), json!({"floating": "auto", "publish": ["80:80"], "groups": ["web"]}));
    set_nics(&mut fleet, 1, &[nic("red", 1, settings.clone())]).unwrap();
    let exposed = |fleet: &Fleet| {
        Vec::from_iter(
            ports(fleet, 1)
                .iter()
                .filter(|port| port.is_exposed())
                .map(|port| (port.network.to_string(), port.groups.len())),
        )
    };
    assert_eq!(exposed(&fleet), [("blue".to_owned(), 1)]);
    fleet.observe(1, Seen::Built(None)).unwrap();
    assert_eq!(exposed(&fleet), [("red".to_owned(), 1)]);
    let expected: dunlin_model::vm::Nic = serde_json::from_value(nic("blue", 1, settings)).unwrap();
    assert_eq!(fleet.state.reverted_spec(&spec(&fleet), &then).nics, [expected]);
}

#[test]
fn a_vm_that_has_moved_since_a_backup_is_adopted_with_its_address() {
    let mut fleet = Fleet::new(2);
    create(&mut fleet, Kind::Network, "blue", &json!({"subnet": "10.90.0.0/24"})).unwrap();
    let before = set_nics(&mut fleet, 1, &[nic("blue", 1, json!({}))]).unwrap();
    run(&mut fleet, 1);
    let vm = fleet.state.vm(vm_id(1)).unwrap().clone();
    let (name, spec, continues) =
        (vm.metadata.name, vm.spec.into_inner(), Some(dunlin_model::Incarnation(9)));
    fleet.write_ok(Write::AdoptVm { uid: vm_id(1), name, spec, host: host_id(1), continues, recorded: None });
    assert_eq!(ports(&fleet, 1), before);
}
