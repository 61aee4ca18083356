//! Takes and deletes snapshots, and reverts VMs to them: the driver does it, and the journal has the results.
//!
//! Each verb of the driver may be repeated until it is done, so after a crash it is simply called again. The result of an act, and what it
//! changes for the next start of the VM, are written together.

use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_drivers::error::DriverErrorKind;
use dunlin_drivers::hypervisor::{LaunchDisk, SnapshotFirmware, SnapshotParts, SnapshotSource};
use dunlin_drivers::{DriverError, Hypervisor};
use dunlin_model::desired::{ActOrder, Assignment, Role, SnapshotOrder};
use dunlin_model::local_pool::is_local;
use dunlin_model::snapshot::SnapshotSize;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{BootDisk, Disk, DiskFormat, DiskSource};
use dunlin_model::{Level, Name, SnapshotId, VmId};
use dunlin_storage::backups::log_of;
use dunlin_storage::pools::pool_record::kept_firmware;
use dunlin_storage::volumes::{Room, SnapshotMethod, VolumeError, detected};
use dunlin_storage::{durable, memory_file};
use tokio_util::sync::CancellationToken;

use super::execute::{Trouble, begun, is_transient};
use super::memory::machine_of;
use super::plan::Start;
use super::start::may_pass;
use crate::host::Host;
use crate::journal::{Record, Saved};
use crate::storage_tasks::pool_watch;
use crate::vm_table::Look;

/// Tries to take a snapshot of a VM that is busy. After that the user may rather try again later.
const TAKE_TRIES_MAX: u32 = 5;

/// Phase and message of an act that has taken no snapshot.
type NotTaken = (TaskPhase, String);

impl Host {
    /// Begins what is to be done about a snapshot, or goes on with it.
    pub(super) async fn act_on_snapshot(
        &self,
        vm: VmId,
        look: &Look,
        order: &ActOrder,
        tries: u32,
    ) -> Result<(), Trouble> {
        let Some(snapshot) = &order.snapshot else {
            let why = "the snapshot's details are missing".to_owned();
            return self.end_act(vm, look, order, TaskPhase::Failed, why).await;
        };
        let now_ms = self.now_ms();
        self.amend(vm, |record| {
            record.acts.entry(order.task).or_insert_with(|| begun(order, 0, now_ms));
        })
        .await?;
        let missing = || Trouble::NotYet(format!("driver {} is not enabled on this host", snapshot.driver));
        let driver = self.drivers.get(&snapshot.driver).ok_or_else(missing)?;
        let act = SnapshotAct { host: self, vm, look, order, snapshot, driver, tries };
        let pools = snapshot.disks.iter().filter_map(|disk| disk.pool.as_ref());
        if !order.cancel
            && !is_leaving(look)
            && let Err(trouble) = self.await_pools(pools.collect()).await
        {
            return self.note_trouble(vm, order, Err(trouble)).await;
        }
        let done = match order.act {
            Act::Snapshot { .. } => Box::pin(act.prepare_and_take()).await,
            Act::Revert { .. } => act.revert().await,
            _ => act.remove().await,
        };
        self.note_trouble(vm, order, done).await
    }

    /// Waits until this host has found out whether it can use these storage pools, as after a restart or for a new pool.
    pub(super) async fn await_pools(&self, pools: Vec<&Name>) -> Result<(), Trouble> {
        for pool in pools {
            if !pool_watch::until_decided(self, pool).await {
                return Err(Trouble::NotYet(format!("storage pool {pool} has not been checked yet")));
            }
        }
        Ok(())
    }

    /// The file in which a snapshot keeps the firmware state of its VM.
    pub(crate) fn firmware_file(&self, vm: VmId, snapshot: SnapshotId) -> PathBuf {
        kept_firmware::own_file(&self.saves, vm, snapshot)
    }

    /// A disk that the VM had when a snapshot was taken, as the driver opens it; or why it is not here.
    pub(crate) async fn disk_of(&self, vm: VmId, record: &Record, disk: &Disk) -> Result<LaunchDisk, String> {
        if let Some(pool) = &disk.pool {
            pool_watch::until_checked(self, pool).await;
        }
        let volume = self.volumes.locate(&self.pools, vm, disk).map_err(|e| e.to_string())?;
        if volume.network.is_some() {
            return Ok(volume.into_launch_disk());
        }
        if self.pools.is_block_storage(disk.pool.as_ref()) {
            // This makes its device appear on the host.
            self.volumes
                .pool(&self.pools, disk.pool.as_ref())
                .exists(&volume)
                .await
                .map_err(|e| e.to_string())?;
            return Ok(volume.into_launch_disk());
        }
        let path = self.file_of(vm, record, disk)?;
        let format = match disk.detect_format {
            true => detected(&disk.name, &path).await.map_err(|e| e.to_string())?,
            false => disk.format,
        };
        Ok(LaunchDisk { format, ..LaunchDisk::of(disk, path) })
    }

    /// The same for a disk that is known to keep snapshots, whose file is not read.
    pub(crate) async fn disk_with_snapshots(
        &self,
        vm: VmId,
        record: &Record,
        disk: &Disk,
    ) -> Result<LaunchDisk, String> {
        if self.pools.is_block_storage(disk.pool.as_ref()) {
            return self.disk_of(vm, record, disk).await;
        }
        Ok(LaunchDisk { format: DiskFormat::Qcow2, ..LaunchDisk::of(disk, self.file_of(vm, record, disk)?) })
    }

    /// Where the volume of a disk stores this snapshot. None: it does not.
    pub(crate) fn snapshot_source(
        &self,
        disk: &Disk,
        found: &LaunchDisk,
        snapshot: &SnapshotOrder,
    ) -> Option<SnapshotSource> {
        match self.volumes.pool(&self.pools, disk.pool.as_ref()).snapshot(found) {
            SnapshotMethod::Ceph => Some(SnapshotSource::Ceph(Box::new(found.network.clone()?))),
            SnapshotMethod::Internal if !snapshot.copy_before_write => Some(SnapshotSource::Disk),
            SnapshotMethod::Internal | SnapshotMethod::CopyBeforeWrite => None,
        }
    }

    /// The file of a disk that the VM had when a snapshot was taken; or why it is not here.
    pub(crate) fn file_of(&self, vm: VmId, record: &Record, disk: &Disk) -> Result<PathBuf, String> {
        let file = match (&disk.pool, record.volumes.get(&disk.name), &disk.source) {
            // A disk of the same name may have been on this host before.
            (Some(pool), ..) => self.pools.file(pool, vm, disk),
            (None, Some(made), _) => Ok(made.clone()),
            (None, None, DiskSource::Path(path)) => Ok(PathBuf::from(path)),
            (None, None, _) => Err("it has no file on this host".to_owned()),
        };
        file.map_err(|why| format!("disk {}: {why}", disk.name))
    }
}

/// An act about a snapshot: take it, revert to it or delete it.
struct SnapshotAct<'a> {
    host: &'a Host,
    vm: VmId,
    look: &'a Look,
    order: &'a ActOrder,
    snapshot: &'a SnapshotOrder,
    driver: &'a Arc<dyn Hypervisor>,
    /// How often this act has failed in a row.
    tries: u32,
}

impl SnapshotAct<'_> {
    async fn prepare_and_take(&self) -> Result<(), Trouble> {
        // Before the disks: one that comes from a backup brings the firmware state of then, which takes precedence.
        match self.fetch_firmware().await {
            Err(trouble) if self.tries < TAKE_TRIES_MAX => return Err(trouble),
            Err(trouble) => return self.end(TaskPhase::Failed, trouble.to_string()).await,
            Ok(()) => {}
        }
        if let Err((phase, why)) = self.make_disks().await? {
            return self.end(phase, why).await;
        }
        SnapshotAct { look: &self.host.vms.with_current_record(self.look), ..*self }.take().await
    }

    /// Gives a VM that is off the disks that its next start would, unless that is called off. The outer error means that another try may work.
    async fn make_disks(&self) -> Result<Result<(), NotTaken>, Trouble> {
        let Self { host, look, snapshot, .. } = *self;
        let is_off = look.guest.is_none() && look.record.saved.is_none() && !is_leaving(look);
        if !is_off || *host.level.borrow() < Level::MADE_DISKS {
            return Ok(Ok(()));
        }
        let given_up = CancellationToken::new();
        let mut making = Box::pin(host.make_disks(look, snapshot.disks.clone(), &given_up));
        tokio::select! {
            // Without `biased` the order is random, and a simulation must be repeatable.
            biased;
            made = &mut making => match made {
                Err(trouble) if may_pass(&trouble) && self.tries < TAKE_TRIES_MAX => Err(trouble),
                made => Ok(made.map(drop).map_err(|trouble| (TaskPhase::Failed, trouble.to_string()))),
            },
            why = self.called_off() => {
                given_up.cancel();
                // It removes what it has begun, and has no other result.
                let _ = making.await;
                Ok(Err(why))
            }
        }
    }

    async fn take(&self) -> Result<(), Trouble> {
        let (parts, missing) = self.parts().await;
        if let Some(missing) = missing {
            return self.end(TaskPhase::Failed, missing).await;
        }
        if let Some(memory) = &parts.memory
            && let Err(trouble) =
                self.host.describe_memory(memory, self.order.incarnation, machine_of(self.look)).await
        {
            return self.end(TaskPhase::Failed, trouble.to_string()).await;
        }
        match self.take_unless_called_off(&parts).await? {
            Ok(size) => {
                if let Err(error) = self.reserve(&parts, Room::Present).await {
                    tracing::warn!(vm = %self.vm, %error, "no room for what the guest wrote just before its snapshot");
                }
                if self.snapshot.backup.is_none() {
                    // An interrupted try may have left older copies.
                    self.host.drop_kept_firmware(self.vm, self.snapshot.uid).await;
                    self.host.share_kept_firmware(self.vm).await;
                }
                self.note_taken(size).await
            }
            Err((phase, why)) => {
                if self.snapshot.quiesce {
                    // If it was interrupted, they are still frozen: they would thaw by themselves, but later.
                    let _ = self.driver.thaw(self.vm).await;
                }
                // The act may say that there is no snapshot only after that.
                self.clear(parts).await?;
                self.end(phase, why).await
            }
        }
    }

    /// Takes the firmware state of a VM from its storage pools, if the VM was elsewhere last: this host stands in for its last one.
    async fn fetch_firmware(&self) -> Result<(), Trouble> {
        let Self { host, vm, look, .. } = *self;
        let is_off = look.guest.is_none() && look.record.saved.is_none();
        let is_behind = |desired: &&Assignment| {
            is_off && (desired.firmware.is_some() || look.record.firmware_of().is_none())
        };
        if let Some(desired) = look.desired.as_deref().filter(is_behind) {
            Box::pin(host.take_firmware(vm, &desired.spec, look, &Start::Boot)).await?;
        }
        if is_off { Box::pin(host.follow_boot_disk(look)).await } else { Ok(()) }
    }

    /// Takes the snapshot, unless that is called off. The outer error means that another try may work.
    async fn take_unless_called_off(
        &self,
        parts: &SnapshotParts,
    ) -> Result<Result<SnapshotSize, NotTaken>, Trouble> {
        if is_leaving(self.look) {
            return Ok(Err((TaskPhase::Failed, "the VM is being deleted".to_owned())));
        }
        match self.reserve(parts, Room::Snapshot).await {
            Err(error) if error.is_transient() && self.tries < TAKE_TRIES_MAX => return Err(error.into()),
            Err(error) => return Ok(Err((TaskPhase::Failed, error.to_string()))),
            Ok(()) => {}
        }
        tokio::select! {
            // Without `biased` the order is random, and a simulation must be repeatable.
            biased;
            taken = self.take_quiesced(parts) => match taken {
                Ok(size) => Ok(Ok(size)),
                Err(error) if is_transient(&error) && self.tries < TAKE_TRIES_MAX => Err(error.into()),
                Err(error) => Ok(Err((TaskPhase::Failed, error.to_string()))),
            },
            why = self.called_off() => Ok(Err(why)),
        }
    }

    /// Reserves room in the volumes that keep the snapshot. The backup of a VM that is off needs none, unless that starts.
    async fn reserve(&self, parts: &SnapshotParts, room: Room) -> Result<(), VolumeError> {
        if self.snapshot.backup.is_some() && self.look.guest.is_none() {
            return Ok(());
        }
        for disk in &self.snapshot.disks {
            let Some(path) = parts.disks.get(&disk.name) else { continue };
            let pool = self.host.volumes.pool(&self.host.pools, disk.pool.as_ref());
            pool.reserve(&pool.at(disk, path), room).await?;
        }
        Ok(())
    }

    /// Takes the snapshot, with the guest's file systems frozen if that is asked for. Even if it is optional, a transient failure to freeze
    /// them is retried first.
    async fn take_quiesced(&self, parts: &SnapshotParts) -> Result<SnapshotSize, DriverError> {
        let (driver, vm, snapshot) = (self.driver, self.vm, self.snapshot);
        if !snapshot.quiesce {
            return driver.take_snapshot(vm, parts.clone()).await;
        }
        if let Err(error) = driver.freeze(vm).await {
            let may_pass = is_transient(&error) && self.tries < TAKE_TRIES_MAX;
            if may_pass || !snapshot.quiesce_optional {
                return Err(error);
            }
            tracing::warn!(%vm, %error, "takes a snapshot without freezing the guest's file systems");
            return driver.take_snapshot(vm, parts.clone()).await;
        }
        let taken = driver.take_snapshot(vm, parts.clone()).await;
        let stood_still = driver.thaw(vm).await?;
        let size = taken?;
        if stood_still || snapshot.quiesce_optional {
            return Ok(size);
        }
        let why = "the guest's file systems were thawed before the snapshot was complete";
        Err(DriverError::new(driver.name(), "take_snapshot", DriverErrorKind::Refused, why))
    }

    /// Waits until the snapshot is cancelled, or the VM gets another role.
    async fn called_off(&self) -> NotTaken {
        let (vms, task) = (&self.host.vms, self.order.task);
        let woken = vms.woken(self.vm);
        let role = |look: &Look| look.desired.as_ref().map(|desired| discriminant(&desired.role));
        loop {
            if let Some(now) = vms.look(self.vm) {
                if now.orders.iter().any(|now| now.task == task && now.cancel) {
                    return (TaskPhase::Cancelled, "cancelled: no snapshot was taken".to_owned());
                }
                if role(&now) != role(self.look) {
                    return (TaskPhase::Failed, "cancelled: desired state changed".to_owned());
                }
            }
            woken.notified().await;
        }
    }

    async fn note_taken(&self, size: SnapshotSize) -> Result<(), Trouble> {
        let Self { vm, look, order, snapshot, .. } = *self;
        tracing::info!(%vm, snapshot = %snapshot.uid, ?size, "took a snapshot");
        let built = machine_of(look)
            .filter(|_| snapshot.memory && snapshot.memory_pool.as_ref().is_none_or(is_local));
        let file = self.host.firmware_file(vm, snapshot.uid);
        // Without them the host of a copy looks for a boot loader.
        let state =
            durable::in_time(move || std::fs::read(file)).await.ok().filter(|_| snapshot.backup.is_none());
        let boot_entries = state.map(|state| dunlin_drivers::qemu::boot_entries(&state)).unwrap_or_default();
        self.host
            .amend(vm, |record| {
                record.machines.extend(built.map(|built| (snapshot.uid, built)));
                record.acts.entry(order.task).and_modify(|act| {
                    (act.size, act.boot_entries) = (Some(size), boot_entries);
                    act.ended = Some((TaskPhase::Succeeded, "taken".to_owned()));
                });
            })
            .await
    }

    async fn revert(&self) -> Result<(), Trouble> {
        let Self { host, vm, look, order, snapshot, .. } = *self;
        let (parts, missing) = self.parts().await;
        if let Some(why) = missing.or_else(|| is_leaving(look).then(|| "the VM is being deleted".to_owned()))
        {
            return self.end(TaskPhase::Failed, why).await;
        }
        let files = snapshot.boot_files.clone();
        let missing =
            durable::in_time(move || Ok(files.into_iter().find(|file| !Path::new(file).exists()))).await;
        if let Some(file) = missing.map_err(|e| Trouble::NotYet(e.to_string()))? {
            let why = format!(
                "nothing was changed, because the VM would not start: {file} is missing. Put it back, or stop the VM first"
            );
            return self.end(TaskPhase::Failed, why).await;
        }
        let has_firmware = host.fetch_kept_firmware(vm, snapshot.uid).await?;
        let obsolete = Box::pin(host.before_return(look, BootDisk::of(&snapshot.disks))).await?;
        let memory = parts.memory.clone();
        self.drop_storage_logs(&parts).await.map_err(|e| Trouble::NotYet(e.to_string()))?;
        let done = self.driver.revert(vm, parts).await;
        if look.guest.is_some() {
            host.refresh(vm, look).await?;
        }
        match done {
            Err(error) if is_transient(&error) => return Err(error.into()),
            Err(error) => return self.end(TaskPhase::Failed, error.to_string()).await,
            Ok(()) => {}
        }
        if let Some(obsolete) = obsolete.filter(|_| has_firmware) {
            obsolete.remove().await?;
        }
        // Memory that was saved before belongs to disks that are gone.
        host.drop_saved(vm, look).await?;
        let saved = match memory {
            Some(memory) => Some(self.save_memory(memory).await?),
            None => None,
        };
        tracing::info!(%vm, snapshot = %snapshot.uid, "reverted the VM to a snapshot");
        host.amend(vm, |record| {
            record.saved = saved;
            if has_firmware {
                // So this state counts as newer than the copies in storage pools, which another host may have left when it tried to start
                // the VM.
                record.firmware = Some(order.incarnation);
            }
            record.acts.entry(order.task).and_modify(|act| {
                act.ended = Some((TaskPhase::Succeeded, "the VM was reverted to the snapshot".to_owned()));
            });
        })
        .await
    }

    /// After a revert the next backup reads everything, also where the storage tracks changes.
    async fn drop_storage_logs(&self, parts: &SnapshotParts) -> std::io::Result<()> {
        for disk in &self.snapshot.disks {
            let pool = self.host.volumes.pool(&self.host.pools, disk.pool.as_ref());
            if let Some((tracking, path)) = pool.change_tracking().zip(parts.disks.get(&disk.name)) {
                tracking.drop_logs(path, &tracking.logs(path).await?).await?;
            }
        }
        Ok(())
    }

    /// Makes the memory of the snapshot the saved memory of the VM, from which it starts next. The snapshot keeps its own.
    async fn save_memory(&self, memory: PathBuf) -> Result<Saved, Trouble> {
        let file = memory.with_file_name(format!("{}-{}.memory", self.vm, self.order.task));
        let link = file.clone();
        let linked = durable::in_time(move || {
            durable::link(&memory, &link)?;
            Ok((std::fs::metadata(&link)?.len(), memory_file::description(&memory)?))
        });
        let (size_bytes, description) = linked.await.map_err(Trouble::Saved)?;
        let mut built = description.and_then(|description| description.built);
        for disk in built.iter_mut().flat_map(|built| &mut built.disks) {
            // It may have moved since the description was written.
            if let Some(now) = self.snapshot.disks.iter().find(|now| now.name == disk.name) {
                disk.clone_from(now);
            }
        }
        let built = built.or_else(|| self.look.record.machines.get(&self.snapshot.uid).cloned());
        self.host.describe_memory(&file, self.order.incarnation, built.clone()).await?;
        Ok(Saved { file, size_bytes, incarnation: self.order.incarnation, built })
    }

    async fn remove(&self) -> Result<(), Trouble> {
        let uid = self.snapshot.uid;
        if self.host.disk_copies.are_reading(uid) {
            return Err(Trouble::NotYet("a disk of the snapshot is being copied for a download".to_owned()));
        }
        if self.host.backups.are_reading(uid) {
            return Err(Trouble::NotYet("the snapshot is being backed up".to_owned()));
        }
        for pool in self.snapshot.disks.iter().filter_map(|disk| disk.pool.as_ref()) {
            if self.host.pools.is_block_storage(Some(pool)) && !is_leaving(self.look) {
                self.host
                    .pools
                    .ready(pool)
                    .map_err(|why| Trouble::NotYet(format!("storage pool {pool}: {why}")))?;
            }
        }
        // A disk that has no file here any more has taken its part of the snapshot along.
        let (mut parts, _) = self.parts().await;
        if self.look.guest.iter().all(dunlin_drivers::Guest::has_ended) {
            self.remove_in_ceph(&mut parts).await?;
        }
        self.clear(parts).await?;
        self.host.amend(self.vm, |record| drop(record.machines.remove(&uid))).await?;
        self.end(TaskPhase::Succeeded, "the snapshot was deleted".to_owned()).await
    }

    /// Removes the parts in Ceph pools, which the hypervisor could not open if they are full.
    async fn remove_in_ceph(&self, parts: &mut SnapshotParts) -> Result<(), Trouble> {
        for disk in self.snapshot.disks.iter().filter(|disk| disk.pool.is_some()) {
            let Some(path) = parts.in_ceph.remove(&disk.name).and_then(|_| parts.disks.remove(&disk.name))
            else {
                continue;
            };
            let dropped = self
                .host
                .volumes
                .pool(&self.host.pools, disk.pool.as_ref())
                .drop_snapshot(&path, &parts.tag)
                .await;
            dropped.map_err(|error| Trouble::NotYet(format!("disk {}: {error}", disk.name)))?;
        }
        Ok(())
    }

    /// Removes all parts of the snapshot.
    async fn clear(&self, parts: SnapshotParts) -> Result<(), Trouble> {
        let memory = parts.memory.clone();
        self.driver.drop_snapshot(self.vm, parts).await?;
        if let Some(memory) = memory {
            self.host.remove_memory(&memory).await?;
        }
        self.host.drop_kept_firmware(self.vm, self.snapshot.uid).await;
        Ok(())
    }

    async fn end(&self, phase: TaskPhase, why: String) -> Result<(), Trouble> {
        self.host.end_act(self.vm, self.look, self.order, phase, why).await
    }

    /// The parts of the snapshot, and why the first disk that is missing here cannot be found.
    async fn parts(&self) -> (SnapshotParts, Option<String>) {
        let Self { host, vm, look, snapshot, .. } = *self;
        // If its pool is away, so is one of the disks.
        let memory = host.snapshot_memory(vm, snapshot.uid, snapshot.memory_pool.as_ref()).ok();
        let vars = look.desired.as_ref().map(|desired| desired.spec.uefi_vars().to_owned());
        let file = host.firmware_file(vm, snapshot.uid);
        let mut parts = SnapshotParts {
            tag: snapshot.uid.to_string(),
            in_ceph: Default::default(),
            disks: Default::default(),
            copy_before_write: Default::default(),
            memory: memory.filter(|_| snapshot.memory),
            change_log: snapshot.backup.as_ref().map(log_of),
            firmware: Some(SnapshotFirmware { file, vars: vars.unwrap_or_default() }),
        };
        let mut missing = None;
        for disk in &snapshot.disks {
            let found = match snapshot.backup {
                Some(_) => host.disk_of(vm, &look.record, disk).await,
                // What the process keeps of such a disk is found by the tag alone.
                None if disk.refuses_snapshots().is_some()
                    && !host.pools.is_block_storage(disk.pool.as_ref()) =>
                {
                    continue;
                }
                None => host.disk_with_snapshots(vm, &look.record, disk).await,
            };
            match found {
                Ok(found) if host.snapshot_source(disk, &found, snapshot).is_some() => {
                    parts.in_ceph.extend(found.network.map(|image| (found.name.clone(), image)));
                    parts.disks.insert(found.name, found.path);
                }
                Ok(found) => drop(parts.copy_before_write.insert(found.name, found.path)),
                Err(why) => {
                    missing.get_or_insert(why);
                }
            }
        }
        (parts, missing)
    }
}

/// Is the VM to leave this host for good?
fn is_leaving(look: &Look) -> bool {
    let role = look.desired.as_ref().map(|desired| &desired.role);
    matches!(role, Some(Role::Discard { .. } | Role::Release))
}
