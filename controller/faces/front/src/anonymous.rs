//! Limits the connections without a certificate, in all and from each address, so that nobody alone keeps out those who want to log in.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// Most of them in all: connections with a certificate always find room.
const ANONYMOUS_MAX: usize = 4_096;
/// Most of them from one address, which may be the gateway of many people.
const FROM_ONE_MAX: usize = 1_024;

/// Counts these connections by address.
#[derive(Clone, Debug, Default)]
pub struct Anonymous(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// The place of one such connection, which is free again when this is dropped.
#[derive(Debug)]
pub struct Place {
    all: Anonymous,
    from: IpAddr,
}

impl Anonymous {
    /// Counts a new connection. None when there are too many.
    pub fn admit(&self, from: IpAddr) -> Option<Place> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.values().sum::<usize>() >= ANONYMOUS_MAX {
            return None;
        }
        let here = all.entry(from).or_default();
        if *here >= FROM_ONE_MAX {
            return None;
        }
        *here += 1;
        drop(all);
        Some(Place { all: self.clone(), from })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut all = self.all.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(here) = all.get_mut(&self.from) {
            *here -= 1;
            if *here == 0 {
                all.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One address takes its share and no more, all together take what there is, and a closed connection makes room.
    #[test]
    fn nobody_takes_every_place() {
        let anonymous = Anonymous::default();
        let from = |last: u8| IpAddr::from([10, 0, 0, last]);
        let mut places: Vec<Place> =
            (0..FROM_ONE_MAX).map(|_| anonymous.admit(from(1)).expect("there is room")).collect();
        assert!(anonymous.admit(from(1)).is_none());
        for last in 2..=4 {
            places.extend((0..FROM_ONE_MAX).map(|_| anonymous.admit(from(last)).expect("there is room")));
        }
        assert!(anonymous.admit(from(5)).is_none());
        places.pop();
        assert!(anonymous.admit(from(5)).is_some());
        drop(places);
        assert!(anonymous.0.lock().unwrap().is_empty());
    }
}
