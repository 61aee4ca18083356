//! The services that gRPC itself defines: health checks and reflection. Anybody may call them, like `/readyz` and `/openapi.json`.

use std::sync::Arc;
use std::time::Duration;

use dunlin_proto::Answered;
use dunlin_service::calls::{CALL_DEADLINE, Node, readiness};
use futures_util::stream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::{Streamed, admit, streamed};

/// The services for clients. Those of agents and of the replicated log are not listed.
const SERVICES: [&str; 8] = [
    "dunlin.v1.Access",
    "dunlin.v1.Advisor",
    "dunlin.v1.Fleet",
    "dunlin.v1.Identities",
    "dunlin.v1.Libvirt",
    "dunlin.v1.Monitor",
    "dunlin.v1.Operator",
    "grpc.health.v1.Health",
];

/// How often readiness is checked for a watch: each check is a request to the leader.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn reflection() -> tonic_reflection::server::Builder<'static> {
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(dunlin_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    SERVICES.into_iter().fold(builder, tonic_reflection::server::Builder::with_service_name)
}

#[derive(Debug)]
pub(super) struct Readiness(Arc<Node>);

pub(super) fn health(node: Arc<Node>) -> HealthServer<Readiness> {
    HealthServer::new(Readiness(node))
}

/// The empty name stands for the whole server.
async fn status(node: &Node, service: &str) -> ServingStatus {
    if !service.is_empty() && !SERVICES.contains(&service) {
        return ServingStatus::ServiceUnknown;
    }
    if readiness::look(node).await.is_some() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

/// The status, as soon as it is another than `last`.
async fn next_status(node: &Node, service: &str, last: Option<ServingStatus>) -> ServingStatus {
    loop {
        let now = status(node, service).await;
        if Some(now) != last {
            return now;
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

impl Readiness {
    fn check(&self, request: Request<HealthCheckRequest>) -> Answered<'_, HealthCheckResponse> {
        Box::pin(async move {
            match status(&self.0, &request.get_ref().service).await {
                ServingStatus::ServiceUnknown => Err(Status::not_found("there is no such service").into()),
                status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
            }
        })
    }

    fn watch(&self, request: Request<HealthCheckRequest>) -> Answered<'_, Streamed<HealthCheckResponse>> {
        Box::pin(async move {
            let place = self.0.streams.enter(admit(&self.0, &request, CALL_DEADLINE)?.client)?;
            let watch = (Arc::clone(&self.0), request.into_inner().service, place);
            Ok(streamed(stream::unfold((watch, None), |(watch, last)| async move {
                let (node, service, _) = &watch;
                let now = node.closing.run_until_cancelled(next_status(node, service, last)).await?;
                Some((Ok(HealthCheckResponse { status: now.into() }), (watch, Some(now))))
            })))
        })
    }
}

impl Health for Readiness {
    type WatchStream = Streamed<HealthCheckResponse>;

    dunlin_proto::rpcs! {
        check(HealthCheckRequest) -> HealthCheckResponse;
        watch(HealthCheckRequest) -> Self::WatchStream;
    }
}
