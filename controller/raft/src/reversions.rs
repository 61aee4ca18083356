//! Finds controllers whose log has gone back, as when their machine was set back to a snapshot.
//!
//! Such a store has its old name, but has lost what it acknowledged, just like an empty one. So the leader expects a store of it that does
//! not exist, and [`stores`](super::stores) puts that into the membership for later leaders.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::identity::nonce;
use super::types::Vote;

/// What this leader knows of the logs of the others.
#[derive(Default)]
pub(super) struct Reversions(Mutex<HashMap<u64, Follower>>);

#[derive(Clone, Copy, Default)]
struct Follower {
    /// The index of the last entry that it has written, and the leadership that sent it.
    acknowledged: Option<(Vote, u64)>,
    /// Set once its log has gone back.
    expected_store: Option<u64>,
}

impl Reversions {
    /// The last index that controller `id` has written for this leadership. Another leader may have replaced entries of an earlier one.
    pub(super) fn acknowledged(&self, id: u64, vote: Vote) -> Option<u64> {
        let acknowledged = self.followers().get(&id)?.acknowledged;
        acknowledged.filter(|(of, _)| *of == vote).map(|(_, index)| index)
    }

    pub(super) fn acknowledge(&self, id: u64, vote: Vote, index: u64) {
        self.followers().entry(id).or_default().acknowledged = Some((vote, index));
    }

    /// Controller `id` lacks an entry that it has acknowledged.
    pub(super) fn note(&self, id: u64) {
        self.followers().entry(id).or_default().expected_store.get_or_insert_with(nonce);
    }

    /// The store to expect of controller `id`, if its log has gone back.
    pub(super) fn store(&self, id: u64) -> Option<u64> {
        self.followers().get(&id)?.expected_store
    }

    pub(super) fn forget(&self, id: u64) {
        self.followers().remove(&id);
    }

    fn followers(&self) -> MutexGuard<'_, HashMap<u64, Follower>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
