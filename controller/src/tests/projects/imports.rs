//! Tests the plans of imports, by REST and gRPC.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_model::vm::VmSpec;
use dunlin_model::{Identity, Kind};
use dunlin_proto::v1;
use reqwest::Method;
use serde_json::{Value, json};

use super::site::{Client, Site};
use crate::testing::keyring;

pub(super) const DESCRIPTOR: &str = r#"<Envelope>
  <References><File id="file" href="till.vmdk"/></References>
  <DiskSection><Disk diskId="disk" fileRef="file" capacity="8388608"/></DiskSection>
  <DeploymentOptionSection><Configuration id="large"/><Configuration id="small" default="true"/></DeploymentOptionSection>
  <VirtualSystem id="till"><VirtualHardwareSection>
    <Item><ResourceType>3</ResourceType><VirtualQuantity>2</VirtualQuantity></Item>
    <Item configuration="small"><ResourceType>4</ResourceType><VirtualQuantity>128</VirtualQuantity></Item>
    <Item configuration="large"><ResourceType>4</ResourceType><VirtualQuantity>512</VirtualQuantity></Item>
    <Item><ResourceType>17</ResourceType><HostResource>ovf:/disk/disk</HostResource></Item>
    <Item><ResourceType>10</ResourceType><Connection>Public</Connection></Item>
    <Item><ResourceType>10</ResourceType><Connection>ledger</Connection></Item>
  </VirtualHardwareSection></VirtualSystem>
</Envelope>"#;
const SHA1: &str = "da39a3ee5e6b4b0d3255bfef95601890afd80709";

async fn plan(client: &Client, descriptor: &str, options: Value) -> (u16, Value) {
    let (descriptor, manifest) =
        (STANDARD.encode(descriptor), STANDARD.encode(format!("SHA1(till.vmdk)= {SHA1}")));
    let body =
        json!({"file": "till.ovf", "descriptor": descriptor, "manifest": manifest, "options": options});
    client.send(Method::POST, "/v1/vm-imports/plan", Some(body)).await
}

async fn plan_by_grpc(site: &Site) -> v1::PlanImportResponse {
    let options = v1::ImportOptions {
        project: Some("shop".to_owned()),
        pool: Some("share".to_owned()),
        configuration: Some("large".to_owned()),
        ..Default::default()
    };
    let request = v1::PlanImportRequest {
        descriptor: DESCRIPTOR.into(),
        file: "till.ovf".to_owned(),
        manifest: format!("SHA1(till.vmdk)= {SHA1}").into(),
        options: Some(options),
    };
    let admin = keyring(&site.cluster.authority, Some((Identity::Admin("test".parse().unwrap()), 500)));
    let mut advisor = v1::advisor_client::AdvisorClient::new(site.cluster.channel(1, &admin));
    advisor.plan_import(request).await.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_is_planned_for_those_who_may_create_its_vm() {
    let site = Site::start(1).await;
    site.root.create(Kind::Network, "public", json!({"subnet": "10.2.0.0/24"})).await;
    site.root.create(Kind::Network, "ledger", json!({"project": "hush", "subnet": "10.1.0.0/24"})).await;
    let (operator, viewer) = (site.client(1, "operator").await, site.client(1, "viewer").await);
    let options = json!({"project": "shop", "pool": "share", "configuration": "large"});

    let (status, by_rest) = plan(&operator, DESCRIPTOR, options.clone()).await;
    assert_eq!(status, 200, "{by_rest}");
    assert_eq!(by_rest["configurations"], json!(["small", "large"]));
    assert_eq!(by_rest["checksums"], json!([{"file": "till.vmdk", "algorithm": "sha1", "digest": SHA1}]));
    let (planned, spec) = (&by_rest["plans"][0], &by_rest["plans"][0]["spec"]);
    assert_eq!((&planned["name"], &spec["cpus"], &spec["mem_mib"]), (&json!("till"), &json!(2), &json!(512)));
    assert_eq!(planned["disks"][0]["data"], json!({"file": "till.vmdk"}));
    assert_eq!(spec["nics"][0]["network"], json!({"network": "public"}));
    assert_ne!(spec["nics"][1]["network"], json!({"network": "ledger"}), "it belongs to another project");

    let v1::PlanImportResponse { mut plans, configurations, checksums } = plan_by_grpc(&site).await;
    assert_eq!(json!(configurations), by_rest["configurations"]);
    assert_eq!((checksums[0].algorithm(), checksums[0].digest.as_str()), (v1::ImportHash::Sha1, SHA1));
    let v1::ImportPlan { spec: sent, disks, remarks, .. } = plans.remove(0);
    assert_eq!(json!(VmSpec::try_from(sent.unwrap()).unwrap()), *spec);
    assert_eq!(disks[0].data, Some(v1::import_disk::Data::File("till.vmdk".to_owned())));
    assert_eq!((disks[0].pool.as_deref(), disks[0].size_bytes), (Some("share"), Some(8 << 20)));
    assert_eq!(remarks[0].loss(), v1::ImportLoss::Nic);
    assert!(site.cluster.stored(1, Kind::Vm, "till").is_none());

    assert_eq!(plan(&viewer, DESCRIPTOR, options.clone()).await.0, 403);
    assert_eq!(plan(&operator, DESCRIPTOR, json!({})).await.0, 403, "not in the project default");
    let padded = |bytes: usize| DESCRIPTOR.to_owned() + &" ".repeat(bytes - DESCRIPTOR.len());
    assert_eq!(plan(&operator, &padded(1 << 20), options.clone()).await.0, 200);
    for bad in [padded((1 << 20) + 1), DESCRIPTOR[..200].to_owned()] {
        let (status, problem) = plan(&operator, &bad, options.clone()).await;
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains("till.ovf"), "{problem}");
    }
}
