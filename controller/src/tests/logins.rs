//! Tests login links, two-factor login, the rules for passwords, and the addresses of clients behind proxies.

use std::sync::atomic::Ordering;

use dunlin_model::ErrorCode::{
    AlreadyExists, Forbidden, InvalidArgument, TooManyAttempts, Unauthenticated, WrongState,
};
use dunlin_model::{Kind, Level};
use dunlin_proto::{Wire as _, v1};
use dunlin_service::login::totp::{Key, STEP_MS};
use dunlin_state::snapshot;
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use v1::object::Choice;

use super::rest::{Http, Reply};
use crate::testing::{Cluster, key};

const PASSWORD: &str = "planted-password-42";

struct Site {
    cluster: Cluster,
    /// The controller that requests go to: a follower, if there is one.
    at: u64,
}

#[track_caller]
fn ok(reply: Reply) -> Value {
    assert!(reply.status.is_success(), "{reply:?}");
    reply.body
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

impl Site {
    /// A cluster whose first admin is `ada`.
    async fn start(controllers: u64) -> Self {
        let cluster = Cluster::start(controllers).await;
        let at = if controllers > 1 { cluster.follower().await } else { 1 };
        let site = Self { cluster, at };
        ok(site.redeem(&site.link(json!({})).await, "ada", PASSWORD).await);
        site
    }

    fn admin(&self) -> Http {
        Http::new(&self.cluster, self.at)
    }

    fn nobody(&self) -> Http {
        Http::nobody(&self.cluster, self.at)
    }

    /// Sends a request such as `GET /v1/vms` with a token.
    async fn send(&self, token: &str, request: &str, body: Value) -> Reply {
        let (method, path) = request.split_once(' ').unwrap();
        let (bearer, body) = (format!("Bearer {token}"), Some(body).filter(|body| !body.is_null()));
        self.nobody().send(method.parse().unwrap(), path, &[("authorization", &bearer)], body).await
    }

    async fn set(&self, path: &str, spec: Value) -> Reply {
        self.admin().send(Method::PATCH, path, &[], Some(json!({"spec": spec}))).await
    }

    /// The token of a new link.
    async fn link(&self, request: Value) -> String {
        let url = text(&ok(self.admin().post("/v1/login-links", request).await)["url"]);
        url.split(['#', '&']).find_map(|part| part.strip_prefix("token=")).unwrap().to_owned()
    }

    async fn redeem(&self, token: &str, user: &str, password: &str) -> Reply {
        self.nobody()
            .post("/v1/login/link", json!({"token": token, "user": user, "password": password}))
            .await
    }

    async fn login(&self, code: &str) -> Reply {
        self.nobody().post("/v1/login", json!({"user": "ada", "password": PASSWORD, "code": code})).await
    }

    async fn session(&self, code: &str) -> String {
        text(&ok(self.login(code).await)["token"])
    }

    async fn api_token(&self, user: &str) -> String {
        text(
            &ok(self.admin().post("/v1/api-tokens", json!({"name": user, "user": user, "ttl_s": 600})).await)
                ["token"],
        )
    }

    /// The code that an app shows so many steps from now.
    fn code(&self, key: &str, ahead: u64) -> String {
        Key::parse(key).unwrap().code(self.cluster.config(self.at).clock.now().0 / STEP_MS + ahead)
    }

    /// Returns the key and the recovery codes.
    async fn enrol(&self, session: &str) -> (String, Vec<String>) {
        let key = text(&ok(self.send(session, "POST /v1/account/two-factor/key", Value::Null).await)["key"]);
        let enable = |password, ahead| {
            self.send(
                session,
                "POST /v1/account/two-factor/enable",
                json!({"password": password, "key": key, "code": self.code(&key, ahead)}),
            )
        };
        assert_eq!(enable("a guess", 0).await.body["field"], "password");
        assert_eq!(enable(PASSWORD, 9).await.body["field"], "code");
        let codes = ok(enable(PASSWORD, 0).await)["codes"].as_array().unwrap().iter().map(text).collect();
        (key, codes)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_code_counts_once_on_any_controller() {
    let mut site = Site::start(3).await;
    let (key, recovery) = site.enrol(&site.session("").await).await;
    let missing = site.login("").await;
    assert!(missing.is(401, Unauthenticated).contains("API token") && missing.body["field"] == "code");

    let codes = [site.code(&key, 1), recovery[0].to_uppercase().replace('-', " ")];
    for code in &codes {
        let clients = [1, 2, 3].map(|id| Http::nobody(&site.cluster, id));
        let login = json!({"user": "ada", "password": PASSWORD, "code": code});
        let replies = join_all(clients.iter().map(|client| client.post("/v1/login", login.clone()))).await;
        assert_eq!(replies.iter().filter(|reply| reply.status.is_success()).count(), 1, "{replies:?}");
    }

    let link = site.link(json!({"user": "ada"})).await;
    for path in ["/v1/users", "/v1/events", "/v1/audit"] {
        let shown = ok(site.admin().get(path).await).to_string();
        assert!(
            shown.contains("ada")
                && [&key, &recovery[0], &link].iter().all(|secret| !shown.contains(*secret)),
            "{shown}"
        );
    }
    let leader = site.cluster.leader().await;
    let (state, mut bytes) = (site.cluster.controller(leader).node.replica.read(), Vec::new());
    snapshot::encode(&state, &mut bytes).unwrap();
    let (restored, ada) =
        (snapshot::decode(&mut &bytes[..]).unwrap(), state.users().next().unwrap().metadata.uid);
    assert_eq!(restored.second_factor(ada).unwrap(), state.second_factor(ada).unwrap());

    site.cluster.stop_one(leader).await;
    site.at = site.cluster.follower().await;
    for code in &codes {
        assert!(site.login(code).await.is(401, Unauthenticated).contains("already used"));
    }
    // A link replaces the password, but not the second factor.
    ok(site.redeem(&link, "ada", PASSWORD).await);
    site.login("").await.is(401, Unauthenticated);
    ok(site.login(&recovery[1]).await);

    let guesses = join_all((0..12).map(|_| site.login("12345"))).await;
    assert_eq!(guesses.iter().filter(|reply| reply.status == 401).count(), 5, "{guesses:?}");
    site.login(&recovery[2]).await.is(429, TooManyAttempts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_required_factor_cannot_be_avoided() {
    let site = Site::start(1).await;
    let (session, other, program) =
        (site.session("").await, site.session("").await, site.api_token("ada").await);
    let vms = async |token: &str| site.send(token, "GET /v1/vms", Value::Null).await;
    ok(site.set("/v1/cluster", json!({"login": {"require_two_factor": true}})).await);
    let lift = json!({"spec": {"login": {"require_two_factor": false}}});
    for (token, request, body) in [
        (&session, "GET /v1/vms", Value::Null),
        (&session, "POST /v1/api-tokens", json!({"name": "new", "user": "ada", "ttl_s": 60})),
        (&session, "PATCH /v1/cluster", lift.clone()),
        (&program, "PATCH /v1/cluster", lift),
        (&program, "POST /v1/account/two-factor/key", Value::Null),
    ] {
        assert!(site.send(token, request, body).await.is(403, Forbidden).contains("two-factor"), "{request}");
    }
    assert_eq!(ok(site.send(&session, "GET /v1/account", Value::Null).await)["must_enrol"], true);
    ok(site.send(&site.session("").await, "POST /v1/logout", Value::Null).await);
    ok(vms(&program).await);

    site.enrol(&session).await;
    ok(vms(&session).await);
    vms(&other).await.is(401, Unauthenticated);

    ok(site.admin().post("/v1/users", json!({"metadata": {"name": "robot"}, "spec": {}})).await);
    ok(site.set("/v1/bindings/ada-admin", json!({"users": ["ada", "robot"]})).await);
    for token in [&session, &program, &site.api_token("robot").await] {
        site.send(token, "DELETE /v1/users/ada/two-factor", Value::Null).await.is(403, Forbidden);
    }
    ok(site.admin().send(Method::DELETE, "/v1/users/ada/two-factor", &[], None).await);
    vms(&session).await.is(401, Unauthenticated);
    vms(&site.session("").await).await.is(403, Forbidden);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_clients_keep_the_requirement() {
    let site = Site::start(1).await;
    for (kind, name, path, field, value) in [
        (
            Kind::Cluster,
            "",
            "/v1/cluster",
            "login",
            json!({"require_two_factor": true, "strict_passwords": true}),
        ),
        (Kind::User, "ada", "/v1/users/ada", "require_two_factor", json!(true)),
    ] {
        let mut read = ok(site.set(path, json!({field: value})).await);
        read["spec"].as_object_mut().unwrap().remove(field);
        ok(site.admin().put(path, &[], read).await);
        let request = v1::GetRequest { kind: kind.to_wire(), name: name.into(), ..Default::default() };
        let mut object = site.cluster.client(1).get(request).await.unwrap().into_inner();
        match &mut object.choice {
            Some(Choice::Cluster(read)) => read.spec.as_mut().unwrap().login = None,
            Some(Choice::User(read)) => read.spec.as_mut().unwrap().require_two_factor = None,
            other => panic!("{other:?}"),
        }
        let request = v1::UpdateRequest { idempotency_key: key(), object: Some(object), dry_run: false };
        site.cluster.client(1).update(request).await.unwrap();
        assert_eq!(ok(site.admin().get(path).await)["spec"][field], value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_works_once_for_its_user_until_it_expires() {
    let site = Site { cluster: Cluster::start(1).await, at: 1 };
    let (first, second) = (site.link(json!({})).await, site.link(json!({})).await);
    ok(site.admin().post("/v1/users", json!({"metadata": {"name": "eve"}, "spec": {}})).await);
    site.send(&site.api_token("eve").await, "POST /v1/login-links", json!({})).await.is(403, Forbidden);
    site.redeem(&first, "eve", PASSWORD).await.is(409, AlreadyExists);
    site.redeem(&first, "ada", "password").await.is(400, InvalidArgument);
    ok(site.redeem(&first, "ada", PASSWORD).await);
    site.redeem(&second, "bob", PASSWORD).await.is(401, Unauthenticated);
    site.admin().post("/v1/login-links", json!({})).await.is(409, AlreadyExists);

    let (replaced, link) = (site.link(json!({"user": "eve"})).await, site.link(json!({"user": "eve"})).await);
    site.redeem(&replaced, "eve", PASSWORD).await.is(401, Unauthenticated);
    site.redeem(&link, "ada", PASSWORD).await.is(401, Unauthenticated);
    let replies = join_all([(); 3].map(|()| site.redeem(&link, "eve", PASSWORD))).await;
    assert_eq!(replies.iter().filter(|reply| reply.status.is_success()).count(), 1, "{replies:?}");

    let short = site.link(json!({"user": "eve", "ttl_s": 20})).await;
    site.cluster.ahead_ms.fetch_add(30_000, Ordering::Relaxed);
    site.redeem(&short, "eve", PASSWORD).await.is(401, Unauthenticated);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_are_strict_unless_the_cluster_says_otherwise() {
    let site = Site::start(1).await;
    let session = site.session("").await;
    let change = |old: &str, new: &str| {
        site.send(&session, "PUT /v1/users/ada/password", json!({"old_password": old, "password": new}))
    };
    for (old, new, field) in [
        ("", "a new password", "old_password"),
        ("a guess", "", "old_password"),
        (PASSWORD, "password", "password"),
    ] {
        assert_eq!(change(old, new).await.body["field"], field);
    }
    ok(site.set("/v1/cluster", json!({"login": {"strict_passwords": false}})).await);
    ok(change("", "password").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_stored_below_its_feature_level() {
    let site = Site { cluster: Cluster::start_reading(1, &[(1, Level(4))].into()).await, at: 1 };
    assert_eq!(ok(site.admin().get("/v1/cluster").await)["spec"]["login"], Value::Null);
    site.admin().post("/v1/login-links", json!({})).await.is(409, WrongState);
    site.set("/v1/cluster", json!({"login": {"strict_passwords": true}})).await.is(409, WrongState);
    let user = json!({"metadata": {"name": "ada"}, "spec": {"require_two_factor": true}});
    site.admin().post("/v1/users", user).await.is(409, WrongState);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_trusted_proxy_names_the_client() {
    let site = Site::start(3).await;
    let login = async |from: &str, password: &str| {
        let body = json!({"user": "ada", "password": password});
        site.nobody().send(Method::POST, "/v1/login", &[("x-forwarded-for", from)], Some(body)).await
    };
    ok(login("203.0.113.9", PASSWORD).await);
    site.set("/v1/cluster", json!({"login": {"trusted_proxies": ["0.0.0.0/0"]}}))
        .await
        .is(400, InvalidArgument);
    ok(site.set("/v1/cluster", json!({"login": {"trusted_proxies": ["127.0.0.1"]}})).await);
    // A read waits until the follower has the setting.
    ok(site.admin().get("/v1/cluster").await);
    for forged in 1..=5 {
        login(&format!("203.0.113.{forged}, 192.0.2.7"), "a guess").await.is(401, Unauthenticated);
    }
    login("192.0.2.7", PASSWORD).await.is(429, TooManyAttempts);
    ok(login("192.0.2.8", PASSWORD).await);
    let audit = ok(site.admin().get("/v1/audit?verb=login").await).to_string();
    assert!(["127.0.0.1", "192.0.2.7", "192.0.2.8"].iter().all(|address| audit.contains(address)), "{audit}");
    assert!(!audit.contains("203.0.113."), "{audit}");
}
