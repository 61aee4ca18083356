use std::collections::BTreeMap;

use dunlin_model::vm::{
    ClonedDisk, Disk, DiskSource, Nic, NicModel, NicNetwork, Power, Vm, VmClone, VmPhase,
};
use dunlin_model::{ErrorCode, Kind, Object};
use dunlin_proto::{Wire as _, v1};

use super::blobs::image;
use crate::testing::{Cluster, FakeAgent, code, eventually, key, ok, vm};

const PASSWORD: &str = "hunter22";

/// A VM with a disk, a network card and a secret.
fn original() -> v1::CreateRequest {
    let mut object = vm("web", Power::Stopped);
    let Some(v1::object::Choice::Vm(asked)) = &mut object.choice else { unreachable!() };
    asked.metadata.as_mut().unwrap().labels.insert("tier".into(), "web".into());
    let spec = asked.spec.as_mut().unwrap();
    spec.disks = vec![Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(8)).to_wire()];
    let (model, network) = (NicModel::Virtio, NicNetwork::User);
    spec.nics = vec![Nic { model, network, ..Default::default() }.to_wire()];
    spec.vnc = Some(v1::Vnc { password: Some(PASSWORD.into()), ..v1::Vnc::default() });
    v1::CreateRequest { idempotency_key: key(), object: Some(object), dry_run: false }
}

fn clone(name: &str, disks: BTreeMap<dunlin_model::Name, ClonedDisk>) -> v1::CloneVmRequest {
    let clone = VmClone {
        labels: [("copy".to_owned(), "yes".to_owned())].into(),
        disks,
        ..VmClone::new(name.parse().unwrap())
    };
    v1::CloneVmRequest { idempotency_key: key(), vm: "web".into(), clone: Some(clone.into()), dry_run: false }
}

fn stored(cluster: &Cluster, name: &str) -> Vm {
    match cluster.stored(1, Kind::Vm, name) {
        Some(Object::Vm(vm)) => vm,
        other => panic!("{name} is {other:?}"),
    }
}

async fn start(cluster: &Cluster, name: &str) {
    let power = v1::SetPowerRequest {
        idempotency_key: key(),
        vm: name.into(),
        power: Power::Running.to_wire(),
        ..v1::SetPowerRequest::default()
    };
    ok(cluster.client(1).set_power(power).await);
    eventually("it runs", || stored(cluster, name).status.phase == VmPhase::Running).await;
}

/// A clone has the machine, the labels and the secrets of the original, but its own MAC address. Once the original has run, images of its
/// disks are needed, which may be deleted as soon as the clone exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_a_vm_of_its_own() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(1);
    let agent = FakeAgent::join(&cluster.endpoint(1), &cluster.token(1).await, "h1").await;
    let life = tokio::spawn(agent.live());
    ok(client.create(original()).await);
    ok(client.clone_vm(clone("early", BTreeMap::new())).await);
    let (web, early) = (stored(&cluster, "web"), stored(&cluster, "early"));
    assert_eq!(early.spec.vnc.as_ref().unwrap().password.as_ref().unwrap().expose(), PASSWORD);
    assert!(early.spec.nics[0].mac.is_some() && early.spec.nics[0].mac != web.spec.nics[0].mac);
    assert_eq!(early.spec.disks, web.spec.disks);
    assert_eq!(early.metadata.labels.keys().collect::<Vec<_>>(), ["copy", "tier"]);

    start(&cluster, "web").await;
    let (found, message) = code(client.clone_vm(clone("late", BTreeMap::new())).await);
    assert_eq!(found, ErrorCode::InvalidArgument);
    assert!(message.starts_with("disks[vda]: is missing"), "{message}");
    ok(client.clone_vm(v1::CloneVmRequest { dry_run: true, ..clone("late", BTreeMap::new()) }).await);

    let bytes = tokio_stream::iter([v1::BlobChunk { data: vec![7; 4096], part: None }]);
    let blob = client.upload_blob(bytes).await.unwrap().into_inner();
    ok(client.create(image("copy", &blob.sha256, blob.size_bytes)).await);
    let from = ClonedDisk { image: "copy".parse().unwrap(), size_mib: None };
    ok(client.clone_vm(clone("late", [("vda".parse().unwrap(), from)].into())).await);
    let delete = v1::DeleteRequest {
        idempotency_key: key(),
        kind: Kind::Image.to_wire(),
        name: "copy".into(),
        ..v1::DeleteRequest::default()
    };
    client.delete(delete).await.unwrap();
    let copies = stored(&cluster, "late").status.disk_copies;
    assert_eq!(copies.values().map(|copy| &copy.sha256).collect::<Vec<_>>(), [&blob.sha256]);
    start(&cluster, "late").await;
    assert!(stored(&cluster, "late").status.disk_copies.is_empty());
    life.abort();
}
