//! Tests of what members of a project can do with its images and VMs.

use dunlin_model::Kind;
use reqwest::Method;
use serde_json::json;

use super::site::{DATA, Site, image_spec};

/// Two projects can have the same data, but each has to bring them: to any controller, because the leader asks the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hash_gives_no_right_to_its_data() {
    let site = Site::start(3).await;
    let follower = site.cluster.follower().await;
    let (owner, other) = (site.client(follower, "hush-user").await, site.client(follower, "operator").await);
    let bytes = format!("/v1/blobs/{}/bytes", dunlin_pki::Sha256::hex(DATA));
    assert_eq!(owner.upload(DATA).await, 201);
    owner.create(Kind::Image, "ledger", image_spec(DATA, Some("hush"))).await;
    assert_eq!(owner.send(Method::GET, &bytes, None).await.0, 200);

    assert_eq!(other.send(Method::GET, &bytes, None).await.0, 404);
    assert_eq!(other.try_create(Kind::Image, "copy", image_spec(DATA, Some("shop"))).await.0, 400);
    assert_eq!(other.upload(DATA).await, 201);
    other.create(Kind::Image, "copy", image_spec(DATA, Some("shop"))).await;

    // The data of a deleted image stay for a while, and nobody gets them by having seen the image.
    let viewer = site.client(follower, "viewer").await;
    viewer.must(Method::GET, "/v1/images/copy", None).await;
    assert_eq!(viewer.send(Method::GET, &bytes, None).await.0, 200);
    other.must(Method::DELETE, "/v1/images/copy", None).await;
    assert_eq!(viewer.send(Method::GET, "/v1/images/copy", None).await.0, 404);
    assert_eq!(viewer.send(Method::GET, &bytes, None).await.0, 404);
}

/// Not even an administrator makes a VM from an image of another project, and an image never becomes public. A VM keeps its image when it
/// moves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_stays_in_its_project() {
    let Site { root, cluster: _cluster } = &Site::start(1).await;
    assert_eq!(root.upload(DATA).await, 201);
    root.create(Kind::Image, "ledger", image_spec(DATA, Some("hush"))).await;
    let vm = |project| json!({"project": project, "mem_mib": 64, "disks": [{"name": "vda", "source": {"image": "ledger"}}]});
    let (status, refusal) = root.try_create(Kind::Vm, "web", vm("shop")).await;
    assert!(
        status == 404 && refusal["detail"].as_str().unwrap().ends_with("belongs to project hush"),
        "{refusal}"
    );
    let public = json!({"versions": [{"number": 1, "vm": vm("default")}]});
    assert_eq!(root.try_create(Kind::Template, "site", public).await.0, 404);
    assert_eq!(
        root.send(Method::PATCH, "/v1/images/ledger", Some(json!({"spec": {"project": null}}))).await.0,
        400
    );

    root.create(Kind::Vm, "web", vm("hush")).await;
    root.must(Method::PATCH, "/v1/vms/web", Some(json!({"spec": {"project": "shop"}}))).await;
    root.must(Method::POST, "/v1/vms/web/clone", Some(json!({"name": "web-2"}))).await;
}

/// The images of a project count for its quota, and nothing larger than what is left is taken in.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn images_count_for_the_quota() {
    let site = Site::start(1).await;
    let member = site.client(1, "operator").await;
    site.root
        .must(Method::PATCH, "/v1/projects/shop", Some(json!({"spec": {"quota": {"storage_mib": 1}}})))
        .await;
    assert_eq!(member.upload(DATA).await, 201);
    member.create(Kind::Image, "first", image_spec(DATA, Some("shop"))).await;
    assert_eq!(member.must(Method::GET, "/v1/projects/shop", None).await["status"]["used"]["storage_mib"], 1);
    assert_eq!(
        member.try_create(Kind::Image, "second", image_spec(DATA, Some("shop"))).await.1["code"],
        "quota_exceeded"
    );
    assert_eq!(member.upload(b"more").await, 403);
}

/// The command line of release 0.3 names no project for the images of a clone. They get that of the VM.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_images_of_a_clone_are_never_public() {
    let site = Site::start(1).await;
    site.fill().await;
    let mut spec = image_spec(DATA, None);
    spec["source"] = "disk vda of snapshot hush-snapshot".into();
    for (name, project) in [("clone-copy-vda-0a1b2c3d", json!("hush")), ("golden", json!(null))] {
        assert_eq!(site.root.try_create(Kind::Image, name, spec.clone()).await.1["spec"]["project"], project);
    }
}

/// A member learns why a VM of the project waits, and nothing about the hosts' other VMs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_asks_why_a_vm_waits() {
    let site = Site::start(1).await;
    site.fill().await;
    site.root
        .create(Kind::Vm, "large", json!({"project": "shop", "mem_mib": 1_000_000, "power": "running"}))
        .await;
    let why = site.client(1, "viewer").await.must(Method::GET, "/v1/vms/large/explanation", None).await;
    assert!(why["now"]["refused"][0]["hosts"] == 2 && why["hosts"].is_null(), "{why}");
    let whole = site.root.must(Method::GET, "/v1/vms/large/explanation", None).await;
    assert_eq!(whole["hosts"].as_array().unwrap().len(), 2);
}
