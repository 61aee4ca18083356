//! Controllers whose disk hangs, or is lost.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use dunlin_model::ClusterId;
use tokio::time::timeout;

use super::demo_tests::{Cluster, Demo, Put, until};
use super::engine::{LogEngine, MetaKey, Numbered};
use super::identity::Identity;
use super::replica::{OpenEngine, open_engine};
use super::{Config, Replica, StoreError, Timers};

/// Says whether a simulated disk hangs.
#[derive(Default)]
struct Switch {
    hangs: Mutex<bool>,
    changed: Condvar,
}

impl Switch {
    fn set(&self, hangs: bool) {
        *self.hangs.lock().unwrap() = hangs;
        self.changed.notify_all();
    }

    fn engine(self: &Arc<Self>) -> OpenEngine {
        let switch = Arc::clone(self);
        let open = move |dir: &Path| -> Result<Arc<dyn LogEngine>, StoreError> {
            Ok(Arc::new(Hanging { engine: open_engine(dir)?, switch }))
        };
        Box::new(open)
    }
}

/// An engine whose syncs wait while its switch says that the disk hangs.
struct Hanging {
    engine: Arc<dyn LogEngine>,
    switch: Arc<Switch>,
}

impl LogEngine for Hanging {
    fn append(&self, records: &[Numbered]) -> Result<(), StoreError> {
        self.engine.append(records)
    }
    fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Numbered>, StoreError> {
        self.engine.read(range, max_bytes)
    }
    fn bounds(&self) -> Result<Option<(u64, u64)>, StoreError> {
        self.engine.bounds()
    }
    fn truncate_from(&self, first: u64) -> Result<(), StoreError> {
        self.engine.truncate_from(first)
    }
    fn purge_to(&self, last: u64, limit: u64) -> Result<bool, StoreError> {
        self.engine.purge_to(last, limit)
    }
    fn put(&self, key: MetaKey, value: &[u8]) -> Result<(), StoreError> {
        self.engine.put(key, value)
    }
    fn get(&self, key: MetaKey) -> Result<Option<Vec<u8>>, StoreError> {
        self.engine.get(key)
    }
    fn use_newest_layout(&self) -> Result<(), StoreError> {
        self.engine.use_newest_layout()
    }
    fn sync(&self) -> Result<(), StoreError> {
        let hangs = self.switch.hangs.lock().unwrap();
        drop(self.switch.changed.wait_while(hangs, |hangs| *hangs).unwrap());
        self.engine.sync()
    }
}

/// A leader whose disk hangs is replaced, although everything else of it works, and is not elected again before its disk works.
#[tokio::test(flavor = "multi_thread")]
async fn another_leads_when_the_disk_of_the_leader_hangs() {
    let mut cluster = Cluster::new(3);
    let disks: BTreeMap<u64, Arc<Switch>> = (1..=3).map(|id| (id, Arc::default())).collect();
    for (id, disk) in &disks {
        cluster.start_on(*id, disk.engine()).await;
    }
    let (leader, term) = cluster.leader().await;
    cluster.put("before", "v").await;
    cluster.converged().await;

    disks[&leader].set(true);
    let hung = cluster.up.remove(&leader).expect("it is up");
    let writing = {
        let hung = hung.clone();
        tokio::spawn(async move { hung.propose(&Put::new("unfinished", "v")).await })
    };
    let (next, next_term) = cluster.leader().await;
    assert!(next_term > term);
    until("it to know that it does not lead", async || (!hung.leadership().borrow().is_me).then_some(()))
        .await;
    cluster.put("meanwhile", "v").await;
    assert!(writing.await.unwrap().unwrap_err().is_unknown());

    // Without the second leader, the third controller can only win with the vote of the hung one, and the hung one only
    // with that of the third.
    cluster.stop(next).await;
    hung.inner.raft.trigger().elect(false).await.unwrap();
    let third = cluster.up.values().next().expect("one is left");
    assert!(!stands_and_wins(&[third]).await);
    assert!(!hung.leadership().borrow().is_me && !third.leadership().borrow().is_me);

    disks[&leader].set(false);
    cluster.up.insert(leader, hung);
    cluster.start(next).await;
    let state = cluster.converged().await;
    assert!(state.map.contains_key("before") && state.map.contains_key("meanwhile"));
    cluster.stop_all().await;
}

/// Writes wait for one slow sync of every controller, and that is all.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_sync_causes_no_election() {
    let (mut cluster, disk) = (Cluster::new(3), Arc::new(Switch::default()));
    for id in 1..=3 {
        cluster.start_on(id, disk.engine()).await;
    }
    cluster.converged().await;
    let (leader, term) = cluster.leader().await;
    let leading = &cluster.up[&leader];
    disk.set(true);
    let (put, slow) = (Put::new("slow", "v"), async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        disk.set(false);
    });
    tokio::join!(leading.propose(&put), slow).0.unwrap();
    cluster.converged().await;
    assert_eq!(cluster.leader().await, (leader, term));
    cluster.stop_all().await;
}

/// Has each of these stand for election three times, without a pre-vote. Returns whether one has won.
async fn stands_and_wins(replicas: &[&Replica<Demo>]) -> bool {
    for replica in replicas.iter().cycle().take(3 * replicas.len()) {
        replica.inner.raft.trigger().elect(false).await.unwrap();
        let (mut leadership, attempt) =
            (replica.leadership(), Duration::from_millis(Timers::default().election_max_ms));
        if timeout(attempt, leadership.wait_for(|now| now.is_me)).await.is_ok() {
            return true;
        }
    }
    false
}

/// Makes the store of a controller that has a new disk and was sent the log of another one up to `log_end`.
fn refill(to: &Config, from: &Config, cluster: ClusterId, log_end: u64) {
    std::fs::create_dir_all(&to.data_dir).unwrap();
    let (from, engine) = (open_engine(&from.data_dir).unwrap(), open_engine(&to.data_dir).unwrap());
    Identity::open(&*engine, &Config { cluster: Some(cluster), ..to.clone() }).unwrap();
    engine.put(MetaKey::Vote, &from.get(MetaKey::Vote).unwrap().unwrap()).unwrap();
    engine.append(&from.read(0..log_end, usize::MAX).unwrap()).unwrap();
    engine.sync().unwrap();
}

/// A voter that lost its disk neither votes nor stands for election, however much of the log it has again. So nothing is
/// lost that it had acknowledged together with a controller that is down.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_lost_its_disk_elects_nobody() {
    let mut cluster = Cluster::new(3);
    cluster.start_all().await;
    cluster.put("before", "v").await;
    until("every store to be named", async || {
        let mut members = cluster.up.values().flat_map(|replica| replica.metrics().members.into_values());
        members.all(|member| member.store.is_some()).then_some(())
    })
    .await;
    cluster.put("with all", "v").await;
    cluster.converged().await;
    let end = |cluster: &Cluster, id| cluster.up[&id].metrics().last_log.unwrap() + 1;
    let third_end = end(&cluster, 3);
    cluster.stop(3).await;
    for i in 0..20 {
        cluster.put(&format!("k{i}"), "v").await;
    }
    cluster.converged().await;
    let (log_end, id) = (end(&cluster, 1), cluster.up[&1].cluster().unwrap());
    cluster.stop(1).await;
    cluster.stop(2).await;

    // With the shorter log it could vote for the third controller, with the longer one be elected by it.
    for refilled in [third_end - 1, (third_end + log_end) / 2] {
        std::fs::remove_dir_all(cluster.config(2).data_dir).unwrap();
        refill(&cluster.config(2), &cluster.config(1), id, refilled);
        cluster.start(2).await;
        cluster.start(3).await;
        let won = stands_and_wins(&[&cluster.up[&2], &cluster.up[&3]]).await;
        assert!(!won, "one leads that has {refilled} of {log_end} entries at most");
        cluster.stop(2).await;
        cluster.stop(3).await;
    }
    cluster.start(1).await;
    cluster.start(3).await;
    assert_eq!(cluster.converged().await.map.len(), 22);
    cluster.stop_all().await;
}
