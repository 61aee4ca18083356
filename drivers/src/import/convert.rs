//! Converts disks to formats that hosts can use, with `qemu-img`.

use std::path::{Component, Path};
use std::process::Stdio;

use dunlin_appliance::disk::descriptor::{Descriptor, Extent};
use dunlin_model::Invalid;
use tokio::process::Command;

use super::input::{Input, Part};
use super::layer::Layer;
use super::locate::descriptor_of;
use super::program::{ProgramError, run};
use super::{ImportError, LocalFile, TemporaryFile, Workspace, file_name, flawed};
use crate::disk_file::Flaw;

/// Exit statuses of `qemu-img check` for a disk that only wastes space, and for a format that it cannot check.
const SOUND_ENOUGH: [Option<i32>; 2] = [Some(3), Some(63)];

/// Converts a disk to qcow2. `what` is the name of its format for users, and the one for `qemu-img`.
pub(super) async fn to_qcow2(
    source: &str,
    given: &LocalFile,
    what: (&str, &str),
    scratch: TemporaryFile,
) -> Result<LocalFile, ImportError> {
    let refuse = |error: &ProgramError| refusal(source, what, error);
    let disk = options(&given.path, what.1);
    let mut check = Command::new("qemu-img");
    let checked =
        run(check.args(["check", "--image-opts", &disk]).stdin(Stdio::null()).stdout(Stdio::null())).await;
    match checked {
        Err(ProgramError::Ended(status, _)) if SOUND_ENOUGH.contains(&status) => {}
        Err(error) => return Err(refuse(&error).into()),
        Ok(_) => {}
    }
    let mut convert = Command::new("qemu-img");
    let convert = convert.args(["convert", "-q", "--image-opts", &disk, "-O", "qcow2"]).arg(&scratch.path);
    run(convert.stdin(Stdio::null()).stdout(Stdio::null())).await.map_err(|error| refuse(&error))?;
    Ok(LocalFile::from(scratch))
}

/// Converts a qcow2 file to the vmdk that OVAs have.
///
/// # Errors
/// If this machine has no `qemu-img`, or no room.
pub async fn to_streamed_vmdk(qcow2: &Path, vmdk: &Path) -> Result<(), ImportError> {
    let mut command = Command::new("qemu-img");
    command.args(["convert", "-q", "--image-opts", &options(qcow2, "qcow2")]);
    command.args(["-O", "vmdk", "-o", "subformat=streamOptimized,adapter_type=lsilogic"]).arg(vmdk);
    let failed = |error: ProgramError| ImportError::Io {
        what: "converting a disk to vmdk, which --format qcow2 avoids".to_owned(),
        source: std::io::Error::other(error.told("qemu-img")),
    };
    run(command.stdin(Stdio::null()).stdout(Stdio::null())).await.map(drop).map_err(failed)
}

/// Options for `qemu-img` with the file and its format, in the only form that accepts any file name.
fn options(path: &Path, format: &str) -> String {
    let file = path.display().to_string().replace(',', ",,");
    // QEMU calculates the size of some VHDs from their geometry, which would cut off the end of the disk.
    let size = if format == "vpc" { "force_size_calc=current_size," } else { "" };
    format!("driver={format},{size}file.driver=file,file.filename={file}")
}

/// The descriptor of a VMware disk in several files that builds on no other.
pub(super) fn whole_descriptor(source: &str, given: &LocalFile) -> Result<Descriptor, ImportError> {
    let file = Part::whole(given.path.clone()).map_err(ImportError::io(format!("reading {source}")))?;
    let descriptor = descriptor_of(source, &Input::new(vec![file]))?;
    match descriptor.parent {
        Some(_) => Err(flawed(source, Flaw::Refers("a backing file")).into()),
        None => Ok(descriptor),
    }
}

/// Converts the disk that a descriptor describes. Only files beside it are accepted, because its author must not be able to choose other
/// files on this machine.
pub(super) async fn described(
    source: &str,
    given: &LocalFile,
    workspace: &mut Workspace<'_>,
) -> Result<LocalFile, ImportError> {
    let descriptor = whole_descriptor(source, given)?;
    let beside = |extent: &Extent| {
        let is_beside =
            matches!(Path::new(&extent.file).components().collect::<Vec<_>>()[..], [Component::Normal(_)]);
        let path = given.path.with_file_name(&extent.file);
        let is_there = is_beside && path.symlink_metadata().is_ok_and(|meta| meta.is_file());
        is_there.then(|| LocalFile::at(&path)).ok_or_else(|| lacks(source, extent))
    };
    let files = descriptor.extents.iter().map(beside).collect::<Result<_, _>>()?;
    joined(source, descriptor, files, workspace).await
}

/// The error for an extent whose file is missing.
pub(super) fn lacks(source: &str, extent: &Extent) -> Invalid {
    let problem = format!("only describes a VMware disk, whose data is in {:?}", extent.file);
    Invalid::new(source, problem, "both files, in one folder")
}

/// Converts a VMware disk to qcow2. `files` are those of its extents.
pub(super) async fn joined(
    source: &str,
    descriptor: Descriptor,
    files: Vec<LocalFile>,
    workspace: &mut Workspace<'_>,
) -> Result<LocalFile, ImportError> {
    let disk = Layer::of_extents(source, descriptor, files, workspace.folder).await?;
    let (scratch, mut command) = (workspace.begin("converting")?, Command::new("qemu-img"));
    command.args(["convert", "-q", "-O", "qcow2", &disk.name()]).arg(&scratch.path);
    let converted = run(command.stdin(Stdio::null()).stdout(Stdio::null())).await;
    converted.map_err(|error| refusal(source, ("a VMware disk in several files", "vmdk"), &error))?;
    Ok(scratch.into())
}

fn refusal(source: &str, (what, format): (&str, &str), error: &ProgramError) -> Invalid {
    let problem = format!("is {what}, and {}", error.told("qemu-img"));
    let command = format!("qemu-img convert -f {format} -O qcow2 {} disk.qcow2", file_name(source));
    Invalid::new(source, problem, format!("a whole disk as qcow2, raw or vmdk: `{command}`"))
}
