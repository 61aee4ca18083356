//! Tests the sessions of browsers: the cookie, the origin, and their end.

use dunlin_model::ErrorCode;
use reqwest::Method;
use serde_json::{Value, json};

use super::rest::Http;
use crate::testing::{Cluster, soon};

const PASSWORD: &str = "planted-password-42";

/// Creates the user `ada`, an operator of the project `shop`, from documents.
async fn apply_member(admin: &Http) {
    let document =
        |kind: &str, name: &str, spec: Value| json!({"kind": kind, "metadata": {"name": name}, "spec": spec});
    let items = [
        document("Project", "shop", json!({})),
        document("User", "ada", json!({"display_name": "Ada"})),
        document("Role", "maker", json!({"rules": [{"verbs": ["read", "create"], "kinds": ["Vm"]}]})),
        document("Binding", "ada", json!({"role": "maker", "users": ["ada"], "project": "shop"})),
    ];
    // The second time nothing changes.
    for _ in 0..2 {
        let reply = admin.post("/v1/apply", json!({"items": items})).await;
        let outcomes = reply.body["items"].as_array().unwrap();
        assert!(
            outcomes.len() == 4 && outcomes.iter().all(|outcome| outcome["problem"].is_null()),
            "{reply:?}"
        );
    }
    let set =
        admin.send(Method::PUT, "/v1/users/ada/password", &[], Some(json!({"password": PASSWORD}))).await;
    assert!(set.status.is_success(), "{set:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cookie_works_from_its_own_origin_until_the_session_ends() {
    let cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    let (admin, browser) = (Http::new(&cluster, follower), Http::nobody(&cluster, follower));
    apply_member(&admin).await;

    browser
        .post("/v1/login", json!({"user": "ada", "password": "wrong"}))
        .await
        .is(401, ErrorCode::Unauthenticated);
    let login = browser.post("/v1/login", json!({"user": "ada", "password": PASSWORD, "cookie": true})).await;
    let (cookie, attributes) = login.header("set-cookie").split_once(';').unwrap();
    assert!(
        attributes.ends_with("Secure; HttpOnly; SameSite=Strict") && login.body["token"].is_null(),
        "{login:?}"
    );

    let account = browser.send(Method::GET, "/v1/account", &[("cookie", cookie)], None).await;
    let right = json!({"project": "shop", "kind": "Vm", "verbs": ["read", "create"]});
    assert!(account.body["rights"].as_array().unwrap().contains(&right), "{account:?}");

    let vm = json!({"metadata": {"name": "web"}, "spec": {"project": "shop", "mem_mib": 64}});
    let own = cluster.endpoint(follower);
    let create = async |origin: &str| {
        browser
            .send(Method::POST, "/v1/vms", &[("cookie", cookie), ("origin", origin)], Some(vm.clone()))
            .await
    };
    create("https://other.example").await.is(403, ErrorCode::Forbidden);
    assert_eq!(create(&own).await.status, 201);

    let logout =
        browser.send(Method::POST, "/v1/logout", &[("cookie", cookie), ("origin", &own)], None).await;
    assert!(logout.header("set-cookie").contains("Max-Age=0"), "{logout:?}");
    browser
        .send(Method::GET, "/v1/vms", &[("cookie", cookie)], None)
        .await
        .is(401, ErrorCode::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_session_is_refused_with_its_reason() {
    let cluster = Cluster::start(1).await;
    let (admin, browser) = (Http::new(&cluster, 1), Http::nobody(&cluster, 1));
    apply_member(&admin).await;
    let made = admin.post("/v1/api-tokens", json!({"name": "short", "user": "ada", "ttl_s": 1})).await;
    let cookie = format!("__Host-dunlin-session={}", made.body["token"].as_str().unwrap());
    let refused = soon("the session expires", async {
        loop {
            let reply = browser.send(Method::GET, "/v1/vms", &[("cookie", &cookie)], None).await;
            if !reply.status.is_success() {
                return reply;
            }
        }
    });
    let refused = refused.await;
    assert!(refused.is(401, ErrorCode::Unauthenticated).contains("expired"), "{refused:?}");
}
