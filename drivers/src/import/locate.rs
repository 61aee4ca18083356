//! Finds the file with the data of a disk that a descriptor names, and its format.

use std::io;
use std::process::Stdio;

use dunlin_appliance::disk::{DISK_BYTES_MAX, DiskError, vmdk};
use dunlin_appliance::{DESCRIPTOR_BYTES_MAX, DiskData, PlannedDisk};
use dunlin_model::Invalid;
use dunlin_model::image::ImageFormat;
use dunlin_model::vm::DiskFormat;
use tokio::process::Command;

use super::input::{Input, Part, ReadPercent};
use super::package::{Contents, Package, folder_of};
use super::program::run;
use super::source::{Encoding, Source};
use super::{ImportError, LocalFile, Workspace, prepare, unreadable};
use crate::disk_file::Kind;

/// A compressed file may expand to twice the size of its disk, and so many bytes more: room for tables and snapshots.
const EXPANSION_SLACK_BYTES: u64 = 64 << 20;

/// The file of a disk. Formats that cannot be converted while they are read are converted in the workspace.
///
/// # Errors
/// If the file is missing, or no disk.
pub async fn locate(
    package: &Package,
    disk: &PlannedDisk,
    workspace: Workspace<'_>,
) -> Result<Source, ImportError> {
    let (file, found) = match (&disk.data, &package.contents) {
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
        (DiskData::File(file), _) => (file, package.locate(file)),
        (DiskData::Volume { id, .. }, _) => (id, volume(package, id).await?),
    };
    let (path, mut input) = found.ok_or_else(|| package.missing(file))?;
    let name = format!("{}: {}", package.name, &path[folder_of(&path).len()..]);
    if matches!(disk.data, DiskData::Volume { format: DiskFormat::Raw, .. }) {
        return Ok(Source::new(&name, input, Encoding::Raw));
    }
    let head = |input: &Input| input.head().map_err(|e| unreadable(&name, e.into()));
    if Kind::of_head(&head(&input)?) == Kind::Packed("gzip") {
        let bytes_max = disk.size_bytes.map_or(DISK_BYTES_MAX, |bytes| 2 * bytes + EXPANSION_SLACK_BYTES);
        input = input.unpacked("gzip", bytes_max);
    }
    let head = head(&input)?;
    match Kind::of_head(&head) {
        Kind::Disk(ImageFormat::Vmdk) if vmdk::is_streamed(&head) => {
            Ok(Source::new(&name, input, Encoding::Streamed))
        }
        // Only its size tells whether a chunk of a raw disk is missing.
        Kind::Disk(ImageFormat::Raw) => {
            Ok(Source::new(&name, input, Encoding::Raw).at_least(disk.size_bytes))
        }
        // The host checks it.
        Kind::Disk(format) if input.as_file().is_none() => {
            Ok(Source::new(&name, input, Encoding::AsIs(format)))
        }
        Kind::VmdkDescription => match flat(package, &name, folder_of(&path), &input)? {
            Some(extents) => Ok(Source::new(&name, extents, Encoding::Raw)),
            None => convert(&name, input, workspace).await,
        },
        _ => convert(&name, input, workspace).await,
    }
}

/// The file of a volume of Proxmox VE: among the files beside the configuration, or where this machine has it if it is a node.
async fn volume(package: &Package, id: &str) -> Result<Option<(String, Input)>, ImportError> {
    let Some((storage, name)) = id.split_once(':').filter(|_| !id.starts_with(['/', '-'])) else {
        return Ok(package.locate(id));
    };
    if package.is_trusted {
        let path =
            run(Command::new("pvesm").args(["path", id]).stdin(Stdio::null()).stdout(Stdio::piped())).await;
        if let Ok(path) = path {
            let path = String::from_utf8_lossy(&path).trim().to_owned();
            let allowed = "a file or a block device, which `lvchange -ay` activates on LVM; or a vzdump backup of the VM";
            let unusable =
                || Invalid::new(&package.name, format!("{id} is {path}, which cannot be read"), allowed);
            let part = Part::whole(path.clone().into()).map_err(|_| unusable())?;
            return Ok(Some((path, Input::new(vec![part]))));
        }
    }
    let paths = [
        format!("{storage}/{name}"),
        format!("{storage}/images/{name}"),
        format!("{storage}/{name}.raw"),
        format!("{name}.img"),
    ];
    Ok(paths.iter().find_map(|path| package.locate(path)))
}

/// The extents of a flat vmdk, whose descriptor is in `folder`. None: it is not flat.
fn flat(
    package: &Package,
    name: &str,
    folder: &str,
    descriptor: &Input,
) -> Result<Option<Input>, ImportError> {
    let text = descriptor.beginning(DESCRIPTOR_BYTES_MAX as u64).map_err(|e| unreadable(name, e.into()))?;
    let Some(extents) = vmdk::flat_extents(&text) else { return Ok(None) };
    let part = |extent: vmdk::Extent| {
        let found = package
            .find(&format!("{folder}{}", extent.file))
            .and_then(|input| input.parts.into_iter().next());
        let file = found.ok_or_else(|| package.missing(&extent.file))?;
        if extent.offset + extent.bytes > file.bytes {
            return Err(unreadable(&format!("{}: {}", package.name, extent.file), DiskError::CutOff));
        }
        Ok(Part { offset: file.offset + extent.offset, bytes: extent.bytes, ..file })
    };
    Ok(Some(Input::new(extents.into_iter().map(part).collect::<Result<_, _>>()?)))
}

/// Checks the file as one for an image, and converts it if hosts do not read its format.
async fn convert(name: &str, input: Input, mut workspace: Workspace<'_>) -> Result<Source, ImportError> {
    let original = input.parts.clone();
    let given = match input.as_file() {
        Some(file) => LocalFile::at(&file.path),
        None => extract(name, input, workspace.begin("unpacking")?).await?,
    };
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
