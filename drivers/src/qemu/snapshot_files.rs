//! Takes, reverts and deletes snapshots in qcow2 files and Ceph images that no process has open, with `qemu-img`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dunlin_model::Name;
use dunlin_program::{Cause, Deadline};
use serde_json::Value;
use tokio::process::Command;

use super::{DiskFile, fail};
use crate::error::DriverErrorKind::{Refused, Transient};
use crate::hypervisor::{DriverResult, SnapshotParts};

/// How long `qemu-img` may make no progress. Each of these operations rewrites tables of the file, which takes a second per hundred
/// GiB, and much longer on a slow disk.
pub(super) const IMAGE_DEADLINE: Duration = Duration::from_secs(600);

/// How long Ceph may take to roll an image back. It rewrites every object, and shows next to no progress to its client.
const ROLLBACK_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// Part of the message about a file that is no qcow2, and so cannot have snapshots.
const NOT_QCOW2: &str = "Image is not in qcow2 format";

/// The same about an image that Ceph does not have.
const NO_IMAGE: [&str; 2] = ["error reading header", "No such file"];

/// What is known of the file of a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Image {
    /// The block node, if a QEMU has the file open.
    pub(super) node: String,
    pub(super) has_tag: bool,
    /// Space that the file takes on the host, bytes.
    pub(super) bytes: u64,
}

impl Image {
    pub(super) fn read(node: &str, image: &Value, tag: &str) -> Self {
        let tags = image["snapshots"].as_array().into_iter().flatten();
        let has_tag = tags.into_iter().any(|one| one["name"] == tag);
        // Ceph and block devices do not tell what is allocated.
        let allocated = image["actual-size"].as_u64().filter(|bytes| *bytes > 0);
        Self {
            node: node.to_owned(),
            has_tag,
            bytes: allocated.or(image["virtual-size"].as_u64()).unwrap_or(0),
        }
    }
}

/// The disks that keep the snapshot themselves.
pub(super) fn disks(parts: &SnapshotParts) -> Vec<(Name, DiskFile)> {
    let disks = parts.disks.iter();
    disks
        .map(|(name, path)| {
            (name.clone(), DiskFile::with_snapshots(path.clone(), parts.in_ceph.get(name).cloned()))
        })
        .collect()
}

/// The files of all disks of a snapshot, read without a QEMU.
pub(super) async fn images(verb: &'static str, parts: &SnapshotParts) -> DriverResult<BTreeMap<Name, Image>> {
    let mut images = BTreeMap::new();
    for (disk, file) in disks(parts) {
        images.insert(disk, image(verb, &file, &parts.tag).await?);
    }
    Ok(images)
}

async fn image(verb: &'static str, file: &DiskFile, tag: &str) -> DriverResult<Image> {
    // Read while a QEMU may have the file open: only this driver changes what is read here.
    let told = on_disk(verb, &["info", "-U", "--output=json"], file).await?;
    let told: Value = serde_json::from_slice(&told).map_err(|e| fail(verb, Refused, e.to_string()))?;
    Ok(Image::read("", &told, tag))
}

pub(super) async fn has_tag(verb: &'static str, file: &DiskFile, tag: &str) -> DriverResult<bool> {
    match image(verb, file, tag).await {
        Err(other) if other.message.contains(NOT_QCOW2) => Ok(false),
        Err(gone) if NO_IMAGE.iter().all(|part| gone.message.contains(part)) => Ok(false),
        image => Ok(image?.has_tag),
    }
}

/// Takes (`-c`), reverts to (`-a`) or deletes (`-d`) a snapshot in a file that nobody has open.
pub(super) async fn snapshot(verb: &'static str, file: &DiskFile, what: &str, tag: &str) -> DriverResult<()> {
    on_disk(verb, &["snapshot", what, tag], file).await.map(drop)
}

/// Reverts either all disks or none. If the snapshot of one disk cannot be read, its VM must not get disks of two instants. So each disk
/// keeps its current state under a tag of its own until all are reverted. After an interrupted call, the next one finds these tags.
pub(super) async fn put_back(verb: &'static str, parts: &SnapshotParts) -> DriverResult<()> {
    let before = format!("before-{}", parts.tag);
    // A single disk does not change if it cannot be reverted.
    let disks = disks(parts);
    let kept = if disks.len() > 1 { &disks[..] } else { &[] };
    let keep = |what: &'static str| all(verb, kept, what, &before);
    for (_, file) in kept {
        if !has_tag(verb, file, &before).await? {
            snapshot(verb, file, "-c", &before).await?;
        }
    }
    match all(verb, &disks, "-a", &parts.tag).await {
        // Ceph rolls back one object after the other, so the revert has to be finished.
        Err(error) if parts.in_ceph.len() == disks.len() => Err(fail(verb, Transient, error.message)),
        Err(error) if error.kind == Refused => {
            keep("-a").await?;
            keep("-d").await?;
            let why = format!("no disk was reverted, because one of them cannot be: {}", error.message);
            Err(fail(verb, Refused, why))
        }
        Err(error) => Err(error),
        Ok(()) => keep("-d").await,
    }
}

async fn all(verb: &'static str, disks: &[(Name, DiskFile)], what: &str, tag: &str) -> DriverResult<()> {
    for (_, file) in disks {
        snapshot(verb, file, what, tag).await?;
    }
    Ok(())
}

/// Runs `qemu-img` on a qcow2 file.
pub(super) async fn qemu_img(verb: &'static str, words: &[&str], path: &Path) -> DriverResult<Vec<u8>> {
    on_disk(verb, words, &DiskFile::with_snapshots(path.to_owned(), None)).await
}

async fn on_disk(verb: &'static str, args: &[&str], file: &DiskFile) -> DriverResult<Vec<u8>> {
    let options = file.options("disk").map_err(|e| fail(verb, Transient, e.to_string()))?;
    let mut command = Command::new("qemu-img");
    command.args(args).args(&options.secret).args(["--image-opts", &options.image]);
    let deadline =
        if file.network.is_some() && args.contains(&"-a") { ROLLBACK_DEADLINE } else { IMAGE_DEADLINE };
    run_within(verb, command, Stdio::null(), &file.path, deadline).await
}

impl DiskFile {
    /// Takes a snapshot of the disk, and returns it.
    pub async fn take_snapshot(&self, tag: String) -> DriverResult<Self> {
        snapshot("take_snapshot", self, "-c", &tag).await?;
        Ok(Self { snapshot: Some(tag), ..self.clone() })
    }

    /// Deletes the snapshot that this is, if it is one.
    pub async fn drop_snapshot(mut self) -> DriverResult<()> {
        let Some(tag) = self.snapshot.take() else { return Ok(()) };
        snapshot("drop_snapshot", &self, "-d", &tag).await
    }
}

/// Runs a command that uses this file.
pub(super) async fn run(verb: &'static str, command: Command, path: &Path) -> DriverResult<Vec<u8>> {
    run_with(verb, command, Stdio::null(), path).await
}

/// The same with this standard input.
pub(super) async fn run_with(
    verb: &'static str,
    command: Command,
    input: Stdio,
    path: &Path,
) -> DriverResult<Vec<u8>> {
    run_within(verb, command, input, path, IMAGE_DEADLINE).await
}

async fn run_within(
    verb: &'static str,
    mut command: Command,
    input: Stdio,
    path: &Path,
    deadline: Duration,
) -> DriverResult<Vec<u8>> {
    let ran =
        dunlin_program::run(command.stdin(input).stdout(Stdio::piped()), Deadline::Stalled(deadline)).await;
    ran.map_err(|error| match &error.cause {
        Cause::Failed { stderr, .. } => fail(verb, Refused, words_of(stderr.as_bytes())),
        _ => fail(verb, Transient, format!("{error}: {}", path.display())),
    })
}

/// The qcow2 file as a value for `--image-opts`, with its name escaped and its format given. QEMU finds out whether it is a block
/// device, and reads no protocol into a name that is given this way.
pub(super) fn options(path: &Path) -> String {
    let name = path.display().to_string().replace(',', ",,");
    format!("driver=qcow2,file.filename={name}")
}

/// The error message of `qemu-img`.
pub(super) fn words_of(stderr: &[u8]) -> String {
    let words = String::from_utf8_lossy(stderr);
    words.trim().trim_start_matches("qemu-img: ").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The snapshot of a backup is looked for in every disk whose format is detected, before it counts as deleted.
    #[tokio::test]
    async fn a_block_device_is_searched_for_snapshots() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("nbd:a,b");
        std::fs::write(&file, [0; 4096]).unwrap();
        assert!(!has_tag("test", &DiskFile::with_snapshots(file.clone(), None), "one").await.unwrap());
        let attached = Command::new("losetup").args(["--find", "--show"]).arg(&file).output().await.unwrap();
        assert!(attached.status.success(), "{attached:?}");
        let device = std::path::PathBuf::from(String::from_utf8_lossy(&attached.stdout).trim());
        let found = has_tag("test", &DiskFile::with_snapshots(device.clone(), None), "one").await;
        Command::new("losetup").arg("--detach").arg(&device).status().await.unwrap();
        assert!(!found.unwrap());
    }
}
