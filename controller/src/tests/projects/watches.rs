//! Tests that a watch reports what enters and leaves the sight of its client.

use std::collections::BTreeSet;

use dunlin_model::Kind;
use reqwest::Method;
use serde_json::{Value, json};

use super::site::{Client, Site};
use crate::testing::soon;

/// A watch, and the names of the objects that its client has by it.
struct Copy {
    stream: reqwest::Response,
    unread: String,
    names: BTreeSet<String>,
    /// All objects that were sent.
    sent: Vec<Value>,
}

impl Copy {
    async fn of(client: &Client, kinds: &str) -> Self {
        let stream = client.request(Method::GET, &format!("/v1/watch?kinds={kinds}")).send().await.unwrap();
        Self { stream, unread: String::new(), names: BTreeSet::new(), sent: Vec::new() }
    }

    /// Reads until the objects whose names begin like this are exactly these.
    async fn until(&mut self, prefix: &str, names: &[&str]) {
        while !self.names.iter().filter(|name| name.starts_with(prefix)).eq(names) {
            let Some((event, rest)) = self.unread.split_once("\n\n") else {
                let chunk = soon("the watch sends", self.stream.chunk()).await.unwrap().unwrap();
                self.unread.push_str(std::str::from_utf8(&chunk).unwrap());
                continue;
            };
            let data = event.lines().find_map(|line| line.strip_prefix("data: ")).unwrap_or("null");
            let data: Value = serde_json::from_str(data).unwrap();
            let object = data.get("object").unwrap_or(&data);
            if let Some(name) = object["metadata"]["name"].as_str() {
                match event.contains("event: deleted") {
                    true => self.names.remove(name),
                    false => self.names.insert(name.to_owned()),
                };
                self.sent.push(object.clone());
            }
            self.unread = rest.to_owned();
        }
    }
}

/// Former members get a VM that has moved as deleted, without the name of the new project, also from a watch that begins later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vm_moves_to_another_project() {
    let site = Site::start(1).await;
    let (former, new) = (site.client(1, "hush-user").await, site.client(1, "viewer").await);
    site.root.create(Kind::Vm, "hush-idle", json!({"project": "hush", "mem_mib": 64})).await;
    let mut open = Copy::of(&former, "vm").await;
    open.until("hush-i", &["hush-idle"]).await;
    site.root.must(Method::PATCH, "/v1/vms/hush-idle", Some(json!({"spec": {"project": "shop"}}))).await;
    open.until("hush-i", &[]).await;

    let mut later = Copy::of(&former, "vm").await;
    later.until("hush-i", &["hush-idle"]).await;
    later.until("hush-i", &[]).await;
    assert!(open.sent.iter().chain(&later.sent).all(|vm| vm["spec"]["project"] == "hush"));
    Copy::of(&new, "vm").await.until("hush", &["hush-idle"]).await;
}

/// A binding that is added or deleted changes what an open watch has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_change_under_a_watch() {
    let site = Site::start(1).await;
    for (vm, project) in [("own", "shop"), ("other", "hush")] {
        site.root.create(Kind::Vm, vm, json!({"project": project, "mem_mib": 64})).await;
    }
    let mut copy = Copy::of(&site.client(1, "viewer").await, "vm").await;
    copy.until("", &["own"]).await;
    site.root
        .create(Kind::Binding, "guest", json!({"role": "viewer", "users": ["viewer"], "project": "hush"}))
        .await;
    copy.until("", &["other", "own"]).await;
    site.root.must(Method::DELETE, "/v1/bindings/guest", None).await;
    copy.until("", &["own"]).await;
}
