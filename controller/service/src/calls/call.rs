//! One call of a client: who makes it, how long it may take, and its place among the calls under way.
//!
//! [`Call::admit`] comes before anything else is done for a call. Each face knows in which headers its clients send all this.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use tokio::time::Instant;

use super::places::{CallPlace, CallPlaces};
use crate::caller::{Caller, Peer};

/// How long a call may take when its client does not say: longer than an election and a slow disk together.
pub const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// The deadline of calls that move an image between controllers: 2 GiB at 10 MiB/s, with room.
pub const TRANSFER_DEADLINE: Duration = Duration::from_secs(600);
/// The answer is due this much before the client's own deadline, so that it still arrives.
const MARGIN: Duration = Duration::from_millis(20);

/// What a face knows about a call before it has read the request.
#[derive(Clone, Debug)]
pub struct Arrived {
    pub caller: Arc<Caller>,
    /// The address of the client, if the connection has one.
    pub client: Option<IpAddr>,
    /// How long the client waits. None: it does not say.
    pub timeout: Option<Duration>,
    /// Another controller has passed it on.
    pub forwarded: bool,
    /// The client's trace (W3C Trace Context), which is sent along when the call is passed on.
    pub traceparent: Option<String>,
}

/// A call that is under way. It holds its place among them until it is dropped.
#[derive(Debug)]
pub struct Call {
    pub deadline: Instant,
    pub forwarded: bool,
    pub caller: Arc<Caller>,
    pub client: Option<IpAddr>,
    pub traceparent: Option<String>,
    began: Instant,
    timeout: Option<Duration>,
    _place: Option<CallPlace>,
}

impl Call {
    /// Admits a call, or refuses it when too many are under way. It may take as long as `most`, or as the client waits if that is less.
    pub fn admit(places: &CallPlaces, arrived: Arrived, most: Duration) -> Result<Self, Fault> {
        Ok(Self { _place: Some(places.take()?), ..Self::of(arrived, most) })
    }

    fn of(arrived: Arrived, most: Duration) -> Self {
        let Arrived { caller, client, timeout, forwarded, traceparent } = arrived;
        let began = Instant::now();
        let call =
            Self { deadline: began, forwarded, caller, client, traceparent, began, timeout, _place: None };
        call.at_most(most)
    }

    /// A call that this controller makes itself.
    pub fn own(me: Peer, most: Duration) -> Self {
        Self::on_behalf_of(Arc::new(Caller::itself(me)), most)
    }

    /// A call that this controller makes to another one with the rights of a caller.
    pub fn on_behalf_of(caller: Arc<Caller>, most: Duration) -> Self {
        Self::of(Arrived { caller, client: None, timeout: None, forwarded: false, traceparent: None }, most)
    }

    /// The same call with another limit, set when it is known what is asked.
    #[must_use]
    pub fn at_most(self, most: Duration) -> Self {
        let waits = self.timeout.unwrap_or(most).min(most);
        Self { deadline: self.began + waits.saturating_sub(MARGIN), ..self }
    }

    pub fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Runs `work` until the deadline.
    pub async fn within<T>(&self, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
        match tokio::time::timeout_at(self.deadline, work).await {
            Ok(result) => result,
            Err(_) => Err(Fault::new(
                ErrorCode::Deadline,
                "the deadline passed; a write may or may not have happened: repeat it with the same idempotency key",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrived(timeout: Option<Duration>) -> Arrived {
        let caller = Arc::new(Caller::nobody("a test"));
        Arrived { caller, client: None, timeout, forwarded: false, traceparent: None }
    }

    /// The client's deadline counts, less the margin, unless it is beyond the limit.
    #[test]
    fn the_clients_deadline_counts() {
        let left = |timeout| Call::of(arrived(timeout), CALL_DEADLINE).left();
        assert!(left(None) > CALL_DEADLINE - Duration::from_secs(1));
        assert!(left(Some(Duration::from_millis(500))) <= Duration::from_millis(480));
        assert!(left(Some(CALL_DEADLINE * 2)) <= CALL_DEADLINE);
        let moves_bytes = Call::of(arrived(None), CALL_DEADLINE).at_most(TRANSFER_DEADLINE);
        assert!(moves_bytes.left() > CALL_DEADLINE);
    }
}
