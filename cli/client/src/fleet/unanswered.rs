//! Names the cause when no controller has answered a request.

use std::error::Error;
use std::io;
use std::time::Duration;

use dunlin_model::{ErrorCode, Fault};
use dunlin_pki::{NotOurs, Refusal};
use dunlin_proto::v1::fleet_client::FleetClient;
use dunlin_proto::{GrpcFault as _, v1};
use tonic::transport::Channel;

use super::{Fleet, NO_GRPC, cluster_request, may_another_answer};
use crate::older;

/// Limit for each read that looks for the cause: longer than an election.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an attempt has failed.
pub(super) struct Failed {
    pub(super) fault: Fault,
    /// The connection has failed.
    pub(super) is_unreachable: bool,
    /// Retries would not help: the controller has another authority, or the user may not open its socket.
    pub(super) is_permanent: bool,
}

impl Failed {
    pub(super) fn of(status: &tonic::Status) -> Self {
        let io_errors = || causes(status).filter_map(<dyn Error>::downcast_ref::<io::Error>);
        // An `io::Error` does not return its own cause as a source.
        let is_foreign = causes(status).any(<dyn Error>::is::<NotOurs>)
            || io_errors().filter_map(io::Error::get_ref).any(<dyn Error + Send + Sync>::is::<NotOurs>);
        let is_denied = io_errors()
            .any(|error| error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_some());
        let mut fault = fault_of(status);
        if is_denied {
            fault.message.push_str("; a controller's local socket needs sudo");
        }
        if fault.message == Refusal::Expired.to_string() {
            fault.message.push_str(
                "; if the clocks are right, get a new one with `sudo dunlin admin enroll` on a controller",
            );
        }
        Self { fault, is_unreachable: status.source().is_some(), is_permanent: is_foreign || is_denied }
    }
}

impl Fleet {
    /// The error with the controllers that were tried.
    pub(super) fn unanswered(&self, last: Fault) -> Fault {
        let message = format!("no answer from {}: {}", self.endpoints.join(" or "), last.message);
        Fault { message, ..last }
    }

    /// One error for the failures of all controllers, which are in the order of the endpoints.
    pub(super) fn summary(&self, failures: &[Failed]) -> Fault {
        let Some(Failed { fault: last, .. }) = failures.last() else {
            return Fault::new(ErrorCode::Unavailable, "no controller was given");
        };
        if failures.iter().all(|failed| failed.fault.message == last.message) {
            return self.unanswered(last.clone());
        }
        let each = self.endpoints.iter().zip(failures);
        let each: Vec<_> =
            each.map(|(endpoint, failed)| format!("{endpoint}: {}", failed.fault.message)).collect();
        Fault { message: format!("no answer from {}", each.join("; nor from ")), ..last.clone() }
    }

    /// Rewords the error if a controller serves stale reads but no current ones, which means that it has no quorum.
    pub(super) async fn diagnosed(&self, fault: Fault) -> Fault {
        let unreachable = self.unreachable();
        for (endpoint, channel) in self.endpoints.iter().zip(&self.channels) {
            if unreachable.contains(&endpoint) || !self.serves(channel, v1::Consistency::Stale).await {
                continue;
            }
            if self.serves(channel, v1::Consistency::Linearizable).await {
                break;
            }
            let message = format!(
                "the cluster has no quorum: the controller at {endpoint} is running, but cannot reach a majority; `dunlin doctor` \
                 lists the missing ones. A change that was requested may still take effect when they are back"
            );
            return Fault { message, ..fault };
        }
        fault
    }

    async fn serves(&self, channel: &Channel, consistency: v1::Consistency) -> bool {
        let mut client = FleetClient::with_interceptor(channel.clone(), self.credentials.clone());
        let response = tokio::time::timeout(PROBE_TIMEOUT, client.get(cluster_request(consistency))).await;
        response.is_ok_and(|response| {
            response.err().is_none_or(|status| !may_another_answer(fault_of(&status).code))
        })
    }
}

/// The server's error or, if the connection failed on this side, the error with all causes. The status itself has only the first one.
pub(super) fn fault_of(status: &tonic::Status) -> Fault {
    let mut fault = Fault::from_status(status);
    for text in causes(status).map(ToString::to_string) {
        if !fault.message.contains(&text) && text != "transport error" {
            fault.message = format!("{}: {text}", fault.message);
        }
    }
    // A server that does not speak gRPC is no controller of an older release.
    if fault.message.starts_with(NO_GRPC) { fault } else { older::explained(fault, status) }
}

fn causes(status: &tonic::Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&cause| cause.source())
}
