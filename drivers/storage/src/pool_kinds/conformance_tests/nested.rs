//! The suite on a real LUN, and what only a SAN has. `tests/nested/san` runs it on one of its hosts.

use dunlin_model::PoolId;
use dunlin_model::san::SanLun;

use super::*;
use crate::pool_kinds::block_pool::BlockPool;
use crate::pools::barrier::HostEpoch;
use crate::volumes::Room;

const WWID: &str = "36001405d00000000000000000000000a";

fn sh(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// Plays the cluster, which grants the lock at once. It has a thread of its own, because some verbs block.
fn start_cluster() -> Arc<Pools> {
    let pools = Arc::new(Pools::default());
    let own = Arc::clone(&pools);
    let serve = async move {
        let mut reports = own.seen.subscribe();
        let grant = async {
            while reports.changed().await.is_ok() {
                let request = reports.borrow().values().find_map(|seen| seen.lock?.request);
                own.orders.send_modify(|orders| {
                    Arc::make_mut(&mut orders.by_name)
                        .values_mut()
                        .for_each(|order| order.lock_grant = request);
                });
            }
        };
        tokio::join!(san::relay(&own), grant)
    };
    std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(serve));
    pools
}

async fn look(pools: &Pools, order: &PoolOrder) -> HostPool {
    let (orders, environment) = (pools.orders.borrow().clone(), Environment::this_machine());
    let host = HostView {
        orders: &orders,
        environment: &environment,
        data_dir: pools.here(),
        drivers: &Sender::default(),
    };
    verbs(order.kind(&name("san"))).pool.look(host, order).await
}

async fn until_ready(pools: &Pools, order: &PoolOrder) -> HostPool {
    pools.tell(HOST, [(name("san"), order.clone())].into());
    pools.note(&name("san"), HostPool::new(order.uid));
    drop(pools.seen.subscribe().wait_for(|seen| seen[&name("san")].lock.is_some()).await);
    loop {
        let look_again = pools.look_again.notified();
        let seen = look(pools, order).await;
        assert_eq!(seen.problem, "");
        if seen.is_ready() {
            return seen;
        }
        let _ = tokio::time::timeout(LOOK_INTERVAL, look_again).await;
    }
}

#[tokio::test]
async fn a_real_lun_conforms() {
    // An earlier tenant has left its data where the first disks will be.
    sh(&format!("qemu-io -f raw -c 'write -P 238 90M 40M' /dev/mapper/{WWID}"));
    let lun = |wipe| Some(SanLun { wwid: WWID.to_owned(), wipe });
    let (fixture, cluster) = (Fixture::new(Some("san"), |order| order.san = lun(true)), start_cluster());
    let order = PoolOrder { prepare: true, prepared_by: None, ..fixture.pools.ready(&name("san")).unwrap() };
    let pool = BlockPool::of(&order).unwrap();
    pool.barrier().rejoin(HostEpoch { host: HOST, epoch: 1 }, &BTreeMap::new()).await.unwrap();
    assert!(until_ready(&cluster, &order).await.has_barrier);
    Box::pin(fixture.check()).await;
    Box::pin(has_room_for_snapshots_until_full(&fixture)).await;
    keeps_documents(&pool);
    Box::pin(a_fenced_host_stays_out(&cluster, &order, &pool)).await;

    // With one path, reservations cannot be proven, unless an earlier pool has done that.
    sh("vgchange --deltag dunlin.reservations=true --addtag dunlin.reservations=false");
    sh("echo 1 >/sys/block/sdb/device/delete; while dmsetup table | grep -q ' 8:16 '; do sleep 1; done");
    let order = PoolOrder { uid: PoolId(Uuid::from_u128(6)), san: lun(false), ..order };
    let seen = until_ready(&cluster, &order).await;
    assert!(!seen.has_barrier && seen.warnings == ["a host has only one path to the LUN"], "{seen:?}");
    assert_eq!(pool.owners().unwrap(), [VM.0]);
    pool.leases(HOST).unwrap().is_revoked(HOST, 2).expect_err("the leases are those of another pool");
}

async fn has_room_for_snapshots_until_full(fixture: &Fixture) {
    let volume = fixture.open(VM, DiskSource::EmptyMib(8), DiskFormat::Qcow2).unwrap();
    let draft = fixture.draft(&volume, VM, &Source::Empty(8 * MIB)).await;
    for pattern in 1..=3 {
        qemu_io(&draft, &format!("write -P {pattern} 0 8M"));
        fixture.verbs.reserve(&draft, Room::Snapshot).await.unwrap();
        sh(&format!("qemu-img snapshot -c s{pattern} {}", draft.path.display()));
    }
    let grown = fixture.verbs.grow(&draft, 4_096 * MIB).await;
    for refused in [grown, fixture.verbs.create(&volume, &Source::Empty(4_096 * MIB)).await] {
        assert!(refused.unwrap_err().to_string().contains("the LUN is full"));
    }
    qemu_io(&draft, "read -P 3 0 8M");
}

fn keeps_documents(pool: &BlockPool) {
    let (folder, large) = (pool.folder(HOST, VM.0), vec![1; 25 << 20]);
    for (name, content) in [("a", &b"first"[..]), ("b", &large), ("a", b"second"), ("c", b"")] {
        folder.write(name, content).unwrap();
    }
    folder.remove("c").unwrap();
    assert_eq!(folder.names().unwrap(), ["a", "b"]);
    assert_eq!(folder.read("a", 3).unwrap().unwrap(), b"sec");
    assert!(folder.read("b", u64::MAX).unwrap() == Some(large));
    // A crash tears the newer index, which is the first.
    sh("qemu-io -f raw -c 'write 4k 512' /dev/dunlin_*/documents");
    assert_eq!(folder.names().unwrap(), ["a", "b", "c"]);
}

async fn a_fenced_host_stays_out(cluster: &Pools, order: &PoolOrder, pool: &BlockPool) {
    let leases = pool.leases(HOST).unwrap();
    for epoch in [1, 0] {
        leases.revoke(HOST, epoch).unwrap();
    }
    sh("for path in /dev/sd[ab]; do sg_persist -noI -S 0 $path; done");
    assert!(look(cluster, order).await.problem.contains("this host was fenced"));
    sh("sg_persist -nk /dev/sda | grep 'NO registered'");
    pool.barrier().rejoin(HostEpoch { host: HOST, epoch: 2 }, &BTreeMap::new()).await.unwrap();
    assert!(look(cluster, order).await.is_ready());
    sh("sg_persist -nk /dev/sda | grep ' 2 registered'");
}
