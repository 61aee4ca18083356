use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::{ClusterId, HostId, Incarnation};
use tempfile::TempDir;
use uuid::Uuid;

use super::directory::marker::known_since;
use super::directory::removals::Removing;
use super::*;
use crate::fixtures::Opened;
use crate::fixtures::pool_order;
use crate::pools::{MARKER, VOLUMES};

fn host(number: u128) -> HostId {
    HostId(Uuid::from_u128(number))
}

/// The orders of host 1 for its pools, of which there is only this one, and the order for this one.
fn orders(dir: &Path, pool: u128, prepared_by: Option<HostId>, prepare: bool) -> (PoolOrders, PoolOrder) {
    let cluster = ClusterId(Uuid::from_u128(9));
    let order = PoolOrder { cluster, prepared_by, prepare, ..pool_order(pool, dir) };
    let orders = BTreeMap::from([("fast".parse().unwrap(), order.clone())]);
    (PoolOrders { host: Some(host(1)), by_name: Arc::new(orders) }, order)
}

/// What a host reports of such a pool.
async fn look_at(
    kind: PoolKind<'_>,
    orders: &PoolOrders,
    order: &PoolOrder,
    removals: &mut Removals,
) -> HostPool {
    let (environment, drivers) = (Environment::this_machine(), Sender::default());
    let host = HostView { orders, environment: &environment, data_dir: Path::new(""), drivers: &drivers };
    verbs(kind).look(host, order, removals).await
}

async fn look(orders: &PoolOrders, order: &PoolOrder, removals: &mut Removals) -> HostPool {
    look_at(PoolKind::Directory, orders, order, removals).await
}

async fn seen(dir: &Path, pool: u128, prepared_by: Option<HostId>, prepare: bool) -> HostPool {
    let (orders, order) = orders(dir, pool, prepared_by, prepare);
    look(&orders, &order, &mut Removals::default()).await
}

/// A host prepares a directory only if that is ordered. Another host with the same directory finds the marker there.
#[tokio::test]
async fn a_pool_is_known_by_its_marker() {
    let (dir, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let fresh = seen(dir.path(), 5, None, false).await;
    assert_eq!((fresh.prepared_by, fresh.problem.as_str()), (None, ""));
    assert!(fresh.total_mib > 0 && fresh.free_mib <= fresh.total_mib);
    assert!(!dir.path().join(MARKER).exists());

    assert_eq!(seen(dir.path(), 5, None, true).await.prepared_by, Some(host(1)));
    assert!(seen(dir.path(), 5, Some(host(1)), false).await.is_ready());
    // The path alone proves nothing: another disk may be mounted there, or none.
    let problem = seen(other.path(), 5, Some(host(1)), false).await.problem;
    assert!(problem.contains("no marker"), "{problem}");
    let problem = seen(dir.path(), 5, Some(host(2)), false).await.problem;
    assert!(problem.contains("not the storage"), "{problem}");
    let problem = seen(&dir.path().join("none"), 5, None, true).await.problem;
    assert!(problem.contains("No such file"), "{problem}");
    assert!(!dir.path().join("none").exists(), "an unmounted path is never made");
}

/// The directory of a deleted pool can be used again, unless there is still a disk in it. That of another cluster's pool cannot.
#[tokio::test]
async fn a_directory_has_one_pool() {
    let dir = TempDir::new().unwrap();
    assert!(seen(dir.path(), 5, None, true).await.is_ready());
    let disk = dir.path().join("volumes/disk");
    std::fs::write(&disk, "data").unwrap();
    let problem = seen(dir.path(), 6, None, true).await.problem;
    assert!(problem.contains("still has disks"), "{problem}");
    std::fs::remove_file(&disk).unwrap();
    assert!(seen(dir.path(), 6, None, true).await.is_ready());

    let (orders, order) = orders(dir.path(), 6, None, true);
    let order = PoolOrder { cluster: ClusterId(Uuid::from_u128(8)), ..order };
    let problem = look(&orders, &order, &mut Removals::default()).await.problem;
    assert!(problem.contains("another cluster") && problem.contains("dunlin pool adopt"), "{problem}");

    // Unless this cluster is to adopt the pool, with everything in it.
    std::fs::write(&disk, "data").unwrap();
    let order = PoolOrder { adopt: true, ..order };
    assert_eq!(look(&orders, &order, &mut Removals::default()).await.prepared_by, Some(host(1)));
    assert!(disk.exists());
}

/// After a restore of the cluster, everything that was in the pool until then counts as older. A host that does not know of the restore yet
/// does not change that.
#[tokio::test]
async fn a_restore_is_noted() {
    let dir = TempDir::new().unwrap();
    assert!(seen(dir.path(), 5, None, true).await.is_ready());
    let (orders, before) = orders(dir.path(), 5, Some(host(1)), false);
    let first = known_since(dir.path(), &before).unwrap().expect("it was just prepared");
    let after = PoolOrder { restored_at: Some(Incarnation(7)), ..before.clone() };
    assert_eq!(known_since(dir.path(), &after).unwrap(), None);
    assert!(look(&orders, &after, &mut Removals::default()).await.is_ready());
    let second = known_since(dir.path(), &after).unwrap().expect("it was noted");
    assert!(second >= first);
    assert!(look(&orders, &before, &mut Removals::default()).await.is_ready());
    assert_eq!(known_since(dir.path(), &after).unwrap(), Some(second));
    assert_eq!(known_since(dir.path(), &before).unwrap(), None);
}

/// The keeper of a pool removes what is left of deleted volumes and VMs, and nothing else.
#[tokio::test]
async fn disks_of_deleted_vms_go() {
    let dir = TempDir::new().unwrap();
    assert!(seen(dir.path(), 5, None, true).await.is_ready());
    let [gone, stays, never] = [1, 2, 3].map(Uuid::from_u128);
    let folder = |owner: Uuid| dir.path().join("volumes").join(owner.to_string());
    for owner in [gone, stays] {
        std::fs::create_dir(folder(owner)).unwrap();
        std::fs::write(folder(owner).join("vda.raw"), "data").unwrap();
    }
    let (orders, order) = orders(dir.path(), 5, Some(host(1)), false);
    let order = PoolOrder { discard: [gone, never].into(), ..order };
    let mut removals = Removals::default();
    assert_eq!(look(&orders, &order, &mut removals).await.discarded, [gone, never].into());
    assert!(!folder(gone).exists() && folder(stays).join("vda.raw").exists());

    // A new VM has the uid of the deleted one, and this host does not know that yet.
    std::fs::create_dir(folder(gone)).unwrap();
    assert_eq!(look(&orders, &order, &mut removals).await.discarded, [gone, never].into());
    assert!(folder(gone).exists(), "the disks of the new VM were removed");
}

/// A disk that a guest has open is not removed. It is removed after that, unless the cluster was restored: then it may not know the guest.
#[tokio::test]
async fn a_deleted_disk_may_be_in_use() {
    let dir = TempDir::new().unwrap();
    assert!(seen(dir.path(), 5, None, true).await.is_ready());
    let owner = Uuid::from_u128(1);
    let folder = dir.path().join("volumes").join(owner.to_string());
    let (orders, order) = orders(dir.path(), 5, Some(host(1)), false);
    for restored_at in [None, Some(Incarnation(7))] {
        let (disk, stays) = (folder.join("volume.raw"), restored_at.is_some());
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(&disk, vec![7; 1 << 20]).unwrap();
        let order = PoolOrder { discard: [owner].into(), restored_at, ..order.clone() };
        let mut removed = Removals::default();
        let guest = Opened::new(&disk, &[]);
        assert_eq!(look(&orders, &order, &mut removed).await.discarded.contains(&owner), stays);
        assert!(disk.exists(), "it was removed under its guest");
        drop(guest);
        assert_eq!(look(&orders, &order, &mut removed).await.discarded, [owner].into());
        assert_eq!(disk.exists(), stays);
    }
}

/// While something is being removed, no second removal begins, even if the order has changed since.
#[tokio::test]
async fn a_removal_is_begun_once() {
    let dir = TempDir::new().unwrap();
    assert!(seen(dir.path(), 5, None, true).await.is_ready());
    let gone = Uuid::from_u128(1);
    let folder = dir.path().join("volumes").join(gone.to_string());
    std::fs::create_dir(&folder).unwrap();
    let (orders, order) = orders(dir.path(), 5, Some(host(1)), false);
    let order = PoolOrder { discard: [gone].into(), ..order };
    let removing = Removing::default();
    let earlier = removing.begin((order.uid, gone));
    let mut removals = Removals::beside(&removing);
    assert!(look(&orders, &order, &mut removals).await.discarded.is_empty() && folder.exists());
    drop(earlier);
    assert_eq!(look(&orders, &order, &mut removals).await.discarded, [gone].into());
    assert!(!folder.exists());
}

/// The host's own storage needs no marker. The files of deleted volumes are removed there, too.
#[tokio::test]
async fn a_host_has_its_own_storage() {
    let dir = TempDir::new().unwrap();
    let gone = Uuid::from_u128(3);
    let folder = dir.path().join(VOLUMES).join(gone.to_string());
    std::fs::create_dir_all(&folder).unwrap();
    let (orders, order) = orders(dir.path(), 5, None, false);
    let order = PoolOrder { discard: [gone].into(), ..order };
    let seen = look_at(PoolKind::Local, &orders, &order, &mut Removals::default()).await;
    assert!(seen.is_ready() && seen.total_mib > 0 && seen.free_mib <= seen.total_mib, "{seen:?}");
    assert_eq!(seen.discarded, [gone].into());
    assert!(!folder.exists() && !dir.path().join(MARKER).exists());
}
