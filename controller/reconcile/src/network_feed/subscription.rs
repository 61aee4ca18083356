//! What an agent has of the table, and the update that it lacks.
//!
//! The names of VMs on other hosts are most of a large table, and no guest waits for them. So an update may leave them for a later one.

mod position;

use std::collections::BTreeSet;

use dunlin_model::VmId;

use self::position::{Names, Position};
use super::entry::Key;
use super::topics::{Changed, TopicTable, Topics};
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
        let (now, entries) = had.advance(table, &needs, guests, scope);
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

#[cfg(test)]
mod tests;
