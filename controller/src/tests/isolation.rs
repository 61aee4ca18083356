//! Tests that clients which do not know the settings for isolation leave them as they are.

use dunlin_model::Kind;
use dunlin_proto::{Wire as _, v1};
use serde_json::{Value, json};
use v1::object::Choice;

use super::rest::Http;
use crate::testing::{Cluster, key};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_keeps_what_it_omits() {
    let cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    let http = Http::new(&cluster, follower);
    http.post("/v1/projects", json!({"metadata": {"name": "web"}, "spec": {"grants": {"drivers": true}}}))
        .await;
    for (kind, name, path, field) in [
        (Kind::Cluster, "", "/v1/cluster", "isolation"),
        (Kind::Project, "web", "/v1/projects/web", "grants"),
    ] {
        let before = http.get(path).await.body["spec"][field].clone();
        assert!(before.is_object(), "{kind} has no {field}");

        let request = v1::GetRequest { kind: kind.to_wire(), name: name.into(), ..Default::default() };
        let mut object = cluster.client(follower).get(request).await.unwrap().into_inner();
        match &mut object.choice {
            Some(Choice::Cluster(read)) => read.spec.as_mut().unwrap().isolation = None,
            Some(Choice::Project(read)) => read.spec.as_mut().unwrap().grants = None,
            other => panic!("{other:?}"),
        }
        let request = v1::UpdateRequest { idempotency_key: key(), object: Some(object), dry_run: false };
        cluster.client(follower).update(request).await.unwrap();
        let mut read = http.get(path).await.body;
        assert_eq!(read["spec"][field], before, "by gRPC");

        read["spec"].as_object_mut().unwrap().remove(field);
        let mut read = http.put(path, &[], read).await.body;
        assert_eq!(read["spec"][field], before, "by REST: {read}");

        read["spec"][field] = json!({});
        let emptied = http.put(path, &[], read).await;
        assert!(emptied.status.is_success() && emptied.body["spec"][field] == Value::Null, "{emptied:?}");
    }
}
