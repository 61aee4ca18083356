//! Tests that a host ends with the same table, whichever changes it has missed and whichever controller leads.

use dunlin_model::cluster::BalanceMode;
use dunlin_model::migration::{MigrationCause, MigrationLimits, MigrationSpec};
use dunlin_model::network::{NetworkChange, NetworkTable, NetworkUpdate};
use dunlin_model::{Kind, MigrationId, document};
use dunlin_state::command::{ObjectWrite, Write};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{Guests, NetworkFeed, Scope, Subscription, Update};
use crate::balance_tests::{Fleet, host, vm};

impl Update {
    pub(super) fn to_model(&self) -> NetworkUpdate {
        let changes = self.entries.iter().map(|entry| entry.change().clone()).collect();
        NetworkUpdate { complete: self.complete, changes, digest: self.digest }
    }
}

/// The feed as a host sees it that needs all of it, in a new session.
impl NetworkFeed {
    fn update_from(&self, digest: u64) -> Option<NetworkUpdate> {
        self.update(&Subscription::new(digest), &Guests::Unknown, Scope::All).0.as_ref().map(Update::to_model)
    }

    fn digest(&self) -> u64 {
        self.update_from(0).unwrap().digest
    }

    fn table(&self) -> NetworkTable {
        let mut table = NetworkTable::default();
        table.update(self.update_from(0).unwrap());
        table
    }
}

fn create(fleet: &mut Fleet, kind: Kind, uid: u128, spec: &Value) {
    let object = document::object(kind, &json!({"metadata": {"name": "blue"}, "spec": spec})).unwrap().into();
    fleet.write(Write::Object(ObjectWrite::Create { uid: Uuid::from_u128(uid), object }));
}

fn start(fleet: &mut Fleet, number: u64, on: u64) {
    let nic = json!({"network": {"network": "blue"}, "mac": format!("52:54:00:00:00:0{number}")});
    fleet.begin(number, on, serde_json::from_value(json!({"mem_mib": 64, "nics": [nic]})).unwrap());
}

fn migrate(fleet: &mut Fleet) {
    let (vm_name, to) = ("v4".parse().unwrap(), "h2".parse().ok());
    let (cause, limits) = (MigrationCause::User, MigrationLimits::default());
    let spec = MigrationSpec { vm: vm(4), vm_name, to, cause, limits, grounds: None };
    let uid = MigrationId(Uuid::from_u128(5));
    fleet.write(Write::CreateMigration { uid, name: "m".parse().unwrap(), spec });
    fleet.carry_through();
}

#[test]
fn changes_add_up_to_the_table_of_a_new_leader() {
    let steps: [fn(&mut Fleet); 6] = [
        |fleet| create(fleet, Kind::Network, 70, &json!({"subnet": "10.90.0.0/24"})),
        |fleet| create(fleet, Kind::SecurityGroup, 71, &json!({})),
        |fleet| start(fleet, 4, 0),
        |fleet| start(fleet, 5, 1),
        migrate,
        |fleet| {
            fleet.write(Write::Object(ObjectWrite::Delete {
                kind: Kind::SecurityGroup,
                uid: Uuid::from_u128(71),
            }));
        },
    ];
    let (mut fleet, mut feed) = (Fleet::new(BalanceMode::Off), NetworkFeed::default());
    feed.advance(&fleet.state);
    assert_eq!(feed.update_from(0), None, "a cluster without managed networks sends nothing");
    let mut earlier = vec![(0, NetworkTable::default())];
    for step in steps {
        step(&mut fleet);
        let mut of_new_leader = NetworkFeed::default();
        feed.advance(&fleet.state);
        of_new_leader.advance(&fleet.state);
        assert_eq!(of_new_leader.update_from(feed.digest()), None);
        for (digest, mut table) in earlier.clone() {
            let update = feed.update_from(digest).unwrap();

            table.update(update);
            assert_eq!(table, of_new_leader.table());
        }
        earlier.push((feed.digest(), of_new_leader.table()));
    }
    let is_new = |change: &NetworkChange| matches!(change, NetworkChange::OpenToGuests { .. });
    assert!(!feed.update_from(0).unwrap().changes.iter().any(is_new), "agents of 0.4 cannot read it");
    assert_eq!([0, 1, 2].map(|number| feed.table().hosts[&host(number)].networks.len()), [0, 1, 1]);
}

#[test]
fn a_host_hears_only_of_the_networks_of_its_guests() {
    let (mut fleet, mut feed) = (Fleet::new(BalanceMode::Off), NetworkFeed::default());
    create(&mut fleet, Kind::Network, 70, &json!({"subnet": "10.90.0.0/24"}));
    start(&mut fleet, 4, 0);
    feed.advance(&fleet.state);
    let guests = [4, 0].map(|number| Guests::Known([vm(number)].into()));
    let hosts = guests.map(|guests| (feed.update(&Subscription::new(0), &guests, Scope::All).1, guests));
    start(&mut fleet, 5, 1);
    feed.advance(&fleet.state);
    let [on_it, elsewhere] =
        hosts.map(|(sent, guests)| feed.update(&sent, &guests, Scope::All).0.as_ref().map(Update::to_model));
    assert!(matches!(on_it.unwrap().changes[..], [NetworkChange::Vm { .. }, NetworkChange::Host { .. }]));
    assert_eq!(elsewhere, None);
}

fn set_closed_ports(fleet: &mut Fleet, closed_ports: bool) {
    let cluster = fleet.state.cluster().unwrap();
    let (mut spec, revision) = (cluster.spec.clone(), cluster.metadata.revision);
    spec.isolation.closed_ports = closed_ports;
    spec.isolation.open_to_guests.insert("10.0.8.0/24".parse().unwrap());
    fleet.write(Write::UpdateCluster { revision, labels: Default::default(), spec });
}

fn create_with_disk(fleet: &mut Fleet, number: u64) {
    let disk = json!({"name": "root", "source": {"url": format!("nbd://nas/{number}")}});
    let spec = serde_json::from_value(json!({"mem_mib": 64, "disks": [disk]})).unwrap();
    fleet.begin(number, 0, spec);
}

#[test]
fn hosts_hear_of_a_server_once_and_only_while_ports_are_closed() {
    let (mut fleet, mut feed) = (Fleet::new(BalanceMode::Off), NetworkFeed::default());
    feed.set_bmc_addresses("bmc".to_owned(), ["10.0.9.1".parse().unwrap()].into());
    set_closed_ports(&mut fleet, false);
    create_with_disk(&mut fleet, 4);
    feed.advance(&fleet.state);
    assert_eq!(feed.update_from(0), None);

    set_closed_ports(&mut fleet, true);
    feed.advance(&fleet.state);
    let NetworkTable { closed, bmc_addresses, open_to_guests, hosts, .. } = &feed.table();
    assert_eq!([closed.len(), bmc_addresses.len(), open_to_guests.len(), hosts.len()], [1, 1, 1, 0]);
    let digest = feed.digest();
    create_with_disk(&mut fleet, 5);
    feed.advance(&fleet.state);
    assert_eq!(feed.update_from(digest), None);

    for (number, remaining) in [(4, 1), (5, 0)] {
        let changes = feed.closed.set(vm(number).0, [].into());
        changes.into_iter().for_each(|change| feed.table.set(change));
        assert_eq!(feed.table().closed.len(), remaining);
    }
}
