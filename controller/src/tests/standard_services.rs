//! Tests gRPC's own services, as a client without a certificate calls them.

use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::testing::{Cluster, keyring};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_and_reflection_respond_to_anybody() {
    let cluster = Cluster::start(1).await;
    let channel = cluster.channel(1, &keyring(&cluster.authority, None));
    let check = async |service: &str| {
        HealthClient::new(channel.clone()).check(HealthCheckRequest { service: service.to_owned() }).await
    };
    assert_eq!(check("dunlin.v1.Fleet").await.unwrap().get_ref().status(), ServingStatus::Serving);
    assert_eq!(check("other").await.unwrap_err().code(), tonic::Code::NotFound);

    let reflect = async |request| {
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
        let responses = ServerReflectionClient::new(channel.clone())
            .server_reflection_info(tokio_stream::iter([request]))
            .await;
        responses.unwrap().into_inner().message().await.unwrap().unwrap().message_response.unwrap()
    };
    let MessageResponse::ListServicesResponse(listed) =
        reflect(MessageRequest::ListServices(String::new())).await
    else {
        panic!()
    };
    assert!(listed.service.iter().any(|service| service.name == "dunlin.v1.Fleet"), "{listed:?}");
    let described =
        reflect(MessageRequest::FileContainingSymbol("dunlin.v1.Fleet.StartTask".to_owned())).await;
    assert!(matches!(described, MessageResponse::FileDescriptorResponse(_)), "{described:?}");
}
