//! Snapshots, from the order to the guest that is restored from one.

use dunlin_model::desired::{ActOrder, SnapshotOrder};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{Disk, DiskSource};
use dunlin_model::{SnapshotId, TaskId};
use dunlin_proto::v1;

use super::*;

fn disk() -> Disk {
    Disk::new("vda".parse().unwrap(), DiskSource::EmptyMib(4))
}

fn order(task: u128, incarnation: u64, act: fn(dunlin_model::Name) -> Act) -> ActOrder {
    let snapshot = SnapshotOrder {
        uid: SnapshotId(Uuid::from_u128(7)),
        driver: DriverName::Test,
        memory: true,
        quiesce: false,
        quiesce_optional: false,
        copy_before_write: false,
        disks: vec![disk()],
        backup: None,
        memory_pool: None,
        boot_files: Vec::new(),
    };
    ActOrder {
        task: TaskId(Uuid::from_u128(task)),
        vm: vm(1),
        incarnation: Incarnation(incarnation),
        act: act("before".parse().unwrap()),
        cancel: false,
        snapshot: Some(snapshot),
        backup: None,
        disk_move: None,
        pool: None,
    }
}

fn with_disk(incarnation: u64, role: Role) -> [Assignment; 1] {
    let mut assignment = assign(vm(1), incarnation, role);
    assignment.spec.disks = vec![disk()];
    [assignment]
}

async fn nothing_is_left(host: &TestHost) {
    let saves = || std::fs::read_dir(host.config.data_dir.join("saves")).unwrap().flatten();
    eventually("nothing is left", async || saves().next().is_none().then_some(())).await;
}

/// If the agent is killed while a snapshot is made, the next agent finishes it. The guest cannot freeze its file systems, which this order
/// wants only if possible. Reverting ends the guest, and the next start restores its memory. A removed snapshot leaves nothing.
#[tokio::test]
async fn there_and_back() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one) = (host.id(&fake).await, vm(1));
    fake.tell(id, 1, &with_disk(1, running()), &[]).await;
    fake.sees("running", id, one, runs_as(1)).await;
    let content = host.sim().memory(one).unwrap().content;
    let mut take = order(1, 1, |snapshot| Act::Snapshot { snapshot });
    take.snapshot =
        take.snapshot.map(|order| SnapshotOrder { quiesce: true, quiesce_optional: true, ..order });
    fake.tell(id, 2, &with_disk(1, running()), std::slice::from_ref(&take)).await;
    let begun = |state: &mut fake::State| state.hosts.get(&id)?.acts.get(&take.task).map(drop);
    fake.until("it is begun", begun).await;
    host.restart(&fake).await;
    fake.tell(id, 2, &with_disk(1, running()), std::slice::from_ref(&take)).await;
    let taken = act_ended(&fake, id, 1).await;
    assert_eq!(taken.phase, TaskPhase::Succeeded, "{taken:?}");
    assert!(taken.size.unwrap().memory_bytes > 0);

    let revert = order(2, 1, |snapshot| Act::Revert { snapshot });
    fake.tell(id, 3, &with_disk(1, running()), &[revert]).await;
    assert_eq!(act_ended(&fake, id, 2).await.phase, TaskPhase::Succeeded);
    let seen = fake.sees("its end", id, one, |seen| has_ended(seen) && seen.saved.is_some()).await;
    let restore_from = seen.saved.map(|saved| saved.path);
    let back = Role::Run { power: Power::Running, restore_from, received: false, wake: false };
    fake.tell(id, 4, &with_disk(2, back), &[]).await;
    fake.sees("running again", id, one, runs_as(2)).await;
    assert_eq!(host.sim().memory(one).unwrap().content, content, "it is another guest");

    let remove = order(3, 2, |snapshot| Act::DropSnapshot { snapshot });
    fake.tell(id, 5, &with_disk(2, running()), &[remove]).await;
    assert_eq!(act_ended(&fake, id, 3).await.phase, TaskPhase::Succeeded);
    nothing_is_left(&host).await;
}

/// A cancelled snapshot leaves nothing once it is removed. It may have been complete before it was cancelled.
#[tokio::test]
async fn called_off() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let id = host.id(&fake).await;
    fake.tell(id, 1, &with_disk(1, running()), &[]).await;
    fake.sees("running", id, vm(1), runs_as(1)).await;
    let mut take = order(1, 1, |snapshot| Act::Snapshot { snapshot });
    fake.tell(id, 2, &with_disk(1, running()), std::slice::from_ref(&take)).await;
    take.cancel = true;
    fake.tell(id, 3, &with_disk(1, running()), std::slice::from_ref(&take)).await;
    let phase = act_ended(&fake, id, 1).await.phase;
    assert!(matches!(phase, TaskPhase::Cancelled | TaskPhase::Succeeded), "{phase}");
    let remove = order(2, 1, |snapshot| Act::DropSnapshot { snapshot });
    fake.tell(id, 4, &with_disk(1, running()), &[remove]).await;
    assert_eq!(act_ended(&fake, id, 2).await.phase, TaskPhase::Succeeded);
    nothing_is_left(&host).await;
}

/// If the driver cannot copy the disk of a snapshot, the tunnel closes with an error that says so.
#[tokio::test]
async fn a_disk_that_cannot_be_copied() {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let (id, one) = (host.id(&fake).await, vm(1));
    fake.tell(id, 1, &with_disk(1, running()), &[]).await;
    fake.sees("running", id, one, runs_as(1)).await;
    let ask = async |tunnel: &str, disk: &str| {
        let snapshot = order(1, 1, |snapshot| Act::Snapshot { snapshot }).snapshot.map(Into::into);
        let disk = v1::SnapshotDiskOrder { snapshot, disk: disk.to_owned(), ..Default::default() };
        let order = v1::OpenTunnel {
            tunnel: tunnel.to_owned(),
            vm_uid: one.to_string(),
            snapshot_disk: Some(disk),
            ..v1::OpenTunnel::default()
        };
        fake.say(id, v1::to_agent::Message::OpenTunnel(order)).await;
        let closed =
            |state: &mut fake::State| state.tunnels.get(tunnel).filter(|(.., closed)| *closed).cloned();
        let (error, data, _) = fake.until("closed", closed).await;
        assert!(data.is_empty());
        error
    };
    assert_eq!(ask("one", "vda").await, "the driver test cannot copy snapshot disks");
    assert_eq!(ask("two", "vdb").await, "the snapshot has no disk \"vdb\"");
}
