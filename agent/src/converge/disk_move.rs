//! Moves a disk to other storage. If a guest uses the disk, the driver copies it; otherwise the file itself is copied.
//!
//! [`move_plan`](super::move_plan) chooses the steps, [`disk_places`](super::disk_places) finds the paths, and
//! [`disk_copy`](super::disk_copy) copies. Both paths are journaled before anything is made, so after a crash the same step is simply done
//! again. In the end the file that is not the disk any more is removed: see [`outdated_file`](super::outdated_file).

use dunlin_model::VmId;
use dunlin_model::desired::{ActOrder, DiskMoveOrder};
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::Disk;
use dunlin_storage::volumes::pooled;

use super::execute::{Trouble, begun};
use super::move_plan::{MoveStep, needs_storage};
use crate::host::Host;
use crate::journal::{ActRecord, DiskCopy, Record};
use crate::vm_table::Look;

/// Tries to copy a disk, and to remove the outdated file: storage may be away for a moment. After that the act fails, or reports the file
/// that is left.
pub(super) const TRIES_MAX: u32 = 5;

/// Tries to copy a disk while one of its storage pools is away. An agent that has just started has yet to mount their shares; a minute is
/// enough for a server that answers, and the last tries are five seconds apart.
pub(super) const POOL_TRIES_MAX: u32 = 16;

impl Host {
    pub(super) async fn move_disk(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        step: &MoveStep,
        tries: u32,
    ) -> Result<(), Trouble> {
        let copy = look.record.acts.get(&order.task).and_then(|act| act.copy.clone());
        let done = match (step, &order.disk_move, copy) {
            (MoveStep::Note, Some(moving), _) => self.note_copy(vm, look, order, moving, tries).await,
            (MoveStep::Copy, Some(moving), Some(copy)) => {
                Box::pin(self.copy_disk(vm, look, order, (moving, &copy), tries)).await
            }
            (MoveStep::Hold, moving, copy) => {
                Box::pin(self.hold(vm, look, moving.as_ref().zip(copy.as_ref()))).await
            }
            (MoveStep::Switch, Some(moving), Some(copy)) => {
                self.go_on_there(vm, look, order, (moving, &copy)).await
            }
            (MoveStep::CallOff(phase, why), ..) => self.call_copy_off(vm, order, *phase, why.clone()).await,
            (MoveStep::Finish, Some(moving), Some(copy)) => {
                self.use_copy(vm, look, order, (moving, &copy), tries).await
            }
            (MoveStep::GoOn, ..) => self.end_copy(vm, look).await,
            (MoveStep::Undo, _, Some(copy)) => self.undo_copy(vm, look, order, &copy, tries).await,
            _ => {
                self.end_act(
                    vm,
                    look,
                    order,
                    TaskPhase::Failed,
                    "the details of the disk move are missing".into(),
                )
                .await
            }
        };
        self.note_trouble(vm, order, done).await
    }

    async fn note_copy(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        moving: &DiskMoveOrder,
        tries: u32,
    ) -> Result<(), Trouble> {
        if !order.cancel {
            self.await_pools(moving.disk.pool.iter().chain(&moving.to).collect()).await?;
        }
        let copy = match self.find_places(vm, look, order, moving).await {
            Ok(copy) => copy,
            // An agent that has just started has yet to look at its storage pools.
            Err(why) if tries < TRIES_MAX => return Err(Trouble::NotYet(why)),
            Err(why) => return self.end_act(vm, look, order, TaskPhase::Failed, why).await,
        };
        tracing::info!(%vm, task = %order.task, ?copy, "moving a disk");
        let now_ms = self.now_ms();
        self.amend(vm, |record| {
            record.acts.entry(order.task).or_insert_with(|| begun(order, 0, now_ms)).copy = Some(copy);
        })
        .await
    }

    /// Stops the guest until the leader has decided which of the files is the disk.
    async fn hold(
        &self,
        vm: VmId,
        look: &Look,
        target: Option<(&DiskMoveOrder, &DiskCopy)>,
    ) -> Result<(), Trouble> {
        if let Some((moving, copy)) = target {
            let moved = Disk { pool: moving.to.clone(), ..moving.disk.clone() };
            self.register_new_disk(look, &moved, &copy.to).await.map_err(Trouble::NotYet)?;
        }
        let held = self.driver_of(look)?.hold_for_disk(vm).await;
        self.refresh(vm, look).await?;
        Ok(held?)
    }

    /// Lets the guest continue with the copy.
    async fn go_on_there(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        (moving, copy): (&DiskMoveOrder, &DiskCopy),
    ) -> Result<(), Trouble> {
        let switched = self.driver_of(look)?.switch_disk(vm).await;
        self.refresh(vm, look).await?;
        switched?;
        self.note_place(vm, order, (moving, copy)).await
    }

    /// Notes that the VM has the disk where the copy is, and whether a guest uses it there already.
    async fn note_place(
        &self,
        vm: VmId,
        order: &ActOrder,
        (moving, copy): (&DiskMoveOrder, &DiskCopy),
    ) -> Result<(), Trouble> {
        self.amend(vm, |record| {
            place(record, moving, copy);
            if let Some(copy) = copy_of(record, order) {
                copy.switched |= copy.live;
            }
        })
        .await
    }

    pub(super) async fn note_whole(&self, vm: VmId, order: &ActOrder) -> Result<(), Trouble> {
        self.amend_copy(vm, order, |copy| copy.whole = true).await
    }

    pub(super) async fn call_copy_off(
        &self,
        vm: VmId,
        order: &ActOrder,
        phase: TaskPhase,
        why: String,
    ) -> Result<(), Trouble> {
        self.amend_copy(vm, order, |copy| copy.called_off = Some((phase, why))).await
    }

    async fn amend_copy(
        &self,
        vm: VmId,
        order: &ActOrder,
        change: impl FnOnce(&mut DiskCopy),
    ) -> Result<(), Trouble> {
        self.amend(vm, |record| {
            if let Some(copy) = copy_of(record, order) {
                change(copy);
            }
        })
        .await
    }

    /// Ends a move that succeeded: the VM has the copy from now on, and the old file is removed.
    async fn use_copy(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        (moving, copy): (&DiskMoveOrder, &DiskCopy),
        tries: u32,
    ) -> Result<(), Trouble> {
        // The driver is about to forget the move. For a guest that has just switched this was written already.
        self.note_place(vm, order, (moving, copy)).await?;
        self.end_copy(vm, look).await?;
        let mut message = "the disk was moved".to_owned();
        if let Some(old) = &copy.from {
            let carried = self.carry_kept_state(look, moving).await;
            match carried.and(self.remove_outdated(vm, moving.disk.pool.as_ref(), (old, &copy.to)).await) {
                Err(trouble) if tries < TRIES_MAX => return Err(trouble),
                Err(trouble) => message = format!("{message}, but {trouble}"),
                Ok(()) => {}
            }
        }
        self.leave_memory(vm, moving, true).await;
        self.leave_firmware(vm, moving, true).await;
        self.end_act(vm, look, order, TaskPhase::Succeeded, message).await
    }

    /// Ends a move that was called off: a stopped guest continues with the old file, and the copy is removed.
    async fn undo_copy(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        copy: &DiskCopy,
        tries: u32,
    ) -> Result<(), Trouble> {
        if let Some(moving) = order.disk_move.as_ref().filter(|_| needs_storage(look.guest.as_ref())) {
            self.refuse_away(moving).await?;
        }
        self.end_copy(vm, look).await?;
        let (phase, mut message) = copy.called_off.clone().unwrap_or((TaskPhase::Failed, String::new()));
        if let Some(moving) = order.disk_move.as_ref().filter(|moving| self.involves_block_storage(moving))
            && self.refuse_away(moving).await.is_ok()
            && let Err(error) = self.destination_of(vm, moving, &copy.to).clear_drafts().await
        {
            message = format!("{message}; {error}");
        }
        let pool = order.disk_move.as_ref().and_then(|moving| moving.to.as_ref());
        let removed = match &copy.from {
            Some(disk) => self.remove_outdated(vm, pool, (&copy.to, disk)).await,
            // No copy was made.
            None => Ok(()),
        };
        match removed {
            Err(trouble) if tries < TRIES_MAX => return Err(trouble),
            Err(trouble) => message = format!("{message}; {trouble}"),
            Ok(()) => {}
        }
        if let Some(moving) = &order.disk_move {
            self.leave_memory(vm, moving, false).await;
            self.leave_firmware(vm, moving, false).await;
        }
        self.end_act(vm, look, order, phase, message).await
    }

    /// Has the driver close the file that its guest does not use.
    async fn end_copy(&self, vm: VmId, look: &Look) -> Result<(), Trouble> {
        if !has_copy(look) {
            return Ok(());
        }
        let ended = self.driver_of(look)?.end_disk_move(vm).await;
        self.refresh(vm, look).await?;
        Ok(ended?)
    }

    /// Cleans up after a move that nobody asks for any more. A guest that stands still for it continues first. If it uses the copy already,
    /// the old file is removed: a restored cluster looks for the disk there, and must not start the VM from it.
    pub(super) async fn forget_copy(
        &self,
        vm: VmId,
        look: &Look,
        act: &ActRecord,
        tries: u32,
    ) -> Result<(), Trouble> {
        if !matches!(act.act, Act::MoveDisk { .. }) {
            return Ok(());
        }
        self.end_copy(vm, look).await?;
        let copy = act.copy.as_ref().filter(|copy| copy.live && copy.switched && copy.called_off.is_none());
        let Some((copy, old)) = copy.and_then(|copy| Some((copy, copy.from.as_ref()?))) else {
            return Ok(());
        };
        let pool = self.pools.of_file(old);
        if let Some(pool) = pool.as_ref().filter(|_| tries < POOL_TRIES_MAX) {
            pooled::refuse_unmounted(&self.pools, pool).await?;
        }
        match self.remove_outdated(vm, pool.as_ref(), (old, &copy.to)).await {
            Err(trouble) if tries < TRIES_MAX => return Err(trouble),
            Err(trouble) => {
                tracing::warn!(%vm, disk = %copy.to.display(), %trouble, "a disk has moved, and its old file is left");
                return Ok(());
            }
            Ok(()) => {}
        }
        self.amend(vm, |record| {
            record.pooled.remove(old);
            record.volumes.retain(|_, file| file != old);
        })
        .await
    }
}

fn copy_of<'a>(record: &'a mut Record, order: &ActOrder) -> Option<&'a mut DiskCopy> {
    record.acts.get_mut(&order.task).and_then(|act| act.copy.as_mut())
}

/// Does a guest run whose driver knows of a disk move?
fn has_copy(look: &Look) -> bool {
    look.guest.as_ref().is_some_and(|guest| !guest.has_ended() && guest.disk_move.is_some())
}

/// Notes the new place of the disk everywhere in the record: for its process, for saved memory and snapshots, and for the next start.
fn place(record: &mut Record, moving: &DiskMoveOrder, copy: &DiskCopy) {
    let (disk, saved) = (&moving.disk, record.saved.iter_mut().filter_map(|saved| saved.built.as_mut()));
    let machines = record.built.iter_mut().chain(record.machines.values_mut()).chain(saved);
    for has in machines.flat_map(|built| &mut built.disks) {
        if has.name == disk.name && has.pool == disk.pool {
            has.pool.clone_from(&moving.to);
            has.linked = false;
        }
    }
    // This is a volume that no VM has: the record does not keep its files.
    let Some(from) = copy.from.as_ref().filter(|_| record.assignment.is_some()) else { return };
    record.pooled.remove(from);
    if disk.pool.is_none() {
        record.volumes.remove(&disk.name);
    }
    match moving.to {
        Some(_) => drop(record.pooled.insert(copy.to.clone())),
        None => drop(record.volumes.insert(disk.name.clone(), copy.to.clone())),
    }
}
