//! Tests deleting a template together with its images.

use dunlin_model::Kind;
use reqwest::Method;
use serde_json::json;

use super::site::{Site, image_spec};

/// Images stay if something else uses them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_template_takes_its_unused_images_with_it() {
    let site = Site::start(1).await;
    let owner = site.client(1, "admin").await;
    let images = ["first", "unused", "used"];
    for image in images {
        assert_eq!(site.root.upload(image.as_bytes()).await, 201);
        site.root.create(Kind::Image, image, image_spec(image.as_bytes(), Some("shop"))).await;
    }
    let vm = |image| json!({"project": "shop", "mem_mib": 64, "disks": [{"name": "vda", "source": {"image": image}}]});
    let versions: Vec<_> = images
        .iter()
        .zip(1..)
        .map(|(image, number)| json!({"number": number, "vm": vm(*image), "images": [image]}))
        .collect();
    owner.create(Kind::Template, "web", json!({"project": "shop", "versions": versions})).await;
    owner.create(Kind::Vm, "web", vm("used")).await;
    let left = || {
        images
            .into_iter()
            .filter(|image| site.cluster.stored(1, Kind::Image, image).is_some())
            .collect::<Vec<_>>()
    };

    for _ in 0..2 {
        let request = owner
            .request(Method::DELETE, "/v1/templates/web?images=true&version=1")
            .header("idempotency-key", "once");
        assert_eq!(request.send().await.unwrap().status(), 200);
        assert_eq!(left(), ["unused", "used"]);
    }
    assert_eq!(owner.send(Method::DELETE, "/v1/templates/web?version=1", None).await.0, 400);
    owner.must(Method::DELETE, "/v1/templates/web?images=true", None).await;
    assert_eq!(left(), ["used"]);
    assert!(site.cluster.stored(1, Kind::Template, "web").is_none());
}
