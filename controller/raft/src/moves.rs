//! Follows a controller that was restarted at another address.
//!
//! ```text
//!  it hears no leader --> its vote requests announce the address --> the others probe both --> the leader updates the membership
//! ```
//! The new address is used before the membership has it, because there may be no leader without that controller. It is ignored while the
//! old one answers: a copy of a controller must not take its place.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::{ChangeMembers, ServerState};
use tokio::time::{sleep, timeout};

use super::client::Network;
use super::handle::{Raft, metrics_of};
use super::stores::{Changes, effective_membership};
use super::{Machine, Member};

/// How often announced addresses are compared with the membership: about once for each election that the mover starts.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// Limit for a probe. Generous, so that a busy controller does not count as gone from its address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses that each controller has last announced for itself.
#[derive(Clone, Default)]
pub(super) struct Announcements(Arc<Mutex<BTreeMap<u64, Member>>>);

impl Announcements {
    pub(super) fn note(&self, id: u64, addresses: Member) {
        if !addresses.raft.is_empty() {
            self.all().insert(id, addresses);
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Member>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct MoveWatch<M: Machine> {
    pub(super) raft: Raft<M>,
    pub(super) network: Network,
    pub(super) announcements: Announcements,
    pub(super) changes: Arc<Changes>,
    /// How long it waits for a quorum.
    pub(super) deadline: Duration,
}

impl<M: Machine> MoveWatch<M> {
    /// Runs until the core stops.
    pub(super) async fn run(self) {
        while metrics_of(&self.raft).running_state.is_ok() {
            let moved = self.moved().await;
            self.network.redirect(moved.iter().map(|(id, new)| (*id, new.raft.clone())).collect());
            if !moved.is_empty() && metrics_of(&self.raft).state == ServerState::Leader {
                self.record(moved).await;
            }
            sleep(COMPARE_INTERVAL).await;
        }
    }

    /// The members that have moved, with their new addresses.
    async fn moved(&self) -> BTreeMap<u64, Member> {
        let stored = metrics_of(&self.raft).membership_config;
        let membership = stored.membership();
        let is_alone = membership.nodes().count() == 1;
        let announced = self.announcements.all().clone();
        let mut moved = BTreeMap::new();
        for (id, new) in announced {
            let Some(old) = membership.get_node(&id).filter(|old| old.raft != new.raft) else { continue };
            if is_alone || !self.answers(id, &old.raft).await && self.answers(id, &new.raft).await {
                moved.insert(id, new);
            }
        }
        moved
    }

    async fn answers(&self, id: u64, address: &str) -> bool {
        let mut peer = self.network.peer(id, address);
        timeout(PROBE_TIMEOUT, peer.responds()).await == Ok(true)
    }

    /// Writes the addresses to the membership. A failure is left to the next round.
    async fn record(&self, moved: BTreeMap<u64, Member>) -> Option<()> {
        let _alone = self.changes.none()?;
        let now = effective_membership(&self.raft).await?;
        let with_store =
            |(id, new): (u64, Member)| Some((id, Member { store: now.get_node(&id)?.store, ..new }));
        let moved: BTreeMap<_, _> = moved.into_iter().map(with_store).collect::<Option<_>>()?;
        let change = self.raft.change_membership(ChangeMembers::SetNodes(moved.clone()), true);
        timeout(self.deadline, change).await.ok()?.ok()?;
        for (controller, new) in moved {
            tracing::info!(controller, address = new.raft, "a controller has a new address");
        }
        Some(())
    }
}
