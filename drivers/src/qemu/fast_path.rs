//! Probes which of the fast ways to serve a guest work on this host. Guests do not see the difference, so they migrate between all hosts.

use std::io;
use std::path::Path;

use dunlin_model::capabilities::Accel;
use rustix::fs::{Mode, OFlags};
use serde_json::json;

use super::caching::Aio;
use super::confinement::{self, Support};
use super::findings;
use super::probe::{self, BootFailure};
use super::{Site, cpu, tap};

/// What works on this host.
#[derive(Clone, Debug, Default)]
pub(super) struct FastPath {
    /// The kernel moves the packets of guests under KVM.
    pub(super) vhost_net: bool,
    pub(super) aio: Aio,
    /// KVM has [`cpu::NEWER_ENLIGHTENMENTS`].
    pub(super) newer_enlightenments: bool,
    /// What does not work, and why.
    pub(super) fallbacks: Vec<String>,
}

/// Probed only once.
pub(super) async fn of(site: &Site) -> &FastPath {
    findings::of(site).await.fast_path.get_or_init(|| find(site)).await
}

async fn find(site: &Site) -> FastPath {
    let (support, mut fallbacks) = (confinement::support(site).await, Vec::new());
    let accel = if findings::kvm(site).await.usable { Accel::Kvm } else { Accel::Tcg };
    let mut works = |fallback: &str, result: Result<(), String>| {
        result.map_err(|why| fallbacks.push(format!("{fallback} ({why})"))).is_ok()
    };
    let vhost_net = works("no vhost-net", tap::open_vhost().map(drop).map_err(|error| error.to_string()));
    works(
        "no direct I/O for local disks",
        try_direct_io(&site.config.dir).map_err(|error| error.to_string()),
    );
    let io_uring = match probe::hardware(site).await.has_reliable_io_uring {
        true => try_aio(accel, support, Aio::IoUring).await,
        false => Err("it can hang before QEMU 10.0.7 and 10.1.3".to_owned()),
    };
    let aio = if works("no io_uring", io_uring) {
        Aio::IoUring
    } else if works("no native AIO", try_aio(accel, support, Aio::Native).await) {
        Aio::Native
    } else {
        Aio::Threads
    };
    let newer_enlightenments = accel == Accel::Kvm
        && site.config.arch.is_x86()
        && works(
            "fewer enlightenments for Windows",
            boots_with(accel, support, ["-cpu", &cpu::with_all_enlightenments()]).await,
        );
    if !probe::hardware(site).await.exports_from_threads {
        fallbacks.push("no I/O threads by default (they can crash QEMU before release 9)".to_owned());
    }
    FastPath { vhost_net, aio, newer_enlightenments, fallbacks }
}

/// Tries it in the file system of `folder`, which need not exist yet. Other errors, such as a full disk, say nothing about it.
fn try_direct_io(folder: &Path) -> io::Result<()> {
    let folder = folder.ancestors().find(|folder| folder.exists()).unwrap_or(folder);
    let Ok(file) = rustix::fs::open(folder, OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR)
    else {
        return Ok(());
    };
    Ok(rustix::fs::fcntl_setfl(file, OFlags::DIRECT)?)
}

/// QEMU's own program serves as the disk. The process is confined, since `kernel.io_uring_disabled` may allow io_uring to root alone.
async fn try_aio(accel: Accel, support: &Support, aio: Aio) -> Result<(), String> {
    let node = json!({
        "driver": "file", "node-name": "probe", "filename": support.program.to_string_lossy(), "read-only": true, "locking": "off",
        "aio": aio, "cache": { "direct": aio == Aio::Native },
    });
    boots_with(accel, support, ["-blockdev", &node.to_string()]).await
}

async fn boots_with(accel: Accel, support: &Support, option: [&str; 2]) -> Result<(), String> {
    match probe::boots_confined(accel, support, &option).await {
        Ok(_) => Ok(()),
        // QEMU repeats the option before its reason.
        Err(BootFailure::Failed(why) | BootFailure::TimedOut(why)) => {
            Err(why.rsplit("}: ").next().unwrap_or_default().to_owned())
        }
    }
}
