//! Tests that requests within the limit on their size are refused before they cause work that grows faster than that size.

use dunlin_model::ErrorCode;
use dunlin_proto::v1;
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::rest::Http;
use crate::testing::{Cluster, code};

/// Without its bound each of these takes minutes or gigabytes. The refusals are short.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn costly_requests_are_refused_at_once() {
    let cluster = Cluster::start(1).await;
    let http = Http::new(&cluster, cluster.leader().await);
    let refused = async |method, path: &str, media_type, body: Value, says: &str| {
        let reply = http.send(method, path, &[("Content-Type", media_type)], Some(body)).await;
        let detail = reply.body["detail"].as_str().unwrap();
        assert!(detail.len() < 2_000, "{path}: {} bytes", detail.len());
        assert!(reply.status == 400 && detail.contains(says), "{path}: {detail}");
    };
    let (json, applied) = ("application/json", "application/apply-patch+json");
    let long = "f".repeat(400_000);
    let vm = |spec: Value| json!({"metadata": {"name": "web"}, "spec": spec});
    refused(Method::POST, "/v1/vms", json, vm(json!({&long: 1})), "no such field").await;
    let cards = json!({"mem_mib": 64, "nics": vec![json!({}); 20_000]});
    for path in ["/v1/vms", "/v1/explanation"] {
        refused(Method::POST, path, json, vm(cards.clone()), "spec.nics: 20000 is out of range").await;
    }
    let fields: Map<_, _> = (0..40_000).map(|number| (number.to_string(), json!(1))).collect();
    refused(Method::PATCH, "/v1/vms/web", applied, vm(json!({&long: fields})), "name is too long").await;

    let many = v1::CreateManyRequest { objects: vec![v1::Object::default(); 20_000], ..Default::default() };
    let (code, message) = code(cluster.client(1).create_many(many).await);
    assert!(code == ErrorCode::TooLarge && message.contains("too many fields"), "{message}");
}

/// The chain is as long as the decoders of protobuf and JSON allow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chain_of_next_specs_is_refused() {
    let cluster = Cluster::start(1).await;
    let mut object = crate::testing::vm("deep", dunlin_model::vm::Power::Stopped);
    let Some(v1::object::Choice::Vm(v1::Vm { spec: Some(spec), .. })) = &mut object.choice else {
        unreachable!()
    };
    *spec = (0..90).fold(spec.clone(), |next, _| v1::VmSpec { next: Some(Box::new(next)), ..spec.clone() });
    let request = v1::CreateRequest {
        object: Some(object),
        idempotency_key: crate::testing::key(),
        ..Default::default()
    };
    let refusal = cluster.client(1).create(request).await.unwrap_err();
    assert!(refusal.message().contains("only one spec can wait"), "{refusal}");

    let spec = (0..120).fold(Value::Null, |next, _| json!({"mem_mib": 64, "next": next}));
    let (http, body) = (Http::new(&cluster, 1), json!({"metadata": {"name": "deep"}, "spec": spec}));
    for (method, path) in [(Method::POST, "/v1/vms"), (Method::PUT, "/v1/vms/deep")] {
        let reply = format!("{:?}", http.send(method, path, &[], Some(body.clone())).await);
        assert!(reply.contains("only one spec can wait"), "{reply}");
    }
}
