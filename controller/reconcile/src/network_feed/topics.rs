//! The table by topic, so that a host gets only what its guests need.
//!
//! Each entry adds a hash to the digest of every topic that it is in. The digest of a host's table is the sum over its topics. It depends
//! only on the content, so a new leader has the same.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{NetworkChange, NetworkPeer, NetworkTable, NetworkUpdate, VmPorts};
use dunlin_model::{HostId, Name, VmId};

/// Most changes that are kept. A host that has missed more is sent its whole table, which is hardly larger then.
const RECENT_MAX: usize = 8_192;

/// A part of the table that a host gets whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// What every host needs: the definitions of networks, and the addresses that guests must not reach.
    Common,
    /// The VMs and hosts on a network.
    Network(Name),
    /// The rules of a security group.
    Rules(Name),
    /// The VMs in a security group.
    Members(Name),
}

pub(super) type Topics = BTreeSet<Topic>;

/// An entry that hosts see differently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Group(Name),
    Vm(VmId),
    Host(HostId),
}

#[derive(Debug, Default)]
struct Content {
    digest: u64,
    keys: BTreeSet<Key>,
}

#[derive(Debug)]
enum Changed {
    Keyed(Key),
    Common(Box<NetworkChange>),
}

#[derive(Debug, Default)]
pub(super) struct TopicTable {
    /// The entries that are the same for all hosts.
    common: NetworkTable,
    /// Those with a [`Key`].
    keyed: NetworkTable,
    topics: BTreeMap<Topic, Content>,
    /// The last changes, each with what it has added to the digests of topics.
    recent: VecDeque<(Changed, Vec<(Topic, u64)>)>,
}

impl TopicTable {
    /// Returns whether that has changed the table.
    pub(super) fn set(&mut self, change: NetworkChange) -> bool {
        let key = key_of(&change);
        let old = if key.is_some() { &mut self.keyed } else { &mut self.common }.apply(change.clone());
        if old == change {
            return false;
        }
        let (had, has) = (hashes(&old), hashes(&change));
        let mut added = Vec::new();
        for topic in had.keys().chain(has.keys().filter(|topic| !had.contains_key(topic))) {
            let [before, now] = [&had, &has].map(|hashes| hashes.get(topic).copied().unwrap_or(0));
            if before != now {
                let difference = now.wrapping_sub(before);
                self.index(topic, difference, key.as_ref(), has.contains_key(topic));
                added.push((topic.clone(), difference));
            }
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((key.map_or_else(|| Changed::Common(change.into()), Changed::Keyed), added));
        true
    }

    fn index(&mut self, topic: &Topic, difference: u64, key: Option<&Key>, is_in: bool) {
        let content = self.topics.entry(topic.clone()).or_default();
        content.digest = content.digest.wrapping_add(difference);
        match key {
            Some(key) if is_in => drop(content.keys.insert(key.clone())),
            Some(key) => drop(content.keys.remove(key)),
            None => {}
        }
        if content.digest == 0 && content.keys.is_empty() {
            self.topics.remove(topic);
        }
    }

    pub(super) fn forget_recent(&mut self) {
        self.recent.clear();
    }

    pub(super) fn all_topics(&self) -> Topics {
        self.topics.keys().cloned().chain([Topic::Common]).collect()
    }

    /// The networks and groups of these VMs, and the members of the groups that their rules name.
    pub(super) fn topics_for(&self, vms: &BTreeSet<VmId>) -> Topics {
        let ports = vms.iter().filter_map(|vm| self.keyed.vms.get(vm)).flat_map(|vm| &vm.ports);
        let groups: BTreeSet<&Name> = ports.clone().flat_map(|port| &port.groups).collect();
        let rules =
            groups.iter().filter_map(|name| self.keyed.groups.get(*name)).flat_map(|group| &group.rules);
        let mut topics = Topics::from([Topic::Common]);
        topics.extend(rules.filter_map(|rule| rule.group.clone()).map(Topic::Members));
        topics.extend(groups.into_iter().cloned().map(Topic::Rules));
        topics.extend(ports.map(|port| Topic::Network(port.network.clone())));
        topics
    }

    /// The message for a host whose table of the topics `had` has this digest. None: it has what it `needs`.
    pub(super) fn update(&self, (had, known): (&Topics, u64), needs: &Topics) -> Option<NetworkUpdate> {
        let digest = self.digest(needs);
        if digest == known {
            return None;
        }
        let missed = self.missed(had, known);
        let complete = missed.is_none();
        let (mut changes, mut keys) =
            missed.unwrap_or_else(|| (self.common.clone().into_changes(), BTreeSet::new()));
        let kept = if complete { &Topics::new() } else { had };
        let others = kept.symmetric_difference(needs).filter_map(|topic| self.topics.get(topic));
        keys.extend(others.flat_map(|content| &content.keys));
        changes.extend(keys.into_iter().map(|key| self.entry(key, needs)));
        Some(NetworkUpdate { complete, changes, digest })
    }

    fn digest(&self, topics: &Topics) -> u64 {
        topics
            .iter()
            .filter_map(|topic| self.topics.get(topic))
            .fold(0, |sum, content| sum.wrapping_add(content.digest))
    }

    /// What has changed in these topics since they had this digest. None: they have not had it lately.
    fn missed(&self, topics: &Topics, known: u64) -> Option<(Vec<NetworkChange>, BTreeSet<&Key>)> {
        let (mut common, mut keys) = (Vec::new(), BTreeSet::new());
        let (mut digest, mut recent) = (self.digest(topics), self.recent.iter());
        while digest != known {
            let (changed, added) = recent.next_back()?;
            for (_, difference) in added.iter().filter(|(topic, _)| topics.contains(topic)) {
                digest = digest.wrapping_sub(*difference);
                match changed {
                    Changed::Keyed(key) => drop(keys.insert(key)),
                    Changed::Common(change) => common.push(&**change),
                }
            }
        }
        Some((common.into_iter().rev().cloned().collect(), keys))
    }

    /// An entry as a host with these topics sees it.
    fn entry(&self, key: &Key, topics: &Topics) -> NetworkChange {
        let NetworkTable { groups, vms, hosts, .. } = &self.keyed;
        match key.clone() {
            Key::Group(name) => {
                let value =
                    groups.get(&name).filter(|_| topics.contains(&Topic::Rules(name.clone()))).cloned();
                NetworkChange::Group { name, value }
            }
            Key::Vm(uid) => {
                let value =
                    vms.get(&uid).filter(|vm| topics_of(vm).any(|topic| topics.contains(&topic))).cloned();
                NetworkChange::Vm { uid, value }
            }
            Key::Host(uid) => {
                let mut value = hosts.get(&uid).cloned();
                if let Some(peer) = &mut value {
                    peer.networks.retain(|name| topics.contains(&Topic::Network(name.clone())));
                }
                NetworkChange::Host { uid, value }
            }
        }
    }
}

fn key_of(change: &NetworkChange) -> Option<Key> {
    match change {
        NetworkChange::Group { name, .. } => Some(Key::Group(name.clone())),
        NetworkChange::Vm { uid, .. } => Some(Key::Vm(*uid)),
        NetworkChange::Host { uid, .. } => Some(Key::Host(*uid)),
        _ => None,
    }
}

fn topics_of(vm: &VmPorts) -> impl Iterator<Item = Topic> {
    let groups = vm.ports.iter().flat_map(|port| &port.groups).cloned().map(Topic::Members);
    vm.ports.iter().map(|port| Topic::Network(port.network.clone())).chain(groups)
}

/// What an entry adds to the digest of each topic.
fn hashes(change: &NetworkChange) -> BTreeMap<Topic, u64> {
    match change {
        NetworkChange::Group { name, value } => {
            value.iter().map(|_| (Topic::Rules(name.clone()), hash(change))).collect()
        }
        NetworkChange::Vm { value, .. } => {
            value.iter().flat_map(topics_of).zip(std::iter::repeat(hash(change))).collect()
        }
        NetworkChange::Host { value: None, .. } => BTreeMap::new(),
        NetworkChange::Host { uid, value: Some(peer) } => {
            let value = Some(NetworkPeer { networks: BTreeSet::new(), ..peer.clone() });
            let on = |name: &Name| {
                (Topic::Network(name.clone()), mixed(Fnv::of(format!("{uid} {name}").as_bytes())))
            };
            peer.networks
                .iter()
                .map(on)
                .chain([(Topic::Common, hash(&NetworkChange::Host { uid: *uid, value }))])
                .collect()
        }
        _ => [(Topic::Common, hash(change))].into(),
    }
}

fn hash(change: &NetworkChange) -> u64 {
    let mut sum = Fnv::default();
    serde_json::to_writer(&mut sum, change).expect("entries have string keys");
    mixed(sum.0)
}

/// Sums of FNV hashes of similar texts collide, so each is mixed once more.
fn mixed(hash: u64) -> u64 {
    Fnv::of(&hash.to_le_bytes())
}

#[cfg(test)]
mod tests;
