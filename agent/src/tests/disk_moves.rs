//! Disks that move to a storage pool and back while no guest uses them.

use std::path::{Path, PathBuf};

use dunlin_model::desired::{DiskMoveOrder, PoolOrder};
use dunlin_model::task::TaskPhase;
use dunlin_model::vm::{Disk, DiskFormat, DiskSource};
use dunlin_model::{ClusterId, Name};
use dunlin_proto::v1::to_agent::Message;
use dunlin_storage::fixtures::Opened;
use dunlin_storage::fixtures::pool_order;

use super::*;

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn disk(pool: Option<&str>) -> Disk {
    let disk = Disk::new(name("vda"), DiskSource::EmptyMib(4));
    Disk { format: DiskFormat::Raw, pool: pool.map(name), ..disk }
}

/// An assignment of a VM whose disk is in this pool. None: on the host.
fn with(pool: Option<&str>, incarnation: u64, role: Role) -> Assignment {
    let mut assignment = assign(vm(1), incarnation, role);
    assignment.spec.disks = vec![disk(pool)];
    assignment
}

fn moving(task: u128, from: Option<&str>, to: Option<&str>, handed_over: bool) -> ActOrder {
    let act = Act::MoveDisk { disk: name("vda"), pool: to.map(name), host: None, bandwidth_mib_s: 0 };
    let disk_move = Some(DiskMoveOrder {
        disk: disk(from),
        to: to.map(name),
        handed_over,
        memory: Default::default(),
        made: false,
    });
    ActOrder { disk_move, ..order(task, vm(1), act) }
}

/// A controller with a storage pool, and its only host.
struct Site {
    fake: Fake,
    id: HostId,
    generation: u64,
    pool: TempDir,
    prepared_by: Option<HostId>,
}

impl Site {
    async fn tell(&mut self, assignment: Assignment, acts: Vec<ActOrder>) {
        self.generation += 1;
        let (cluster, prepared_by) = (ClusterId(Uuid::from_u128(8)), self.prepared_by);
        let prepare = prepared_by.is_none();
        let pool = PoolOrder { cluster, prepared_by, prepare, ..pool_order(7, self.pool.path()) };
        let set = desired_set(self.id, self.generation, vec![assignment]);
        let set = DesiredSet { acts, pools: [(name("fast"), pool)].into(), ..set };
        self.fake.say(self.id, Message::Desired(set.into())).await;
    }

    async fn until(&self, what: &str, task: u128, fits: impl Fn(&ActReport) -> bool) -> ActReport {
        let (id, task) = (self.id, TaskId(Uuid::from_u128(task)));
        let found =
            |state: &mut fake::State| state.hosts.get(&id)?.acts.get(&task).filter(|act| fits(act)).cloned();
        self.fake.until(what, found).await
    }
}

fn is_over(act: &ActReport) -> bool {
    act.phase.is_terminal()
}

/// A host with a storage pool and a VM that is off, and the file of that VM's disk.
async fn at_rest() -> (TestHost, Site, PathBuf) {
    let fake = Fake::start().await;
    let mut host = TestHost::new("n1", &[&fake]);
    host.start().await;
    let id = host.id(&fake).await;
    let pool = TempDir::new().unwrap();
    let mut site = Site { fake, id, generation: 0, pool, prepared_by: None };
    site.tell(with(None, 1, running()), Vec::new()).await;
    site.fake.sees("running", id, vm(1), runs_as(1)).await;
    let marker = site.pool.path().join(".dunlin-pool");
    eventually("the pool is prepared", async || marker.exists().then_some(())).await;
    site.prepared_by = Some(id);
    site.tell(with(None, 1, Role::Hold), Vec::new()).await;
    site.fake.sees("stopped", id, vm(1), has_ended).await;
    let here = host.config.data_dir.join("volumes").join(vm(1).to_string()).join("vda.raw");
    std::fs::write(&here, b"what a guest has written").unwrap();
    (host, site, here)
}

/// A disk moves to the pool and back. Both files exist until the leader has said that the copy counts; cancelling before that keeps the old
/// one. The next start uses the disk where it is by then.
#[tokio::test]
async fn a_disk_moves_without_a_guest() {
    let (mut host, mut site, here) = at_rest().await;
    let there = site.pool.path().join("volumes").join(vm(1).to_string()).join("vda.raw");
    let same = |a: &Path, b: &Path| std::fs::read(a).unwrap() == std::fs::read(b).unwrap();

    site.tell(with(None, 1, Role::Hold), vec![moving(1, None, Some("fast"), false)]).await;
    site.until("the first copy", 1, ActReport::awaits_hand_over).await;
    let cancel = ActOrder { cancel: true, ..moving(1, None, Some("fast"), false) };
    site.tell(with(None, 1, Role::Hold), vec![cancel]).await;
    assert_eq!(site.until("its end", 1, is_over).await.phase, TaskPhase::Cancelled);
    assert!(here.exists() && !there.exists());

    for (task, from, to) in [(2, None, Some("fast")), (3, Some("fast"), None)] {
        let (old, new) = if to.is_some() { (&here, &there) } else { (&there, &here) };
        site.tell(with(from, 1, Role::Hold), vec![moving(task, from, to, false)]).await;
        site.until("the copy", task, ActReport::awaits_hand_over).await;
        assert!(same(old, new), "the copy differs");
        host.restart(&site.fake).await;
        site.tell(with(to, 1, Role::Hold), vec![moving(task, from, to, true)]).await;
        let ended = site.until("the move", task, is_over).await;
        assert_eq!((ended.phase, old.exists(), new.exists()), (TaskPhase::Succeeded, false, true));
    }
    site.tell(with(None, 2, running()), Vec::new()).await;
    site.fake.sees("running again", site.id, vm(1), runs_as(2)).await;
    assert!(std::fs::read(&here).unwrap().starts_with(b"what a guest has written"));
}

/// A restored leader may refer to a copy that this host has since cancelled and forgotten. The disk keeps its only file.
#[tokio::test]
async fn a_disk_keeps_its_only_file() {
    let (_house, mut site, here) = at_rest().await;
    site.tell(with(None, 1, Role::Hold), vec![moving(1, None, Some("fast"), true)]).await;
    let ended = site.until("its end", 1, is_over).await;
    assert!(ended.phase == TaskPhase::Failed && ended.message.contains("is missing"), "{ended:?}");
    assert!(here.exists());
}

/// A disk that is open is not copied, whoever has it open and whatever the leader knows of that. It moves once it is closed.
#[tokio::test]
async fn a_disk_in_use_is_not_copied() {
    let (_house, mut site, here) = at_rest().await;
    let guest = Opened::new(&here, &[]);
    site.tell(with(None, 1, Role::Hold), vec![moving(1, None, Some("fast"), false)]).await;
    site.until("the reason", 1, |act| act.message.contains("a guest has it open")).await;
    assert!(!site.pool.path().join("volumes").join(vm(1).to_string()).exists(), "it was copied");
    drop(guest);
    site.until("the copy", 1, ActReport::awaits_hand_over).await;
}

/// Nothing is copied to the path of a pool whose storage is not mounted there: the next mount would hide it.
#[tokio::test]
async fn an_unmounted_pool_gets_no_copy() {
    let (_house, mut site, here) = at_rest().await;
    let (pool, mounted) = (site.pool.path().to_owned(), site.pool.path().with_extension("mounted"));
    // This folder is in the way, so the copy begins and fails.
    let in_the_way = pool.join("volumes").join(vm(1).to_string()).join("vda.raw.half-made");
    std::fs::create_dir_all(&in_the_way).unwrap();
    site.tell(with(None, 1, Role::Hold), vec![moving(1, None, Some("fast"), false)]).await;
    site.until("a first try", 1, |act| act.message.contains("trying again")).await;

    std::fs::rename(&pool, &mounted).unwrap();
    std::fs::create_dir(&pool).unwrap();
    site.until("the reason", 1, |act| act.message.contains("storage pool fast cannot be used")).await;
    std::fs::remove_dir_all(&pool).unwrap();
    std::fs::rename(&mounted, &pool).unwrap();
    std::fs::remove_dir(&in_the_way).unwrap();
    site.until("the copy", 1, ActReport::awaits_hand_over).await;
    assert!(here.exists() && in_the_way.with_extension("").exists());
}
