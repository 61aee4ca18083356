//! Keeps work from being begun twice. Work on storage that does not answer may continue when nobody waits for it any more: until it has
//! ended, the same is not begun again.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// The work that is under way, each by its key.
#[derive(Clone, Debug)]
pub struct UnderWay<K>(Arc<Mutex<BTreeSet<K>>>);

/// One piece of work. The thread that does it holds this, and drops it at the end.
#[derive(Debug)]
pub struct Turn<K: Ord> {
    what: K,
    all: UnderWay<K>,
}

impl<K> Default for UnderWay<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Clone + Ord> UnderWay<K> {
    /// Begins work. None: the same is still under way.
    pub fn begin(&self, what: K) -> Option<Turn<K>> {
        let is_new = self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(what.clone());
        is_new.then(|| Turn { what, all: self.clone() })
    }
}

impl<K: Ord> Drop for Turn<K> {
    fn drop(&mut self) {
        self.all.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.what);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Work that hangs is not begun again, and holds up nothing else.
    #[test]
    fn nothing_is_begun_twice() {
        let under_way = UnderWay::default();
        let first = under_way.begin(1);
        assert!(first.is_some() && under_way.begin(1).is_none() && under_way.begin(2).is_some());
        drop(first);
        assert!(under_way.begin(1).is_some());
    }
}
