//! Converts disks and archives to images that hosts can use. Their formats are recognised by their contents, not by their names.
//!
//! Contains the order of the steps, and errors that say what to do. It uses programs of the machine that it runs on: that of a client,
//! or a host. If one is missing, the error contains the command for another machine.
//!
//! ```text
//! file or download --Kind--> packed: unpack | archive: take out its disk | other format: convert --> look again
//!                      +---> raw, qcow2, vmdk: whole? then it is the image
//! ```
//! Whole VMs come as a [`Package`]. [`locate`] finds the [`Source`] of each of its disks, which is converted while it is uploaded.
//! A backup in a pipe is [`Piped`], and read only once.

mod archive;
mod chain;
mod convert;
mod in_use;
mod input;
mod layer;
mod local_file;
mod locate;
mod package;
mod piped;
mod program;
mod proxmox;
mod served;
mod source;
mod unpacked;

use std::io;
use std::path::Path;

use dunlin_appliance::disk::DiskError;
use dunlin_model::Invalid;
use dunlin_model::image::{IMAGE_BYTES_MAX, ImageFormat};
use thiserror::Error;

pub use self::convert::to_streamed_vmdk;
pub use self::input::ReadPercent;
pub use self::local_file::{LocalFile, TemporaryFile};
pub use self::locate::{efi_disk, locate};
pub use self::package::Package;
pub use self::piped::Piped;
use self::program::{ProgramError, run};
pub use self::source::{Sink, Source, Survey, VolumeFile};
use crate::disk_file::{self, Flaw, Kind};

/// Most layers of packing: a disk in a compressed archive has three.
const LOOKS_MAX: usize = 6;
/// Length of the footer that follows the disk in a VHD of fixed size, bytes.
const VHD_FOOTER_BYTES: u64 = 512;
/// Exit status of gzip if other data follows the compressed file. Images of routers have a signature there.
const GZIP_WARNING: Option<i32> = Some(2);
/// Beginnings of initrds and kernels after unpacking. These are meant to be compressed, and stay so.
const BOOT_FILES: [&[u8]; 3] = [b"070701", b"070702", b"\x7fELF"];

/// Why a file cannot become an image.
#[derive(Debug, Error)]
pub enum ImportError {
    /// The file is not what it has to be.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// A file of this machine could not be read or written.
    #[error("{what}: {source}")]
    Io {
        /// What was being done.
        what: String,
        /// The error of the system.
        source: io::Error,
    },
}

impl ImportError {
    /// For `map_err`: adds what was being done.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}

/// Where a file is prepared.
pub struct Workspace<'a> {
    /// The folder for temporary files.
    pub folder: &'a Path,
    /// Is called with the name of each step that begins.
    pub on_step: &'a mut (dyn FnMut(&'static str) + Send),
}

impl std::fmt::Debug for Workspace<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workspace").field("folder", &self.folder).finish_non_exhaustive()
    }
}

impl Workspace<'_> {
    /// Begins a step, and returns the file for its result.
    fn begin(&mut self, step: &'static str) -> Result<TemporaryFile, ImportError> {
        (self.on_step)(step);
        TemporaryFile::new(self.folder)
    }
}

/// Finds the disk in a file. `source` is its name for messages, `said` the format that the user has requested.
/// A disk that is too large for an image is refused here, before its data are read.
pub async fn prepare(
    source: &str,
    given: LocalFile,
    said: Option<ImageFormat>,
    workspace: Workspace<'_>,
) -> Result<(LocalFile, ImageFormat), ImportError> {
    in_use::refuse_locked(source, &given.path)?;
    let (disk, format) = find_disk(source, given, said, workspace).await?;
    let bytes = disk.length().map_err(ImportError::io(format!("reading {source}")))?;
    if bytes > IMAGE_BYTES_MAX {
        let allowed = format!(
            "a file of at most {} TiB; `qemu-img convert -O qcow2` leaves out empty space",
            IMAGE_BYTES_MAX >> 40
        );
        return Err(Invalid::new(
            source,
            format!("is too large for an image: it has {bytes} bytes"),
            allowed,
        )
        .into());
    }
    Ok((disk, format))
}

async fn find_disk(
    source: &str,
    mut given: LocalFile,
    said: Option<ImageFormat>,
    mut workspace: Workspace<'_>,
) -> Result<(LocalFile, ImageFormat), ImportError> {
    let look = |given: &LocalFile| given.look().map_err(ImportError::io(format!("reading {source}")));
    if said == Some(ImageFormat::Raw) {
        look(&given)?;
        return Ok((given, ImageFormat::Raw));
    }
    for _ in 0..LOOKS_MAX {
        let (kind, flaw) = look(&given)?;
        if let Some(flaw) = flaw {
            return Err(flawed(source, flaw).into());
        }
        given = match kind {
            Kind::Disk(format) => return with_format(source, given, format, said),
            Kind::FixedVhd => {
                return with_format(source, given.without_end(VHD_FOOTER_BYTES), ImageFormat::Raw, said);
            }
            Kind::Packed(program) => {
                match unpack(source, &given, program, workspace.begin("unpacking")?).await? {
                    Some(unpacked) => unpacked,
                    None => return with_format(source, given, ImageFormat::Raw, said),
                }
            }
            Kind::Archive(what, command) => {
                Box::pin(archive::disk(source, &given, (what, command), &mut workspace)).await?
            }
            Kind::VmdkDescription => Box::pin(convert::described(source, &given, &mut workspace)).await?,
            Kind::Foreign(what, format) => {
                convert::to_qcow2(source, &given, (what, format), workspace.begin("converting")?).await?
            }
            Kind::Luks => {
                let allowed = "an unencrypted disk; or --format raw, if the guest has the key";
                return Err(Invalid::new(source, "is encrypted with LUKS", allowed).into());
            }
            Kind::NoDisk(what) => {
                return Err(Invalid::new(source, format!("is {what}"), instead_of(what)).into());
            }
        };
    }
    Err(Invalid::new(source, "has too many nested layers of compression or archiving", "a disk").into())
}

/// Whether a file has a disk format, which a guest would see if the file were taken as raw.
#[must_use]
pub fn has_own_format(file: &LocalFile) -> bool {
    matches!(file.look(), Ok((Kind::Disk(ImageFormat::Qcow2 | ImageFormat::Vmdk) | Kind::Foreign(..), _)))
}

/// What the user should give instead of a file that is no disk.
fn instead_of(what: &str) -> &'static str {
    match what {
        disk_file::PROXMOX_BACKUP => "a disk; `dunlin vm import` imports the backup",
        disk_file::PROXMOX_SETTINGS => {
            "a disk; `dunlin vm import` imports the whole VM; --format raw accepts any file as is"
        }
        disk_file::VMWARE_SETTINGS | disk_file::XML => {
            "a disk, which is in a file beside it; `dunlin vm import` imports the whole VM; --format raw accepts any file as is"
        }
        _ => "a disk, a kernel or an initrd; --format raw accepts any file as is",
    }
}

/// The disk with the detected format, unless the user has requested another one.
fn with_format(
    source: &str,
    given: LocalFile,
    found: ImageFormat,
    said: Option<ImageFormat>,
) -> Result<(LocalFile, ImageFormat), ImportError> {
    match said {
        Some(said) if said != found => {
            let problem = format!("{source} is not in the format {}", said.as_str());
            Err(Invalid::new("--format", problem, format!("{}, or nothing", found.as_str())).into())
        }
        _ => Ok((given, found)),
    }
}

/// Unpacks a compressed file. None if the file is meant to be compressed.
async fn unpack(
    source: &str,
    packed: &LocalFile,
    program: &'static str,
    scratch: TemporaryFile,
) -> Result<Option<LocalFile>, ImportError> {
    let mut command = tokio::process::Command::new(program);
    let file = packed.open().map_err(ImportError::io(format!("reading {source}")))?;
    let done = run(command.arg("-dc").stdin(file).stdout(scratch.writer()?)).await;
    let unpacked = LocalFile::from(scratch);
    if unpacked.begins_with(&BOOT_FILES) {
        return Ok(None);
    }
    match done {
        Ok(_) => Ok(Some(unpacked)),
        Err(ProgramError::Ended(GZIP_WARNING, _)) if program == "gzip" => Ok(Some(unpacked)),
        Err(error) => {
            let problem = format!("is compressed with {program}, and {}", error.told(program));
            let name = file_name(source);
            let allowed = format!(
                "the disk itself: `{program} -dc {name} > disk`; or --format raw, if it is an initrd or a kernel"
            );
            Err(Invalid::new(source, problem, allowed).into())
        }
    }
}

/// The error for a damaged file, with advice.
fn flawed(source: &str, flaw: Flaw) -> Invalid {
    let name = file_name(source);
    let (problem, allowed) = match flaw {
        Flaw::CutOff => (
            "is truncated: part of the disk is missing".to_owned(),
            "the whole file; download or copy it again".to_owned(),
        ),
        Flaw::Encrypted => (
            "is encrypted".to_owned(),
            format!(
                "an unencrypted disk: `qemu-img convert --object secret,id=key,file=KEY --image-opts \
                 driver=qcow2,encrypt.key-secret=key,file.filename={name} -O qcow2 disk.qcow2`"
            ),
        ),
        Flaw::Damaged => {
            ("is damaged".to_owned(), format!("an intact disk; `qemu-img check -r all {name}` may repair it"))
        }
        Flaw::Refers(disk_file::PARENT) => (
            format!("builds on {}", disk_file::PARENT),
            "a self-contained disk, as written by `VBoxManage clonemedium`, Hyper-V's `Convert-VHD` or \
             XenServer's `xe vdi-export`"
                .to_owned(),
        ),
        Flaw::Refers(what) => (
            format!("builds on {what}"),
            format!(
                "a disk in one file: `qemu-img convert -O qcow2 {name} disk.qcow2`, run where all its files are"
            ),
        ),
        Flaw::Part => (
            "is one of several files of a VMware disk".to_owned(),
            "the small .vmdk that names them, with the others beside it".to_owned(),
        ),
    };
    Invalid::new(source, problem, allowed)
}

/// The error for a file that cannot be read to its end. A failure of this machine is not the fault of the file.
fn unreadable(name: &str, error: DiskError) -> ImportError {
    match error {
        DiskError::Io(source)
            if !matches!(source.kind(), io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput) =>
        {
            ImportError::Io { what: format!("reading {name}"), source }
        }
        DiskError::Encrypted => {
            Invalid::new(name, error.to_string(), "a disk whose encryption was removed in VMware").into()
        }
        DiskError::Mapped => {
            Invalid::new(name, error.to_string(), "a copy of the device, as `vmkfstools -i` writes it").into()
        }
        DiskError::Excess(_) => Invalid::new(name, error.to_string(), "a disk within that limit").into(),
        _ => Invalid::new(
            name,
            error.to_string(),
            "the whole file as it was written; download or copy it again",
        )
        .into(),
    }
}

/// The name of the file for a command line. For a URL, the name under which it would be saved.
fn file_name(source: &str) -> String {
    let name = if source.contains("://") {
        let path = source.split(['?', '#']).next().unwrap_or_default();
        path.rsplit('/').next().filter(|name| !name.is_empty()).unwrap_or("FILE")
    } else {
        // The file of a package is called `PACKAGE: FILE`.
        source.rsplit(": ").next().unwrap_or(source)
    };
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:@%".contains(c);
    if name.chars().all(is_plain) { name.to_owned() } else { format!("'{}'", name.replace('\'', "'\\''")) }
}

#[cfg(test)]
mod tests;
