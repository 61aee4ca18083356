//! Tests searching, sorting and counting on the server.

use dunlin_model::ErrorCode;
use serde_json::{Value, json};

use super::rest::Http;
use crate::testing::Cluster;

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_searched_sorted_and_counted() {
    let cluster = Cluster::start(1).await;
    let http = Http::new(&cluster, 1);
    let vms = [
        ("db-1", 512, "stopped"),
        ("web-1", 128, "running"),
        ("web-2", 1024, "stopped"),
        ("web-3", 256, "stopped"),
    ];
    let items = vms.map(|(name, mem_mib, power)| {
        json!({"metadata": {"name": name, "labels": {"owner": "Shop"}}, "spec": {"mem_mib": mem_mib, "power": power}})
    });
    assert!(http.post("/v1/vm-batches", json!({"items": items})).await.status.is_success());
    let list = async |query: &str| http.get(&format!("/v1/vms?{query}")).await.body;

    let first = list("search=WEB%20shop&sort=-memory&limit=2&totals=true").await;
    assert_eq!(names(&first), ["web-2", "web-3"], "{first}");
    assert_eq!((&first["total"], &first["phases"]), (&json!(3), &json!({"Pending": 1, "Stopped": 2})));
    let token = first["next_page_token"].as_str().unwrap();
    assert_eq!(
        names(&list(&format!("search=WEB%20shop&sort=-memory&limit=2&page_token={token}")).await),
        ["web-1"]
    );
    assert_eq!(names(&list("sort=memory&offset=1&limit=2").await), ["web-3", "db-1"]);
    assert_eq!(names(&list("phase=Pending").await), ["web-1"]);
    assert!(names(&list("search=web%20db").await).is_empty());
    assert!(http.get("/v1/vms?sort=colour").await.is(400, ErrorCode::InvalidArgument).contains("memory"));
}

/// A selector that every VM matches rules out the stored counts, and an order by memory, which is the same for all, the index of names.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_give_the_same_pages_and_totals_as_a_scan() {
    let cluster = Cluster::start(1).await;
    let http = Http::new(&cluster, 1);
    assert!(
        http.post("/v1/projects", json!({"metadata": {"name": "shop"}, "spec": {}}))
            .await
            .status
            .is_success()
    );
    let vm = |number: u64| {
        let project = if number.is_multiple_of(5) { "shop" } else { "default" };
        let power = if number.is_multiple_of(4) { "running" } else { "stopped" };
        json!({"metadata": {"name": format!("vm-{}", number * 7 % 40)}, "spec": {"mem_mib": 64, "project": project, "power": power}})
    };
    assert!(
        http.post("/v1/vm-batches", json!({"items": Vec::from_iter((0..40).map(vm))}))
            .await
            .status
            .is_success()
    );
    for (filter, total) in [
        ("offset=2", 40),
        ("project=shop", 8),
        ("project=default", 32),
        ("project=none", 0),
        ("phase=Pending", 10),
        ("phase=Pending,pending,Failed", 10),
        ("phase=Stopped&project=shop", 6),
        ("field_selector=metadata.name%3Dvm-7", 1),
        ("field_selector=metadata.name!%3Dvm-7", 39),
    ] {
        let list =
            async |more: &str| http.get(&format!("/v1/vms?limit=3&totals=true&{filter}{more}")).await.body;
        let (indexed, scanned) = (list("").await, list("&label_selector=!none&sort=memory").await);
        assert_eq!((names(&indexed), &indexed["phases"]), (names(&scanned), &scanned["phases"]), "{filter}");
        assert_eq!([&indexed["total"], &scanned["total"]], [total; 2], "{filter}");
    }
}
