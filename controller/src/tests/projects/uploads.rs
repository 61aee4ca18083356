//! Tests uploads that are sent in parts.

use dunlin_model::Kind;
use reqwest::Method;
use serde_json::{Value, json};

use super::site::{Client, Site, image_spec};

const DATA: &[u8] = b"0123456789";

async fn put(client: &Client, range: &str, data: &[u8]) -> (u16, Value) {
    let request =
        client.request(Method::PUT, "/v1/uploads/disk").header("content-type", "application/octet-stream");
    let response =
        request.header("content-range", format!("bytes {range}")).body(data.to_vec()).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_is_continued_only_by_its_owner() {
    let mut site = Site::start(1).await;
    let (owner, other) = (site.client(1, "operator").await, site.client(1, "hush-user").await);
    let received = |size_bytes: u64| (200, json!({"sha256": "", "size_bytes": size_bytes, "present": false}));
    assert_eq!(put(&owner, "0-3/10", &DATA[..4]).await, received(4));
    assert_eq!(put(&other, "*/10", b"").await, received(0));
    let (status, gap) = put(&owner, "6-9/10", &DATA[6..]).await;
    assert!(status == 409 && gap["detail"].as_str().unwrap().contains("only 4 bytes"), "{gap}");
    assert_eq!(put(&owner, "4-13/10", DATA).await.0, 400, "more than the file has");

    site.cluster.stop_one(1).await;
    site.cluster.start_one(1).await;
    site.cluster.leader().await;
    assert_eq!(put(&owner, "*/10", b"").await, received(4));
    // A part may begin before the end of what has arrived.
    let (_, whole) = put(&owner, "2-9/10", &DATA[2..]).await;
    assert_eq!(whole, json!({"sha256": dunlin_pki::Sha256::hex(DATA), "size_bytes": 10, "present": true}));
    owner.create(Kind::Image, "disk", image_spec(DATA, Some("shop"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_count_together_until_an_image_has_them() {
    let site = Site::start(1).await;
    let member = site.client(1, "operator").await;
    site.root
        .must(Method::PATCH, "/v1/projects/shop", Some(json!({"spec": {"quota": {"storage_mib": 3}}})))
        .await;
    let mib = |byte| vec![byte; 1 << 20];
    assert_eq!(member.upload(&mib(1)).await, 201);
    member.create(Kind::Image, "first", image_spec(&mib(1), Some("shop"))).await;
    assert_eq!(member.upload(&mib(2)).await, 201);
    assert!(put(&member, "0-9/1048576", DATA).await.0 < 300, "the image counts twice");
    assert!(put(&member, "10-19/1048576", DATA).await.0 < 300, "the unfinished upload counts twice");
    assert_eq!(member.upload(DATA).await, 403);
    member.must(Method::DELETE, "/v1/images/first", None).await;
    assert_eq!(member.upload(DATA).await, 201);
}
