//! Which store each member votes with.
//!
//! A voter that comes back with an empty disk has lost what it acknowledged, and to whom it gave its votes, while the
//! others still count on both. So the membership names the store of each member. A member with another store is sent
//! nothing, gives no vote and gets none, until it is removed and added like any new controller.
//!
//! ```text
//!  added, any store will do ──it has all that earlier leaders committed──> its store is named ──disk lost──> nobody speaks to it
//! ```
//! Stores are named only once everybody who reads the membership knows them ([`Machine::names_stores`]). Until then each
//! leader remembers the store that a member had when it first answered (`client`), and the next leader does not know it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, ServerState};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::client::Network;
use super::handle::{Raft, metrics_of};
use super::identity::Identity;
use super::types::{Membership, RaftMetrics, Types};
use super::{Machine, Member, View};

/// How often a leader looks for members without a named store. A new member has its store named before people look.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Number of membership changes that may be in progress at once. The core takes one at a time, and refuses the others.
const CHANGES_MAX: u32 = 64;

/// Keeps stores from being named during a change of the members. Naming writes members as they were when it looked, and
/// could bring back one that was removed meanwhile.
pub(super) struct Changes(Semaphore);

impl Changes {
    /// A permit to change the members.
    pub(super) async fn one(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("nobody closes it")
    }

    /// A permit to rewrite the records of members, if nobody changes the members.
    pub(super) fn none(&self) -> Option<SemaphorePermit<'_>> {
        self.0.try_acquire_many(CHANGES_MAX).ok()
    }
}

/// The newest membership, committed or not. None during a change of the voters, or once the core has stopped.
pub(super) async fn effective_membership<M: Machine>(raft: &Raft<M>) -> Option<Membership> {
    let read = |state: &openraft::RaftState<Types>| state.membership_state.effective().membership().clone();
    raft.with_raft_state(read).await.ok().filter(|now| now.get_joint_config().len() <= 1)
}

/// Starts the task that names the stores of members whenever this controller leads. `deadline` is how long it waits for a quorum.
pub(super) fn name<M: Machine>(
    raft: &Raft<M>,
    identity: &Arc<Identity>,
    network: &Network,
    views: &watch::Receiver<View<M>>,
    deadline: Duration,
) -> Arc<Changes> {
    let changes = Arc::new(Changes(Semaphore::new(CHANGES_MAX as usize)));
    let (raft, identity, network) = (raft.clone(), Arc::clone(identity), network.clone());
    let namer =
        Namer { raft, identity, network, views: views.clone(), changes: Arc::clone(&changes), deadline };
    tokio::spawn(namer.run());
    changes
}

struct Namer<M: Machine> {
    raft: Raft<M>,
    identity: Arc<Identity>,
    network: Network,
    views: watch::Receiver<View<M>>,
    changes: Arc<Changes>,
    deadline: Duration,
}

impl<M: Machine> Namer<M> {
    /// Runs until the core stops.
    async fn run(self) {
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let stores = {
                let seen = metrics_of(&self.raft);
                if seen.running_state.is_err() {
                    return;
                }
                self.proven(&seen)
            };
            if !stores.is_empty() && self.views.borrow().names_stores() {
                self.name(stores).await;
            }
        }
    }

    /// The stores to name: those of members without a named store that have an entry of this leader's term, and so everything that was
    /// committed before. What this leader commits itself goes to no other store than this one (`Peer::check_store`).
    /// A member whose log has gone back gets a store that does not exist.
    fn proven(&self, seen: &RaftMetrics) -> BTreeMap<u64, u64> {
        if seen.state != ServerState::Leader {
            return BTreeMap::new();
        }
        let has_all = |id: &u64| {
            let matched = seen.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
            matched.is_some_and(|matched| matched.leader_id.term == seen.current_term)
        };
        let store = |id: u64| match id == self.identity.me.0 {
            true => Some(self.identity.store),
            false => self.network.store_of(id),
        };
        let membership = seen.membership_config.membership();
        let unnamed = membership.nodes().filter(|(id, member)| member.store.is_none() && has_all(id));
        let reverted = membership.nodes().filter_map(|(id, member)| {
            let store = self.network.store_of_reverted(*id).filter(|store| member.store != Some(*store))?;
            Some((*id, store))
        });
        unnamed.filter_map(|(id, _)| Some((*id, store(*id)?))).chain(reverted).collect()
    }

    async fn name(&self, stores: BTreeMap<u64, u64>) {
        let Some(_alone) = self.changes.none() else { return };
        let Some(now) = effective_membership(&self.raft).await else { return };
        let with_store = |(id, store): (u64, u64)| {
            let is_reverted = self.network.store_of_reverted(id) == Some(store);
            let member = now.get_node(&id).filter(|member| member.store.is_none() || is_reverted)?;
            Some((id, Member { store: Some(store), ..member.clone() }))
        };
        let named: BTreeMap<_, _> = stores.into_iter().filter_map(with_store).collect();
        if named.is_empty() {
            return;
        }
        let members: Vec<_> = named.keys().copied().collect();
        let change = self.raft.change_membership(ChangeMembers::SetNodes(named), true);
        match timeout(self.deadline, change).await {
            Ok(Ok(_)) => tracing::info!(?members, "their stores are recorded in the membership"),
            // It is tried again while there is something to name.
            Ok(Err(error)) => tracing::debug!(?members, %error, "their stores are not recorded yet"),
            Err(_) => tracing::debug!(?members, "no quorum to record their stores"),
        }
    }
}
