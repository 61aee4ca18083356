//! Writes files beside the disks in storage pools that describe their VMs and volumes, as the leader last did.
//!
//! The host that has a VM writes its file, and no VM waits for that. What could not be written is tried again: a pool may be away, and
//! disks are made when their VM starts. Each pool has a task of its own, because a write to a share whose server is gone blocks.
//! [`catalog`] does the same for images and templates, and [`firmware`] copies the firmware state of VMs.

mod catalog;
mod firmware;
mod leftovers;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::local_pool::is_local;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::{ClusterId, Name, PoolId, Revision};
use dunlin_storage::durable;
use dunlin_storage::pools::metadata::Folder;
use dunlin_storage::pools::pool_record::firmware::FIRMWARE_FILE;
use dunlin_storage::pools::pool_record::{self, Entry, Owner, PoolRecord, Records};
use uuid::Uuid;

use crate::host::Host;

/// Pause before writing is tried again. Each try looks at some folders.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Delay of the records in a pool without a directory. They take programs to write, which would slow the start of their VM.
const BLOCK_POOL_DELAY: Duration = Duration::from_secs(2);

/// Begins tasks for each pool in which disks are made. They end with the pool. In the pool `local` no firmware state is copied: the host has
/// it anyway.
pub(crate) async fn run(host: Arc<Host>) {
    let mut news = host.pools.orders.subscribe();
    let mut kept = BTreeSet::new();
    loop {
        let orders = Arc::clone(&news.borrow_and_update().by_name);
        kept.retain(|pool| orders.values().any(|order| order.uid == *pool));
        for (name, order) in orders.iter().filter(|(name, order)| order.can(name, PoolVerb::Disks)) {
            if kept.insert(order.uid) {
                host.spawn(keep_in(Arc::clone(&host), name.clone(), order.uid));
                host.spawn(catalog::keep_in(Arc::clone(&host), name.clone(), order.uid));
                if !is_local(name) {
                    host.spawn(firmware::keep_in(Arc::clone(&host), name.clone(), order.uid));
                    host.spawn(leftovers::watch(Arc::clone(&host), name.clone(), order.uid));
                }
            }
        }
        if news.changed().await.is_err() {
            return;
        }
    }
}

async fn keep_in(host: Arc<Host>, name: Name, uid: PoolId) {
    let (mut news, mut seen) = (host.pools.records.subscribe(), host.pools.seen.subscribe());
    let mut kept = Kept::default();
    loop {
        let records = Arc::clone(&news.borrow_and_update());
        let Some(cluster) = cluster_of(&host, &name, uid) else { return };
        let left = kept.left(&name, &records);
        let is_done = left.is_empty() || {
            let (pool, host) = (Pool { name: name.clone(), cluster }, Arc::clone(&host));
            let work =
                move || Ok(write(&pool, &records, left, |uid| host.pools.folder(&pool.name, uid).ok()));
            // Not at low priority: on a busy host that thread would starve while it holds locks that starts need.
            durable::on_own_thread(work).await.is_ok_and(|written| kept.take(&name, written))
        };
        host.pools.transferred.send_if_modified(|all| {
            all.insert(name.clone(), kept.transferred.clone()).unwrap_or_default() != kept.transferred
        });
        let changed = tokio::select! {
            changed = news.changed() => changed,
            // The pool may be there now.
            changed = seen.changed(), if !is_done => changed,
            () = host.environment.timer.sleep(RETRY_INTERVAL), if !is_done => Ok(()),
        };
        if changed.is_err() {
            return;
        }
        if host.pools.is_block_storage(Some(&name)) {
            host.environment.timer.sleep(BLOCK_POOL_DELAY).await;
        }
    }
}

/// The cluster that owns the pool. None: there is no such pool any more.
fn cluster_of(host: &Host, name: &Name, uid: PoolId) -> Option<ClusterId> {
    let orders = host.pools.orders.borrow();
    orders.by_name.get(name).filter(|order| order.uid == uid).map(|order| order.cluster)
}

/// The pool to which is written.
struct Pool {
    name: Name,
    cluster: ClusterId,
}

/// The result of writing: the VMs and volumes whose files are up to date, or removed; and why the rest could not be done.
struct Written {
    /// Each with the project of a volume that was [transferred](Put::Transferred).
    done: Vec<(Uuid, Entry, Option<Name>)>,
    is_all: bool,
    trouble: String,
}

/// The result of writing one file.
enum Put {
    Done,
    /// The folder has yet to be made, with the first disk.
    NoFolder,
    /// The volume has moved to this project since the backup that was restored. Only its file says so, and is kept.
    Transferred(Name),
}

/// What this agent has written to a pool, or removed from it.
#[derive(Debug, Default)]
struct Kept {
    entries: BTreeMap<Uuid, Entry>,
    /// The revision of the records that were last compared with the entries.
    revision: Revision,
    transferred: BTreeMap<Uuid, Name>,
    trouble: String,
}

impl Kept {
    /// The VMs and volumes whose files have to be written or removed. Those that this host has nothing to do with any more are forgotten:
    /// another host may write them now.
    fn left(&mut self, pool: &Name, records: &Records) -> Vec<(Uuid, Entry)> {
        if std::mem::replace(&mut self.revision, records.revision).is_restored_before(records.revision) {
            self.entries.clear();
        }
        self.entries.retain(|uid, _| records.all.contains_key(uid));
        self.transferred.retain(|uid, _| records.all.contains_key(uid));
        let is_left = |(uid, now): &(&Uuid, &Entry)| match self.entries.get(*uid) {
            // It had no disk in this pool, and has none now: so there is no file of it.
            Some(before) if !before.pools.contains_key(pool) && !now.pools.contains_key(pool) => false,
            before => before != Some(*now),
        };
        records.all.iter().filter(is_left).map(|(uid, entry)| (*uid, entry.clone())).collect()
    }

    /// Takes in the result of writing. Returns whether nothing is left to do.
    fn take(&mut self, pool: &Name, written: Written) -> bool {
        if !written.trouble.is_empty() && written.trouble != self.trouble {
            tracing::warn!(%pool, error = %written.trouble, "could not write the description of a VM or volume beside its disks");
        }
        self.trouble = written.trouble;
        for (uid, entry, project) in written.done {
            self.entries.insert(uid, entry);
            self.transferred.remove(&uid);
            self.transferred.extend(project.map(|project| (uid, project)));
        }
        written.is_all
    }
}

/// `folder_of` returns None while the pool is away.
fn write(
    pool: &Pool,
    records: &Records,
    left: Vec<(Uuid, Entry)>,
    folder_of: impl Fn(Uuid) -> Option<Box<dyn Folder>>,
) -> Written {
    let mut written = Written { done: Vec::new(), is_all: true, trouble: String::new() };
    for (uid, entry) in left {
        let Some(folder) = folder_of(uid) else { return Written { is_all: false, ..written } };
        let done = match entry.pools.get(&pool.name) {
            Some(is_own) => put(pool, records, &*folder, (&entry.owner, *is_own)),
            None => clear(pool, records, &*folder, &entry.owner).map(|()| Put::Done),
        };
        match done {
            Ok(Put::Done) => written.done.push((uid, entry, None)),
            Ok(Put::Transferred(project)) => written.done.push((uid, entry, Some(project))),
            Ok(Put::NoFolder) => written.is_all = false,
            Err(error) => {
                written.is_all = false;
                written.trouble = format!("{}: {error}", folder.locate(entry.owner.file()));
            }
        }
    }
    written
}

/// Writes the file of a VM or volume, unless it is up to date.
fn put(
    pool: &Pool,
    records: &Records,
    folder: &dyn Folder,
    (owner, is_own): (&Owner, bool),
) -> io::Result<Put> {
    let there = match pool_record::load_from(folder, owner.file())? {
        Some(Ok(there)) if there.cluster == pool.cluster => Some(there),
        _ => None,
    };
    if let Some(there) = there {
        let is_before_restore = there.revision.is_restored_before(records.revision);
        match (&there.owner, owner) {
            (Owner::Volume(was), Owner::Volume(is))
                if is_before_restore && was.spec.project != is.spec.project =>
            {
                return Ok(Put::Transferred(was.spec.project.clone()));
            }
            // Written again even if it is equal, so that a later transfer is not taken for one that the restore has undone.
            (Owner::Volume(_), _) if is_before_restore => {}
            // Another host may have written a newer one.
            (was, is) if was == is || there.revision > records.revision => return Ok(Put::Done),
            _ => {}
        }
    }
    if !folder.is_made()? {
        if is_own {
            return Ok(Put::NoFolder);
        }
        folder.make()?;
    }
    let (cluster, revision, pool) = (pool.cluster, records.revision, pool.name.clone());
    pool_record::save_in(folder, &PoolRecord { cluster, revision, pool, owner: owner.clone() })?;
    Ok(Put::Done)
}

/// Removes the file of a VM or volume that has no disk there any more, and its folder if that is then empty.
fn clear(pool: &Pool, records: &Records, folder: &dyn Folder, owner: &Owner) -> io::Result<()> {
    match pool_record::load_from(folder, owner.file())? {
        // An empty folder may just have been made for a disk that comes.
        None => return Ok(()),
        // Another host has written a newer one: there is a disk again. Or it is that of an original, which may yet be recovered.
        Some(Ok(there)) if there.cluster != pool.cluster || there.revision > records.revision => {
            return Ok(());
        }
        Some(_) => {
            folder.remove(FIRMWARE_FILE)?;
            folder.remove(owner.file())?;
        }
    }
    folder.prune(None)
}

#[cfg(test)]
mod tests {
    use dunlin_model::desired::{Assignment, VolumeOrder};
    use dunlin_storage::pools::pool_record::VM_FILE;
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::*;

    const VM: Uuid = Uuid::from_u128(1);

    /// The records for a VM with these disks: each is in the pool of that name, and may be the volume `data`.
    fn records(revision: u64, disks: &[(&str, bool)]) -> Records {
        let disk = |(number, (pool, is_volume)): (usize, &(&str, bool))| {
            let source = if *is_volume { json!({"volume": "data"}) } else { json!({"empty_mib": 8}) };
            json!({"name": format!("vd{number}"), "source": source, "pool": pool})
        };
        let disks: Vec<Value> = disks.iter().enumerate().map(disk).collect();
        let spec = json!({"mem_mib": 64, "power": "running", "disks": disks});
        let role = json!({"run": {"power": "running"}});
        let vm = json!({"vm": VM, "name": "web", "incarnation": 1, "spec": spec, "role": role, "labels": {"a": "b"}});
        let vm: Assignment = serde_json::from_value(vm).unwrap();
        let data = json!({"uid": Uuid::from_u128(2), "size_mib": 8});
        let data: VolumeOrder = serde_json::from_value(data).unwrap();
        Records::of(Revision(revision), &[vm], &[("data".parse().unwrap(), data)].into(), BTreeMap::new())
    }

    /// The file of a VM is written once its disks are there, follows each change, and is removed when none of the disks is there any more.
    #[test]
    fn a_record_follows_its_vm() {
        let folder = TempDir::new().unwrap();
        let (name, cluster) = ("share".parse().unwrap(), ClusterId(Uuid::nil()));
        let pool = Pool { name, cluster };
        let own = folder.path().join(VM.to_string());
        let read = || match pool_record::load(&own.join(VM_FILE)).unwrap()?.unwrap().owner {
            Owner::Vm(vm) => Some((vm.spec.disks.len(), vm.volumes.len(), vm.labels.len())),
            other => panic!("{other:?}"),
        };
        let mut kept = Kept::default();
        let mut follow = |records: &Records| {
            let left = kept.left(&pool.name, records);
            kept.take(&pool.name, write(&pool, records, left, |_| Some(Box::new(own.clone()))))
        };
        assert!(!follow(&records(5, &[("share", false)])) && !own.exists(), "its disk is yet to be made");
        std::fs::create_dir(&own).unwrap();
        assert!(follow(&records(5, &[("share", false)])));
        assert_eq!(read(), Some((1, 0, 1)));
        assert!(follow(&records(6, &[("share", false), ("fast", false)])));
        assert_eq!(read(), Some((2, 0, 1)));
        assert!(follow(&records(4, &[("share", false)])));
        assert_eq!(read(), Some((2, 0, 1)), "another host has heard more");
        assert!(follow(&records(5, &[("fast", false)])) && read().is_some(), "another host has heard more");
        assert!(follow(&records(4, &[("share", false)])));
        std::fs::write(own.join(FIRMWARE_FILE), "").unwrap();
        assert!(follow(&records(7, &[("fast", false)])) && !own.exists(), "it has no disk here");

        // Its volume has a folder of its own.
        assert!(follow(&records(8, &[("share", true)])));
        assert_eq!(read(), Some((1, 1, 1)));
        std::fs::write(own.join("vd1.qcow2"), "a disk that was taken out").unwrap();
        assert!(follow(&records(9, &[])) && own.exists() && read().is_none());
    }
}
