//! The table of networks that all sessions send from.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use dunlin_reconcile::network_feed::{Guests, NetworkFeed, Scope, Subscription, Update};
use dunlin_state::State;
use tokio::sync::watch;

use super::names_pace::NamesPace;

/// The feed, and a signal of its own: its changes may concern any host, but no desired set.
#[derive(Debug, Default)]
pub struct NetworkUpdates {
    feed: RwLock<NetworkFeed>,
    published: watch::Sender<u64>,
    /// Whose turn it is to send names.
    pub pace: NamesPace,
}

impl NetworkUpdates {
    /// Signals the sessions if the table has changed with this state. Returns whether it has.
    pub fn publish(&self, state: &State) -> bool {
        self.signal(&self.at(state))
    }

    /// Takes in what the names of BMCs resolve to, and signals the sessions if that is news.
    pub fn set_bmc_addresses(&self, found: impl IntoIterator<Item = (String, BTreeSet<IpAddr>)>) {
        let mut feed = self.feed.write().unwrap_or_else(PoisonError::into_inner);
        for (name, addresses) in found {
            feed.set_bmc_addresses(name, addresses);
        }
        self.signal(&feed);
    }

    /// The signal.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.published.subscribe()
    }

    /// What brings a host to this state, or to a newer one.
    pub fn update(
        &self,
        state: &State,
        sent: &Subscription,
        guests: &Guests,
        scope: Scope,
    ) -> (Option<Update>, Subscription) {
        self.at(state).update(sent, guests, scope)
    }

    fn signal(&self, feed: &NetworkFeed) -> bool {
        let changes = feed.changes();
        self.published.send_if_modified(|published| std::mem::replace(published, changes) != changes)
    }

    fn at(&self, state: &State) -> RwLockReadGuard<'_, NetworkFeed> {
        let read = || self.feed.read().unwrap_or_else(PoisonError::into_inner);
        if !read().has_seen(state) {
            self.feed.write().unwrap_or_else(PoisonError::into_inner).advance(state);
        }
        read()
    }
}
