//! Chooses the firmware state with which a VM starts: that on this host, or the copy in a storage pool if the VM was elsewhere since.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_model::desired::{Assignment, DiskMoveOrder};
use dunlin_model::local_pool::is_local;
use dunlin_model::vm::VmSpec;
use dunlin_model::{ClusterId, Incarnation, Name, SnapshotId, VmId};
use dunlin_storage::durable;
use dunlin_storage::pools::VOLUMES;
use dunlin_storage::pools::metadata::Folder;
use dunlin_storage::pools::pool_record::firmware::{self, is_newest, load, newest};
use dunlin_storage::pools::pool_record::kept_firmware;
use dunlin_storage::volumes::VolumeError;

use super::execute::Trouble;
use super::plan::Start;
use crate::host::Host;
use crate::journal::Record;
use crate::vm_table::Look;

/// The folders of one VM in several storage pools.
type Folders = Vec<Box<dyn Folder>>;

impl Host {
    /// Before a VM boots here, replaces its firmware state by the copy in a storage pool, if that is newer. The VM does not start before
    /// this is known, nor without the copy that the leader knows of: it would have empty or older UEFI variables and TPM data, and these
    /// would soon replace the copy.
    pub(super) async fn take_firmware(
        &self,
        vm: VmId,
        spec: &VmSpec,
        look: &Look,
        mode: &Start,
    ) -> Result<(), Trouble> {
        // Saved memory needs the state that is here, and a migrated guest brings its own.
        let boots = *mode == Start::Boot && spec.has_local_firmware();
        let Some(driver) = self.drivers.get(&spec.driver).filter(|_| boots) else { return Ok(()) };
        let (folders, Some(cluster)) = self.copy_folders(vm, spec)? else { return Ok(()) };
        let Some(desired) = look.desired.as_deref() else { return Ok(()) };
        let not_yet = |what: &str, why: &dyn std::fmt::Display| {
            Trouble::NotYet(format!("cannot {what} its UEFI variables and TPM state: {why}"))
        };
        let here = driver.read_firmware(vm).await.map_err(|e| not_yet("read", &e))?;
        let own = own(&look.record, desired).filter(|_| here.is_some());
        if is_newest(own, desired.incarnation) {
            return Ok(());
        }
        let load_all = move || folders.iter().map(|folder| load(&**folder)).collect::<io::Result<Vec<_>>>();
        let copies = durable::in_time(load_all).await.map_err(|e| not_yet("find", &e))?;
        let copy = newest(copies.into_iter().flatten(), cluster, own);
        if let Some(ran) = desired.firmware.filter(|_| own.is_none())
            && copy.as_ref().is_none_or(|copy| !copy.follows(cluster, ran))
        {
            let why = format!("the copy from incarnation {ran} is not in any of its storage pools");
            return Err(not_yet("find", &why));
        }
        let Some(copy) = copy else { return Ok(()) };
        let incarnation = if copy.cluster == cluster { copy.incarnation } else { Incarnation::default() };
        tracing::info!(%vm, incarnation = %copy.incarnation, "taking UEFI variables and the data of the TPM from a storage pool");
        let taken = driver.put_firmware(vm, String::new(), copy.state).await;
        taken.map_err(|e| not_yet("take", &e))?;
        self.amend(vm, |record| record.firmware = Some(incarnation)).await
    }

    /// Copies the firmware state to the storage pool to which a disk moves: the VM may have no other disk in the old one.
    pub(super) async fn carry_firmware(&self, vm: VmId, moving: &DiskMoveOrder) -> Result<(), Trouble> {
        let Some([from, to]) = self.copy_folders_of_move(vm, moving)? else { return Ok(()) };
        let carried = durable::on_own_thread(move || firmware::carry(&*from, &*to)).await;
        carried.map_err(|e| Trouble::NotYet(format!("cannot copy UEFI variables and TPM state: {e}")))
    }

    /// After a disk has moved to another storage pool, or could not be moved: removes the VM's firmware state from the pool without the
    /// disk, unless other disks there need it.
    pub(super) async fn leave_firmware(&self, vm: VmId, moving: &DiskMoveOrder, has_moved: bool) {
        let Ok(Some([from, to])) = self.copy_folders_of_move(vm, moving) else { return };
        let leave = move || match has_moved {
            true => kept_firmware::follow(&*from, &*to).and_then(|()| firmware::leave(&*from)),
            false => firmware::leave(&*to),
        };
        if let Err(error) = durable::in_time(leave).await {
            tracing::warn!(%vm, %error, "a copy of UEFI variables is left in a storage pool");
        }
    }

    /// The VM's folders in the two storage pools between which its disk moves. None: the disk stays in its pool, or one of the two is the
    /// pool `local`.
    fn copy_folders_of_move(
        &self,
        vm: VmId,
        moving: &DiskMoveOrder,
    ) -> Result<Option<[Box<dyn Folder>; 2]>, VolumeError> {
        let (Some(from), Some(to)) = (&moving.disk.pool, &moving.to) else { return Ok(None) };
        if from == to || is_local(from) || is_local(to) {
            return Ok(None);
        }
        Ok(Some([self.documents(vm, from)?, self.documents(vm, to)?]))
    }

    /// The folders with possible copies, and the cluster that owns these pools. None: no pool of the VM has files.
    pub(super) fn copy_folders(
        &self,
        vm: VmId,
        spec: &VmSpec,
    ) -> Result<(Folders, Option<ClusterId>), VolumeError> {
        let orders = Arc::clone(&self.pools.orders.borrow().by_name);
        let (mut folders, mut cluster) = (Vec::new(), None);
        for pool in spec.pools().into_iter().filter(|pool| !is_local(pool)) {
            let order = orders.get(pool);
            if order.is_some_and(|order| order.iscsi.is_some()) {
                continue;
            }
            folders.push(self.documents(vm, pool)?);
            cluster = order.map(|order| order.cluster);
        }
        Ok((folders, cluster))
    }

    /// Copies the firmware state that the VM's snapshots have kept to its storage pools. What cannot be written now is written with the
    /// next copy, if the VM is still here then.
    pub(super) async fn share_kept_firmware(&self, vm: VmId) {
        let records = Arc::clone(&self.pools.records.borrow());
        // A directory shows by itself whether the VM has a disk there.
        let may_have_disk = |pool: &Name| {
            !self.pools.is_block_storage(Some(pool))
                || records.all.get(&vm.0).is_some_and(|entry| entry.pools.contains_key(pool))
        };
        let (folders, saves) = (self.folders_in(vm, may_have_disk), self.saves.clone());
        let share = move || {
            let shared = folders.iter().map(|folder| kept_firmware::share(&saves, vm, &**folder));
            shared.fold(Ok(()), io::Result::and)
        };
        if let Err(error) = durable::in_time(share).await {
            tracing::warn!(%vm, %error, "could not copy the UEFI variables of a snapshot to a storage pool");
        }
    }

    /// Fetches the firmware state of a snapshot from a storage pool, if the VM was on another host then. Returns whether there is any.
    pub(super) async fn fetch_kept_firmware(&self, vm: VmId, snapshot: SnapshotId) -> Result<bool, Trouble> {
        let (folders, own) = (self.folders_in(vm, |_| true), self.firmware_file(vm, snapshot));
        let fetched = durable::in_time(move || kept_firmware::fetch(&folders, snapshot, &own)).await;
        fetched.map_err(|e| Trouble::NotYet(format!("cannot get the UEFI variables of the snapshot: {e}")))
    }

    /// Removes the copies of a snapshot's firmware state from storage pools. Those in pools that are away now are removed with the VM.
    pub(super) async fn drop_kept_firmware(&self, vm: VmId, snapshot: SnapshotId) {
        let folders = self.folders_in(vm, |_| true);
        let remove = move || {
            let removed = folders.iter().map(|folder| kept_firmware::remove(&**folder, snapshot));
            removed.fold(Ok(()), io::Result::and)
        };
        if let Err(error) = durable::in_time(remove).await {
            tracing::warn!(%vm, %error, "the UEFI variables of a deleted snapshot are still in a storage pool");
        }
    }

    /// The VM's folders in the chosen shared pools that this host can use now.
    fn folders_in(&self, vm: VmId, is_chosen: impl Fn(&Name) -> bool) -> Folders {
        let orders = Arc::clone(&self.pools.orders.borrow().by_name);
        let shared = orders.keys().filter(|pool| !is_local(pool) && is_chosen(pool));
        shared.filter_map(|pool| self.documents(vm, pool).ok()).collect()
    }

    fn documents(&self, vm: VmId, pool: &Name) -> Result<Box<dyn Folder>, VolumeError> {
        self.pools.folder(pool, vm.0).map_err(|why| VolumeError::Pool { pool: pool.clone(), why })
    }

    pub(super) fn copy_folder(&self, vm: VmId, pool: &Name) -> Result<PathBuf, VolumeError> {
        let away = |why| VolumeError::Pool { pool: pool.clone(), why };
        Ok(self.pools.directory(pool).map_err(away)?.join(VOLUMES).join(vm.to_string()))
    }
}

/// The incarnation that left the firmware state on this host, if that state counts for the next start. None: the VM was on other hosts
/// since, or has never run with this state, which came with a migration that was given up.
fn own(record: &Record, desired: &Assignment) -> Option<Incarnation> {
    let Some(needed) = desired.firmware else { return record.firmware_of() };
    // An earlier try of this start has chosen the state already, or taken that of a backup.
    let is_tried = record.ran.filter(|ran| *ran == desired.incarnation);
    is_tried.or(record.firmware.filter(|taken| *taken >= needed))
}

#[cfg(test)]
mod tests {
    use dunlin_model::desired::Role;

    use super::super::samples::{NOW, VM, assignment};
    use super::*;

    /// The state on a host counts if the VM was there last, or if it was just taken from a storage pool. The incarnation alone does not
    /// decide: the host may have tried to start the VM, and another host has reverted it to a snapshot since.
    #[test]
    fn what_others_had_since_counts_more() {
        let check = |ran: Option<u64>, taken: Option<u64>, needed: Option<u64>, expected: Option<u64>| {
            let [ran, firmware, needed] = [ran, taken, needed].map(|number| number.map(Incarnation));
            let record = Record { ran, firmware, ..Record::new(VM, "vm".parse().unwrap()) };
            let desired = Assignment { firmware: needed, ..assignment(Role::Hold) };
            assert_eq!(own(&record, &desired), expected.map(Incarnation), "{ran:?} {firmware:?} {needed:?}");
        };
        let (before, now) = (Some(NOW.0 - 1), Some(NOW.0));
        check(None, None, None, None);
        check(before, None, None, before);
        check(Some(1), before, None, before);
        check(before, None, before, None);
        check(Some(1), before, before, before);
        check(Some(1), Some(2), before, None);
        check(now, None, before, now);
    }
}
