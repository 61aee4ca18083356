//! Converts disks to formats that hosts can use, with `qemu-img`.

use std::io::Read;
use std::path::{Component, Path};
use std::process::Stdio;

use dunlin_model::Invalid;
use dunlin_model::image::ImageFormat;
use tokio::process::Command;

use super::program::{ProgramError, run};
use super::{ImportError, LocalFile, TemporaryFile, file_name, flawed};
use crate::disk_file::{self, Flaw, Kind};

/// Longest description of a VMware disk, bytes: QEMU reads no more.
const DESCRIPTION_BYTES_MAX: u64 = 1 << 20;
/// Exit statuses of `qemu-img check` for a disk that only wastes space, and for a format that it cannot check.
const SOUND_ENOUGH: [Option<i32>; 2] = [Some(3), Some(63)];

/// Converts a disk to qcow2. `what` is the name of its format for users, and the one for `qemu-img`.
pub(super) async fn to_qcow2(
    source: &str,
    given: &LocalFile,
    what: (&str, &str),
    scratch: TemporaryFile,
) -> Result<LocalFile, ImportError> {
    let refuse = |error: &ProgramError| {
        let problem = format!("is {}, and {}", what.0, error.told("qemu-img"));
        let name = file_name(source);
        let command = format!("qemu-img convert -f {} -O qcow2 {name} disk.qcow2", what.1);
        Invalid::new(source, problem, format!("a whole disk as qcow2, raw or vmdk: `{command}`"))
    };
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
        what: "converting a disk to vmdk, which --format qcow2 leaves out".to_owned(),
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

/// The description of a disk names the files with its data. Only files beside it are accepted, because its author must not be able to
/// choose other files on this machine.
pub(super) fn refuse_foreign_extents(source: &str, given: &LocalFile) -> Result<(), ImportError> {
    let reading = || ImportError::io(format!("reading {source}"));
    let mut text = Vec::new();
    given
        .open()
        .and_then(|file| file.take(DESCRIPTION_BYTES_MAX).read_to_end(&mut text))
        .map_err(reading())?;
    let text = String::from_utf8_lossy(&text);
    if text.to_lowercase().contains("parentfilenamehint") {
        return Err(flawed(source, Flaw::Refers("a backing file")).into());
    }
    let folder = given.path.parent().unwrap_or(Path::new(""));
    for name in text.lines().filter_map(extent) {
        let is_beside =
            matches!(Path::new(name).components().collect::<Vec<_>>()[..], [Component::Normal(_)]);
        let is_there = || folder.join(name).symlink_metadata().is_ok_and(|meta| meta.is_file());
        if !is_beside || !is_there() || names_others(&folder.join(name)) {
            let problem = format!("only describes a VMware disk, whose data is in {name:?}");
            return Err(Invalid::new(source, problem, "both files, in one folder").into());
        }
    }
    Ok(())
}

/// Does this file with data have a description of its own that names other files? QEMU follows that if the first description has no size.
fn names_others(extent: &Path) -> bool {
    let is_vmdk = disk_file::kind_by_head(extent).is_ok_and(|kind| kind == Kind::Disk(ImageFormat::Vmdk));
    is_vmdk && !matches!(disk_file::other_files(extent, ImageFormat::Vmdk), Ok(None))
}

/// The file in a line such as `RW 8388608 SPARSE "disk-s001.vmdk"`, with any white space between the words. Empty if the name is missing,
/// because QEMU then continues in the next line.
fn extent(line: &str) -> Option<&str> {
    let name = line.split('"').nth(1);
    match line.split_whitespace().next()? {
        "RW" => Some(name.unwrap_or_default()),
        "RDONLY" | "NOACCESS" => name,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::extent;

    /// All files that QEMU would open are found, however the lines are written.
    #[test]
    fn files_of_a_description() {
        let check = |line: &str, expected: Option<&str>| assert_eq!(extent(line), expected, "{line:?}");
        check("RW 2048 FLAT \"a-flat.vmdk\" 0", Some("a-flat.vmdk"));
        check(" \tRW\t2048\tFLAT\t\"/srv/other\" 0", Some("/srv/other"));
        check("RW 2048 VMFS \"/srv/other", Some("/srv/other"));
        check("RW", Some(""));
        check("RW 2048 FLAT", Some(""));
        check("NOACCESS 63 ZERO", None);
        check("createType=\"monolithicFlat\"", None);
        check("", None);
    }
}
