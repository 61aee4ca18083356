//! Describes the files of a disk to QEMU, so that it follows no name in them: their author must not choose files of this machine.

use std::io::Write as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::process::Stdio;

use dunlin_appliance::disk::DiskError;
use dunlin_appliance::disk::descriptor::{Descriptor, Extent};
use dunlin_model::Invalid;
use dunlin_model::image::ImageFormat;
use serde_json::{Value, json};
use tokio::process::Command;

use super::in_use::refuse_locked;
use super::program::run;
use super::served::Served;
use super::{ImportError, LocalFile, TemporaryFile, flawed, unreadable};
use crate::disk_file::{self, references};

/// The first bytes of ESXi's two formats for the changes since a snapshot.
const ESX_MARKS: [&[u8]; 2] = [b"COWD", b"\xbe\xba\xfe\xca"];

/// A disk whose files have been checked. It builds on no other unless it is told to.
pub(super) struct Layer {
    format: ImageFormat,
    node: Value,
    files: Vec<LocalFile>,
}

impl Layer {
    /// A disk in one file.
    pub(super) fn of_file(name: &str, file: LocalFile, format: ImageFormat) -> Result<Self, ImportError> {
        check(name, &file, format)?;
        Self::new(name, file, format)
    }

    /// A VMware disk, with a file for each of its extents. A descriptor with their paths is written to `folder`.
    pub(super) async fn of_extents(
        name: &str,
        mut descriptor: Descriptor,
        files: Vec<LocalFile>,
        folder: &Path,
    ) -> Result<Self, ImportError> {
        for (extent, file) in descriptor.extents.iter_mut().zip(&files) {
            check_extent(&format!("{name}: {}", extent.file), extent, file)?;
            extent.file = path_of(name, file)?;
        }
        let text = TemporaryFile::new(folder)?;
        text.writer()?
            .write_all(descriptor.for_qemu().as_bytes())
            .map_err(ImportError::io("writing a temporary file"))?;
        let mut layer = Self::new(name, text.into(), ImageFormat::Vmdk)?;
        if files.iter().any(|file| file.begins_with(&ESX_MARKS)) {
            // QEMU would read what is missing of such a file as zeros.
            let mut command = Command::new("qemu-img");
            let checked =
                run(command.arg("check").arg(layer.name()).stdin(Stdio::null()).stdout(Stdio::null())).await;
            checked.map_err(|error| {
                Invalid::new(name, error.told("qemu-img"), "files that are not truncated; copy them again")
            })?;
        }
        layer.files.extend(files);
        Ok(layer)
    }

    fn new(name: &str, file: LocalFile, format: ImageFormat) -> Result<Self, ImportError> {
        let is_device = file.path.metadata().is_ok_and(|found| found.file_type().is_block_device());
        let (driver, filename) = (if is_device { "host_device" } else { "file" }, path_of(name, &file)?);
        let node = json!({"driver": format.as_str(), "file": {"driver": driver, "filename": filename}, "backing": null});
        Ok(Self { format, node, files: vec![file] })
    }

    /// The disk that has these changes to `base`.
    pub(super) fn upon(mut self, base: Self) -> Self {
        self.node["backing"] = base.node;
        self.files.extend(base.files);
        self
    }

    /// What QEMU takes in place of the name of a file.
    pub(super) fn name(&self) -> String {
        format!("json:{}", self.node)
    }

    /// `folder` is for a socket.
    pub(super) fn served(self, folder: &Path) -> Served {
        Served {
            format: self.format.as_str(),
            name: self.name(),
            folder: folder.to_owned(),
            _files: self.files,
        }
    }
}

/// The absolute path of a file, if a descriptor can contain it.
fn path_of(name: &str, file: &LocalFile) -> Result<String, Invalid> {
    let path = std::path::absolute(&file.path).ok().and_then(|path| path.into_os_string().into_string().ok());
    path.filter(|path| !path.contains(['"', '\n', '\r'])).ok_or_else(|| {
        Invalid::new(
            name,
            "has a path that QEMU cannot open",
            "a path in UTF-8, without double quotes and line breaks",
        )
    })
}

fn check_extent(name: &str, extent: &Extent, file: &LocalFile) -> Result<(), ImportError> {
    let bytes = file.length().map_err(ImportError::io(format!("reading {name}")))?;
    if extent.is_flat() && extent.offset + extent.bytes > bytes {
        return Err(unreadable(name, DiskError::CutOff));
    }
    let has_known_tables = !extent.is_flat() && !file.begins_with(&ESX_MARKS);
    check(name, file, if has_known_tables { ImageFormat::Vmdk } else { ImageFormat::Raw })
}

fn check(name: &str, file: &LocalFile, format: ImageFormat) -> Result<(), ImportError> {
    refuse_locked(name, &file.path)?;
    let flaw = file.open().and_then(|file| match references::has_own_data(&file, format)? {
        true => disk_file::own_flaw(&file, format),
        false => Ok(Some(disk_file::Flaw::Refers("other files with its data"))),
    });
    flaw.map_err(ImportError::io(format!("reading {name}")))?
        .map_or(Ok(()), |flaw| Err(flawed(name, flaw).into()))
}
