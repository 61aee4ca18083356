//! Tests of clocks that were wrong, for a moment or since the cluster was founded. Once they are right, everybody who was let in before is
//! let in again, without a restart, and nobody else.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_model::vm::Power;
use dunlin_model::{ErrorCode, Identity, Kind, Role, Timestamp};
use dunlin_pki::{KeyPair, Keyring, Ring, Usage, verify};
use dunlin_proto::v1::fleet_client::FleetClient;
use dunlin_proto::v1::identities_client::IdentitiesClient;
use dunlin_proto::{Wire as _, v1};

use crate::testing::{Cluster, FakeAgent, code, eventually, given, key, keyring, ok, shown, soon, vm};
use dunlin_service::clock;

const DAY_MS: u64 = 24 * 3_600_000;
/// Longer than the certificate of a host or a controller is valid.
const WEEKS_MS: i64 = 19 * DAY_MS.cast_signed();
/// How far the time of issue may differ from the time that a test expects.
const MINUTE_MS: u64 = 60_000;

/// Whether all controllers have certificates that were issued by clocks that are so far ahead, and that are valid by them.
fn fit(cluster: &Cluster, ahead_ms: i64) -> bool {
    let now = Timestamp(clock::now().0.saturating_add_signed(ahead_ms));
    (1..=3).all(|id| {
        let Ring { shown: Some(shown), trust: dunlin_pki::Trust::Roots(roots), .. } =
            cluster.controller(id).node.keys.keyring.ring()
        else {
            return false;
        };
        let holds = verify(&[shown.certificate().unwrap()], &roots, Usage::Server, now).is_ok();
        holds && shown.issued.0.abs_diff(now.0) < MINUTE_MS
    })
}

/// Waits until the controller lets in the holder of this certificate.
async fn let_in(cluster: &Cluster, id: u64, who: &Arc<Keyring>) {
    let images = v1::ListRequest { kind: Kind::Image.to_wire(), ..v1::ListRequest::default() };
    let asks = async {
        while FleetClient::new(cluster.channel(id, who)).list(images.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    soon("he is let in", asks).await;
}

async fn create(cluster: &Cluster, id: u64, name: &str) {
    let object = Some(vm(name, Power::Stopped));
    let create = v1::CreateRequest { idempotency_key: key(), object, dry_run: false };
    ok(Box::pin(cluster.client(id).create(create)).await);
}

/// Joins by the clocks as they are now. Returns the new certificate.
async fn joined(cluster: &Cluster, id: u64, role: Role, name: &str) -> Arc<Keyring> {
    let token: dunlin_pki::JoinToken = cluster.role_token(id, role).await.parse().unwrap();
    let key = KeyPair::generate().unwrap();
    let asked = v1::JoinRequest {
        token: token.secret.expose().to_owned(),
        role: role.to_wire(),
        name: name.into(),
        host_uid: if role == Role::Host { dunlin_service::mint::uuid().to_string() } else { String::new() },
        public_key: key.public().as_bytes().to_vec(),
        ..v1::JoinRequest::default()
    };
    let answer = cluster.identities(id).join(asked).await.unwrap().into_inner();
    cluster.in_its_time(&given(&key, answer))
}

/// While the clocks are wrong, the controllers get certificates that are valid by them. Once the clocks are right, they get new ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_was_wrong_for_a_while_locks_nobody_out() {
    for wrong_ms in [WEEKS_MS, -WEEKS_MS] {
        let cluster = Cluster::start(3).await;
        let leader = cluster.leader().await;
        let host = joined(&cluster, leader, Role::Host, "h1").await;
        cluster.ahead_ms.store(wrong_ms, Ordering::Relaxed);
        eventually("certificates by the wrong clock", || fit(&cluster, wrong_ms)).await;
        cluster.ahead_ms.store(0, Ordering::Relaxed);
        eventually("certificates by the right clock", || fit(&cluster, 0)).await;
        for id in 1..=3 {
            let_in(&cluster, id, &host).await;
        }
        create(&cluster, leader, "after").await;
        FakeAgent::join(&cluster.endpoint(leader), &cluster.token(leader).await, "h2").await;
    }
}

/// Certificates of a cluster that was founded by wrong clocks are accepted after these were set right, even those that have expired by
/// then, and can be renewed. Join tokens are valid for as long as they say, and the time in the log goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_founded_by_a_wrong_clock_is_reached_when_it_is_right() {
    for wrong_ms in [7_200_000, WEEKS_MS, -WEEKS_MS] {
        let cluster = Cluster::start_ahead(3, wrong_ms).await;
        let leader = cluster.leader().await;
        let host = joined(&cluster, leader, Role::Host, "h1").await;
        let ada = joined(&cluster, leader, Role::Admin, "ada").await;
        cluster.ahead_ms.store(0, Ordering::Relaxed);
        for id in 1..=3 {
            let_in(&cluster, id, &host).await;
            let_in(&cluster, id, &ada).await;
        }
        let next = KeyPair::generate().unwrap();
        let renew = v1::RenewRequest { public_key: next.public().as_bytes().to_vec() };
        let mut door = IdentitiesClient::new(cluster.channel(leader, &host));
        let renewed = door.renew(renew).await.unwrap().into_inner();
        let now = clock::now().0;
        assert!(renewed.issued_ms <= now && renewed.expires_ms > now + 13 * DAY_MS, "{renewed:?}");

        let leader = cluster.leader().await;
        FakeAgent::join(&cluster.endpoint(leader), &cluster.token(leader).await, "h2").await;
        let time = || cluster.controller(leader).node.replica.read().time;
        create(&cluster, leader, "one").await;
        let before = time();
        let moved = async {
            while time() == before {
                create(&cluster, leader, &format!("vm-{}", &key()[..20])).await;
            }
        };
        soon("the log's time goes on", Box::pin(moved)).await;
    }
}

/// Whoever was locked out before a clock was wrong is still locked out when it is right again: by an expired or a revoked certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_right_lets_nobody_back_in() {
    let cluster = Cluster::start(1).await;
    let now = clock::now().0;
    let who = |name: &str| Identity::Admin(name.parse().unwrap());
    let ended = shown(&cluster.authority, who("ada"), 77, now - 2 * DAY_MS, now - DAY_MS);
    let ring = keyring(&cluster.authority, None).ring();
    let ended = Keyring::new(Ring { shown: Some(ended), ..ring }, dunlin_pki::Clock::system()).unwrap();
    let bob = joined(&cluster, 1, Role::Admin, "bob").await;
    let revoke = v1::RevokeRequest { role: Role::Admin.to_wire(), name: "bob".into() };
    cluster.identities(1).revoke(revoke).await.unwrap();
    for wrong_ms in [WEEKS_MS, -WEEKS_MS, 0] {
        cluster.ahead_ms.store(wrong_ms, Ordering::Relaxed);
        let time = &cluster.controller(1).node.time;
        assert!(
            time.now().0.abs_diff(clock::now().0) < MINUTE_MS,
            "the cluster's time follows nothing at once"
        );
    }
    for (who, says) in [(ended, "has expired"), (bob, "revoked")] {
        let mut client = IdentitiesClient::new(cluster.channel(1, &who));
        let (refused, message) = code(client.who_am_i(v1::WhoAmIRequest {}).await);
        assert_eq!(refused, ErrorCode::Unauthenticated, "{message}");
        assert!(message.contains(says), "{message}");
    }
}
