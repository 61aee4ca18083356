//! The size of a disk as its guest sees it, and how the disk grows while no process has it.
//!
//! While a guest runs, its driver grows the disk. This module gives a disk the size in its spec before the next process starts, and can do
//! that again after a crash. No disk is ever made smaller.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use dunlin_drivers::DriverError;
use dunlin_drivers::disk_file::{HEADER_BYTES, disk_bytes_of};
use dunlin_drivers::hypervisor::LaunchDisk;
use dunlin_drivers::qemu::drop_broken_logs;
use dunlin_model::VmId;
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::{Disk, DiskFormat};

use crate::durable;
use crate::pools::Pools;
use crate::volumes::making::qemu_img;
use crate::volumes::{Need, VolumeError};

/// Grows a disk that was there before. One that is larger than asked stays so: the data of the guest counts more.
pub(super) async fn catch_up(need: Need<'_>, disk: &Disk, path: &Path) -> Result<(), VolumeError> {
    match to_grow(need, disk, path).await? {
        Some((has, asked)) if has < asked => grow(need, disk, path, asked).await,
        _ => Ok(()),
    }
}

/// Grows a disk that was just made. Its source must fit into the size that is asked for.
pub(super) async fn give(need: Need<'_>, disk: &Disk, path: &Path) -> Result<(), VolumeError> {
    match to_grow(need, disk, path).await? {
        Some((has, asked)) if has > asked => Err(VolumeError::TooSmall {
            disk: disk.name.clone(),
            asked_mib: asked >> 20,
            has_mib: has.div_ceil(1 << 20),
        }),
        Some((has, asked)) if has < asked => grow(need, disk, path, asked).await,
        _ => Ok(()),
    }
}

/// The size that the disk of a running guest is to get, bytes. None: the spec has none. Another guest may have grown a volume that they
/// share. The hypervisor of this one does not see that, and with a smaller size it would cut off what has been written there since.
pub async fn grown_bytes(pools: &Pools, vm: VmId, disk: &Disk) -> Result<Option<u64>, VolumeError> {
    let asked = disk.asked_mib().map(|mib| mib << 20);
    let (Some(asked), Some(pool)) = (asked, disk.pool.as_ref().filter(|_| disk.shareable)) else {
        return Ok(asked);
    };
    let away = |why| VolumeError::Pool { pool: pool.clone(), why };
    let (file, format) = (pools.file(pool, vm, disk).map_err(away)?, disk.format);
    let has = durable::in_time(move || bytes_of(&file, format)).await;
    let has = has.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
    Ok(Some(asked.max(has)))
}

/// Refuses a disk that ends within a sector: its guest would not see the rest.
pub(super) async fn refuse_cut(need: Need<'_>, disk: &LaunchDisk) -> Result<(), VolumeError> {
    let is_file = disk.network.is_none() && !need.receiving && need.spec.driver != DriverName::Test;
    let Some(sector_bytes) = disk.sector_bytes.map(u64::from).filter(|_| is_file) else { return Ok(()) };
    let (file, format) = (disk.path.clone(), disk.format);
    let has = durable::in_time(move || bytes_of(&file, format)).await;
    let bytes = has.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
    if bytes.is_multiple_of(sector_bytes) {
        return Ok(());
    }
    Err(VolumeError::PartialSector { disk: disk.name.clone(), path: disk.path.clone(), bytes, sector_bytes })
}

/// The present and the wanted size of a disk, bytes. None: it is not to be changed here.
async fn to_grow(need: Need<'_>, disk: &Disk, path: &Path) -> Result<Option<(u64, u64)>, VolumeError> {
    let Some(asked_mib) = disk.asked_mib().filter(|_| !need.receiving && !disk.read_only) else {
        return Ok(None);
    };
    let format = if need.spec.driver == DriverName::Test { DiskFormat::Raw } else { disk.format };
    let file = path.to_owned();
    let has = durable::in_time(move || bytes_of(&file, format)).await;
    let has = has.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
    Ok(Some((has, asked_mib << 20)))
}

/// The size of a disk as its guest sees it, bytes: from the header of its file, or the length of a raw one.
pub fn bytes_of(path: &Path, format: DiskFormat) -> io::Result<u64> {
    let mut file = File::open(path)?;
    let format = match format {
        DiskFormat::Raw => return file.seek(SeekFrom::End(0)),
        DiskFormat::Qcow2 => ImageFormat::Qcow2,
        DiskFormat::Vmdk => ImageFormat::Vmdk,
    };
    let mut head = Vec::new();
    file.take(HEADER_BYTES as u64).read_to_end(&mut head)?;
    let none = || io::Error::new(io::ErrorKind::InvalidData, format!("not a {} file", format.as_str()));
    disk_bytes_of(&head, format).ok_or_else(none)
}

async fn grow(need: Need<'_>, disk: &Disk, path: &Path, bytes: u64) -> Result<(), VolumeError> {
    if need.spec.driver == DriverName::Test {
        let file = path.to_owned();
        let longer = durable::in_time(move || File::options().write(true).open(file)?.set_len(bytes)).await;
        return longer.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source });
    }
    if disk.format == DiskFormat::Qcow2 {
        renew(disk, path).await?;
        let refused = |e: DriverError| VolumeError::QemuImg { disk: disk.name.to_string(), words: e.message };
        drop_broken_logs(path).await.map_err(refused)?;
    }
    let (format, bytes) = (disk.format.as_str(), bytes.to_string());
    let words = ["resize", "-q", "-f", format].map(std::ffi::OsStr::new);
    qemu_img(disk, &[&words[..], &[path.as_os_str(), bytes.as_ref()]].concat()).await
}

/// Brings a qcow2 of version 2 to version 3, which every QEMU since 1.1 reads: with snapshots in it the old one cannot grow.
async fn renew(disk: &Disk, path: &Path) -> Result<(), VolumeError> {
    let file = path.to_owned();
    let read = move || {
        let mut head = [0; 8];
        File::open(file)?.read_exact(&mut head).map(|()| head)
    };
    let head = durable::in_time(read).await;
    let head = head.map_err(|source| VolumeError::Io { disk: disk.name.to_string(), source })?;
    if !head.ends_with(&2_u32.to_be_bytes()) {
        return Ok(());
    }
    let words = ["amend", "-q", "-f", "qcow2", "-o", "compat=1.1"].map(std::ffi::OsStr::new);
    qemu_img(disk, &[&words[..], &[path.as_os_str()]].concat()).await
}
