//! The NFS shares of pools: mounts them where nothing is mounted, and unmounts them once no pool needs them.
//!
//! Each path at which the agent has mounted something is noted in a file: so it finds its own mounts again after a restart, and unmounts
//! nothing that somebody else has mounted. The mount outlives the agent, as guests do, and the kernel unmounts nothing that is in use.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use dunlin_model::capabilities::HostPool;
use dunlin_model::desired::PoolOrder;
use dunlin_model::nfs::NfsShare;
use dunlin_pki::Sha256;
use serde::{Deserialize, Serialize};

use super::directory::{self, run};
use super::{HostView, LOOK_INTERVAL, PoolVerbs, away, silent};
use crate::durable;
use crate::pools::PoolOrders;

/// Folder of these files in the agent's data folder.
const FOLDER: &str = "mounts";
/// Layout of the files.
const VERSION: u32 = 1;

/// Longest that a mount may take, s: a server that is there answers within one, and for one that is not the kernel waits for minutes.
const MOUNT_MAX_S: &str = "60";
/// How long a program that took longer may take to end by itself, s.
const END_GRACE_S: &str = "5";
/// The program that mount(8) needs for shares.
const HELPER: &str = "/sbin/mount.nfs4";
/// How mount.nfs4(8) says that nobody has answered.
const SILENCE: [&str; 3] = ["timed out", "No route to host", "Network is unreachable"];

/// The share of a pool. Once it is mounted, it is a directory.
#[derive(Debug)]
pub(super) struct Nfs(pub(super) NfsShare);

#[async_trait]
impl PoolVerbs for Nfs {
    fn address(&self, _: &PoolOrder) -> String {
        self.0.to_string()
    }

    fn look_interval(&self) -> Duration {
        LOOK_INTERVAL
    }

    async fn look(&self, host: HostView<'_>, order: &PoolOrder) -> HostPool {
        match provide(host, &self.0, order).await {
            Ok(()) => directory::look(host.orders, order).await,
            Err(why) => away(order, why),
        }
    }
}

/// The note of something that the agent has mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mounted {
    version: u32,
    /// The path of the mount point, as written in the pool's spec.
    path: String,
    source: String,
}

impl Mounted {
    fn file(&self, folder: &Path) -> PathBuf {
        folder.join(Sha256::hex(self.path.as_bytes()))
    }

    fn is_noted(&self, folder: &Path) -> bool {
        noted(folder).is_ok_and(|all| all.contains(self))
    }

    /// Does a pool need it? A slash at the end of the path makes no difference, and a pool in maintenance needs nothing.
    fn is_needed(&self, orders: &PoolOrders) -> bool {
        let mut used = orders.by_name.values().filter(|order| !order.maintenance);
        used.any(|order| Path::new(&order.path) == Path::new(&self.path))
    }
}

/// All notes. Files that cannot be read are ignored.
fn noted(folder: &Path) -> io::Result<Vec<Mounted>> {
    let entries = match fs::read_dir(folder) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let read = |entry: fs::DirEntry| serde_json::from_slice(&fs::read(entry.path()).ok()?).ok();
    let all = entries.flatten().filter(|entry| !durable::is_half_made(&entry.path()));
    Ok(all.filter_map(read).filter(|mounted: &Mounted| mounted.version == VERSION).collect())
}

fn folder(host: HostView<'_>) -> PathBuf {
    host.data_dir.join(FOLDER)
}

/// The path without links, and what is mounted there. Only the folder above it is touched: a share at the path itself may not answer.
fn look(path: &str) -> io::Result<(PathBuf, Option<String>)> {
    let path = Path::new(path);
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::other("it is not a directory path"));
    };
    let at = parent.canonicalize()?.join(name);
    let source = crate::mounts::source_at(&at)?;
    Ok((at, source))
}

/// Makes the directory. Refuses one with files in it, which the mount would hide.
fn make_place(path: &str) -> io::Result<()> {
    let path = Path::new(path);
    fs::create_dir_all(path)?;
    if fs::symlink_metadata(path)?.is_symlink() {
        return Err(io::Error::other("it is a symlink; use its target as the pool's path"));
    }
    match fs::read_dir(path)?.next() {
        Some(_) => Err(io::Error::other("the directory is not empty")),
        None => Ok(()),
    }
}

/// Makes sure that the share of a pool is mounted at its path.
async fn provide(host: HostView<'_>, share: &NfsShare, order: &PoolOrder) -> Result<(), String> {
    let wanted = Mounted { version: VERSION, path: order.path.clone(), source: share.to_string() };
    let failed = |why: String| format!("{share} cannot be mounted at {}: {why}", order.path);
    if find(&wanted, folder(host)).await.map_err(|e| failed(e.to_string()))? {
        return Ok(());
    }
    match mount(share, &order.path).await {
        Ok(()) => {
            confirm(&wanted).await.map_err(failed)?;
            tracing::info!(source = wanted.source, path = wanted.path, "mounted the share of a storage pool");
            Ok(())
        }
        Err(said) if said.is_empty() || SILENCE.iter().any(|mark| said.contains(mark)) => Err(silent(share)),
        Err(_) if !Path::new(HELPER).exists() => Err(failed(format!(
            "this host has no mount.nfs4; install the package {}",
            dunlin_program::distribution().package("nfs-common")
        ))),
        Err(said) => Err(failed(cure(share, &said))),
    }
}

/// Is the share mounted? If not, makes the directory and notes the mount, before anything is mounted.
async fn find(wanted: &Mounted, folder: PathBuf) -> io::Result<bool> {
    let mounted = wanted.clone();
    let found = durable::on_own_thread(move || match look(&mounted.path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        found => Ok(found?.1),
    });
    match found.await? {
        Some(source) if source == wanted.source => return Ok(true),
        Some(source) => {
            let other = Mounted { source, ..wanted.clone() };
            if !other.is_noted(&folder) {
                let source = &other.source;
                return Err(io::Error::other(format!(
                    "{source} is mounted there; unmount it, or choose another path"
                )));
            }
            // The pool had another share before.
            release(&other, &folder).await?;
        }
        None => {}
    }
    let mounted = wanted.clone();
    let prepare = move || {
        make_place(&mounted.path)?;
        fs::create_dir_all(&folder)?;
        durable::replace(&mounted.file(&folder), &serde_json::to_vec(&mounted)?)
    };
    durable::on_own_thread(prepare).await?;
    Ok(false)
}

async fn mount(share: &NfsShare, path: &str) -> Result<(), String> {
    let (options, source) = (share.mount_options(), share.to_string());
    let words = ["-k", END_GRACE_S, MOUNT_MAX_S, "mount", "-t", "nfs4", "-o", &options, &source];
    run("timeout", &words, Path::new(path)).await.map(drop)
}

/// Is the share mounted now, and under its name? Its path on the server may be a link, or lead to another server. Then the kernel shows the
/// real name, and the next look would take the mount for somebody else's.
async fn confirm(wanted: &Mounted) -> Result<(), String> {
    let path = wanted.path.clone();
    let found = durable::on_own_thread(move || look(&path)).await.map_err(|e| e.to_string())?;
    match found {
        (_, Some(source)) if source == wanted.source => Ok(()),
        (at, Some(source)) => {
            unmount(&at).await?;
            Err(format!("its server calls it {source}; give the pool that name"))
        }
        (_, None) => Err("mount did not mount anything".to_owned()),
    }
}

async fn unmount(at: &Path) -> Result<(), String> {
    run("timeout", &["-k", END_GRACE_S, MOUNT_MAX_S, "umount"], at).await.map(drop)
}

/// The message of the program, or instead what to do about the problem.
fn cure(share: &NfsShare, said: &str) -> String {
    let NfsShare { server, export, .. } = share;
    let says = |marks: &[&str]| marks.iter().any(|mark| said.contains(mark));
    if says(&["Failed to resolve", "temporarily unavailable"]) {
        format!("this host cannot resolve {server}")
    } else if says(&["access denied"]) {
        format!("{server} refuses this host; add it to the export, with no_root_squash")
    } else if says(&["No such file or directory"]) {
        format!("{server} does not export {export}")
    } else if says(&["not supported"]) {
        format!("{server} does not support this NFS version; try the mount option vers=4.1")
    } else if says(&["Connection refused"]) {
        format!("no NFS server is running on {server}")
    } else {
        said.to_owned()
    }
}

/// Unmounts what was mounted here and no pool needs any more, as soon as nobody uses it.
pub async fn clear(host: HostView<'_>) {
    if host.orders.host.is_none() {
        // Without a desired set the agent knows of no pool.
        return;
    }
    loop {
        let folder = folder(host);
        let all = durable::on_own_thread({
            let folder = folder.clone();
            move || noted(&folder)
        });
        let mut left = all.await.unwrap_or_default();
        left.retain(|mounted| !mounted.is_needed(host.orders));
        if left.is_empty() {
            return;
        }
        for mounted in &left {
            if let Err(error) = release(mounted, &folder).await {
                tracing::debug!(source = mounted.source, path = mounted.path, %error, "a share that no storage pool needs stays mounted");
            }
        }
        host.environment.timer.sleep(LOOK_INTERVAL).await;
    }
}

/// Unmounts every share that the agent with this data folder has mounted. Returns those that stay, each with the error.
pub async fn release_all(data_dir: &Path) -> Vec<String> {
    let (folder, mut failures) = (data_dir.join(FOLDER), Vec::new());
    for mounted in noted(&folder).unwrap_or_default() {
        if let Err(error) = release(&mounted, &folder).await {
            failures.push(format!("{} is still mounted: {error}", mounted.path));
        }
    }
    failures
}

/// Unmounts a share and removes its note. It may be mounted more than once, if an agent was interrupted while it mounted it.
async fn release(mounted: &Mounted, folder: &Path) -> io::Result<()> {
    loop {
        let path = mounted.path.clone();
        let found = durable::on_own_thread(move || look(&path)).await;
        match found {
            Ok((at, Some(source))) if source == mounted.source => {
                let stays = |why: String| io::Error::other(format!("{source} is still mounted there: {why}"));
                unmount(&at).await.map_err(stays)?;
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => break,
        }
    }
    tracing::info!(source = mounted.source, path = mounted.path, "a share is not mounted any more");
    let file = mounted.file(folder);
    durable::on_own_thread(move || durable::remove(&file)).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::sync::Arc;

    use tempfile::TempDir;

    use super::*;
    use crate::fixtures::pool_order;

    /// A share is mounted neither over files nor at a link.
    #[test]
    fn a_share_is_mounted_on_an_empty_directory() {
        let dir = TempDir::new().unwrap();
        let check = |name: &str, problem: &str| {
            let made = make_place(&dir.path().join(name).display().to_string());
            assert_eq!(made.map_err(|e| e.to_string()).err().unwrap_or_default(), problem, "{name}");
        };
        check("pools/new", "");
        check("pools/new", "");
        check("pools", "the directory is not empty");
        symlink("pools/new", dir.path().join("link")).unwrap();
        check("link", "it is a symlink; use its target as the pool's path");
    }

    /// If a share cannot be mounted, the message says what to do.
    #[test]
    fn problems_come_with_a_cure() {
        let share = "nas:/vms".parse().unwrap();
        let check = |said: &str, cured: &str| assert_eq!(cure(&share, said), cured);
        let resolve = "mount.nfs4: Failed to resolve server nas: Name or service not known";
        check(resolve, "this host cannot resolve nas");
        let denied = "mount.nfs4: access denied by server while mounting nas:/vms";
        check(denied, "nas refuses this host; add it to the export, with no_root_squash");
        let missing =
            "mount.nfs4: mounting nas:/vms failed, reason given by server: No such file or directory";
        check(missing, "nas does not export /vms");
        check("mount.nfs4: Connection refused", "no NFS server is running on nas");
        check(
            "mount: /srv/vms: must be superuser to use mount.",
            "mount: /srv/vms: must be superuser to use mount.",
        );
    }

    /// A share is not unmounted under a pool that was created again with a slash at the end of its path.
    #[test]
    fn a_share_stays_while_a_pool_has_its_path() {
        let check = |path: &str, maintenance: bool, expected: bool| {
            let order = PoolOrder { maintenance, ..pool_order(0, Path::new(path)) };
            let orders = Arc::new([("a".parse().unwrap(), order)].into());
            let source = "nas:/vms".to_owned();
            let mounted = Mounted { version: VERSION, path: "/srv/vms".to_owned(), source };
            assert_eq!(mounted.is_needed(&PoolOrders { host: None, by_name: orders }), expected, "{path}");
        };
        check("/srv/vms", false, true);
        check("/srv/vms/", false, true);
        check("/srv/vms2", false, false);
        check("/srv/vms", true, false);
    }

    /// After a restart the agent recognizes what it has mounted, and nothing else.
    #[test]
    fn what_was_mounted_is_remembered() {
        let dir = TempDir::new().unwrap();
        let mounted = |source: &str| Mounted {
            version: VERSION,
            path: "/srv/vms".to_owned(),
            source: source.to_owned(),
        };
        assert!(!mounted("nas:/vms").is_noted(&dir.path().join("none")));
        let text = serde_json::to_vec(&mounted("nas:/vms")).unwrap();
        durable::replace(&mounted("nas:/vms").file(dir.path()), &text).unwrap();
        fs::write(dir.path().join("other"), "{}").unwrap();
        assert!(mounted("nas:/vms").is_noted(dir.path()) && !mounted("nas:/old").is_noted(dir.path()));
    }
}
