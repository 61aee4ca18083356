//! Makes the file of a disk: empty, as a copy of an image, or as an overlay on one. Knows neither where it is to be, nor what else is on
//! the disk.

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use dunlin_drivers::disk_file;
use dunlin_drivers::hypervisor::OnPercent;
use dunlin_drivers::qemu::{DiskFile, make_qcow2};
use dunlin_model::capabilities::DriverName;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::{Disk, DiskFormat, DiskSource};
use dunlin_program::{Deadline, command};

use super::{Need, Source, VolumeError, Volumes, image_file, image_of, linked};
use crate::durable;
use crate::images::{Images, Tell};

/// How long `qemu-img` may make no progress. That outlasts an outage of its storage.
const QEMU_IMG_DEADLINE: Deadline = Deadline::Stalled(std::time::Duration::from_secs(24 * 3600));

/// What a disk is made from, with the image that it needs.
pub(super) async fn source_of(
    volumes: &Volumes,
    need: Need<'_>,
    disk: &Disk,
    images: &Images,
    tell: Tell<'_>,
) -> Result<Source, VolumeError> {
    if let Some(bytes) = need.sizes.get(&disk.name).filter(|_| need.receiving) {
        return Ok(Source::Empty(*bytes));
    }
    let (name, spec) = match (need.disk_copies.get(&disk.name), &disk.source) {
        (Some(copy), _) => (&disk.name, copy),
        (None, DiskSource::EmptyMib(mib)) => return Ok(Source::Empty(mib << 20)),
        (None, DiskSource::Image(name)) => (name, image_of(need, name)?),
        (None, DiskSource::Path(path)) => return Err(size_unknown(disk, Path::new(path))),
        (None, DiskSource::Volume(name)) => return Err(VolumeError::NoVolume(name.clone())),
        (None, DiskSource::Url(url)) => return Err(size_unknown(disk, Path::new(&url.to_string()))),
        // Nothing reads the disks of a simulated guest.
        (None, DiskSource::Backup(_)) if need.spec.driver == DriverName::Test => {
            return Ok(Source::Empty(disk.asked_mib().unwrap_or(1) << 20));
        }
        (None, DiskSource::Backup(from)) => return Err(size_unknown(disk, Path::new(&from.to_string()))),
    };
    if need.spec.driver == DriverName::Test {
        return Ok(Source::Empty(spec.size_bytes));
    }
    if need.receiving {
        return Ok(Source::Empty(image_file::disk_bytes(need, (name, spec), images).await?));
    }
    image_file::source(volumes, need, (name, spec), images, tell).await
}

/// The error if the size of a disk to receive is unknown: the source's agent is older than this one, or its hypervisor does not say.
pub fn size_unknown(disk: &Disk, path: &Path) -> VolumeError {
    let why = "its host did not report its size".to_owned();
    VolumeError::NotReceivable { disk: disk.name.clone(), path: path.to_owned(), why }
}

/// Makes an empty disk of so many bytes.
pub async fn make_empty(disk: &Disk, bytes: u64, to: &Path) -> Result<(), VolumeError> {
    make(&Source::Empty(bytes), disk, false, to).await
}

/// Makes the file of a disk, at a path where nothing is yet.
pub(super) async fn make(
    source: &Source,
    disk: &Disk,
    simulated: bool,
    to: &Path,
) -> Result<(), VolumeError> {
    let at = |source| VolumeError::Io { disk: disk.name.to_string(), source };
    match source {
        Source::Empty(bytes) if simulated || disk.format == DiskFormat::Raw => {
            let (to, bytes) = (to.to_owned(), *bytes);
            durable::on_own_thread(move || File::create(to)?.set_len(bytes)).await.map_err(at)
        }
        Source::Empty(bytes) if disk.format == DiskFormat::Qcow2 => {
            let (to, bytes) = (to.to_owned(), *bytes);
            durable::on_own_thread(move || make_qcow2(&to, bytes, None)).await.map_err(at)
        }
        Source::Empty(bytes) => {
            let bytes = bytes.to_string();
            let words = ["create", "-q", "-f", disk.format.as_str()].map(OsStr::new);
            qemu_img(disk, &[&words[..], &[to.as_os_str(), bytes.as_ref()]].concat()).await
        }
        Source::Volume(from) => {
            let copied = from
                .disk_file()
                .copy(&DiskFile::new(to.to_owned(), disk.format), false, &OnPercent(Arc::new(drop)))
                .await;
            copied.map_err(|e| VolumeError::QemuImg { disk: disk.name.to_string(), words: e.message })
        }
        Source::Overlay { base, format } => linked::make(disk, base, *format, to).await,
        Source::Copy { image, format } => copy_image(disk, (image, *format), to).await,
    }
}

/// Makes a disk with the content of an image on this host.
async fn copy_image(
    disk: &Disk,
    (image, format): (&Path, ImageFormat),
    to: &Path,
) -> Result<(), VolumeError> {
    let at = |source| VolumeError::Io { disk: disk.name.to_string(), source };
    standalone(disk, image, format).await?;
    let (file, copy) = (image.to_owned(), to.to_owned());
    if may_be_cloned(format, disk.format)
        && durable::on_own_thread(move || Ok(reflink(&file, &copy))).await.map_err(at)?
    {
        return Ok(());
    }
    let words = ["convert", "-q", "-f", format.as_str(), "-O", disk.format.as_str()].map(OsStr::new);
    qemu_img(disk, &[&words[..], &[image.as_os_str(), to.as_os_str()]].concat()).await
}

/// Refuses the file of an image that refers to other files of this host.
pub(crate) async fn standalone(
    disk: &Disk,
    image: &Path,
    format: ImageFormat,
) -> Result<DiskFile, VolumeError> {
    let file = image.to_owned();
    match durable::in_time(move || disk_file::other_files(&file, format)).await {
        Ok(None) => Ok(DiskFile::new(image.to_owned(), format.into())),
        Ok(Some(what)) => Err(VolumeError::ImageRefersElsewhere { disk: disk.name.clone(), what }),
        Err(source) => Err(VolumeError::Io { disk: disk.name.to_string(), source }),
    }
}

/// Can the disk be an exact copy of the image's file? Not a vmdk: those of appliances are compressed for streaming, and cannot be
/// overwritten.
pub(super) fn may_be_cloned(image: ImageFormat, disk: DiskFormat) -> bool {
    image.as_str() == disk.as_str() && image != ImageFormat::Vmdk
}

/// Makes a copy that shares the blocks of the original, if the file system can: btrfs, XFS.
fn reflink(from: &Path, to: &Path) -> bool {
    let Ok(source) = File::open(from) else { return false };
    let Ok(target) = File::create(to) else { return false };
    rustix::fs::ioctl_ficlone(&target, &source).is_ok()
}

pub(crate) async fn qemu_img(disk: &Disk, arguments: &[&OsStr]) -> Result<(), VolumeError> {
    let ran = dunlin_program::run(command("qemu-img").args(arguments), QEMU_IMG_DEADLINE).await;
    ran.map(drop)
        .map_err(|error| VolumeError::QemuImg { disk: disk.name.to_string(), words: error.to_string() })
}
