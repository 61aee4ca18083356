//! Tests faults of storage pools. The output names the pool, the host and the reason, and nothing incomplete is left. Hosts and mounts are
//! real, and guests are simulated. Needs root for the mounts.
//!
//! Other faults are tested in the files of their storage: another disk at the same path in `pool`, a full pool in `pool_room`, a wrong
//! password in `lun`, a share that the server does not export in `share`, a volume of another VM in `volume`, and an interrupted upload in
//! `volume_content`.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use dunlin_tests::eventually;

use crate::share::run;
use crate::site::{Daemon, LIMIT, Site};

/// How often a list is read that must always be the same.
const LOOKS: usize = 10;

/// A cluster with the host `h1`.
fn cluster() -> anyhow::Result<(Site, [Daemon; 2])> {
    let site = Site::new()?;
    let controller = site.controller(&site.path("c"))?;
    site.wait_answering()?;
    let token = site.ok(&["token", "create"])?;
    let agent = site.agent("h1", &site.path("h1"), Some(token.trim()), "test")?;
    site.wait_host("h1", "Up")?;
    Ok((site, [controller, agent]))
}

/// A directory that the hosts can use only while it is mounted.
struct Share {
    files: PathBuf,
    at: PathBuf,
}

impl Share {
    fn mount(site: &Site) -> anyhow::Result<Self> {
        let share = Self { files: site.path("nas"), at: site.path("share") };
        std::fs::create_dir(&share.files)?;
        std::fs::create_dir(&share.at)?;
        share.mount_again()?;
        Ok(share)
    }

    fn mount_again(&self) -> anyhow::Result<()> {
        run("mount", &["--bind", &self.files.display().to_string(), &self.at.display().to_string()])
    }

    /// `rw` or `ro`.
    fn remount(&self, access: &str) -> anyhow::Result<()> {
        run("mount", &["-o", &format!("remount,bind,{access}"), &self.at.display().to_string()])
    }

    fn unmount(&self) -> anyhow::Result<()> {
        // A host may be using it at the moment.
        run("umount", &["--lazy", &self.at.display().to_string()])
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Err(error) = self.unmount() {
            tracing::error!(%error, "a test's mount is left");
        }
    }
}

fn create_pool(site: &Site, name: &str, path: &Path) -> anyhow::Result<()> {
    site.ok(&["pool", "create", name, "--path", &path.display().to_string()]).map(drop)
}

/// The line of a pool in the list.
fn listed(site: &Site, pool: &str) -> anyhow::Result<String> {
    let list = site.ok(&["pool", "list", "-o", "wide"])?;
    let line = list.lines().find(|line| line.split(' ').next() == Some(pool));
    line.map(str::to_owned).with_context(|| format!("no pool {pool}: {list}"))
}

fn wait_listed(site: &Site, pool: &str, says: &str) -> anyhow::Result<()> {
    eventually(&format!("the list says {says:?} of pool {pool}"), LIMIT, || {
        let line = listed(site, pool).map_err(|e| format!("{e:#}"))?;
        if line.contains(says) { Ok(()) } else { Err(line) }
    })
}

/// Waits until the only host has the pool.
fn wait_ready(site: &Site, pool: &str) -> anyhow::Result<()> {
    wait_listed(site, pool, " 1/1 ")
}

fn create_vm(site: &Site, name: &str, disk: &str) -> anyhow::Result<()> {
    let words = ["--driver", "test", "--mem-mib", "64", "--disk", disk, "--start"];
    site.ok(&[&["vm", "create", name], &words[..]].concat()).map(drop)
}

/// Waits until a VM that cannot start has this reason in its message.
fn wait_reason(site: &Site, name: &str, says: &str) -> anyhow::Result<()> {
    eventually("the VM says what it waits for", LIMIT, || {
        let vm = site.json(&["vm", "show", name]).map_err(|e| format!("{e:#}"))?;
        let message = vm["status"]["message"].as_str().unwrap_or_default();
        if message.contains(says) { Ok(()) } else { Err(vm["status"].to_string()) }
    })
}

fn is_empty(folder: &Path) -> anyhow::Result<bool> {
    let mut entries = std::fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    Ok(entries.next().is_none())
}

/// Maintenance of a pool is not an error, and nothing uses the pool. A VM that needs it waits, says why, and starts automatically
/// afterwards.
#[test]
fn a_pool_is_in_maintenance() -> anyhow::Result<()> {
    let (site, _daemons) = cluster()?;
    let path = site.path("share");
    std::fs::create_dir(&path)?;
    create_pool(&site, "share", &path)?;
    wait_ready(&site, "share")?;

    site.ok(&["pool", "set", "share", "--maintenance", "on"])?;
    wait_listed(&site, "share", "h1: it is in maintenance")?;
    create_vm(&site, "late", "pool=share,size=8")?;
    wait_reason(&site, "late", "storage pool share is in maintenance")?;
    let told = site.ok(&["doctor"])?;
    ensure!(!told.contains("no host has it"), "{told}");
    site.ok(&["pool", "set", "share", "--maintenance", "off"])?;
    site.wait_vm("late", "Running")?;
    site.refused(&["pool", "set", "local", "--maintenance", "on"], 2, &["the storage of each host itself"])
}

/// A directory belongs to one pool of one cluster. A second pool is refused, and the error names the first one.
#[test]
fn a_directory_has_one_pool() -> anyhow::Result<()> {
    let (site, _daemons) = cluster()?;
    let path = site.path("share");
    std::fs::create_dir(&path)?;
    create_pool(&site, "share", &path)?;
    wait_ready(&site, "share")?;
    create_pool(&site, "twin", &path)?;
    wait_listed(&site, "twin", &format!("h1: {} belongs to pool share", path.display()))?;

    let (other, _others) = cluster()?;
    create_pool(&other, "share", &path)?;
    wait_listed(&other, "share", &format!("h1: {} belongs to another cluster", path.display()))?;
    ensure!(listed(&site, "share")?.contains(" 1/1 "), "its own cluster has lost it");
    Ok(())
}

mod long {
    use super::*;

    /// The share of a pool is unmounted. A VM that needs it waits and says why, and nothing is written to the empty mount point. When the
    /// share is back, pool and VM continue automatically.
    #[test]
    fn a_pool_is_unmounted() -> anyhow::Result<()> {
        let (site, _daemons) = cluster()?;
        let share = Share::mount(&site)?;
        create_pool(&site, "share", &share.at)?;
        wait_ready(&site, "share")?;

        share.unmount()?;
        let problem = format!("{} has no marker for this pool", share.at.display());
        wait_listed(&site, "share", &format!("h1: {problem}"))?;
        let events = site.ok(&["event", "list"])?;
        let is_it = |line: &&str| line.contains("PoolLost") && line.contains("host/h1");
        let lost = events.lines().find(is_it).with_context(|| format!("no event: {events}"))?;
        ensure!(lost.contains(&format!("storage pool share: {problem}")), "{lost}");

        create_vm(&site, "late", "pool=share,size=8")?;
        wait_reason(&site, "late", "no storage pool share")?;
        ensure!(is_empty(&share.at)?, "something was written where the share was");
        share.mount_again()?;
        site.wait_vm("late", "Running")?;
        wait_ready(&site, "share")
    }

    /// A pool cannot be created on read-only storage. If a pool becomes read-only, new VMs get no disk in it. Both give the reason, and no
    /// part of the disk is left.
    #[test]
    fn a_pool_is_read_only() -> anyhow::Result<()> {
        let (site, _daemons) = cluster()?;
        let share = Share::mount(&site)?;
        share.remount("ro")?;
        create_pool(&site, "share", &share.at)?;
        let problem = format!("h1: {} cannot be prepared: Read-only file system", share.at.display());
        wait_listed(&site, "share", &problem)?;
        for _ in 0..LOOKS {
            // It remains until the host tries again in 10 s.
            let line = listed(&site, "share")?;
            ensure!(line.contains(&problem), "it is not said any more: {line}");
        }
        share.remount("rw")?;
        wait_ready(&site, "share")?;

        share.remount("ro")?;
        create_vm(&site, "late", "pool=share,size=8")?;
        let message = site.wait_vm("late", "Failed")?;
        let says = "storage pool share on host h1: disk vda could not be created: Read-only file system";
        ensure!(message.contains(says), "{message}");
        ensure!(is_empty(&share.files.join("volumes"))?, "something is left of the disk");
        share.remount("rw")?;
        site.ok(&["vm", "start", "late", "--wait"]).map(drop)
    }

    /// A server accepts connections but never answers. Its pool reports that, and VMs on other storage can start. No other pool may have
    /// the same target.
    #[test]
    fn a_server_is_silent() -> anyhow::Result<()> {
        let (site, _daemons) = cluster()?;
        let server = TcpListener::bind("127.0.0.1:0")?;
        let target = format!("iscsi://{}/iqn.2026-01.org.example:tank", server.local_addr()?);
        site.ok(&["pool", "create", "san", "--iscsi", &target])?;
        create_vm(&site, "web", "empty=8")?;
        site.wait_vm("web", "Running")?;
        wait_listed(&site, "san", &format!("h1: {target} does not answer"))?;
        let volume = ["volume", "create", "db", "--pool", "san", "--lun", "1"];
        site.refused(&volume, 5, &["no host sees a LUN of pool san yet"])?;
        site.refused(&["pool", "create", "twin", "--iscsi", &target], 2, &["is the target of pool san"])
    }
}
