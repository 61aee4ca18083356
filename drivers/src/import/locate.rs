//! Finds the file with the data of a disk that a descriptor names, and its format.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::process::Stdio;

use dunlin_appliance::disk::descriptor::{Descriptor, Extent};
use dunlin_appliance::disk::{DISK_BYTES_MAX, DiskError, EFI_DISK_BYTES, vmdk};
use dunlin_appliance::{DiskData, PlannedDisk};
use dunlin_model::Invalid;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::DiskFormat;
use tokio::process::Command;

use super::in_use::{refuse_locked, refuse_vmware_locks};
use super::input::{Input, Part, ReadPercent};
use super::package::{Contents, Package, TEXT_BYTES, folder_of};
use super::program::run;
use super::source::{Encoding, Source};
use super::{ImportError, LocalFile, Workspace, chain, prepare, proxmox, unreadable};
use crate::disk_file::{self, Kind};

/// A compressed file may expand to twice the size of its disk, and so many bytes more: room for tables and snapshots.
const EXPANSION_SLACK_BYTES: u64 = 64 << 20;
/// A qcow2 file with no more holes than this is sent as it is, bytes: they take a moment.
const SENT_HOLES_BYTES_MAX: u64 = 16 << 20;

/// The file of a disk. Formats that cannot be converted while they are read are converted in the workspace.
///
/// # Errors
/// If the file is missing, in use, encrypted, or no disk.
pub async fn locate(
    package: &Package,
    disk: &PlannedDisk,
    workspace: Workspace<'_>,
) -> Result<Source, ImportError> {
    let (path, mut input, is_raw) = match (&disk.data, &package.contents) {
        (DiskData::Device(_), Contents::Backup(input)) => {
            return Ok(Source::new(&package.name, input.clone(), Encoding::Backup));
        }
        (DiskData::Device(_), _) => {
            return Err(Invalid::new(
                &package.name,
                "is only the configuration of a backup",
                "the vzdump-*.vma file",
            )
            .into());
        }
        (DiskData::File(file), _) => {
            let (path, input) = package.locate(file).ok_or_else(|| package.missing(file))?;
            (path, input, false)
        }
        (DiskData::Volume { id, format }, _) => {
            let (path, input, format) = proxmox::volume(package, id, *format, workspace.folder).await?;
            (path, input, format == DiskFormat::Raw)
        }
    };
    let name = package.name_of(&path);
    refuse_vmware_locks(package, &name, &path)?;
    input.as_file().map_or(Ok(()), |file| refuse_locked(&name, &file.path))?;
    if is_raw {
        return Source::raw(&name, input, disk.size_bytes);
    }
    if Kind::of_head(&input.head().map_err(|e| unreadable(&name, e.into()))?) == Kind::Packed("gzip") {
        let bytes_max = disk.size_bytes.map_or(DISK_BYTES_MAX, |bytes| 2 * bytes + EXPANSION_SLACK_BYTES);
        input = input.unpacked("gzip", bytes_max);
    }
    Box::pin(by_content(package, path, input, disk.size_bytes, workspace)).await
}

/// The beginning of a volume with UEFI variables. None: they are in a backup, and come with its disks.
///
/// # Errors
/// If it is missing, or cannot be read.
pub async fn efi_disk(
    package: &Package,
    data: &DiskData,
    mut workspace: Workspace<'_>,
) -> Result<Option<Vec<u8>>, ImportError> {
    let DiskData::Volume { id, format } = data else { return Ok(None) };
    let input = match proxmox::volume(package, id, *format, workspace.folder).await? {
        (_, input, DiskFormat::Raw) => input,
        (path, input, _) => chain::open(package, path, input, &mut workspace).await?,
    };
    input.beginning(EFI_DISK_BYTES as u64).map(Some).map_err(|e| unreadable(id, e.into()))
}

async fn by_content(
    package: &Package,
    path: String,
    input: Input,
    size_bytes: Option<u64>,
    mut workspace: Workspace<'_>,
) -> Result<Source, ImportError> {
    let name = package.name_of(&path);
    let head = input.head().map_err(|e| unreadable(&name, e.into()))?;
    let kind = Kind::of_head(&head);
    let needs_qemu = match kind {
        Kind::VmdkDescription => {
            let Descriptor { extents, parent, .. } = descriptor_of(&name, &input)?;
            if parent.is_none() && extents.iter().all(Extent::is_flat) {
                return Source::raw(&name, flat(package, folder_of(&path), &extents)?, None);
            }
            true
        }
        Kind::Disk(ImageFormat::Vmdk) => descriptor_of(&name, &input)?.parent.is_some(),
        Kind::Disk(format @ ImageFormat::Qcow2) => {
            disk_file::named(&head, format).is_some() || is_sparse(&input) && has_qemu().await
        }
        _ => false,
    };
    match kind {
        _ if needs_qemu => Source::raw(&name, chain::open(package, path, input, &mut workspace).await?, None),
        Kind::Disk(ImageFormat::Vmdk) if vmdk::is_streamed(&head) => {
            Ok(Source::new(&name, input, Encoding::Streamed))
        }
        Kind::Disk(ImageFormat::Raw) => Source::raw(&name, input, size_bytes),
        // The host checks it.
        Kind::Disk(format) if input.as_file().is_none() => {
            Ok(Source::new(&name, input, Encoding::AsIs(format)))
        }
        _ => convert(&name, input, workspace).await,
    }
}

/// Does the file have large holes? Proxmox VE preallocates the metadata of a qcow2, which makes it as long as its disk.
fn is_sparse(input: &Input) -> bool {
    let holes = |file: &Part| Some(file.bytes.saturating_sub(file.path.metadata().ok()?.blocks() * 512));
    input.as_file().and_then(holes).is_some_and(|bytes| bytes > SENT_HOLES_BYTES_MAX)
}

async fn has_qemu() -> bool {
    run(Command::new("qemu-nbd").arg("--version").stdin(Stdio::null()).stdout(Stdio::null())).await.is_ok()
}

/// The descriptor that a vmdk is or contains.
pub(super) fn descriptor_of(name: &str, vmdk: &Input) -> Result<Descriptor, ImportError> {
    let text = vmdk.beginning(TEXT_BYTES).map_err(DiskError::from);
    text.and_then(|text| Descriptor::parse(&text)).map_err(|error| unreadable(name, error))
}

/// The data of a flat vmdk, whose descriptor is in `folder`.
fn flat(package: &Package, folder: &str, extents: &[Extent]) -> Result<Input, ImportError> {
    let part = |extent: &Extent| {
        let found =
            package.locate_from(folder, &extent.file).and_then(|(_, input)| input.parts.into_iter().next());
        let (name, file) =
            (package.name_of(&extent.file), found.ok_or_else(|| package.missing(&extent.file))?);
        refuse_locked(&name, &file.path)?;
        if extent.offset + extent.bytes > file.bytes {
            return Err(unreadable(&name, DiskError::CutOff));
        }
        Ok(Part { offset: file.offset + extent.offset, bytes: extent.bytes, ..file })
    };
    Ok(Input::new(extents.iter().map(part).collect::<Result<_, _>>()?))
}

/// A file of a package as one that programs can open.
pub(super) async fn local_file(
    name: &str,
    input: Input,
    workspace: &mut Workspace<'_>,
) -> Result<LocalFile, ImportError> {
    match input.as_file() {
        Some(file) => Ok(LocalFile::at(&file.path)),
        None => extract(name, input, workspace.begin("unpacking")?).await,
    }
}

/// Checks the file as one for an image, and converts it if hosts do not read its format.
async fn convert(name: &str, input: Input, mut workspace: Workspace<'_>) -> Result<Source, ImportError> {
    let original = input.parts.clone();
    let given = local_file(name, input, &mut workspace).await?;
    let (file, format) = Box::pin(prepare(name, given, None, workspace)).await?;
    let bytes = file.length().map_err(ImportError::io(format!("reading {name}")))?;
    let input = Input::new(vec![Part { path: file.path.clone(), offset: 0, bytes }]);
    let encoding = if format == ImageFormat::Raw { Encoding::Raw } else { Encoding::AsIs(format) };
    Ok(Source::new(name, input, encoding).converted(original, file))
}

/// Copies a file of a package to one of its own.
pub(super) async fn extract(
    name: &str,
    input: Input,
    scratch: super::TemporaryFile,
) -> Result<LocalFile, ImportError> {
    let mut file = scratch.writer()?;
    let copy =
        tokio::task::spawn_blocking(move || io::copy(&mut input.open(&ReadPercent::default())?, &mut file));
    copy.await.map_err(io::Error::other).and_then(|copied| copied).map_err(|e| unreadable(name, e.into()))?;
    Ok(scratch.into())
}
