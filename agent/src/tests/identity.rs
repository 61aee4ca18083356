use std::time::Instant;

use super::*;
use crate::IdentityError;

/// A join whose answer was lost is repeated as the same join, and a host that has joined needs no token. A second agent on the folder, a
/// wrong token, a taken name and a foreign cluster each have an error of their own.
#[tokio::test]
async fn joining() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    fake.with(|state| state.lose_answers = 1);
    let never = std::future::pending::<()>;
    let lost = run_with(host.config.clone(), Vec::new(), never()).await.unwrap_err();
    assert!(matches!(lost, Error::Identity(IdentityError::Join(_))), "{lost}");
    host.start().await;
    let id = host.id(&fake).await;
    let joins =
        fake.until("the second join", |state| (state.joins.len() == 2).then(|| state.joins.clone())).await;
    assert_eq!(joins[0], joins[1]);
    fake.until("a session", |state| state.to_agents.get(&id).cloned()).await;

    let second = run_with(host.config.clone(), Vec::new(), never()).await.unwrap_err().to_string();
    assert!(second.contains(&format!("process {}", std::process::id())), "{second}");

    host.config.token = None;
    host.restart(&fake).await;
    fake.until("a second session", |state| (state.hellos.len() == 2).then_some(())).await;
    assert_eq!(fake.with(|state| state.joins.len()), 2);
    let [first, again] = fake.with(|state| [state.hellos[0].clone(), state.hellos[1].clone()]);
    assert_eq!(first.host_uid, again.host_uid);
    assert_ne!(first.instance, again.instance);
    assert_eq!(again.capabilities.unwrap().cpus, 8);

    host.kill().await;
    fake.with(|state| state.dismisses = true);
    host.start().await;
    let refused = host.agent.take().unwrap().await.unwrap().unwrap_err();
    assert!(matches!(refused, Error::Identity(IdentityError::OtherCluster { .. })), "{refused}");

    let mut other = TestHost::new("n1", &[&fake]);
    let taken = run_with(other.config.clone(), Vec::new(), never()).await.unwrap_err().to_string();
    assert_eq!(taken, "this host cannot join as n1: there is a host of that name");
    other.config.token = Some(token(&"a".repeat(64)));
    let refused = run_with(other.config.clone(), Vec::new(), never()).await.unwrap_err().to_string();
    assert_eq!(refused, "the token was refused: the token is unknown");
    let fresh = TestHost::new("n2", &[]);
    let config = Config { token: None, ..fresh.config.clone() };
    let none = run_with(config, Vec::new(), never()).await.unwrap_err();
    assert!(matches!(none, Error::Identity(IdentityError::NoToken)), "{none}");
}

/// The agent follows a redirect and answers pings. When the leader dies and another controller leads, it is back within a second, with a
/// complete report.
#[tokio::test]
async fn following_the_leader() {
    let (first, second) = (Fake::start().await, Fake::start().await);
    first.with(|state| state.redirect = Some(second.endpoint.clone()));
    let mut host = TestHost::new("n1", &[&first, &second]);
    host.start().await;
    let id = host.id(&first).await;
    second.until("a session with the leader", |state| state.to_agents.get(&id).cloned()).await;
    second
        .say(id, dunlin_proto::v1::to_agent::Message::Ping(dunlin_proto::v1::Ping { nonce: 77, agents: 1 }))
        .await;
    second.until("a pong", |state| (state.hosts.get(&id)?.pongs == 77).then_some(())).await;
    second.tell(id, 1, &[assign(vm(1), 1, running())], &[]).await;
    second.sees("running", id, vm(1), runs_as(1)).await;

    first.with(|state| state.redirect = None);
    let died = Instant::now();
    second.kill();
    first.sees("running", id, vm(1), runs_as(1)).await;
    let away = died.elapsed();
    assert!(away.as_millis() < 1000, "{away:?}");
    assert_eq!(first.with(|state| state.hosts[&id].completes), 1);
}

/// A certificate with half of its life over is renewed at once with a new key, while the session goes on, and is used at the next start. A
/// token for another role, or a text that is none, is refused before it is sent. A controller without encryption is not used.
#[tokio::test]
async fn certificates_renew_by_themselves() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    fake.with(|state| state.stale = true);
    host.start().await;
    let id = host.id(&fake).await;
    fake.until("a session", |state| state.to_agents.get(&id).cloned()).await;
    let renewed = fake.until("a renewal", |state| state.renewals.first().cloned()).await;
    assert_ne!(renewed, fake.with(|state| state.joins[0].public_key.clone()));
    assert_eq!(fake.with(|state| state.hellos.len()), 1, "the session went on");
    let pem = host.config.data_dir.join("identity.pem");
    let public = |pem: &std::path::Path| {
        let shown = dunlin_pki::read_shown(pem).unwrap().unwrap();
        dunlin_pki::KeyPair::from_pem(shown.key.expose()).unwrap().public().as_bytes().to_vec()
    };
    eventually("it is kept", async || (public(&pem) == renewed).then_some(())).await;
    assert!(!host.config.data_dir.join("joining.pem").exists());
    host.config.token = None;
    host.restart(&fake).await;
    fake.until("a second session", |state| (state.hellos.len() == 2).then_some(())).await;
    assert_eq!(fake.with(|state| state.renewals.len()), 1);

    let never = std::future::pending::<()>;
    for (text, says) in [
        ("guessed".to_owned(), "it does not have three parts"),
        (token("").expose().replace("host.", "admin."), "not for a host"),
    ] {
        let mut other = TestHost::new("n2", &[&fake]);
        other.config.token = Some(dunlin_model::Secret::new(text));
        let refused = run_with(other.config.clone(), Vec::new(), never()).await.unwrap_err().to_string();
        assert!(refused.contains(says), "{refused}");
    }
    let mut other = TestHost::new("n2", &[&fake]);
    other.config.controllers = vec![fake.endpoint.replace("https", "http")];
    let refused = run_with(other.config.clone(), Vec::new(), never()).await.unwrap_err().to_string();
    assert!(refused.contains("is not encrypted"), "{refused}");
}

/// A host whose certificate has expired, by its own clock or by the controllers', keeps its identity, for a clock may be wrong: it does not
/// join again with its used token, and retries until it is let in.
#[tokio::test]
async fn a_wrong_clock_puts_no_host_out() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    fake.with(|state| state.behind = true);
    host.start().await;
    let id = host.id(&fake).await;
    fake.until("a session", |state| state.to_agents.get(&id).cloned()).await;
    host.kill().await;
    fake.lost(id);
    fake.with(|state| state.takes_for_ended = true);
    host.start().await;
    fake.until("it is refused", |state| (state.hellos.len() == 2).then_some(())).await;
    fake.with(|state| state.takes_for_ended = false);
    fake.until("a second session", |state| state.to_agents.get(&id).cloned()).await;
    assert_eq!(fake.with(|state| state.joins.len()), 1);
}

#[tokio::test]
async fn an_agent_waits_for_its_turn_as_long_as_it_is_pinged() {
    let fake = Fake::start().await;
    fake.with(|state| state.queue_s = 5);
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let id = host.id(&fake).await;
    fake.until("a report", |state| state.hosts.get(&id).map(drop)).await;
    let hellos = fake.with(|state| state.hellos.clone());
    assert!(matches!(&hellos[..], [hello] if hello.waits_for_turn), "{hellos:?}");
}
