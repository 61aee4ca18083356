//! Removes what deleted volumes, backups and VMs have left in a pool.
//!
//! The removal of a disk of some TiB takes a file system a while. It continues when nobody waits for it any more, and is not begun again at
//! the next look, for the same order or a newer one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_model::desired::PoolOrder;
use dunlin_model::pool::REMOVAL_FAILS;
use dunlin_model::{BackupId, PoolId};
use tokio::sync::watch;
use uuid::Uuid;

use crate::backups::Store;
use crate::disks::disk_lock;
use crate::durable;
use crate::limits::under_way::UnderWay;
use crate::pools::VOLUMES;

/// Longest wait for removals: a longer one would make the pool seem to be away. The next look finds out how they ended.
const DISCARD_MAX: Duration = Duration::from_secs(2);

/// The removals that are under way in all pools.
pub type Removing = UnderWay<(PoolId, Uuid)>;

/// The removals that one order asks for.
#[derive(Debug, Default)]
pub struct Removals {
    /// Shared with the thread that removes, which may outlast the wait for it.
    done: watch::Sender<BTreeSet<Uuid>>,
    /// Why the last try has failed.
    failed: watch::Sender<BTreeMap<Uuid, String>>,
    under_way: Removing,
}

impl Removals {
    pub fn beside(under_way: &Removing) -> Self {
        Self { under_way: under_way.clone(), ..Self::default() }
    }

    /// Describes the removals that fail, if any do.
    pub(crate) fn warning(&self) -> Option<String> {
        let failed = self.failed.borrow();
        let (owner, why) = failed.first_key_value()?;
        Some(format!("{REMOVAL_FAILS} {} deleted objects; {owner}: {why}", failed.len()))
    }

    /// Removes what the order names, and returns the UIDs of which nothing is left. Each is removed only once: a host without a session
    /// does not learn that a new VM has the UID of a deleted one.
    pub(crate) async fn carry_out(&mut self, order: &PoolOrder) -> BTreeSet<Uuid> {
        let (path, is_restored) = (PathBuf::from(&order.path), order.restored_at.is_some());
        self.carry_out_with(order, move |owner| remove(&path, owner, is_restored)).await
    }

    /// The same for any kind of pool. `remove` blocks until nothing is left of one UID.
    pub(crate) async fn carry_out_with(
        &mut self,
        order: &PoolOrder,
        remove: impl Fn(Uuid) -> io::Result<()> + Send + 'static,
    ) -> BTreeSet<Uuid> {
        let begin = |owner: &Uuid| Some((*owner, self.under_way.begin((order.uid, *owner))?));
        let doomed: Vec<_> = order.discard.difference(&self.done.borrow()).filter_map(begin).collect();
        if !doomed.is_empty() {
            let (done, failed) = (self.done.clone(), self.failed.clone());
            let work = move || {
                for (owner, _turn) in doomed {
                    match remove(owner) {
                        Ok(()) => {
                            failed.send_modify(|failed| drop(failed.remove(&owner)));
                            done.send_modify(|done| done.extend([owner]));
                        }
                        Err(error) => {
                            failed.send_modify(|failed| failed.extend([(owner, error.to_string())]));
                            tracing::warn!(%owner, %error, "could not remove a deleted volume or backup, or the disks of a deleted VM, from its pool");
                        }
                    }
                }
                Ok(())
            };
            // After a timeout the removals go on.
            let _ = durable::within(DISCARD_MAX, work).await;
        }
        self.done.borrow().clone()
    }
}

/// A disk that a guest still has open is removed once the guest has ended. In a cluster that was restored it stays: the cluster may not
/// know the guest, and neither did whoever deleted the disk.
fn remove(pool: &Path, owner: Uuid, is_restored: bool) -> io::Result<()> {
    // The order does not say whether it was a backup, a volume or a VM. But no two objects have the same UID.
    Store::of(pool).remove(BackupId(owner)).map_err(io::Error::other)?;
    let folder = pool.join(VOLUMES).join(owner.to_string());
    match disk_lock::find_open(&folder)? {
        // Durably: what came back after a power failure would never be removed again.
        None => durable::remove_folder(&folder),
        Some(disk) if is_restored => {
            tracing::warn!(disk = %disk.display(), "a deleted disk was kept, because a guest that the cluster does not know has it open");
            Ok(())
        }
        Some(disk) => Err(io::Error::other(format!("a guest has {} open", disk.display()))),
    }
}
