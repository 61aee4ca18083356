//! Takes, reverts and deletes snapshots in qcow2 files that no process has open, with `qemu-img`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dunlin_model::Name;
use serde_json::Value;
use tokio::process::Command;

use super::fail;
use super::stall::unless_stalled;
use crate::error::DriverErrorKind::{Refused, Transient};
use crate::hypervisor::{DriverResult, SnapshotParts};

/// How long `qemu-img` may make no progress. Each of these operations rewrites tables of the file, which takes a second per hundred
/// GiB, and much longer on a slow disk.
pub(super) const IMAGE_DEADLINE: Duration = Duration::from_secs(600);

/// Part of the message about a file that is no qcow2, and so cannot have snapshots.
const NOT_QCOW2: &str = "Image is not in qcow2 format";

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
        Self { node: node.to_owned(), has_tag, bytes: image["actual-size"].as_u64().unwrap_or(0) }
    }
}

/// The files of all disks of a snapshot, read without a QEMU.
pub(super) async fn images(verb: &'static str, parts: &SnapshotParts) -> DriverResult<BTreeMap<Name, Image>> {
    let mut images = BTreeMap::new();
    for (disk, path) in &parts.disks {
        images.insert(disk.clone(), image(verb, path, &parts.tag).await?);
    }
    Ok(images)
}

async fn image(verb: &'static str, path: &Path, tag: &str) -> DriverResult<Image> {
    // Read while a QEMU may have the file open: only this driver changes what is read here.
    let told = qemu_img(verb, &["info", "-U", "--output=json"], path).await?;
    let told: Value = serde_json::from_slice(&told).map_err(|e| fail(verb, Refused, e.to_string()))?;
    Ok(Image::read("", &told, tag))
}

pub(super) async fn has_tag(verb: &'static str, path: &Path, tag: &str) -> DriverResult<bool> {
    match image(verb, path, tag).await {
        Err(other) if other.message.contains(NOT_QCOW2) => Ok(false),
        image => Ok(image?.has_tag),
    }
}

/// Takes (`-c`), reverts to (`-a`) or deletes (`-d`) a snapshot in a file that nobody has open.
pub(super) async fn snapshot(verb: &'static str, path: &Path, what: &str, tag: &str) -> DriverResult<()> {
    qemu_img(verb, &["snapshot", what, tag], path).await.map(drop)
}

/// Reverts either all disks or none. If the snapshot of one disk cannot be read, its VM must not get disks of two instants. So each disk
/// keeps its current state under a tag of its own until all are reverted. After an interrupted call, the next one finds these tags.
pub(super) async fn put_back(verb: &'static str, parts: &SnapshotParts) -> DriverResult<()> {
    let before = format!("before-{}", parts.tag);
    // A single disk does not change if it cannot be reverted.
    let several = parts.disks.len() > 1;
    let keep = |what: &'static str| all(verb, parts.disks.values().filter(move |_| several), what, &before);
    for path in parts.disks.values().filter(|_| several) {
        if !has_tag(verb, path, &before).await? {
            snapshot(verb, path, "-c", &before).await?;
        }
    }
    match all(verb, parts.disks.values(), "-a", &parts.tag).await {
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

async fn all<'a>(
    verb: &'static str,
    paths: impl Iterator<Item = &'a PathBuf>,
    what: &str,
    tag: &str,
) -> DriverResult<()> {
    for path in paths {
        snapshot(verb, path, what, tag).await?;
    }
    Ok(())
}

/// Runs `qemu-img` on a qcow2 file.
pub(super) async fn qemu_img(verb: &'static str, words: &[&str], path: &Path) -> DriverResult<Vec<u8>> {
    let mut command = Command::new("qemu-img");
    command.args(words).arg("--image-opts").arg(options(path));
    run(verb, command, path).await
}

/// Runs a command that uses this file.
pub(super) async fn run(verb: &'static str, command: Command, path: &Path) -> DriverResult<Vec<u8>> {
    run_with(verb, command, Stdio::null(), path).await
}

/// The same with this standard input.
pub(super) async fn run_with(
    verb: &'static str,
    mut command: Command,
    input: Stdio,
    path: &Path,
) -> DriverResult<Vec<u8>> {
    command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let failed = |e| fail(verb, Transient, format!("qemu-img: {e}"));
    let child = command.spawn().map_err(failed)?;
    let pid = child.id();
    let run = unless_stalled(IMAGE_DEADLINE, || pid, child.wait_with_output()).await;
    let run = run.map_err(|_| fail(verb, Transient, format!("qemu-img timed out: {}", path.display())))?;
    let run = run.map_err(failed)?;
    match run.status.success() {
        true => Ok(run.stdout),
        false => Err(fail(verb, Refused, words_of(&run.stderr))),
    }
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
        assert!(!has_tag("test", &file, "one").await.unwrap());
        let attached = Command::new("losetup").args(["--find", "--show"]).arg(&file).output().await.unwrap();
        assert!(attached.status.success(), "{attached:?}");
        let device = PathBuf::from(String::from_utf8_lossy(&attached.stdout).trim());
        let found = has_tag("test", &device, "one").await;
        Command::new("losetup").arg("--detach").arg(&device).status().await.unwrap();
        assert!(!found.unwrap());
    }
}
