//! What an agent has of the table, and the update that it lacks.
//!
//! The names of VMs on other hosts are most of a large table, and no guest waits for them. So an update may leave them for a later one.

use std::collections::BTreeSet;

use dunlin_model::VmId;

use super::entry::Key;
use super::topics::{Changed, Topic, TopicTable, Topics};
use super::update::Update;

/// What an update brings up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// What guests need to run: networks, hosts, their own ports, and their security groups with the members that those name.
    Urgent,
    /// Also the other VMs on their networks.
    All,
}

/// What an agent has been sent.
#[derive(Clone, Debug)]
pub struct Subscription {
    digest: u64,
    /// None in a new session.
    position: Option<Position>,
}

#[derive(Clone, Debug, Default)]
struct Position {
    /// Those of names are as of the last update that had names.
    topics: Topics,
    guests: BTreeSet<VmId>,
    /// The version of the table of which the agent has everything urgent.
    version: u64,
    names: Names,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Names {
    #[default]
    Current,
    /// They are those of this version.
    Behind(u64),
    /// The agent may have anything, so it needs a complete table.
    Unknown,
}

impl Subscription {
    /// For an agent that opens a session with this digest.
    #[must_use]
    pub const fn new(digest: u64) -> Self {
        Self { digest, position: None }
    }

    /// Has an update left something for one with [`Scope::All`]?
    #[must_use]
    pub fn lacks_names(&self) -> bool {
        self.position.as_ref().is_some_and(|position| position.names != Names::Current)
    }

    /// The topics for these guests. They are looked up again only if the guests, their ports or any rules have changed.
    pub(super) fn needs(&self, table: &TopicTable, guests: &BTreeSet<VmId>) -> Topics {
        let is_relevant = |changed: &Changed| match &changed.key {
            Key::Vm(vm) => guests.contains(vm),
            key => matches!(key, Key::Group(_)),
        };
        // A position without guests may have all topics.
        let is_valid = |had: &&Position| {
            (had.names == Names::Current && had.guests == *guests && !guests.is_empty())
                && table.changes_after(had.version).is_some_and(|mut changes| !changes.any(is_relevant))
        };
        let had = self.position.as_ref().filter(is_valid);
        had.map_or_else(|| table.topics_for(guests), |had| had.topics.clone())
    }

    /// The update for a host that `needs` these topics for these guests, and the subscription after it.
    pub(super) fn update(
        &self,
        table: &TopicTable,
        (needs, guests): (Topics, &BTreeSet<VmId>),
        scope: Scope,
    ) -> (Option<Update>, Self) {
        let mut had = self.locate(table, &needs);
        let complete = had.names == Names::Unknown && (scope == Scope::All || self.digest == 0);
        if complete {
            had = Position { version: table.version(), ..Position::default() };
        }
        let (now, keys) = had.advance(table, (needs, guests), scope);
        let entries: Vec<_> = keys.iter().map(|key| table.entry(key, &now.topics, guests)).collect();
        let exact = table.digest(&now.topics);
        let digest = match now.names {
            Names::Current => exact,
            _ if entries.is_empty() => self.digest,
            _ => !exact,
        };
        let is_news = digest != self.digest || !entries.is_empty();
        (is_news.then_some(Update { complete, entries, digest }), Self { digest, position: Some(now) })
    }

    /// A position from which the table still has all changes.
    fn locate(&self, table: &TopicTable, needs: &Topics) -> Position {
        let is_kept = |version| table.changes_after(version).is_some();
        if let Some(position) = self.position.as_ref().filter(|position| is_kept(position.version)) {
            let is_lost = matches!(position.names, Names::Behind(version) if !is_kept(version));
            return Position {
                names: if is_lost { Names::Unknown } else { position.names },
                ..position.clone()
            };
        }
        // The agent of a new session most likely has the topics that it needs.
        let topics = self.position.as_ref().map_or(needs, |position| &position.topics);
        match table.version_with(topics, self.digest) {
            Some(version) => Position { topics: topics.clone(), version, ..Position::default() },
            None => Position { version: table.version(), names: Names::Unknown, ..Position::default() },
        }
    }
}

impl Position {
    /// The next position, and the entries that differ in it.
    fn advance(
        &self,
        table: &TopicTable,
        (needs, guests): (Topics, &BTreeSet<VmId>),
        scope: Scope,
    ) -> (Self, Vec<Key>) {
        let is_deferred = |topic: &Topic| scope == Scope::Urgent && topic.is_names();
        let (deferred, switched): (Vec<_>, Vec<_>) =
            self.topics.symmetric_difference(&needs).partition(|topic| is_deferred(topic));
        let (mut keys, mut defers) = (self.missed(table, &needs, &switched, scope), !deferred.is_empty());
        for changed in table.changes_after(self.version).into_iter().flatten() {
            let mut topics = changed.topics().filter(|topic| self.topics.contains(topic)).peekable();
            let is_had = topics.peek().is_some();
            if topics.any(|topic| !is_deferred(topic))
                || matches!(changed.key, Key::Vm(vm) if guests.contains(&vm))
            {
                keys.push(changed.key.clone());
            } else {
                defers |= is_had;
            }
        }
        // Current names include the guests.
        if defers || self.names != Names::Current {
            keys.extend(self.guests.symmetric_difference(guests).copied().map(Key::Vm));
        }
        // This sort merges the sorted runs that the topics have added.
        keys.sort();
        keys.dedup();
        let names = match (scope, self.names) {
            (Scope::All, _) => Names::Current,
            (Scope::Urgent, Names::Current) if defers => Names::Behind(self.version),
            (Scope::Urgent, names) => names,
        };
        let mut topics = needs.clone();
        for topic in deferred {
            if !topics.remove(topic) {
                topics.insert(topic.clone());
            }
        }
        (Self { topics, guests: guests.clone(), version: table.version(), names }, keys)
    }

    /// The entries of the topics that the host gains or loses, and those that have changed while its names were behind.
    fn missed(&self, table: &TopicTable, needs: &Topics, switched: &[&Topic], scope: Scope) -> Vec<Key> {
        // A name that is behind may still count its VM as a member of a group, which matters once the host needs that group.
        let gained = switched.iter().copied().filter(|topic| !topic.is_names() && needs.contains(topic));
        let mut due: BTreeSet<&Topic> = gained.collect();
        let mut version = self.version;
        if let Names::Behind(behind) = self.names {
            due.extend(self.topics.iter().filter(|topic| scope == Scope::All && topic.is_names()));
            version = behind;
        }
        let changes = table.changes_after(version).filter(|_| !due.is_empty()).into_iter().flatten();
        let changes = changes.filter(|changed| changed.topics().any(|topic| due.contains(topic)));
        let keys = switched.iter().flat_map(|topic| table.keys_of(topic)).chain(changes.map(|one| &one.key));
        // On a flat network most VMs are members of a group that the host keeps, so it has their names already.
        let is_kept = |topic: &Topic| self.topics.contains(topic) && needs.contains(topic);
        keys.filter(|key| !table.memberships(key).any(|topic| is_kept(&topic))).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
