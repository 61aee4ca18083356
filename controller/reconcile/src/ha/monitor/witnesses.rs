//! Chooses the witnesses of one step. They are listed once for each pool, and share the requests when many hosts are silent.

use std::collections::BTreeMap;

use dunlin_model::{HostId, Name};

/// Requests that one witness gets before the next takes over. Many more would fill the queue of its session, and end it.
const REQUESTS_EACH: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Witnesses(BTreeMap<Name, OfPool>);

#[derive(Debug)]
struct OfPool {
    /// Sorted by their silence, ms: one that has died in the same moment was heard longer ago than the others.
    able: Vec<(u64, HostId)>,
    requests: usize,
}

impl Witnesses {
    /// The witness for a silent host after so many failed requests. `list` returns the living hosts with the pool, and their silence in ms.
    pub(super) fn choose(
        &mut self,
        silent: HostId,
        pool: &Name,
        failures: usize,
        list: impl FnOnce() -> Vec<(u64, HostId)>,
    ) -> Option<HostId> {
        let OfPool { able, requests } = self.0.entry(pool.clone()).or_insert_with(|| {
            let mut able = list();
            able.sort_unstable();
            OfPool { able, requests: 0 }
        });
        let first = (failures + *requests / REQUESTS_EACH).checked_rem(able.len())?;
        *requests += 1;
        able[first..].iter().chain(&*able).map(|(_, host)| *host).find(|host| *host != silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_requests_are_shared_by_witnesses_that_are_listed_once() {
        let host = |number: u64| HostId(uuid::Uuid::from_u128(number.into()));
        let (mut witnesses, pool, mut listed) = (Witnesses::default(), "nas".parse().unwrap(), 0);
        let mut choose = |silent: u64, failures: usize| {
            let list = || {
                listed += 1;
                vec![(30, host(3)), (10, host(1)), (20, host(2))]
            };
            witnesses.choose(host(silent), &pool, failures, list).unwrap().0.as_u128()
        };
        assert_eq!([0, 0, 0, 0, 0, 0, 1, 2].map(|failures| choose(9, failures)), [1, 1, 1, 1, 2, 2, 3, 1]);
        assert_eq!(choose(3, 0), 1, "no host is its own witness");
        assert_eq!(listed, 1);
    }
}
