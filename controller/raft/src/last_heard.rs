//! When each of the other controllers was last heard: its last accepted message, or its last answer.
//!
//! What follows from silence is decided in `hung_leader`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// All clones share the times.
#[derive(Clone, Debug)]
pub(super) struct LastHeard {
    since: Instant,
    last: Arc<Mutex<HashMap<u64, Instant>>>,
}

impl LastHeard {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), last: Arc::default() }
    }

    /// Notes that controller `id` was heard now.
    pub(super) fn note(&self, id: u64) {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).insert(id, Instant::now());
    }

    /// For how long controller `id` was not heard. If it never was: since this controller started.
    pub(super) fn silence(&self, id: u64) -> Duration {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner).get(&id).copied();
        last.unwrap_or(self.since).elapsed()
    }
}
