//! Queues for heavy work, of which a host does only so much at a time. Each storage has its own queue: work on a pool that does not answer
//! may keep its turns for ever, and must not hold up work on others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Semaphore;

/// One queue for each key, such as a storage pool.
#[derive(Debug)]
pub struct Queues<K>(Mutex<BTreeMap<K, Arc<Semaphore>>>);

impl<K> Default for Queues<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord> Queues<K> {
    /// The queue of this key, in which `turns_max` may work at a time.
    pub fn of(&self, key: K, turns_max: usize) -> Arc<Semaphore> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Whoever has a turn, or waits for one, holds a reference to the queue.
        all.retain(|_, queue| Arc::strong_count(queue) > 1);
        Arc::clone(all.entry(key).or_insert_with(|| Arc::new(Semaphore::new(turns_max))))
    }

    /// The number of free turns in the busiest queue.
    pub fn fewest_free(&self, turns_max: usize) -> usize {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().map(|queue| queue.available_permits()).min().unwrap_or(turns_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Work that hangs keeps only turns of its own queue. Queues without any work are forgotten.
    #[test]
    fn a_queue_holds_up_nobody_else() {
        let queues = Queues::default();
        let turn = |key: &'static str| queues.of(key, 2).try_acquire_owned();
        let hanging = [turn("nas").unwrap(), turn("nas").unwrap()];
        assert!(turn("nas").is_err() && turn("fast").is_ok());
        assert_eq!(queues.fewest_free(2), 0);
        drop(hanging);
        assert!(turn("nas").is_ok());
        assert_eq!(queues.0.lock().unwrap().len(), 1);
    }
}
