//! Compares the tables of hosts with the whole table, after random changes of both the entries and the guests.

use dunlin_model::dice::Dice;
use serde_json::{Value, json};

use super::*;
use crate::balance_tests::{host, vm};

fn names(dice: &mut Dice) -> Vec<String> {
    (0..dice.below(3)).map(|_| format!("n{}", dice.below(6))).collect()
}

fn random_change(dice: &mut Dice) -> NetworkChange {
    let (number, listed, stays) = (dice.below(6) as u64, names(dice), dice.below(5) > 0);
    let value = |value: Value| stays.then_some(value);
    let change = match dice.below(5) {
        0 => json!({"Controllers": {"value": listed}}),
        1 => {
            let rules: Vec<_> = listed.iter().map(|name| json!({"group": name})).collect();
            json!({"Group": {"name": format!("n{number}"), "value": value(json!({"rules": rules}))}})
        }
        2 => {
            let peer = json!({"address": format!("10.0.0.{}", dice.below(2)), "other_addresses": [], "networks": listed});
            json!({"Host": {"uid": host(number), "value": value(peer)}})
        }
        _ => {
            let port = |name| json!({"network": name, "mac": "52:54:00:00:00:01", "groups": names(dice)});
            let ports: Vec<_> = listed.iter().map(port).collect();
            json!({"Vm": {"uid": vm(number), "value": value(json!({"name": "v", "ports": ports}))}})
        }
    };
    serde_json::from_value(change).unwrap()
}

/// What the host of one guest needs.
fn part_for(guest: VmId, mut table: NetworkTable) -> NetworkTable {
    let own = table.vms.get(&guest).map(|vm| vm.ports.clone()).unwrap_or_default();
    let is_used = |network: &Name| own.iter().any(|port| port.network == *network);
    table.groups.retain(|name, _| own.iter().any(|port| port.groups.contains(name)));
    let named =
        table.groups.values().flat_map(|group| &group.rules).filter_map(|rule| rule.group.clone()).collect();
    table.vms.retain(|_, vm| {
        vm.ports.iter().any(|port| is_used(&port.network) || !port.groups.is_disjoint(&named))
    });
    table.hosts.values_mut().for_each(|peer| peer.networks.retain(is_used));
    table
}

#[test]
fn a_host_has_exactly_what_its_guests_need() {
    let (mut dice, mut whole, mut feed) = (Dice::new(56), NetworkTable::default(), TopicTable::default());
    let (mut table, mut had, mut digest, mut guest) = (NetworkTable::default(), Topics::new(), 0, vm(0));
    for round in 0..3_000 {
        for _ in 0..dice.below(4) {
            let change = random_change(&mut dice);
            assert_eq!(feed.set(change.clone()), whole.apply(change.clone()) != change);
        }
        if dice.below(4) == 0 {
            guest = vm(dice.below(6) as u64);
        }
        let (needs, is_new_session) = (feed.topics_for(&[guest].into()), round % 7 == 0);
        if round % 21 == 0 {
            feed = TopicTable::default();
            whole.clone().into_changes().into_iter().for_each(|change| _ = feed.set(change));
            feed.forget_recent();
        }
        let expected = part_for(guest, whole.clone());
        if let Some(update) = feed.update((if is_new_session { &needs } else { &had }, digest), &needs) {
            assert!(is_new_session || !update.complete, "round {round}");
            digest = update.digest;
            table.update(update);
        }
        assert_eq!(table, expected, "round {round}");
        had = needs;
    }
}
