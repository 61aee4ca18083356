//! Finds out in which format the file of a disk at a user's path is.
//!
//! If the spec says the format, the file must have it. If the format is to be detected, a file that refers to others is refused: the guest
//! of a raw disk may have written that, to read files of its host after its next start.

use std::path::Path;

use dunlin_drivers::disk_file::{self, Kind};
use dunlin_model::Name;
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::{Disk, DiskFormat};

use super::{Need, VolumeError};
use crate::durable;

pub(super) async fn of(need: Need<'_>, disk: &Disk, path: &Path) -> Result<DiskFormat, VolumeError> {
    // Other drivers take only raw disks, or folders.
    if !matches!(need.spec.driver, DriverName::Qemu | DriverName::Libvirt) {
        return Ok(disk.format);
    }
    if disk.detect_format {
        return detected(&disk.name, path).await;
    }
    let file = path.to_owned();
    match (disk.format, durable::in_time(move || disk_file::kind_by_head(&file)).await) {
        (DiskFormat::Qcow2, Ok(kind)) if kind != Kind::Disk(ImageFormat::Qcow2) => {
            let said = disk.format.as_str();
            Err(VolumeError::WrongFormat { disk: disk.name.clone(), path: path.to_owned(), said })
        }
        // What this agent cannot read, the hypervisor may.
        (said, _) => Ok(said),
    }
}

/// Detects the format of a disk's file.
pub async fn detected(disk: &Name, path: &Path) -> Result<DiskFormat, VolumeError> {
    let (name, file) = (disk.clone(), path.to_owned());
    let kind = durable::in_time(move || disk_file::kind_by_head(&file)).await;
    let kind = kind.map_err(|source| VolumeError::Io { disk: name.to_string(), source })?;
    let found = match kind {
        Kind::Disk(found) => found,
        Kind::VmdkDescription => ImageFormat::Vmdk,
        Kind::Foreign(what, _) => {
            return Err(VolumeError::UnusableFormat { disk: name, path: path.to_owned(), what });
        }
        // A guest may keep anything on a raw disk from its first byte on.
        _ => ImageFormat::Raw,
    };
    let file = path.to_owned();
    let reaches = durable::in_time(move || disk_file::other_files(&file, found)).await;
    if let Some(what) = reaches.map_err(|source| VolumeError::Io { disk: name.to_string(), source })? {
        return Err(VolumeError::FileRefersElsewhere { disk: name, path: path.to_owned(), what });
    }
    Ok(match found {
        ImageFormat::Raw => DiskFormat::Raw,
        ImageFormat::Qcow2 => DiskFormat::Qcow2,
        ImageFormat::Vmdk => DiskFormat::Vmdk,
    })
}
