//! A kept snapshot for work outside the leader's loop: the balancer, explanations and forecasts.

use std::sync::{Arc, Mutex, PoisonError};

use dunlin_model::Timestamp;
use dunlin_scheduler::Snapshot;
use dunlin_state::State;

use super::{Mirror, from_kept, of};
use crate::Observed;

/// Saves a large cluster the rebuilding of its snapshot. Use it only with states that were committed.
#[derive(Clone, Debug, Default)]
pub struct SharedSnapshot(Arc<Mutex<Option<Mirror>>>);

impl SharedSnapshot {
    pub(crate) fn at(&self, state: &State, observed: &Observed, now: Timestamp) -> Snapshot {
        let mut guard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if guard.as_ref().is_some_and(|kept| kept.snapshot.revision > state.revision().0) {
            return of(state, observed, now);
        }
        // Taken out, so that a panic leaves nothing that is half updated.
        let mut kept = guard.take();
        let snapshot = from_kept(&mut kept, state, observed, now);
        *guard = kept;
        snapshot
    }
}
