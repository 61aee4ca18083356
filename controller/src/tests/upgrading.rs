//! Tests of upgrades with two releases in one cluster, and of the checks of `dunlin doctor`.

use dunlin_model::capabilities::{DriverName, DriverPower};
use dunlin_model::host::HostPhase;
use dunlin_model::vm::{Power, VmSpec};
use dunlin_model::{ErrorCode, Fault, Kind, Level, Object};
use dunlin_proto::{OrFault as _, Wire as _, v1};

use super::blobs::{create_disk_image, disk_bytes};
use crate::RunError;
use crate::testing::{Cluster, FakeAgent, code, eventually, key, ok, soon, vm};

fn create(object: v1::Object) -> v1::CreateRequest {
    v1::CreateRequest { idempotency_key: key(), object: Some(object), dry_run: false }
}

/// All messages of an upgrade, or why it was refused.
async fn upgrade(cluster: &Cluster, id: u64, asked: v1::UpgradeRequest) -> Result<Vec<String>, Fault> {
    let mut news = cluster.operator(id).upgrade(asked).await.or_fault()?.into_inner();
    let mut told = Vec::new();
    while let Some(one) = soon("news of the upgrade", news.message()).await.or_fault()? {
        told.push(one.text);
    }
    Ok(told)
}

const ASKED: v1::UpgradeRequest = v1::UpgradeRequest { force: false, dry_run: false, to: 0 };
const FORCED: v1::UpgradeRequest = v1::UpgradeRequest { force: true, ..ASKED };

fn level(cluster: &Cluster, id: u64) -> Level {
    cluster.controller(id).node.replica.read().level()
}

#[track_caller]
fn says(told: Result<Vec<String>, Fault>, words: &str) {
    let fault = told.unwrap_err();
    assert_eq!(fault.code, ErrorCode::WrongState);
    assert!(fault.message.contains(words), "{}", fault.message);
}

/// Whether host h1 can hot-plug devices, as a controller has stored it.
fn plugs(cluster: &Cluster, id: u64) -> bool {
    let Some(Object::Host(host)) = cluster.stored(id, Kind::Host, "h1") else { return false };
    host.status.phase == HostPhase::Up
        && host.status.capabilities.drivers[0].powers.contains(&DriverPower::HotPlug)
}

/// How many of the members have the id of their store in the membership.
fn named_stores(cluster: &Cluster, id: u64) -> usize {
    let members = cluster.controller(id).node.replica.metrics().members;
    members.values().filter(|member| member.store.is_some()).count()
}

/// Sends a request that needs feature level 2.
async fn create_with_resources(cluster: &Cluster, id: u64) -> Result<Object, (ErrorCode, String)> {
    let mut spec = VmSpec { driver: DriverName::Test, ..VmSpec::new(128) };
    spec.placement.resources = [("licence/db".to_owned(), 1)].into();
    let metadata = v1::Metadata { name: "licensed".into(), ..v1::Metadata::default() };
    let vm = v1::Vm { metadata: Some(metadata), spec: spec.to_wire(), status: None };
    let object = v1::Object { choice: Some(v1::object::Choice::Vm(vm)) };
    let answer = cluster.client(id).create(create(object)).await;
    answer.map(|object| ok(Ok(object))).map_err(|status| code::<()>(Err(status)))
}

/// Sends requests that a leader of an older release could not read. They are refused first, since there is neither such a VM nor such a
/// pool.
async fn ask_for_new_words(cluster: &Cluster, id: u64) -> [(ErrorCode, String); 2] {
    let (vm, backup) = ("none".to_owned(), "none".to_owned());
    let restore = v1::RestoreRequest { idempotency_key: key(), vm, backup, ..Default::default() };
    let (kind, name) = (v1::Kind::Pool.into(), "none".to_owned());
    let delete = v1::DeleteRequest { idempotency_key: key(), kind, name, ..Default::default() };
    [code(cluster.client(id).restore(restore).await), code(cluster.client(id).delete(delete).await)]
}

/// A cluster is founded at the highest feature level that all its controllers read. While a controller or agent reads no more, the level
/// cannot be raised, and the error names it. Writes that need a higher level do not get into the log, and what hosts report is stored as
/// the old controller can read it. Once all read the newer level, it can be raised at any controller.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_new_is_written_before_all_can_read_it() {
    let old = 3;
    let mut cluster = Cluster::start_reading(3, &[(old, Level::OLDEST)].into()).await;
    let leader = cluster.leader().await;
    assert_eq!(level(&cluster, leader), Level::OLDEST);
    let token = cluster.token(leader).await;
    let agent = FakeAgent::join(&cluster.endpoint(leader), &token, "h1").await;
    let sessions = |cluster: &Cluster, id| cluster.controller(id).node.sessions.count();
    let playing = tokio::spawn(agent.clone().live());
    eventually("the agent holds a session", || sessions(&cluster, leader) == 1).await;
    says(upgrade(&cluster, leader, FORCED).await, &format!("controller {old} of release"));

    let seen_by_old = || cluster.controller(old).node.replica.read().index;
    // What the session writes reaches the old controller a moment after the leader.
    eventually("the old one has what there is", || {
        seen_by_old() == cluster.controller(leader).node.replica.read().index
    })
    .await;
    let before = seen_by_old();
    // More often than the controllers could write by themselves meanwhile.
    let refusals = 20;
    for _ in 0..refusals {
        let (refused, message) = Box::pin(create_with_resources(&cluster, leader)).await.unwrap_err();
        assert_eq!(refused, ErrorCode::WrongState, "{message}");
        assert!(
            message.contains("needs feature level 2") && message.contains("cluster upgrade"),
            "{message}"
        );
    }
    // The old controller may lead, so the first one must not pass these requests on.
    for (refused, message) in ask_for_new_words(&cluster, 1).await {
        assert_eq!(refused, ErrorCode::WrongState, "{message}");
        assert!(message.contains("needs feature level 3, and the cluster is at 1"), "{message}");
    }
    ok(cluster.client(leader).create(create(vm("plain", Power::Stopped))).await);
    eventually("the old one has what followed", || cluster.stored(old, Kind::Vm, "plain").is_some()).await;
    assert!(seen_by_old() < before + refusals, "the old one never got what was refused");
    assert!(!plugs(&cluster, leader), "nor what the host is newly able to do");
    assert_eq!(named_stores(&cluster, old), 0, "nor with which store each controller votes");

    cluster.stop_one(old).await;
    let leader = cluster.leader().await;
    says(upgrade(&cluster, leader, FORCED).await, &format!("controller {old} does not answer"));
    cluster.set_level(old, Level::NEWEST);
    cluster.start_one(old).await;
    let leads = |cluster: &Cluster| cluster.controller(old).node.leader().is_some();
    eventually("the upgraded controller is one of them", || leads(&cluster)).await;
    let leader = cluster.leader().await;
    eventually("the agent is back", || sessions(&cluster, leader) == 1).await;
    let dry = upgrade(&cluster, old, v1::UpgradeRequest { dry_run: true, ..ASKED }).await.unwrap();
    assert!(dry[0].contains("could be raised from 1"), "{dry:?}");
    assert!(!plugs(&cluster, leader) && level(&cluster, leader) == Level::OLDEST, "asking changes nothing");
    let told = upgrade(&cluster, old, ASKED).await.unwrap();
    assert!(told[0].contains("the feature level is now 2"), "{told:?}");
    eventually("every controller has it", || (1..=3).all(|id| level(&cluster, id) == Level::NEWEST)).await;
    eventually("what the host says is written in full", || plugs(&cluster, leader)).await;
    eventually("every store is named", || (1..=3).all(|id| named_stores(&cluster, id) == 3)).await;
    Box::pin(create_with_resources(&cluster, leader)).await.unwrap();
    let again = upgrade(&cluster, leader, ASKED).await.unwrap();
    assert!(again[0].contains("the highest"), "{again:?}");
    says(upgrade(&cluster, leader, v1::UpgradeRequest { to: 1, ..ASKED }).await, "cannot be lowered to 1");
    playing.abort();
}

/// A connected agent of an older release does not allow the level to be raised; one that is not connected is ignored with force. After
/// that, such an agent is refused, and a controller of that release does not start, cannot be added, and ends if it runs. Each is told what
/// to install.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_too_old_is_told() {
    let mut cluster = Cluster::start_reading(3, &(1..=3).map(|id| (id, Level::OLDEST)).collect()).await;
    for id in 1..=3 {
        cluster.stop_one(id).await;
        cluster.set_level(id, Level::NEWEST);
        cluster.start_one(id).await;
        cluster.leader().await;
    }
    let leader = cluster.leader().await;
    let token = cluster.token(leader).await;
    let mut agent = FakeAgent::join(&cluster.endpoint(leader), &token, "h1").await;
    agent.level = Level::OLDEST;
    says(upgrade(&cluster, leader, ASKED).await, "host h1 is not connected");
    let playing = tokio::spawn(agent.clone().live());
    let node = &cluster.controller(leader).node;
    let up = || node.replica.read().hosts().any(|host| host.status.phase == HostPhase::Up);
    eventually("the old agent holds a session", up).await;
    says(
        upgrade(&cluster, leader, FORCED).await,
        "the agent of host h1, of release fake, supports feature levels up to 1",
    );
    playing.abort();
    eventually("the old agent has gone", || node.sessions.count() == 0).await;
    upgrade(&cluster, leader, FORCED).await.unwrap();
    eventually("every controller has it", || (1..=3).all(|id| level(&cluster, id) == Level::NEWEST)).await;
    let mut link = agent.hello(&cluster.endpoint(leader)).await.unwrap();
    let Some(v1::to_agent::Message::Goodbye(goodbye)) = soon("an answer to Hello", link.next()).await else {
        panic!("it was let in");
    };
    assert!(goodbye.message.contains("levels up to 1: install"), "{}", goodbye.message);

    let old = cluster.follower().await;
    cluster.stop_one(old).await;
    cluster.set_level(old, Level::OLDEST);
    match cluster.refuses(old).await {
        RunError::TooOld(too_old) => {
            assert!(too_old.to_string().contains("install the same release"), "{too_old}");
        }
        other => panic!("{other}"),
    }
}

/// When the feature level is raised, images of an older release get the sizes of their disks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_images_are_measured() {
    let mut cluster = Cluster::start_reading(1, &[(1, Level::OLDEST)].into()).await;
    create_disk_image(&cluster, 5 << 30).await;
    assert_eq!(disk_bytes(&cluster, 1), None, "nobody has a word for it");
    cluster.stop_one(1).await;
    cluster.set_level(1, Level::NEWEST);
    cluster.start_one(1).await;
    cluster.leader().await;
    upgrade(&cluster, 1, ASKED).await.unwrap();
    eventually("its size is known", || disk_bytes(&cluster, 1) == Some(5 << 30)).await;
}

/// The checks find what is wrong at any controller, and most of all without a quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_looked_over() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let token = cluster.token(leader).await;
    let agent = FakeAgent::join(&cluster.endpoint(leader), &token, "h1").await;
    let playing = tokio::spawn(agent.live());
    let node = &cluster.controller(leader).node;
    eventually("the agent's clock is known", || {
        node.sessions.seen().values().any(|seen| seen.ahead_ms.is_some())
    })
    .await;
    let follower = cluster.follower().await;
    eventually("the follower knows the host", || {
        let view = cluster.controller(follower).node.replica.read();
        view.hosts().any(|host| host.status.phase == HostPhase::Up)
    })
    .await;
    let look = async |cluster: &Cluster, id: u64| {
        let told = cluster.operator(id).diagnose(v1::DiagnoseRequest::default()).await.unwrap().into_inner();
        told.findings
    };
    let grade = |findings: &[v1::Finding], check: &str| {
        let worst = findings.iter().find(|finding| finding.check == check).expect("every check is told of");
        (worst.grade(), worst.about.clone(), worst.found.clone())
    };
    let found = look(&cluster, follower).await;
    for check in ["quorum", "clock", "certificate", "host", "driver"] {
        let (is, about, what) = grade(&found, check);
        assert_eq!(is, v1::finding::Grade::Fine, "{check}: {about} {what}");
    }
    let odd = found.iter().find(|finding| finding.about == "host h1").unwrap();
    assert!(odd.found.contains("release fake") && !odd.advice.is_empty(), "{odd:?}");
    playing.abort();

    // Not controller 1: with an empty disk it would found another cluster, as its configuration says.
    let lost = if follower == 3 { 2 } else { 3 };
    eventually("every store is named", || named_stores(&cluster, lost) == 3).await;
    cluster.stop_one(lost).await;
    std::fs::remove_dir_all(cluster.config(lost).data_dir.join("raft")).unwrap();
    cluster.start_one(lost).await;
    eventually("it hears that it lost its store", || {
        cluster.controller(lost).node.replica.metrics().lost_store
    })
    .await;
    let (is, about, what) = grade(&look(&cluster, follower).await, "disk");
    assert_eq!((is, about), (v1::finding::Grade::Error, format!("controller {lost}")), "{what}");

    for id in (1..=3).filter(|id| *id != follower) {
        cluster.stop_one(id).await;
    }
    let found = look(&cluster, follower).await;
    let (is, _, what) = grade(&found, "quorum");
    assert_eq!(is, v1::finding::Grade::Error);
    assert!(found[0].grade() == v1::finding::Grade::Error, "the worst comes first");
    assert!(what.contains("1 of 3 voters"), "{what}");
}
