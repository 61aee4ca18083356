//! Connections to the other controllers.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue};
use dunlin_model::Fault;
use dunlin_pki::Dialer;
use dunlin_proto::OrFault as _;
use dunlin_proto::v1::access_client::AccessClient;
use dunlin_proto::v1::advisor_client::AdvisorClient;
use dunlin_proto::v1::fleet_client::FleetClient;
use dunlin_proto::v1::identities_client::IdentitiesClient;
use dunlin_proto::v1::libvirt_client::LibvirtClient;
use dunlin_proto::v1::monitor_client::MonitorClient;
use dunlin_proto::v1::operator_client::OperatorClient;
use tonic::Request;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};

use super::MESSAGE_BYTES_MAX;
use dunlin_front::TRACEPARENT;
use dunlin_service::calls::Call;

/// A controller that does not accept a connection within this time counts as away; on a LAN it takes a millisecond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a quiet connection with calls on it is tested: calls to a controller that has lost its power must not wait until their
/// deadline.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(2);
/// How long the answer to that test may take: a thousand round trips.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most endpoints whose connections are kept. A cluster has five; others are those of controllers that have moved.
const PEERS_MAX: usize = 16;

/// One connection for each endpoint, which all calls share. It is made when it is first used, and made again when it breaks.
#[derive(Debug)]
pub struct Peers {
    pub(super) dialer: Dialer,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl Peers {
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer, channels: Mutex::default() }
    }

    /// The connection to the controller at `endpoint`.
    pub fn channel(&self, endpoint: &str) -> Result<Channel, Fault> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(endpoint) {
            return Ok(channel.clone());
        }
        if channels.len() >= PEERS_MAX {
            channels.clear();
        }
        let channel = self.own_channel(endpoint)?;
        channels.insert(endpoint.to_owned(), channel.clone());
        Ok(channel)
    }

    /// A separate connection to that controller, for a stream that lasts long or carries much. HTTP/2 limits streams and unread bytes for
    /// each connection: on the shared one, such a stream would take the place of calls, and hold them up when nobody reads it.
    pub fn own_channel(&self, endpoint: &str) -> Result<Channel, Fault> {
        let endpoint = Endpoint::from_shared(endpoint.to_owned())
            .or_fault()?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE_EVERY)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT);
        Ok(endpoint.connect_with_connector_lazy(self.dialer.clone()))
    }
}

/// A client of the Fleet service.
pub(super) fn fleet(channel: Channel) -> FleetClient<Channel> {
    FleetClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// A client of the Access service, for logins and the audit log.
pub(super) fn access(channel: Channel) -> AccessClient<Channel> {
    AccessClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// A client of the Advisor service, for questions to the scheduler.
pub(super) fn libvirt(channel: Channel) -> LibvirtClient<Channel> {
    LibvirtClient::new(channel)
}

pub(super) fn advisor(channel: Channel) -> AdvisorClient<Channel> {
    AdvisorClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// A client of the Identities service, for certificates.
pub(super) fn identities(channel: Channel) -> IdentitiesClient<Channel> {
    IdentitiesClient::new(channel)
}

/// A client of the Monitor service, for loads.
pub(super) fn monitor(channel: Channel) -> MonitorClient<Channel> {
    MonitorClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// A client of the Operator service, for the controllers themselves.
pub(super) fn operator(channel: Channel) -> OperatorClient<Channel> {
    OperatorClient::new(channel)
}

/// The request that passes a call on to the leader.
pub(super) fn pass_on<T>(call: &Call, message: T) -> Request<T> {
    let mut request = Request::new(message);
    mark(call, request.metadata_mut());
    request.set_timeout(call.left());
    request
}

/// Adds headers that mark a request as passed on, and say for whom. Requests of this controller itself get neither.
pub(super) fn mark(call: &Call, metadata: &mut MetadataMap) {
    let trace = call.traceparent.iter().map(|trace| (TRACEPARENT, trace.clone()));
    for (name, text) in call.caller.headers().into_iter().chain(trace) {
        if let Ok(value) = HeaderValue::from_str(&text) {
            metadata.as_mut().insert(HeaderName::from_static(name), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use dunlin_front::arrived;
    use dunlin_service::caller::Caller;
    use dunlin_service::calls::{Arrived, CALL_DEADLINE, CallPlaces};

    /// A request that is passed on is marked as such, and belongs to the same trace.
    #[test]
    fn what_is_passed_on_says_so() {
        let caller = Arc::new(Caller::nobody("a test"));
        let traceparent = Some("00-1-2-01".to_owned());
        let came = Arrived { caller, client: None, timeout: None, forwarded: false, traceparent };
        let call = Call::admit(&CallPlaces::default(), came, CALL_DEADLINE).unwrap();
        let request = pass_on(&call, ());
        let arrives = arrived(request.metadata().as_ref(), request.extensions());
        assert!(arrives.forwarded && arrives.timeout.is_some_and(|timeout| timeout <= CALL_DEADLINE));
        assert_eq!(arrives.traceparent.as_deref(), Some("00-1-2-01"));
    }
}
