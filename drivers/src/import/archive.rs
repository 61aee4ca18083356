//! Finds the disk in an archive, such as an OVA, by its descriptor or else by the first bytes of its files.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::Stdio;

use dunlin_appliance::disk::descriptor::{Descriptor, Extent};
use dunlin_appliance::ovf;
use dunlin_model::Invalid;
use dunlin_model::image::ImageFormat;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::input::{Input, ReadPercent};
use super::locate::extract;
use super::package::{Package, folder_of};
use super::program::{ProgramError, run};
use super::{ImportError, LocalFile, Workspace, convert, file_name};
use crate::disk_file::Kind;

/// Most files of an archive that are examined. An appliance does not have more.
const FILES_MAX: usize = 64;
/// Position and value of the mark in a CD image.
const CD: (usize, &[u8]) = (0x8001, b"CD001");
/// Length of the beginning of a file that is examined, bytes. The mark of a CD is the one furthest from the beginning.
const HEAD_BYTES: u64 = 0x8006;
/// The description of a VM in an export of XenServer, where disks are split into many files.
const XEN_EXPORT: &str = "ova.xml";

/// Unpacks the disk. `archive` is its type, and the command that unpacks it.
pub(super) async fn disk(
    source: &str,
    given: &LocalFile,
    archive: (&str, &'static str),
    workspace: &mut Workspace<'_>,
) -> Result<LocalFile, ImportError> {
    let (what, command) = archive;
    let name = file_name(source);
    let refuse = |problem: String, allowed: &str| ImportError::from(Invalid::new(source, problem, allowed));
    let unpacked = format!("the disk in it: `{command} {name}`, then import that");
    let Some(reader) = Reader::of(command) else {
        return Err(refuse(format!("is {what}"), &unpacked));
    };
    if let Some(disk) = described_disk(source, given).await? {
        return extract(source, disk, workspace.begin("unpacking")?).await;
    }
    let unreadable =
        |error: &ProgramError| refuse(format!("is {what}, and {}", error.told(reader.program)), &unpacked);
    let files = run(reader.list(given).stdout(Stdio::piped())).await.map_err(|error| unreadable(&error))?;
    let files = files.split(|byte| *byte == b'\n').filter(|name| !name.is_empty() && !name.ends_with(b"/"));
    let files: Vec<OsString> = files.map(|name| OsString::from_vec(name.to_vec())).collect();
    if files.iter().any(|file| file == XEN_EXPORT) {
        let allowed = "a disk: `xe vdi-export uuid=UUID format=vhd filename=disk.vhd` writes one";
        return Err(refuse("is a XenServer export".to_owned(), allowed));
    }
    if files.len() > FILES_MAX {
        let problem = format!("is {what} with {} files, and no disk", files.len());
        return Err(refuse(
            problem,
            "a disk; `mkfs.ext4 -d FOLDER disk 2G` creates one from a directory tree",
        ));
    }
    let disks = likely_disks(&reader, given, &files).await;
    let [disk] = disks[..] else {
        let told: Vec<_> = disks.iter().map(|disk| disk.to_string_lossy()).collect();
        let problem = match disks.len() {
            0 => format!("is {what} without a disk"),
            many => format!("is {what} with {many} disks: {}", told.join(", ")),
        };
        let allowed = format!(
            "one disk at a time: `{command} {name}`, then import each; `dunlin vm import` imports a whole OVA"
        );
        return Err(refuse(problem, &allowed));
    };
    take_disk(source, &reader, (given, &files), disk, workspace, unreadable).await
}

/// The files that are most likely disks. Those that a VMware descriptor names are parts of its disk.
async fn likely_disks<'a>(reader: &Reader, archive: &LocalFile, files: &'a [OsString]) -> Vec<&'a OsString> {
    let (mut likely, mut parts) = (Vec::new(), Vec::new());
    for file in files {
        let head = reader.head(archive, file).await;
        likely.push((likeness(&head), file));
        if Kind::of_head(&head) == Kind::VmdkDescription {
            parts.extend(
                Descriptor::parse(&head)
                    .unwrap_or_default()
                    .extents
                    .iter()
                    .map(|extent| beside(file, extent)),
            );
        }
    }
    likely.retain(|(likeness, file)| *likeness != Likeness::None && !parts.contains(file));
    let most = likely.iter().map(|(likeness, _)| *likeness).max();
    likely.into_iter().filter(|(likeness, _)| Some(*likeness) == most).map(|(_, file)| file).collect()
}

/// The name in the archive of an extent of this descriptor.
fn beside(descriptor: &OsStr, extent: &Extent) -> OsString {
    format!("{}{}", folder_of(&descriptor.to_string_lossy()), extent.file).into()
}

/// Unpacks a file, and if it is a descriptor, joins the files that it names.
async fn take_disk(
    source: &str,
    reader: &Reader,
    (archive, files): (&LocalFile, &[OsString]),
    disk: &OsStr,
    workspace: &mut Workspace<'_>,
    unreadable: impl Fn(&ProgramError) -> ImportError,
) -> Result<LocalFile, ImportError> {
    let unreadable = &unreadable;
    let take = |file: OsString, scratch: super::TemporaryFile| async move {
        run(reader.print(archive, &file).stdout(scratch.writer()?))
            .await
            .map_err(|error| unreadable(&error))?;
        Ok::<_, ImportError>(LocalFile::from(scratch))
    };
    let taken = take(disk.to_owned(), workspace.begin("unpacking")?).await?;
    if !matches!(crate::disk_file::kind_by_head(&taken.path), Ok(Kind::VmdkDescription)) {
        return Ok(taken);
    }
    let (descriptor, mut left, mut parts) =
        (convert::whole_descriptor(source, &taken)?, files.to_vec(), Vec::new());
    for extent in &descriptor.extents {
        let place = left.iter().position(|file| *file == beside(disk, extent));
        let file = left.swap_remove(place.ok_or_else(|| convert::lacks(source, extent))?);
        parts.push(take(file, workspace.begin("unpacking")?).await?);
    }
    convert::joined(source, descriptor, parts, workspace).await
}

/// Checks the manifest of an OVA, and returns its only disk. None: no descriptor tells which file that is.
async fn described_disk(source: &str, given: &LocalFile) -> Result<Option<Input>, ImportError> {
    let (path, name) = (given.path.clone(), source.to_owned());
    let find = tokio::task::spawn_blocking(move || {
        let Ok(package) = Package::of_archive(&path, &name) else { return Ok(None) };
        package.verify(&ReadPercent::default())?;
        Ok(match ovf::disk_files(&package.descriptor).as_deref() {
            Ok([file]) => package
                .find(file)
                .filter(|disk| !disk.head().is_ok_and(|head| Kind::of_head(&head) == Kind::VmdkDescription)),
            _ => None,
        })
    });
    find.await.map_err(|e| ImportError::io(format!("reading {source}"))(std::io::Error::other(e)))?
}

/// How likely it is that a file is a disk. Raw disks cannot be recognised, and neither can some other files in archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    None,
    /// It is not text.
    Some,
    /// It has the mark of a disk format, or a boot sector.
    Sure,
}

fn likeness(head: &[u8]) -> Likeness {
    // A CD image in an archive with a disk is a medium of the VM, even if it is bootable.
    let is_cd = head.get(CD.0..).is_some_and(|rest| rest.starts_with(CD.1));
    match Kind::of_head(head) {
        Kind::Disk(ImageFormat::Raw) if is_cd => Likeness::Some,
        Kind::Disk(ImageFormat::Raw) if head.get(510..512) == Some(&b"\x55\xaa"[..]) => Likeness::Sure,
        Kind::Disk(ImageFormat::Raw) if head.contains(&0) => Likeness::Some,
        Kind::Disk(ImageFormat::Raw) | Kind::NoDisk(_) => Likeness::None,
        _ => Likeness::Sure,
    }
}

/// A program that lists an archive and prints files in it.
struct Reader {
    program: &'static str,
    list: &'static [&'static str],
    print: &'static [&'static str],
}

impl Reader {
    fn of(command: &str) -> Option<Self> {
        Some(match command.split(' ').next()? {
            "tar" => Self { program: "tar", list: &["--quoting-style=literal", "-tf"], print: &["-xOf"] },
            "unzip" => Self { program: "unzip", list: &["-Z1"], print: &["-p"] },
            _ => return None,
        })
    }

    fn list(&self, archive: &LocalFile) -> Command {
        let mut command = Command::new(self.program);
        command.args(self.list).arg(&archive.path).stdin(Stdio::null());
        command
    }

    fn print(&self, archive: &LocalFile, file: &OsStr) -> Command {
        let mut command = Command::new(self.program);
        command.args(self.print).arg(&archive.path).stdin(Stdio::null());
        if self.program == "tar" {
            command.arg("--").arg(file);
        } else {
            // The program expects patterns, but a file may be called `disk [1].vhdx`.
            let escaped = file.as_bytes().iter().flat_map(|byte| {
                let is_special = b"[*?\\".contains(byte);
                is_special.then_some(b'\\').into_iter().chain([*byte])
            });
            command.arg(OsString::from_vec(escaped.collect()));
        }
        command
    }

    /// The beginning of a file. Empty if it cannot be read; the error then appears when the file is unpacked.
    async fn head(&self, archive: &LocalFile, file: &OsStr) -> Vec<u8> {
        let mut head = Vec::new();
        let mut command = self.print(archive, file);
        let command = command.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let Ok(mut child) = command.spawn() else { return head };
        if let Some(printed) = child.stdout.take() {
            let _ = printed.take(HEAD_BYTES).read_to_end(&mut head).await;
        }
        head
    }
}
