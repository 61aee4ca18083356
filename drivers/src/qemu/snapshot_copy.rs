//! Reads a disk as it was in a snapshot, or copies it to a new file, while a guest uses the disk.
//!
//! The data of a snapshot is not overwritten as long as the snapshot exists, since QEMU writes new data elsewhere.
//! So `qemu-img` may read it while a QEMU has the file open (`-U`). If the snapshot still exists afterwards,
//! everything that was read is right: QEMU takes a snapshot off the list before it reuses its space.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::disk_copy::{COPY_DEADLINE, convert, required_bytes};
use super::fail;
use super::snapshot_files::{has_tag, options, qemu_img, run};
use crate::error::DriverErrorKind::{Refused, Transient};
use crate::hypervisor::{DriverResult, OnPercent, SnapshotDisk};
use crate::nbd::{self, Access, NbdDisk};
use crate::on_own_thread;

/// Maximum number of snapshots that are searched in a file. QEMU opens no file with more.
const SNAPSHOTS_MAX: u32 = 65_536;

/// Maximum size of a copy, bytes: data that cannot be compressed is stored as it is.
pub(super) async fn measure(disk: &SnapshotDisk) -> DriverResult<u64> {
    const VERB: &str = "measure_snapshot_disk";
    let snapshot = named(disk);
    let words = ["measure", "-U", "--output=json", "-O", "qcow2", "-l", &snapshot];
    required_bytes(VERB, &qemu_img(VERB, &words, &disk.path).await?)
}

pub(super) async fn copy(
    disk: &SnapshotDisk,
    file: &Path,
    packed: bool,
    tell: &OnPercent,
) -> DriverResult<()> {
    const VERB: &str = "copy_snapshot_disk";
    let (now_bytes, then_bytes) = sizes(VERB, disk).await?;
    if then_bytes > now_bytes {
        let why = format!(
            "disk {} was larger in this snapshot than it is now, and cannot be read to its end: revert the VM to the snapshot first",
            disk.name
        );
        return Err(fail(VERB, Refused, why));
    }
    let mut command = Command::new("qemu-img");
    command.args(["convert", "-U", "-p", "-O", "qcow2", "-l", &named(disk)]);
    command.args(packed.then_some("-c"));
    command.arg("--image-opts").arg(options(&disk.path)).arg(file);
    convert(VERB, command, COPY_DEADLINE, tell).await?;
    check(VERB, disk).await?;
    if then_bytes < now_bytes {
        let mut shrink = Command::new("qemu-img");
        shrink.args(["resize", "-q", "--shrink", "--image-opts"]).arg(options(file));
        shrink.arg(then_bytes.to_string());
        run(VERB, shrink, file).await?;
    }
    Ok(())
}

/// Fails if the snapshot does not exist any more, since what was read may then be wrong.
pub(super) async fn check(verb: &'static str, disk: &SnapshotDisk) -> DriverResult<()> {
    if has_tag(verb, &disk.path, &disk.tag).await? {
        return Ok(());
    }
    Err(fail(verb, Refused, "the snapshot was deleted while it was read"))
}

/// Opens the disk as it was in the snapshot, served by a `qemu-nbd`.
pub(super) async fn read(disk: &SnapshotDisk, folder: PathBuf) -> DriverResult<NbdDisk> {
    const VERB: &str = "read_snapshot_disk";
    let (now_bytes, then_bytes) = sizes(VERB, disk).await?;
    if then_bytes > now_bytes {
        let why = "it was larger in this snapshot than it is now, and cannot be read to its end";
        return Err(fail(VERB, Refused, why));
    }
    let (path, tag) = (disk.path.clone(), disk.tag.clone());
    let serve = move || nbd::serve(&path, Access::Snapshot(&tag), &folder);
    on_own_thread(serve).await.map_err(|e| fail(VERB, Refused, e.to_string()))
}

/// The snapshot as an option of `qemu-img`.
fn named(disk: &SnapshotDisk) -> String {
    format!("snapshot.name={}", disk.tag)
}

/// The size of the disk now and in the snapshot, bytes. `qemu-img` always reads as much as the disk has now.
async fn sizes(verb: &'static str, disk: &SnapshotDisk) -> DriverResult<(u64, u64)> {
    let (path, tag) = (disk.path.clone(), disk.tag.clone());
    let read = on_own_thread(move || sizes_in(&File::open(path)?, &tag)).await;
    let told = read.map_err(|e| fail(verb, Transient, format!("{}: {e}", disk.path.display())))?;
    told.ok_or_else(|| fail(verb, Refused, format!("disk {} has no snapshot {}", disk.name, disk.tag)))
}

/// Reads both sizes from the file, by QEMU's docs/interop/qcow2.txt, because `qemu-img` does not show the second
/// one. `None` if there is no such snapshot.
fn sizes_in(file: &File, tag: &str) -> io::Result<Option<(u64, u64)>> {
    let eight = |at: u64| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, at).map(|()| u64::from_be_bytes(bytes))
    };
    let (now_bytes, mut at) = (eight(24)?, eight(64)?);
    let mut count = [0; 4];
    file.read_exact_at(&mut count, 60)?;
    for _ in 0..u32::from_be_bytes(count).min(SNAPSHOTS_MAX) {
        let mut head = [0; 40];
        file.read_exact_at(&mut head, at)?;
        let two = |from: usize| u16::from_be_bytes([head[from], head[from + 1]]);
        let (id_bytes, name_bytes) = (u64::from(two(12)), two(14));
        let more_bytes = u64::from(u32::from_be_bytes([head[36], head[37], head[38], head[39]]));
        let name_at = 40 + more_bytes + id_bytes;
        let mut name = vec![0; usize::from(name_bytes)];
        file.read_exact_at(&mut name, at.saturating_add(name_at))?;
        if name == tag.as_bytes() {
            // Files of the oldest version do not contain the size, but their disks cannot have grown since.
            let then_bytes = if more_bytes < 16 { now_bytes } else { eight(at.saturating_add(48))? };
            return Ok(Some((now_bytes, then_bytes)));
        }
        at = at.saturating_add((name_at + u64::from(name_bytes)).next_multiple_of(8));
    }
    Ok(None)
}
