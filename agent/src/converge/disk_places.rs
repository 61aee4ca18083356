//! Finds out from where to where a disk is moved, and refuses a move for which a file or room is missing.

use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::{ActOrder, DiskMoveOrder};
use dunlin_model::vm::Disk;
use dunlin_model::{Name, VmId};
use dunlin_storage::disks::disk_room::DiskRoom;
use dunlin_storage::durable::in_time;
use dunlin_storage::pool_kinds::directory::free_mib_max;
use dunlin_storage::pools::bases;
use dunlin_storage::volumes::{self, Destination, VolumeError, pooled};

use super::outdated_file::why_it_stays;
use crate::host::Host;
use crate::journal::DiskCopy;
use crate::vm_table::Look;

impl Host {
    /// The present file of the disk and that of the copy; or why the disk cannot be moved.
    pub(super) async fn find_places(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        moving: &DiskMoveOrder,
    ) -> Result<DiskCopy, String> {
        let guest = look.guest.as_ref().filter(|guest| !guest.has_ended());
        if let Some(guest) = guest.filter(|guest| guest.incarnation != order.incarnation) {
            return Err(format!(
                "it was for incarnation {}, but {} is running",
                order.incarnation, guest.incarnation
            ));
        }
        let (disk, live) = (&moving.disk, guest.is_some());
        let (from, to) = self.files_of_move(vm, look, moving)?;
        self.refuse_away(moving).await.map_err(|e| e.to_string())?;
        let (old, new, is_handed_over) = (self.stored(&from), self.stored(&to), moving.handed_over);
        // A disk that was recovered from its pool is a full one by its spec, whatever its file is.
        let may_be_linked = !disk.linked && disk.pool.is_some() && !live;
        let look_at = move || {
            let had_name = old.exists()?;
            // If it got its name only now, no guest has it open: that was checked before.
            let is_there = had_name || may_be_linked && volumes::restore_name(&old.path)?;
            let stays =
                if is_there && is_handed_over { why_it_stays((&old, !had_name), &new, live)? } else { None };
            io::Result::Ok((is_there, new.exists()?, stays))
        };
        let (is_there, is_taken, stays) =
            in_time(look_at).await.map_err(|e| format!("{}: {e}", self.stored(&from)))?;
        if let Some(why) = stays {
            return Err(why);
        }
        if !is_there
            && may_be_linked
            && self.is_linked_in_block_storage(vm, disk).await.map_err(|e| e.to_string())?
        {
            return Err(format!(
                "disk {} was recovered as a linked disk; start its VM once before you move it",
                disk.name
            ));
        }
        let is_made_volume = self.pools.volume(disk).is_some_and(|volume| volume.made);
        let was_made = live
            || moving.made
            || is_made_volume
            || look.record.pooled.contains(&from)
            || disk.pool.is_none() && look.record.volumes.contains_key(&disk.name);
        if !is_there && was_made && !(is_handed_over && is_taken) {
            return Err(format!("{} is missing", self.stored(&from)));
        }
        if is_taken && !is_handed_over {
            return Err(format!("{} already exists; move it away first", self.stored(&to)));
        }
        if is_there && !is_handed_over {
            self.refuse_full(&from, &moving.disk, moving.to.as_ref()).await?;
        }
        let (from, whole, switched) = (is_there.then_some(from), is_handed_over, is_handed_over);
        Ok(DiskCopy { from, to, live, whole, switched, called_off: None })
    }

    /// The present file of the disk, and the file that it is to have.
    fn files_of_move(
        &self,
        vm: VmId,
        look: &Look,
        moving: &DiskMoveOrder,
    ) -> Result<(PathBuf, PathBuf), String> {
        let disk = &moving.disk;
        let here = self.volumes.folder_of(vm).join(format!("{}.{}", disk.name, disk.format.as_str()));
        let from = match &disk.pool {
            Some(pool) => self.volumes.pool(&self.pools, Some(pool)).open(&self.pools, vm, disk)?.path,
            None => look.record.volumes.get(&disk.name).unwrap_or(&here).clone(),
        };
        // The copy is a full disk. So its file has another name than that of a linked one, even in the same pool.
        let copied = Disk { linked: false, pool: moving.to.clone(), ..disk.clone() };
        let to = match &moving.to {
            Some(pool) => self.volumes.pool(&self.pools, Some(pool)).open(&self.pools, vm, &copied)?.path,
            None => here,
        };
        Ok((from, to))
    }

    pub(super) fn involves_block_storage(&self, moving: &DiskMoveOrder) -> bool {
        [&moving.disk.pool, &moving.to].iter().any(|pool| self.pools.is_block_storage(pool.as_ref()))
    }

    async fn is_linked_in_block_storage(&self, vm: VmId, disk: &Disk) -> Result<bool, VolumeError> {
        let (linked, pool) = (
            self.volumes.locate(&self.pools, vm, &Disk { linked: true, ..disk.clone() })?,
            disk.pool.as_ref(),
        );
        Ok(self.pools.is_block_storage(pool) && self.volumes.pool(&self.pools, pool).exists(&linked).await?)
    }

    /// The volume that the copy of a disk becomes.
    pub(super) fn destination_of(&self, vm: VmId, moving: &DiskMoveOrder, path: &Path) -> Destination {
        let disk = Disk { pool: moving.to.clone(), read_only: false, linked: false, ..moving.disk.clone() };
        self.volumes.destination(
            &self.pools,
            self.volumes.pool(&self.pools, moving.to.as_ref()).at(&disk, path),
            vm,
        )
    }

    /// Refuses storage pools that are not mounted now: the copy would land in the empty mount point, and be hidden by the next mount.
    pub(super) async fn refuse_away(&self, moving: &DiskMoveOrder) -> Result<(), VolumeError> {
        for pool in [&moving.disk.pool, &moving.to].into_iter().flatten() {
            pooled::refuse_unmounted(&self.pools, pool).await?;
        }
        Ok(())
    }

    /// Refuses storage that has no room for the copy of the disk with this file, and a Ceph pool that is too full to be read.
    pub(crate) async fn refuse_full(
        &self,
        file: &Path,
        disk: &Disk,
        to: Option<&Name>,
    ) -> Result<(), String> {
        if let Some(pool) = disk
            .pool
            .as_ref()
            .filter(|pool| self.pools.seen.borrow().get(*pool).is_some_and(HostPool::is_full_in_ceph))
        {
            return Err(format!(
                "QEMU cannot open images while pool {pool} is full; delete something there, or raise its quota"
            ));
        }
        let Some(needs) = self.taken_bytes(file, disk).await? else { return Ok(()) };
        let needs_mib = needs >> 20;
        let folder = match to {
            Some(pool) if self.pools.is_block_storage(Some(pool)) => {
                let seen =
                    self.pools.seen.borrow().get(pool).filter(|seen| seen.total_mib > 0).map(free_mib_max);
                let Some(free_mib) = seen.filter(|free_mib| needs_mib > *free_mib) else { return Ok(()) };
                return Err(format!(
                    "the disk needs {needs_mib} MiB, but at most {free_mib} MiB are free in pool {pool}"
                ));
            }
            Some(pool) => self.pools.directory(pool)?,
            None => self.volumes.sockets(),
        };
        let place = folder.clone();
        let room =
            in_time(move || DiskRoom::of(&place)).await.map_err(|e| format!("{}: {e}", folder.display()))?;
        if needs <= room.spare_bytes() {
            return Ok(());
        }
        let (free_mib, kept_mib) = (room.free_bytes >> 20, room.reserve_bytes >> 20);
        Err(format!(
            "the disk needs {needs_mib} MiB, but only {free_mib} MiB are free in {}, of which {kept_mib} MiB are reserved",
            folder.display()
        ))
    }

    async fn taken_bytes(&self, file: &Path, disk: &Disk) -> Result<Option<u64>, String> {
        if self.pools.is_block_storage(disk.pool.as_ref()) {
            let pool = self.volumes.pool(&self.pools, disk.pool.as_ref());
            return pool.taken_bytes(&pool.at(disk, file)).await.map_err(|e| e.to_string());
        }
        let own = file.to_owned();
        in_time(move || bases::taken_bytes(&own))
            .await
            .map(Some)
            .map_err(|e| format!("{}: {e}", file.display()))
    }
}
