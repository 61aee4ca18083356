//! Disks that are made from backups.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

use dunlin_drivers::qemu::DiskFile;
use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::{BackupDisk, Disk, DiskFormat};
use tokio_util::sync::CancellationToken;

use super::firmware::Firmware;
use super::{Need, Source, Volume, VolumeError, VolumeVerbs, Volumes, filled};
use crate::backups::{BackupError, Like, Manifest, Progress, Store, StoredDisk, in_background};
use crate::images::Tell;

/// The content of a disk in a backup.
#[derive(Debug)]
pub(super) struct Content {
    store: Store,
    from: BackupDisk,
    disk: StoredDisk,
    /// The firmware state that comes with the disk, if any.
    firmware: Option<Firmware>,
}

/// Finds the content of a disk that is made from a backup. None: it is not, or a migration brings the content.
pub(super) async fn find(need: Need<'_>, disk: &Disk) -> Result<Option<Content>, VolumeError> {
    let is_made = !need.receiving && need.spec.driver != DriverName::Test;
    let Some(from) = disk.backup().filter(|_| is_made) else { return Ok(None) };
    let place = need.pools.backup(&from.name).filter(|place| from.uid.is_none_or(|uid| uid == place.uid));
    let place = place.ok_or_else(|| VolumeError::NoBackup(from.name.clone()))?;
    let away = |why| VolumeError::Pool { pool: place.pool.clone(), why };
    let store = need.pools.store(&place.pool).map_err(away)?;
    let own = store.clone();
    let found =
        in_background(&CancellationToken::new(), &|_| (), move |_: &Progress| own.find_outline(place.uid))
            .await;
    let failed = |source| failed(disk, from, source);
    let missing = || failed(BackupError::Missing("it is not in the storage pool".to_owned()));
    if matches!(found, Ok(None)) {
        store.note_damage();
    }
    need.pools.report_damage(&store).await;
    let Manifest { disks, firmware, .. } = found.map_err(failed)?.ok_or_else(missing)?;
    let firmware = Firmware::with(need, disk, &store, firmware);
    let disk = disks.into_iter().find(|disk| disk.name == from.disk).ok_or_else(missing)?;
    Ok(Some(Content { store, from: from.clone(), disk, firmware }))
}

pub(super) fn failed(disk: &Disk, from: &BackupDisk, source: BackupError) -> VolumeError {
    VolumeError::Backup { disk: disk.name.clone(), from: from.to_string(), source: Box::new(source) }
}

impl Content {
    pub(super) fn size_bytes(&self) -> u64 {
        self.disk.size_bytes
    }
}

impl Volumes {
    /// Makes the file of a disk with this content, or as one to be filled later, and gives the VM the firmware state that comes with it.
    pub(super) async fn restore(
        &self,
        need: Need<'_>,
        pool: &dyn VolumeVerbs,
        mut content: Content,
        file: &Volume,
        tell: Tell<'_>,
    ) -> Result<(), VolumeError> {
        let (firmware, store) = (content.firmware.take(), content.store.clone());
        let disk = &file.disk;
        let written = if filled::begin(need, disk).await {
            filled::make(file, content.size_bytes()).await
        } else {
            pool.create(file, &Source::Empty(content.size_bytes())).await?;
            let like =
                need.fills.get(&disk.name).and_then(|fill| self.earlier_file(need.pools, need.vm, fill));
            self.write(content, like, file, tell).await
        };
        let restored = match (written, firmware) {
            // Before the disk has its name: from then on it is not made again.
            (Ok(()), Some(firmware)) => Box::pin(firmware.put_back(need, disk)).await,
            (filled, _) => filled,
        };
        need.pools.report_damage(&store).await;
        restored
    }

    async fn write(
        &self,
        content: Content,
        like: Option<DiskFile>,
        draft: &Volume,
        tell: Tell<'_>,
    ) -> Result<(), VolumeError> {
        let (Content { store, from, disk: mut stored, .. }, disk) = (content, &draft.disk);
        let say = |percent: u64| tell(format!("restoring disk {}: {percent}%", disk.name));
        let (mut file, sockets) = (draft.disk_file(), self.sockets());
        let work = move |progress: &Progress| {
            store.load_map(&mut stored)?;
            let like = like.and_then(|file| Like::open(&file, &sockets));
            let go_on = |done| progress.go_on(done, stored.size_bytes);
            if file.format == DiskFormat::Raw && file.network.is_none() {
                let raw = OpenOptions::new().write(true).open(&file.path).map_err(BackupError::Disk)?;
                return store.restore_disk(
                    &stored,
                    like.as_ref(),
                    |offset, data| raw.write_all_at(data, offset),
                    go_on,
                );
            }
            file.path = std::path::absolute(&file.path).map_err(BackupError::Disk)?;
            let mut served = file.serve(true, &sockets).map_err(BackupError::Disk)?;
            store.restore_disk(&stored, like.as_ref(), |offset, data| served.write(offset, data), go_on)?;
            served.finish().map_err(BackupError::Disk)
        };
        let done = in_background(&CancellationToken::new(), &say, work).await;
        done.map_err(|source| failed(disk, &from, source))
    }
}
