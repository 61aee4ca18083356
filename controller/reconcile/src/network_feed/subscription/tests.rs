//! Compares the tables of hosts with the whole table, after random changes of both the entries and the guests.

use std::sync::Arc;

use dunlin_model::Name;
use dunlin_model::dice::Dice;
use dunlin_model::network::{NetworkChange, NetworkTable};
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
            let value = |value: Value| (stays && !ports.is_empty()).then_some(value);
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

/// Takes out the VMs that only DNS needs.
fn urgent_part(guest: VmId, table: NetworkTable) -> NetworkTable {
    let mut table = part_for(guest, table);
    let named =
        table.groups.values().flat_map(|group| &group.rules).filter_map(|rule| rule.group.clone()).collect();
    table.vms.retain(|uid, vm| *uid == guest || vm.ports.iter().any(|port| !port.groups.is_disjoint(&named)));
    table
}

/// An agent with one guest.
struct Agent {
    table: NetworkTable,
    sent: Subscription,
    guest: VmId,
}

impl Agent {
    /// Returns whether it got a complete table.
    fn update(&mut self, feed: &TopicTable, scope: Scope) -> bool {
        let guests = [self.guest].into();
        let update;
        (update, self.sent) = self.sent.update(feed, (self.sent.needs(feed, &guests), &guests), scope);
        update.is_some_and(|update| {
            let keys: BTreeSet<_> = update.entries.iter().map(|entry| Key::of(entry.change())).collect();
            assert_eq!(keys.len(), update.entries.len(), "an entry is sent twice");
            self.table.update(update.to_model());
            update.complete
        })
    }
}

#[test]
fn a_host_has_what_is_urgent_at_once_and_exactly_what_its_guests_need_in_the_end() {
    let (mut dice, mut whole, mut feed) = (Dice::new(56), NetworkTable::default(), TopicTable::default());
    let mut agent = Agent { table: NetworkTable::default(), sent: Subscription::new(0), guest: vm(0) };
    let mut is_interrupted = true;
    for round in 0..20_000 {
        for _ in 0..dice.below(4) {
            let change = random_change(&mut dice);
            feed.set(change.clone());
            whole.apply(change);
        }
        if dice.below(4) == 0 {
            agent.guest = vm(dice.below(6) as u64);
        }
        if dice.below(20) == 0 {
            (agent.sent, is_interrupted) = (Subscription::new(agent.sent.digest), true);
        }
        if dice.below(40) == 0 {
            (feed, is_interrupted) = (feed.successor(), true);
            whole.clone().into_changes().into_iter().for_each(|change| feed.set(change));
            feed.forget_recent();
        }
        let is_complete = agent.update(&feed, if dice.below(3) == 0 { Scope::All } else { Scope::Urgent });
        assert!(is_interrupted || !is_complete, "round {round}");
        if !agent.sent.lacks_names() {
            assert_eq!(agent.table, part_for(agent.guest, whole.clone()), "round {round}");
            is_interrupted = false;
        }
        // After an interruption it may also have entries that were removed meanwhile.
        let urgent = urgent_part(agent.guest, whole.clone());
        let has =
            if is_interrupted { agent.table.clone() } else { urgent_part(agent.guest, agent.table.clone()) };
        let has = has.into_changes();
        let mut lacks = urgent.clone().into_changes().into_iter().filter(|change| !has.contains(change));
        assert_eq!(lacks.find(|change| *change != Key::of(change).removal()), None, "round {round}");
        assert!(is_interrupted || has == urgent.into_changes(), "round {round}");
    }
}

#[test]
fn names_follow_the_own_ports_and_are_shared_by_all_hosts() {
    let mut feed = TopicTable::default();
    let value = json!({"name": "v", "ports": [{"network": "flat", "mac": "52:54:00:00:00:01"}]});
    for number in 0..100 {
        feed.set(serde_json::from_value(json!({"Vm": {"uid": vm(number), "value": value}})).unwrap());
    }
    let [one, other] = [0, 1].map(|number| {
        let guests = [vm(number)].into();
        let update =
            |sent: &Subscription, scope| sent.update(&feed, (feed.topics_for(&guests), &guests), scope);
        let (first, sent) = update(&Subscription::new(0), Scope::Urgent);
        assert_eq!((first.unwrap().entries.len(), sent.lacks_names()), (1, true));
        update(&sent, Scope::All).0.unwrap().entries
    });
    assert_eq!(one.iter().zip(&other).filter(|(one, other)| Arc::ptr_eq(one, other)).count(), 100);
}

#[test]
fn members_of_a_group_are_not_sent_again_for_their_names() {
    let mut feed = TopicTable::default();
    let group = json!({"Group": {"name": "all", "value": {"rules": [{"group": "all"}]}}});
    feed.set(serde_json::from_value(group).unwrap());
    for number in 0..100 {
        let groups = if number < 90 { json!(["all"]) } else { json!([]) };
        let value = json!({"name": "v", "ports": [{"network": "flat", "mac": "52:54:00:00:00:01", "groups": groups}]});
        feed.set(serde_json::from_value(json!({"Vm": {"uid": vm(number), "value": value}})).unwrap());
    }
    let (guests, mut sent) = ([vm(0)].into(), Subscription::new(0));
    let counts = [Scope::Urgent, Scope::All].map(|scope| {
        let update;
        (update, sent) = sent.update(&feed, (sent.needs(&feed, &guests), &guests), scope);
        update.unwrap().entries.len()
    });
    assert_eq!(counts, [91, 10]);
}
