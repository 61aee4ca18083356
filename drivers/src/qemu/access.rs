//! Opens the files of disks, or finds out how they can be opened on this host.
//!
//! An access to a file on a network share waits as long as its server is gone, and cannot be interrupted. So this
//! is done on threads of its own, with a deadline.

use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;

use dunlin_model::vm::{Disk, DiskCache, DiskFormat, DiskSource};
use rustix::fs::{Mode, OFlags};
use tokio::time::timeout;

use super::block_nodes::{Access, FileKind};
use super::caching::Aio;
use super::fault::Fault;
use super::fd_sets::FdSets;
use super::owner::Owner;
use super::{disk_chain, fast_path};
use crate::hypervisor::LaunchDisk;
use crate::on_own_thread;

/// How long a file may take to answer. A healthy server needs milliseconds, and a busy one a second.
const ANSWER_DEADLINE: Duration = Duration::from_secs(10);
/// The largest alignment that direct I/O needs.
const BLOCK_BYTES: u64 = 4096;

/// Whether a disk bypasses the host's cache although its mode does not demand that. Found out by trying it.
fn is_direct(disk: &LaunchDisk) -> bool {
    let direct = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    // QEMU refuses to write directly to a file that it may not grow, and that ends within a block.
    let is_cut = || {
        disk.format == DiskFormat::Raw
            && disk.path.metadata().is_ok_and(|meta| !meta.len().is_multiple_of(BLOCK_BYTES))
    };
    // The guest has a cache of its own. The extents of other formats may end within a block.
    let is_default = disk.cache.is_default() && matches!(disk.format, DiskFormat::Raw | DiskFormat::Qcow2);
    // Another host's writes would make the cache of a shared disk stale.
    (disk.shared || is_default) && !is_cut() && rustix::fs::open(&disk.path, direct, Mode::empty()).is_ok()
}

/// How a program opens this disk by its path.
fn look(disk: &LaunchDisk) -> Access {
    if disk.network.is_some() {
        return Access::default();
    }
    let is_device = disk.path.metadata().is_ok_and(|meta| meta.file_type().is_block_device());
    let kind = if is_device { FileKind::Device } else { FileKind::Regular };
    Access { kind, is_direct: is_direct(disk), ..Access::named(disk.path.display().to_string()) }
}

/// The same with a deadline. If its file does not answer, the thread that waits for it is left behind.
pub(super) async fn by_path(disk: &LaunchDisk) -> Result<Access, Fault> {
    let file = disk.clone();
    in_time(&disk.path, move || look(&file)).await
}

/// Opens the files of a disk for the process of a guest, and adds them to `sets`. After an error these are closed.
pub(super) async fn open(
    disk: &LaunchDisk,
    read_only: bool,
    aio: Aio,
    sets: &mut FdSets,
) -> Result<Access, Fault> {
    if disk.network.is_some() {
        return Ok(Access::default());
    }
    let (file, mut taken) = (disk.clone(), std::mem::take(sets));
    let work = move || {
        Ok::<_, Fault>((disk_chain::open(&file, read_only, is_direct(&file), aio, &mut taken)?, taken))
    };
    let (access, taken) = in_time(&disk.path, work).await??;
    *sets = taken;
    Ok(access)
}

/// The image of a CD or a floppy disk as a disk, so that it is opened like others.
pub(super) fn medium(path: &Path) -> LaunchDisk {
    let disk = Disk::new("medium".parse().expect("it is a name"), DiskSource::Path(String::new()));
    LaunchDisk::of(
        &Disk { format: DiskFormat::Raw, read_only: true, cache: DiskCache::Writeback, ..disk },
        path.to_owned(),
    )
}

impl Owner {
    /// Opens the files of a disk, and passes them to the running process.
    pub(super) async fn pass_disk(&self, disk: &LaunchDisk, read_only: bool) -> Result<Access, Fault> {
        let mut sets = self.new_fd_sets().await?;
        let events = super::aio_events::promise(fast_path::of(&self.site).await.aio, 1);
        let access = open(disk, read_only, events.aio, &mut sets).await?;
        if access.origin.is_some() {
            return Err(Fault::Refused(format!(
                "disk {} is not completely restored, and needs a restart",
                disk.name
            )));
        }
        self.pass(sets).await?;
        Ok(access)
    }
}

/// Whether this file exists, with the same deadline.
pub(super) async fn is_there(path: &Path) -> Result<bool, Fault> {
    let file = path.to_owned();
    in_time(path, move || file.exists()).await
}

/// Runs `work`, which is about the file at `path`, on a thread of its own with the same deadline.
pub(super) async fn in_time<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    within(ANSWER_DEADLINE, path, work).await
}

async fn within<T: Send + 'static>(
    limit: Duration,
    path: &Path,
    look: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    let silent = |_| Fault::Busy(format!("{} does not answer", path.display()));
    let looked = timeout(limit, on_own_thread(move || Ok(look()))).await.map_err(silent)?;
    looked.map_err(|source| Fault::File { verb: "cannot look at", path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use dunlin_model::vm::DiskBus;
    use rustix::fs::{CWD, mkfifoat};

    use super::*;

    #[test]
    fn a_raw_disk_that_ends_within_a_block_is_cached() {
        let file = tempfile::NamedTempFile::new_in("/var/tmp").expect("a file");
        let disk = LaunchDisk { shared: true, ..medium(file.path()) };
        for (bytes, expected) in [(8192, true), (8704, false)] {
            file.as_file().set_len(bytes).expect("it grows");
            assert_eq!(is_direct(&disk), expected);
        }
    }

    /// A file that cannot be opened does not block the caller.
    #[tokio::test]
    async fn a_silent_file_holds_nobody_up() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = |name: &str| LaunchDisk {
            name: "vda".parse().expect("it is a name"),
            path: folder.path().join(name),
            network: None,
            format: DiskFormat::Raw,
            bus: DiskBus::default(),
            read_only: false,
            shared: true,
            cache: DiskCache::default(),
            sector_bytes: None,
            shareable: false,
            is_external: false,
            port: None,
            serial: String::new(),
        };
        let (silent, plain) = (disk("silent"), disk("plain"));
        mkfifoat(CWD, &silent.path, Mode::RUSR | Mode::WUSR).expect("a pipe");
        let file = silent.clone();
        let looked = within(Duration::from_millis(10), &silent.path, move || look(&file)).await;
        let fault = looked.expect_err("nobody writes to it");
        assert!(fault.to_string().contains("silent does not answer"), "{fault}");
        // Ends the thread that was left behind.
        File::options().write(true).open(&silent.path).expect("it is being opened");
        File::create(&plain.path).expect("a file");
        assert_eq!(by_path(&plain).await.expect("it answers").kind, FileKind::Regular);
    }
}
