//! Admits returning agents a few at a time, in the order in which they came.
//!
//! After an election all agents come at once. Served together, all would wait for the last one, give up, and come again.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most agents between their Hello and their first desired set. They share a log entry, and keep the leader busy for under 0.1 s.
const TURNS_MAX: usize = 64;

/// The turns that agents wait for.
#[derive(Debug)]
pub struct Admission(Arc<Semaphore>);

/// The right to open a session. The next agent gets it when this is dropped.
#[derive(Debug)]
pub struct Turn {
    _permit: OwnedSemaphorePermit,
}

impl Default for Admission {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TURNS_MAX)))
    }
}

impl Admission {
    /// Waits for a turn. Dropping the future gives up the place in the queue.
    pub async fn turn(&self) -> Turn {
        Turn { _permit: Arc::clone(&self.0).acquire_owned().await.expect("nobody closes it") }
    }

    /// Would an agent have to wait now?
    pub fn is_full(&self) -> bool {
        self.0.available_permits() == 0
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_free_turn_goes_to_the_first_agent_that_still_waits() {
        let admission = Admission::default();
        let mut turns: Vec<_> = std::iter::from_fn(|| admission.turn().now_or_never()).collect();
        assert_eq!((turns.len(), admission.is_full()), (TURNS_MAX, true));
        let mut waiting = [(); 3].map(|()| Box::pin(admission.turn()));
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));
        let [gone, mut second, mut third] = waiting;
        drop((gone, turns.pop()));
        assert!((&mut third).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_some());
    }
}
