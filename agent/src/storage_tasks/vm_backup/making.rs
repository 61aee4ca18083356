//! Makes one backup: reads the disks of a snapshot, and stores their data in a pool.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dunlin_drivers::Hypervisor;
use dunlin_drivers::error::DriverErrorKind;
use dunlin_drivers::hypervisor::{LaunchDisk, SnapshotDisk, SnapshotSource};
use dunlin_model::backup::{Backup, BackupFigures, BackupPhase, BackupStatus};
use dunlin_model::capabilities::DriverName;
use dunlin_model::desired::{ActOrder, SnapshotOrder};
use dunlin_model::vm::Disk;
use dunlin_storage::backups::{BackupError, MAKING_MAX, Manifest, Progress, Store, in_background};
use dunlin_storage::disks::disk_room::DiskRoom;
use dunlin_storage::durable;
use dunlin_storage::limits::rate_limit::RateLimit;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::earlier::BUSY_TRIES_MAX;
use super::reader::Reader;
use crate::host::Host;

/// Data that is stored between two checks of the free space in the pool, bytes: far less than is kept free, and a second of work.
const ROOM_LOOK_BYTES: u64 = 64 << 20;

/// A backup that is being made.
#[derive(Debug)]
pub(super) struct Making<'a> {
    pub(super) host: &'a Host,
    pub(super) order: &'a ActOrder,
    pub(super) backup: &'a Backup,
    pub(super) snapshot: &'a SnapshotOrder,
    pub(super) store: Store,
    pub(super) cancel: &'a CancellationToken,
}

impl Making<'_> {
    pub(super) async fn run(&self) -> Result<BackupFigures, BackupError> {
        let made = self.make().await;
        let (store, uid) = (self.store.clone(), self.backup.metadata.uid);
        // If the pool does not answer, the lease ends by itself.
        let _ = durable::in_time(move || {
            store.end_lease(uid);
            Ok(())
        })
        .await;
        self.host.pools.report_damage(&self.store).await;
        self.drop_logs(made.is_ok()).await;
        made
    }

    /// Is the error about the snapshot that the VM's process keeps, so that another snapshot may help?
    pub(super) fn is_interruption(&self, error: &BackupError) -> bool {
        use BackupError::{Disk, Driver, HostFull, Missing};
        self.snapshot.copy_before_write
            && matches!(error, Disk(_) | Driver { .. } | HostFull { .. } | Missing(_))
    }

    async fn make(&self) -> Result<BackupFigures, BackupError> {
        let (own, uid) = (self.store.clone(), self.backup.metadata.uid);
        let deadline = Instant::now() + MAKING_MAX;
        let may_reclaim = self.may_reclaim();
        let begin = move |progress: &Progress| {
            let began = match own.prepare().and_then(|now| own.refuse_full().map(|()| now)) {
                Err(error) if error.is_full() => {
                    free_space(&own, may_reclaim, progress);
                    own.prepare()?
                }
                began => began?,
            };
            own.take_lease(uid)?;
            Ok::<_, BackupError>((began, own.find_outline(uid)?))
        };
        let (began, made) = in_background(self.cancel, &|_| (), begin).await?;
        // What an earlier attempt has stored at the last moment is replaced: the change log may have begun again since.
        if let Some(made) = made.filter(|made| made.backup.status.attempt == self.backup.status.attempt) {
            // An earlier agent has made it already.
            return Ok(figures(&made.backup));
        }
        let mut manifest = Manifest { backup: self.backup.clone(), disks: Vec::new(), firmware: None };
        let status = &mut manifest.backup.status;
        *status = BackupStatus { phase: BackupPhase::Ready, message: String::new(), ..status.clone() };
        self.store_firmware(&mut manifest).await?;
        let mut read = Vec::new();
        for disk in &self.snapshot.disks {
            let stored = timeout_at(deadline, Box::pin(self.store_disk_with_room(disk, &mut manifest))).await;
            read.push(stored.unwrap_or(Err(BackupError::TooLong))?);
        }
        for disk in &read {
            self.refuse_gone(disk).await?;
        }
        let made = figures(&manifest.backup);
        let store = self.store.clone();
        let publish = move |progress: &Progress| {
            progress.refuse_end()?;
            store.publish(&manifest, began)
        };
        in_background(self.cancel, &|_| (), publish).await?;
        Ok(made)
    }

    fn may_reclaim(&self) -> bool {
        let orders = self.host.pools.orders.borrow();
        orders.by_name.get(&self.backup.spec.pool).is_some_and(|order| order.may_reclaim)
    }

    /// Stores a disk. If the pool fills up, the space of deleted backups is freed, and the disk is tried once more.
    async fn store_disk_with_room(
        &self,
        disk: &Disk,
        manifest: &mut Manifest,
    ) -> Result<SnapshotDisk, BackupError> {
        let full = match self.store_disk(disk, manifest).await {
            Err(error) if error.is_full() => error,
            stored => return stored,
        };
        let (store, may_reclaim) = (self.store.clone(), self.may_reclaim());
        let work = move |progress: &Progress| Ok(free_space(&store, may_reclaim, progress));
        let has_freed = in_background(self.cancel, &|_| (), work).await?;
        if has_freed { self.store_disk(disk, manifest).await } else { Err(full) }
    }

    /// Stores a disk, and adds it to the backup. Returns where it was read.
    async fn store_disk(&self, disk: &Disk, manifest: &mut Manifest) -> Result<SnapshotDisk, BackupError> {
        let (done, whole) = (manifest.disks.len() as u64, self.snapshot.disks.len().max(1) as u64);
        let say = |percent: u64| {
            self.host.backups.tell(self.order.task, |report| {
                report.progress_percent = u32::try_from((done * 100 + percent) / whole).unwrap_or(100);
                report.message = format!("storing disk {}", disk.name);
            });
        };
        say(0);
        let from = self.locate(disk).await?;
        let earlier = self.find_earlier(disk).await;
        let mut served = self.open(&from).await?;
        let earlier = self.load_map(earlier, served.size_bytes()).await;
        if let Err(reason) = &earlier {
            manifest.backup.status.read_whole.insert(disk.name.clone(), reason.to_string());
        }
        let earlier = earlier.ok();
        let (store, name, size_bytes) = (self.store.clone(), disk.name.clone(), served.size_bytes());
        let bandwidth_mib_s = self.backup.spec.bandwidth_mib_s;
        let (is_from_process, copies_folder) = (from.source == SnapshotSource::Process, self.copies_folder());
        let work = move |progress: &Progress| {
            let (mut limit, mut next_look) = (RateLimit::new(bandwidth_mib_s), 0);
            let read = |parts: &[(u64, u32)]| {
                let found =
                    served.read_parts(parts).map_err(|e| if is_from_process { lost(&e) } else { e })?;
                limit.pace(found.iter().flatten().map(Vec::len).sum::<usize>() as u64);
                io::Result::Ok(found)
            };
            store.store_disk((&name, size_bytes), earlier.as_ref(), read, |done, whole| {
                // Before the first piece, too: pieces that are found get the present time, and would never be removed from a full pool.
                if done >= next_look {
                    next_look = done + ROOM_LOOK_BYTES;
                    store.refuse_full()?;
                    copies_folder.as_deref().map_or(Ok(()), refuse_full_host)?;
                }
                progress.go_on(done, whole)
            })
        };
        let (stored, sizes) = in_background(self.cancel, &say, work).await?;
        self.refuse_gone(&from).await?;
        let status = &mut manifest.backup.status;
        status.disks.insert(disk.name.clone(), size_bytes);
        status.data_bytes += sizes.data_bytes;
        status.stored_bytes += sizes.stored_bytes;
        status.read_bytes += sizes.read_bytes;
        manifest.disks.push(stored);
        Ok(from)
    }

    /// The folder on the host for data that the VM overwrites during the backup. None: all disks keep such data themselves, or the VM was
    /// off.
    fn copies_folder(&self) -> Option<PathBuf> {
        let has_copies = self.snapshot.copy_before_write
            || !self.backup.status.was_off()
                && self.snapshot.disks.iter().any(|disk| disk.refuses_snapshots().is_some());
        has_copies.then(|| self.host.config.data_dir.clone())
    }

    /// Finds a disk of the snapshot on this host.
    pub(super) async fn find(&self, disk: &Disk) -> Result<LaunchDisk, BackupError> {
        let gone = || BackupError::Missing("the VM is not on this host".to_owned());
        let look = self.host.vms.look(self.order.vm).ok_or_else(gone)?;
        self.host.disk_of(self.order.vm, &look.record, disk).await.map_err(BackupError::Missing)
    }

    /// Finds out who has the data that a disk had at the time of the snapshot.
    async fn locate(&self, disk: &Disk) -> Result<SnapshotDisk, BackupError> {
        let found = self.find(disk).await?;
        let path = found.path.clone();
        let source = match self.host.snapshot_source(disk, &found, self.snapshot) {
            Some(source) => source,
            None if self.backup.status.was_off() && !self.snapshot.copy_before_write => {
                SnapshotSource::Offline(Box::new(found))
            }
            None => SnapshotSource::Process,
        };
        Ok(SnapshotDisk { tag: self.snapshot.uid.to_string(), name: disk.name.clone(), path, source })
    }

    /// Opens the disk as it is in the snapshot.
    async fn open(&self, disk: &SnapshotDisk) -> Result<Reader, BackupError> {
        if self.snapshot.driver == DriverName::Test {
            let path = disk.path.clone();
            return durable::in_time(move || Reader::simulated(&path)).await.map_err(BackupError::Disk);
        }
        let (driver, mut tries) = (self.driver()?, 0);
        loop {
            let sockets = self.host.volumes.sockets();
            let served = driver.read_snapshot_disk(self.order.vm, disk.clone(), sockets).await;
            match served {
                Err(busy) if busy.kind == DriverErrorKind::Busy && tries < BUSY_TRIES_MAX => tries += 1,
                Err(source) => return Err(BackupError::Driver { disk: disk.name.clone(), source }),
                Ok(served) => return Ok(Reader::Served(Box::new(served))),
            }
            self.pause().await?;
        }
    }

    /// Refuses a disk whose snapshot is gone: its space may have been used again while it was read. The VM may be on another host by now,
    /// and that one deletes the snapshot as soon as the backup counts as failed.
    async fn refuse_gone(&self, disk: &SnapshotDisk) -> Result<(), BackupError> {
        let checked = self.driver()?.check_snapshot_disk(self.order.vm, disk.clone()).await;
        checked.map_err(|source| BackupError::Driver { disk: disk.name.clone(), source })
    }

    pub(super) fn driver(&self) -> Result<&Arc<dyn Hypervisor>, BackupError> {
        let driver = self.snapshot.driver;
        let away = || BackupError::Missing(format!("driver {driver} is not enabled on this host"));
        self.host.drivers.get(&driver).ok_or_else(away)
    }
}

/// Frees the space of deleted backups in a full pool, if that is allowed. Returns whether there was any.
fn free_space(store: &Store, may_reclaim: bool, progress: &Progress) -> bool {
    match may_reclaim.then(|| store.reclaim(progress)) {
        Some(Ok(reclaimed)) => reclaimed.freed_bytes > 0,
        Some(Err(error)) => {
            tracing::warn!(%error, "could not free the space of deleted backups in a full pool");
            false
        }
        None => false,
    }
}

/// Refuses a host whose disk is almost full: the other VMs there would be halted.
fn refuse_full_host(folder: &Path) -> Result<(), BackupError> {
    let room = DiskRoom::of(folder).map_err(BackupError::Disk)?;
    if room.spare_bytes() > 0 {
        return Ok(());
    }
    Err(BackupError::HostFull { free_mib: room.free_bytes >> 20, reserve_mib: room.reserve_bytes >> 20 })
}

/// Adds the likely reason to an error of a VM's process that has lost the old data of a disk.
fn lost(error: &io::Error) -> io::Error {
    let why = "the VM has stopped or migrated, its snapshots have changed, or its host could not preserve the data that it overwrote";
    io::Error::new(error.kind(), format!("{why} ({error})"))
}

pub(super) fn figures(backup: &Backup) -> BackupFigures {
    let status = backup.status.clone();
    let BackupStatus { disks, data_bytes, stored_bytes, read_bytes, read_whole, .. } = status;
    BackupFigures { disks, data_bytes, stored_bytes, read_bytes, read_whole }
}
