//! An update of a host's table, and the messages that it is sent in.

use std::sync::Arc;

use dunlin_model::network::NetworkChange;

use super::{Entry, Guests};

/// Fewest entries that are worth a message of their own: about 64 KiB.
const PART_ENTRIES_MIN: usize = 512;
/// Most parts that go ahead of the rest. They must fit into the queue of a session together.
const PARTS_MAX: usize = 16;

/// A [`NetworkUpdate`](dunlin_model::network::NetworkUpdate) whose changes are shared with other sessions.
#[derive(Clone, Debug)]
pub struct Update {
    /// The entries begin with an empty table.
    pub complete: bool,
    /// Each entry at most once.
    pub entries: Vec<Arc<Entry>>,
    /// That of the resulting table. While names are missing, it is one that no table has.
    pub digest: u64,
}

impl Update {
    /// Splits a large update, because a connection keeps a buffer as large as its largest message.
    ///
    /// Only the VMs of other hosts go ahead. A host that has just those still has everything that its guests needed before.
    #[must_use]
    pub fn split(self, guests: &Guests) -> Vec<Self> {
        let Guests::Known(guests) = guests else { return vec![self] };
        if self.complete || self.entries.len() <= PART_ENTRIES_MIN {
            return vec![self];
        }
        let is_foreign = |entry: &Arc<Entry>| match entry.change() {
            NetworkChange::Vm { uid, value: Some(_) } => !guests.contains(uid),
            _ => false,
        };
        let (foreign, rest): (Vec<_>, Vec<_>) = self.entries.into_iter().partition(is_foreign);
        let (size, mut foreign) =
            (PART_ENTRIES_MIN.max(foreign.len().div_ceil(PARTS_MAX)), foreign.into_iter());
        let parts = std::iter::from_fn(|| {
            let entries: Vec<_> = foreign.by_ref().take(size).collect();
            // An agent that loses its session between two parts must not be taken for one that has the whole table.
            (!entries.is_empty()).then_some(Self { complete: false, entries, digest: self.digest ^ 1 })
        });
        parts.chain([Self { complete: false, entries: rest, digest: self.digest }]).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::balance_tests::vm;

    fn of_vm(number: u64, stays: bool) -> Arc<Entry> {
        let value = stays.then(|| json!({"name": "v", "ports": []}));
        Entry::new(serde_json::from_value(json!({"Vm": {"uid": vm(number), "value": value}})).unwrap())
    }

    #[test]
    fn only_the_vms_of_other_hosts_go_ahead() {
        let controllers = Entry::new(NetworkChange::Controllers { value: Vec::new() });
        let last = [controllers, of_vm(0, true), of_vm(1, false)];
        let guests = Guests::Known([vm(0)].into());
        for (foreign, expected_parts) in [(9, 1), (1_000, 3), (50_000, PARTS_MAX + 1)] {
            let entries = last.iter().cloned().chain((0..foreign).map(|number| of_vm(2 + number, true)));
            let whole = Update { complete: false, entries: entries.collect(), digest: 7 };
            let parts = whole.clone().split(&guests);
            let (rest, ahead) = parts.split_last().unwrap();
            assert_eq!((parts.len(), rest.digest), (expected_parts, 7));
            assert!(ahead.iter().all(|part| part.digest != 7));
            assert!(last.iter().zip(&rest.entries[..last.len()]).all(|(one, sent)| Arc::ptr_eq(one, sent)));
            assert_eq!(parts.iter().map(|part| part.entries.len()).sum::<usize>(), whole.entries.len());

            assert_eq!(whole.clone().split(&Guests::Unknown).len(), 1);
            assert_eq!(Update { complete: true, ..whole }.split(&guests).len(), 1);
        }
    }
}
