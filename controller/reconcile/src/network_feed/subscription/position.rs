//! How far an agent has followed the table, and the entries that bring it further.
//!
//! A flat network sends every VM to every host. So VMs are taken from their topics as ranges, and only the other entries are looked up.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_model::VmId;

use super::Scope;
use crate::network_feed::entry::{Entry, Key};
use crate::network_feed::topics::{Entries, Topic, TopicTable, Topics};

#[derive(Clone, Debug, Default)]
pub(super) struct Position {
    /// Those of names are as of the last update that had names.
    pub(super) topics: Topics,
    pub(super) guests: BTreeSet<VmId>,
    /// The version of the table of which the agent has everything urgent.
    pub(super) version: u64,
    pub(super) names: Names,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Names {
    #[default]
    Current,
    /// They are those of this version.
    Behind(u64),
    /// The agent may have anything, so it needs a complete table.
    Unknown,
}

impl Position {
    /// The next position, and the entries that differ in it.
    pub(super) fn advance(
        &self,
        table: &TopicTable,
        needs: &Topics,
        guests: &BTreeSet<VmId>,
        scope: Scope,
    ) -> (Self, Vec<Arc<Entry>>) {
        let step = Step::new(self, table, needs, scope);
        let (mut keys, skips_changes) = step.changed_keys(guests);
        keys.extend(step.missed_keys());
        let vms = step.vms();
        let is_sent = |version: u64| vms.binary_search_by_key(&version, |(version, _)| **version).is_ok();
        let is_sent_as_guest =
            |entry: &Entry| matches!(Key::of(entry.change()), Key::Vm(vm) if guests.contains(&vm));
        let is_behind = self.names != Names::Current
            || skips_changes
            || self.topics.symmetric_difference(needs).any(|topic| step.defers(topic))
            || step.deferred_vms().any(|(version, entry)| !is_sent(*version) && !is_sent_as_guest(entry));
        // Current names include the guests.
        if is_behind {
            keys.extend(self.guests.symmetric_difference(guests).copied().map(Key::Vm));
        }
        keys.sort();
        keys.dedup();
        keys.retain(|key| !matches!(key, Key::Vm(_)) || !table.version_of(key).is_some_and(is_sent));
        let names = match (scope, self.names) {
            (Scope::All, _) => Names::Current,
            (Scope::Urgent, Names::Current) if is_behind => Names::Behind(self.version),
            (Scope::Urgent, names) => names,
        };
        let deferred = self.topics.iter().filter(|topic| step.defers(topic));
        let topics = needs.iter().filter(|topic| !step.defers(topic)).chain(deferred).cloned().collect();
        let others = keys.iter().map(|key| table.entry(key, &topics, guests));
        let entries = vms.iter().map(|(_, entry)| Arc::clone(entry)).chain(others).collect();
        (Self { topics, guests: guests.clone(), version: table.version(), names }, entries)
    }

    const fn names_version(&self) -> u64 {
        if let Names::Behind(version) = self.names { version } else { self.version }
    }
}

/// From one position to the next.
struct Step<'a> {
    had: &'a Position,
    table: &'a TopicTable,
    needs: &'a Topics,
    scope: Scope,
    /// The members of the groups that the host has and still needs, the largest group first.
    kept_groups: Vec<&'a Entries>,
}

impl<'a> Step<'a> {
    fn new(had: &'a Position, table: &'a TopicTable, needs: &'a Topics, scope: Scope) -> Self {
        let kept = had.topics.intersection(needs).filter(|topic| matches!(topic, Topic::Members(_)));
        let mut kept_groups: Vec<_> = kept.map(|topic| table.entries_of(topic)).collect();
        kept_groups.sort_by_key(|members| Reverse(members.len()));
        Self { had, table, needs, scope, kept_groups }
    }

    fn defers(&self, topic: &Topic) -> bool {
        self.scope == Scope::Urgent && topic.is_names()
    }

    /// On a flat network most VMs are members of a group that the host keeps, so it has their names already.
    fn is_in_kept_group(&self, version: u64) -> bool {
        self.kept_groups.iter().any(|members| members.contains_key(&version))
    }

    /// The VMs that the host lacks of its topics, by version.
    fn vms(&self) -> Vec<(&'a u64, &'a Arc<Entry>)> {
        let mut vms: Vec<_> =
            self.kept_groups.iter().flat_map(|&members| members.range(self.had.version + 1..)).collect();
        for topic in self.needs.iter().filter(|topic| topic.has_vms() && !self.defers(topic)) {
            let known = match (self.had.topics.contains(topic), topic.is_names()) {
                (false, _) => 0,
                (true, true) => self.had.names_version(),
                (true, false) => continue,
            };
            let newer = self.table.entries_of(topic).range(known + 1..);
            vms.extend(newer.filter(|(version, _)| !self.is_in_kept_group(**version)));
        }
        // This sort merges the sorted runs that the topics have added.
        vms.sort_by_key(|(version, _)| **version);
        vms.dedup_by_key(|(version, _)| **version);
        vms
    }

    /// The VMs that have changed in the topics which this step leaves for later.
    fn deferred_vms(&self) -> impl Iterator<Item = (&u64, &Arc<Entry>)> {
        let deferred = self.had.topics.iter().filter(|topic| self.defers(topic));
        deferred.flat_map(|topic| self.table.entries_of(topic).range(self.had.version + 1..))
    }

    /// The other entries that have changed since the position, and whether any of them are left for later.
    fn changed_keys(&self, guests: &BTreeSet<VmId>) -> (Vec<Key>, bool) {
        let (mut keys, mut skips) = (Vec::new(), false);
        for changed in self.table.changes_after(self.had.version).into_iter().flatten() {
            if matches!(changed.key, Key::Vm(vm) if guests.contains(&vm)) {
                keys.push(changed.key.clone());
            } else if !changed.is_in_topics {
                let known = changed.topics().filter(|topic| self.had.topics.contains(topic));
                match known.map(|topic| self.defers(topic)).min() {
                    Some(false) => keys.push(changed.key.clone()),
                    Some(true) => skips = true,
                    None => {}
                }
            }
        }
        (keys, skips)
    }

    /// The other entries of the topics that the host gains or loses, and the VMs that have left a topic while its names were behind.
    fn missed_keys(&self) -> Vec<Key> {
        let Self { had, table, needs, .. } = *self;
        let lost = had.topics.difference(needs).filter(|topic| !self.defers(topic));
        let switched = needs.difference(&had.topics).filter(|topic| !topic.has_vms()).chain(lost);
        let switched =
            switched.flat_map(|topic| table.entries_of(topic).values()).map(|entry| Key::of(entry.change()));
        // A name that is behind may still count its VM as a member of a group, which matters once the host needs that group.
        let mut due: BTreeSet<&Topic> =
            needs.difference(&had.topics).filter(|topic| !topic.is_names()).collect();
        if matches!(had.names, Names::Behind(_)) {
            due.extend(had.topics.iter().filter(|topic| topic.is_names() && !self.defers(topic)));
        }
        let changes =
            table.changes_after(had.names_version()).filter(|_| !due.is_empty()).into_iter().flatten();
        let changes = changes
            .filter(|changed| !changed.is_in_topics && changed.topics().any(|topic| due.contains(topic)));
        let is_kept = |key: &Key| {
            matches!(key, Key::Vm(_))
                && table.version_of(key).is_some_and(|version| self.is_in_kept_group(version))
        };
        switched.chain(changes.map(|changed| changed.key.clone())).filter(|key| !is_kept(key)).collect()
    }
}
