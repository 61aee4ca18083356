//! The table by topic, so that a host gets only what its guests need.
//!
//! Each entry adds a hash to the digest of every topic that it is in. The digest of a host's table is the sum over its topics. It depends
//! only on the content, so a new leader has the same.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{NetworkChange, NetworkPeer, VmPorts};
use dunlin_model::{Name, VmId};

use super::entry::{Entry, Key};

/// Most changes that are kept: those of the largest `apply`, while hosts wait for their names. A host that has missed more is sent its
/// whole table.
const RECENT_MAX: usize = 65_536;
/// How many of them are searched for the digest with which an agent returns. A longer search costs more than it saves.
const SEARCHED_MAX: usize = 8_192;

/// A part of the table that a host gets whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    /// What every host needs: the definitions of networks, and the addresses that guests must not reach.
    Common,
    /// The hosts on a network.
    Hosts(Name),
    /// The VMs on a network, for DNS.
    Names(Name),
    /// The rules of a security group.
    Rules(Name),
    /// The VMs in a security group.
    Members(Name),
}

impl Topic {
    pub(super) const fn is_names(&self) -> bool {
        matches!(self, Self::Names(_))
    }

    pub(super) const fn has_vms(&self) -> bool {
        matches!(self, Self::Names(_) | Self::Members(_))
    }
}

pub(super) type Topics = BTreeSet<Topic>;

/// The entries of a topic, by the version of the table that each was set in. What a host lacks of them is a range.
pub(super) type Entries = BTreeMap<u64, Arc<Entry>>;

#[derive(Debug, Default)]
struct Content {
    digest: u64,
    entries: Entries,
}

/// A change of an entry.
#[derive(Debug)]
pub(super) struct Changed {
    pub(super) key: Key,
    /// It is a VM that has left no topic, so the [`Entries`] of its topics say all that has changed.
    pub(super) is_in_topics: bool,
    /// What it has added to the digests of topics.
    added: Vec<(Topic, u64)>,
}

impl Changed {
    pub(super) fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.added.iter().map(|(topic, _)| topic)
    }
}

#[derive(Debug, Default)]
pub(super) struct TopicTable {
    /// Each with the version that it was set in.
    entries: BTreeMap<Key, (u64, Arc<Entry>)>,
    topics: BTreeMap<Topic, Content>,
    /// Counts the changes.
    version: u64,
    /// The last ones.
    recent: VecDeque<Changed>,
}

impl TopicTable {
    /// An empty table that replaces this one.
    pub(super) fn successor(&self) -> Self {
        Self { version: self.version + 1, ..Self::default() }
    }

    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn set(&mut self, change: NetworkChange) {
        let key = Key::of(&change);
        let removal = key.removal();
        let (old_version, old) =
            self.entries.get(&key).map_or((0, &removal), |(version, entry)| (*version, entry.change()));
        if *old == change {
            return;
        }
        let (had, has) = (hashes(old), hashes(&change));
        let entry = (change != removal).then(|| Entry::new(change));
        self.version += 1;
        let mut added = Vec::new();
        for topic in had.keys().chain(has.keys().filter(|topic| !had.contains_key(topic))) {
            let [before, now] = [&had, &has].map(|hashes| hashes.get(topic).copied().unwrap_or(0));
            let difference = now.wrapping_sub(before);
            self.index(topic, difference, old_version, entry.clone().filter(|_| has.contains_key(topic)));
            added.extend((difference != 0).then(|| (topic.clone(), difference)));
        }
        match entry {
            Some(entry) => self.entries.insert(key.clone(), (self.version, entry)),
            None => self.entries.remove(&key),
        };
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        let is_in_topics = matches!(key, Key::Vm(_)) && had.keys().all(|topic| has.contains_key(topic));
        self.recent.push_back(Changed { key, is_in_topics, added });
    }

    fn index(&mut self, topic: &Topic, difference: u64, old_version: u64, entry: Option<Arc<Entry>>) {
        let content = self.topics.entry(topic.clone()).or_default();
        content.digest = content.digest.wrapping_add(difference);
        content.entries.remove(&old_version);
        content.entries.extend(entry.map(|entry| (self.version, entry)));
        if content.entries.is_empty() {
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
        let value = |key| self.entries.get(&key).map(|(_, entry)| entry.change());
        let ports = vms.iter().flat_map(|vm| match value(Key::Vm(*vm)) {
            Some(NetworkChange::Vm { value: Some(vm), .. }) => &vm.ports[..],
            _ => &[],
        });
        let networks: BTreeSet<&Name> = ports.clone().map(|port| &port.network).collect();
        let groups: BTreeSet<&Name> = ports.flat_map(|port| &port.groups).collect();
        let rules = groups.iter().flat_map(|name| match value(Key::Group(Name::clone(name))) {
            Some(NetworkChange::Group { value: Some(group), .. }) => &group.rules[..],
            _ => &[],
        });
        let mut topics = Topics::from([Topic::Common]);
        topics.extend(rules.filter_map(|rule| rule.group.clone()).map(Topic::Members));
        topics.extend(groups.iter().copied().cloned().map(Topic::Rules));
        topics.extend(networks.iter().copied().cloned().map(Topic::Hosts));
        topics.extend(networks.into_iter().cloned().map(Topic::Names));
        topics
    }

    pub(super) fn entries_of(&self, topic: &Topic) -> &Entries {
        static NONE: Entries = Entries::new();
        self.topics.get(topic).map_or(&NONE, |content| &content.entries)
    }

    /// The version that an entry was set in. None: the table does not have it.
    pub(super) fn version_of(&self, key: &Key) -> Option<u64> {
        self.entries.get(key).map(|(version, _)| *version)
    }

    pub(super) fn digest(&self, topics: &Topics) -> u64 {
        topics
            .iter()
            .filter_map(|topic| self.topics.get(topic))
            .fold(0, |sum, content| sum.wrapping_add(content.digest))
    }

    /// The changes after a version. None: some are forgotten.
    pub(super) fn changes_after(&self, version: u64) -> Option<impl Iterator<Item = &Changed>> {
        let count = usize::try_from(self.version.checked_sub(version)?).ok()?;
        Some(self.recent.range(self.recent.len().checked_sub(count)?..))
    }

    /// The last version at which these topics had this digest. None: they have not had it lately.
    pub(super) fn version_with(&self, topics: &Topics, known: u64) -> Option<u64> {
        let (mut digest, mut version) = (self.digest(topics), self.version);
        let mut recent = self.recent.iter().rev().take(SEARCHED_MAX);
        while digest != known {
            let added = recent.next()?.added.iter().filter(|(topic, _)| topics.contains(topic));
            digest = added.fold(digest, |digest, (_, difference)| digest.wrapping_sub(*difference));
            version -= 1;
        }
        Some(version)
    }

    /// An entry as a host with these topics and guests sees it.
    pub(super) fn entry(&self, key: &Key, topics: &Topics, guests: &BTreeSet<VmId>) -> Arc<Entry> {
        let removal = || Entry::new(key.removal());
        let Some((_, entry)) = self.entries.get(key) else { return removal() };
        let is_used = |network: &Name| topics.contains(&Topic::Hosts(network.clone()));
        match entry.change() {
            NetworkChange::Group { name, .. } if !topics.contains(&Topic::Rules(name.clone())) => removal(),
            NetworkChange::Vm { uid, value: Some(vm) }
                if !topics_of(vm).any(|topic| topics.contains(&topic)) && !guests.contains(uid) =>
            {
                removal()
            }
            NetworkChange::Host { uid, value: Some(peer) } if !peer.networks.iter().all(is_used) => {
                let mut peer = peer.clone();
                peer.networks.retain(is_used);
                Entry::new(NetworkChange::Host { uid: *uid, value: Some(peer) })
            }
            _ => Arc::clone(entry),
        }
    }
}

fn topics_of(vm: &VmPorts) -> impl Iterator<Item = Topic> {
    let groups = vm.ports.iter().flat_map(|port| &port.groups).cloned().map(Topic::Members);
    vm.ports.iter().map(|port| Topic::Names(port.network.clone())).chain(groups)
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
                (Topic::Hosts(name.clone()), mixed(Fnv::of(format!("{uid} {name}").as_bytes())))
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
