//! Remembers who has brought which data. Knowing a hash gives no right to the data: who may not read them must have uploaded them.
//!
//! Kept in memory only. After a restart of the controller, the client uploads its data again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::caller::Caller;

/// Hashes kept for each caller. An image is created right after its upload, so only those of parallel imports are needed.
const EACH_MAX: usize = 64;

/// The hashes of the data that each caller has uploaded, or has had copied from a disk, the newest last.
#[derive(Debug, Default)]
pub struct Receipts(Mutex<BTreeMap<String, VecDeque<String>>>);

impl Receipts {
    /// Notes that the caller has the data with this hash.
    pub fn note(&self, caller: &Caller, sha256: &str) {
        let mut all = self.lock();
        let own = all.entry(caller.key_owner()).or_default();
        own.retain(|known| known != sha256);
        own.push_back(sha256.to_owned());
        if own.len() > EACH_MAX {
            own.pop_front();
        }
    }

    /// Has the caller brought the data with this hash?
    pub fn has(&self, caller: &Caller, sha256: &str) -> bool {
        self.lock().get(&caller.key_owner()).is_some_and(|own| own.iter().any(|known| known == sha256))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, VecDeque<String>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
