//! Tests notifiers against a webhook and a mail server on loopback.

use std::collections::BTreeMap;

use base64::Engine as _;
use dunlin_model::Kind;
use dunlin_proto::{Wire as _, v1};
use reqwest::Method;
use ring::hmac;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::rest::Http;
use crate::testing::{Cluster, key, soon};

const SECRET: &str = "the planted secret of a webhook";

type Connection = BufReader<TcpStream>;

/// Creates a notifier for all events, whose spec is made from the address of a new listener.
async fn create(http: &Http, name: &str, to: impl Fn(&str) -> Value) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut spec = to(&listener.local_addr().unwrap().to_string());
    spec["level"] = json!("normal");
    let reply = http
        .send(Method::POST, "/v1/notifiers", &[], Some(json!({"metadata": {"name": name}, "spec": spec})))
        .await;
    assert!(reply.status.is_success() && !reply.body.to_string().contains(SECRET), "{reply:?}");
    listener
}

fn webhook(address: &str) -> Value {
    json!({"webhook": {"url": format!("http://{address}/hook"), "secret": SECRET}})
}

async fn accept(listener: &TcpListener) -> Connection {
    BufReader::new(soon("a connection", listener.accept()).await.unwrap().0)
}

async fn line(connection: &mut Connection) -> String {
    let mut line = String::new();
    assert_ne!(connection.read_line(&mut line).await.unwrap(), 0, "the connection has ended");
    line.trim_end().to_owned()
}

/// Takes one request, checks its signature, and responds with this status. Returns its id and its body.
async fn receive(listener: &TcpListener, status: u16) -> (String, Value) {
    let (mut connection, mut headers) = (accept(listener).await, BTreeMap::new());
    assert_eq!(line(&mut connection).await, "POST /hook HTTP/1.1");
    while let Some((name, value)) = line(&mut connection).await.split_once(": ") {
        headers.insert(name.to_owned(), value.to_owned());
    }
    let mut body = vec![0; headers["content-length"].parse().unwrap()];
    connection.read_exact(&mut body).await.unwrap();
    let signed =
        [format!("{}.{}.", headers["webhook-id"], headers["webhook-timestamp"]).as_bytes(), &body].concat();
    let signature = base64::engine::general_purpose::STANDARD
        .decode(&headers["webhook-signature"]["v1,".len()..])
        .unwrap();
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), &signed, &signature).unwrap();
    connection
        .write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes())
        .await
        .unwrap();
    (headers["webhook-id"].clone(), serde_json::from_slice(&body).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_is_signed_and_retried_while_another_hangs() {
    let cluster = Cluster::start(1).await;
    let http = Http::new(&cluster, 1);
    let hanging = create(&http, "hanging", webhook).await;
    let _unanswered = accept(&hanging).await;

    let listener = create(&http, "chat", webhook).await;
    let (refused, taken) = (receive(&listener, 500).await, receive(&listener, 204).await);
    assert_eq!(refused, taken);
    assert_eq!(taken.1["events"][0]["spec"]["reason"], "NotifierConfigured", "{taken:?}");

    // What was delivered is not sent again.
    let _third = create(&http, "third", webhook).await;
    let (_, next) = receive(&listener, 200).await;
    let about = |event: &Value| event["spec"]["about"]["name"].clone();
    assert!(next["events"].as_array().unwrap().iter().all(|event| about(event) != "chat"), "{next}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_mailed() {
    let cluster = Cluster::start(1).await;
    let mail = |address: &str| json!({"mail": {"server": format!("smtp://{address}"), "from": "dunlin@example.org", "to": ["ops@example.org"]}});
    let listener = create(&Http::new(&cluster, 1), "ops", mail).await;
    let (mut connection, mut session) = (accept(&listener).await, String::new());
    for response in ["220 ready", "250 hello", "250 sender", "250 recipient", "354 data"] {
        connection.write_all(format!("{response}\r\n").as_bytes()).await.unwrap();
        session += &(line(&mut connection).await + "\n");
    }
    while !session.ends_with("\n.\n") {
        session += &(line(&mut connection).await + "\n");
    }
    assert!(
        session.contains("RCPT TO:<ops@example.org>") && session.contains("NotifierConfigured"),
        "{session}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_by_a_program_for_release_0_4_keeps_format_and_headers() {
    let cluster = Cluster::start(1).await;
    let (http, path) = (Http::new(&cluster, 1), "/v1/notifiers/chat");
    let chat = |address: &str| json!({"webhook": {"url": format!("http://{address}"), "format": "slack", "headers": {"X-Key": SECRET}}});
    // It never responds, so that the status, and with it the revision, stays as it is.
    let _listener = create(&http, "chat", chat).await;
    let before = http.get(path).await.body["spec"].clone();

    let request =
        v1::GetRequest { kind: Kind::Notifier.to_wire(), name: "chat".into(), ..Default::default() };
    let mut object = cluster.client(1).get(request).await.unwrap().into_inner();
    let Some(v1::object::Choice::Notifier(read)) = &mut object.choice else { panic!("{object:?}") };
    let webhook = read.spec.as_mut().unwrap().webhook.as_mut().unwrap();
    (webhook.format, webhook.headers) = Default::default();
    let request = v1::UpdateRequest { idempotency_key: key(), object: Some(object), dry_run: false };
    cluster.client(1).update(request).await.unwrap();
    let mut read = http.get(path).await.body;
    assert_eq!(read["spec"], before, "by gRPC");

    read["spec"]["webhook"] = json!({"url": "********", "secret": "********"});
    let mut read = http.put(path, &[], read).await.body;
    assert_eq!(read["spec"], before, "by REST: {read}");

    read["spec"]["webhook"]["headers"] = json!({});
    let emptied = http.put(path, &[], read).await.body;
    assert_eq!(
        emptied["spec"]["webhook"],
        json!({"url": "********", "secret": "********", "format": "slack"})
    );
}
