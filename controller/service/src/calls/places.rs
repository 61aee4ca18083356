//! Limits the calls that are under way, so that those which are admitted are answered in time.
//!
//! A fixed limit suits only one speed: on a slower controller every admitted call would wait until its deadline, and none would succeed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use tokio::time::Instant;

use super::call::CALL_DEADLINE;
use crate::metrics;

/// Calls under way at once. At some thousands of writes a second, the last of these waits a second or two.
pub const CALLS_MAX: usize = 4_096;
/// The same during congestion. Enough for one log entry in flight and a full one that waits, so more would add no throughput.
const CONGESTED_CALLS_MAX: usize = 1_024;
/// A call that takes this long among many others shows congestion.
const SLOW_CALL: Duration = Duration::from_secs(CALL_DEADLINE.as_secs() / 2);
/// Congestion ends this long after the last slow or refused call, when the calls of that time have ended.
const CONGESTION_HOLD: Duration = CALL_DEADLINE;

/// The places of one controller.
#[derive(Clone, Debug, Default)]
pub struct CallPlaces(Arc<Mutex<Occupancy>>);

#[derive(Debug, Default)]
struct Occupancy {
    taken: usize,
    congested_until: Option<Instant>,
}

/// The place of one call, which is free again when this is dropped.
#[derive(Debug)]
pub struct CallPlace {
    places: CallPlaces,
    since: Instant,
}

impl CallPlaces {
    /// Takes a place, or refuses at once.
    pub fn take(&self) -> Result<CallPlace, Fault> {
        let (mut occupancy, now) = (self.occupancy(), Instant::now());
        let congested_until = occupancy.congested_until.filter(|until| now < *until);
        let taken = occupancy.taken;
        if taken >= congested_until.map_or(CALLS_MAX, |_| CONGESTED_CALLS_MAX) {
            occupancy.congested_until = congested_until.map(|_| now + CONGESTION_HOLD);
            metrics::API_SHED.inc(&["calls"]);
            let message = format!(
                "this controller is already handling {taken} calls; nothing was done, try again in a moment"
            );
            return Err(Fault::new(ErrorCode::Overloaded, message));
        }
        occupancy.taken += 1;
        Ok(CallPlace { places: self.clone(), since: now })
    }

    fn occupancy(&self) -> MutexGuard<'_, Occupancy> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for CallPlace {
    fn drop(&mut self) {
        let (mut occupancy, now) = (self.places.occupancy(), Instant::now());
        if occupancy.taken > CONGESTED_CALLS_MAX && now - self.since >= SLOW_CALL {
            occupancy.congested_until = Some(now + CONGESTION_HOLD);
        }
        occupancy.taken -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::advance;

    use super::*;

    fn take_all(places: &CallPlaces) -> Vec<CallPlace> {
        std::iter::from_fn(|| places.take().ok()).collect()
    }

    #[test]
    fn calls_beyond_the_limit_are_refused_until_one_ends() {
        let places = CallPlaces::default();
        let mut all = take_all(&places);
        assert_eq!(all.len(), CALLS_MAX);
        let refused = places.take().unwrap_err();
        assert!(refused.code == ErrorCode::Overloaded && refused.code.retryable());
        all.pop();
        places.take().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_call_is_no_congestion() {
        let places = CallPlaces::default();
        let slow = places.take().unwrap();
        advance(CALL_DEADLINE).await;
        drop(slow);
        assert_eq!(take_all(&places).len(), CALLS_MAX);
    }

    /// The controller answers 300 calls a second in the order of their arrival, and is offered three times as many.
    #[tokio::test(start_paused = true)]
    async fn a_slow_controller_answers_in_time_under_lasting_overload() {
        let (places, mut queue) = (CallPlaces::default(), VecDeque::new());
        for second in 0..120 {
            queue.extend((0..900).filter_map(|_| places.take().ok()));
            advance(Duration::from_secs(1)).await;
            let longest = queue.drain(..300).map(|place| place.since.elapsed()).max().unwrap();
            assert!(second < 30 || longest < SLOW_CALL, "{longest:?} in second {second}");
        }
        queue.clear();
        advance(CONGESTION_HOLD).await;
        assert_eq!(take_all(&places).len(), CALLS_MAX);
    }
}
