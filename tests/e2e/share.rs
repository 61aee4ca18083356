//! Tests storage pools on shares that the hosts mount, each in its own mount namespace. Hosts, mounts and guests are real. The server is
//! simulated, except where `tests/nested/nfs` provides one.

use std::ops::Range;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, FleetOptions, Ring, console, eventually};

use super::network_disk::Address;
use super::pool;
use super::snapshot::{last, later};

/// Limit for the hosts to check a pool again or to unmount its share, which they do every 10 s.
const LOOK_LIMIT: Duration = Duration::from_secs(60);
/// Limit for one migration and the next tick of the guest.
const MOVE_LIMIT: Duration = Duration::from_secs(60);
/// Limit for a guest to fill its disk. It starts three programs for each cluster, which takes longer than a boot on a nested host.
const FILL_LIMIT: Duration = Duration::from_secs(240);
/// Variable with the folder that this machine's own NFS server exports, if there is one.
const EXPORT: &str = "DUNLIN_NFS_EXPORT";
const HOSTS: [&str; 2] = ["host-1", "host-2"];
/// Folder of the program that hosts use to mount a simulated share.
const PROGRAMS: &str = "sbin";
/// Another name of the share: a link in it that points to itself.
const LINK: &str = "link";

/// Clusters of a qcow2 file that a guest fills one after the other. They come after its ticks.
const FILLED: Range<usize> = 544..844;
/// Size of each cluster, bytes.
const CLUSTER_BYTES: usize = 64 << 10;

/// A server with one share.
pub(crate) struct Nas {
    address: String,
    /// Path of the share on the server, and the folder where the test finds its files.
    export: PathBuf,
    pub(crate) files: PathBuf,
    is_played: bool,
}

impl Nas {
    pub(crate) fn start(fleet: &Fleet) -> anyhow::Result<Self> {
        let address = Address::free(fleet)?.host;
        if let Some(exported) = std::env::var_os(EXPORT).map(PathBuf::from) {
            // Each test needs its own folder. Otherwise the next cluster would find files that belong to another one.
            let export = exported.join(fleet.scratch().file_name().context("a folder without a name")?);
            std::fs::create_dir(&export)?;
            let nas = Self { address, files: export.clone(), export, is_played: false };
            nas.equip(fleet)?;
            return Ok(nas);
        }
        let (export, files) = (PathBuf::from("/export/vms"), fleet.scratch().join("nas"));
        let nas = Self { address, export, files, is_played: true };
        nas.play(fleet)?;
        Ok(nas)
    }

    /// Gives the hosts a program that mounts a local folder instead of asking a server, in place of the one from the package nfs-common.
    /// mount(8) calls it in the same way, and the mount has the same name.
    fn play(&self, fleet: &Fleet) -> anyhow::Result<()> {
        let (files, share) = (self.files.display(), self.share());
        std::fs::create_dir(&self.files)?;
        run("mount", &["-t", "tmpfs", "-o", "size=1g", &share, &files.to_string()])?;
        let programs = fleet.scratch().join(PROGRAMS);
        let program = programs.join("mount.nfs4");
        std::fs::create_dir(&programs)?;
        let text = format!(
            "#!/bin/sh\ncase \"$1\" in '{share}' | '{share}/{LINK}') exec mount --bind '{files}' \"$2\" ;; esac\n\
             echo \"mount.nfs4: mounting $1 failed, reason given by server: No such file or directory\" >&2\nexit 32\n"
        );
        std::fs::write(&program, text)?;
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755))?;
        // Only hosts that are started after this see the folder.
        HOSTS.iter().try_for_each(|host| fleet.agent(host)?.kill())?;
        fleet.up()?;
        self.equip(fleet)
    }

    /// Makes the share reachable for the hosts of a new cluster.
    pub(crate) fn equip(&self, fleet: &Fleet) -> anyhow::Result<()> {
        let sbin = Path::new("/sbin").canonicalize()?.display().to_string();
        let layers = format!("lowerdir={}:{sbin}", fleet.scratch().join(PROGRAMS).display());
        for host in HOSTS {
            eventually("its agent runs", BOOT_LIMIT, || fleet.agent(host).map_err(|e| e.to_string()))?;
            if self.is_played {
                inside(fleet, host, &["mount", "-t", "overlay", "-o", &layers, "overlay", &sbin])?;
            } else {
                // An NFS server distinguishes its clients by their host names, and here all hosts have the name of the machine.
                let name = format!("echo {host} >/sys/fs/nfs/net/nfs_client/identifier");
                inside(fleet, host, &["sh", "-c", &name])?;
            }
        }
        Ok(())
    }

    pub(crate) fn share(&self) -> String {
        format!("{}:{}", self.address, self.export.display())
    }
}

impl Drop for Nas {
    fn drop(&mut self) {
        if self.is_played
            && let Err(error) = run("umount", &["--lazy", &self.files.display().to_string()])
        {
            tracing::error!(%error, "a test's mount is left");
        }
    }
}

pub(crate) fn run(program: &str, words: &[&str]) -> anyhow::Result<()> {
    let status = Command::new(program).args(words).status().with_context(|| format!("starting {program}"))?;
    ensure!(status.success(), "{program} {}: {status}; it needs root", words.join(" "));
    Ok(())
}

/// Runs a program in the namespaces of a host's agent.
pub(crate) fn inside(fleet: &Fleet, host: &str, words: &[&str]) -> anyhow::Result<()> {
    let pid = fleet.agent(host)?.pid.to_string();
    run("nsenter", &[&["--target", &pid, "--mount", "--net"], words].concat())
}

/// Waits until no host has the share mounted there.
fn unmounted(fleet: &Fleet, path: &Path) -> anyhow::Result<()> {
    eventually("the share is unmounted", LOOK_LIMIT, || {
        let count = |host: &&str| mounts(fleet, host, path).map_err(|e| e.to_string());
        let left: usize = HOSTS.iter().map(count).sum::<Result<_, _>>()?;
        if left == 0 { Ok(()) } else { Err(format!("{left} mounts are left")) }
    })
}

/// Number of mounts at this path, as seen by a host.
fn mounts(fleet: &Fleet, host: &str, path: &Path) -> anyhow::Result<usize> {
    let table = std::fs::read_to_string(format!("/proc/{}/mountinfo", fleet.agent(host)?.pid))?;
    let path = path.display().to_string();
    Ok(table.lines().filter(|line| line.split(' ').nth(4) == Some(path.as_str())).count())
}

mod long {
    use super::*;

    /// The hosts mount the share of a pool. A guest on it is migrated without a copy of its disk, and nothing is written while the share is
    /// not mounted. The share is unmounted when the pool is deleted or in maintenance. If it does not exist, or the server has another name
    /// for it, the error says so.
    #[test]
    fn real_qemu_hosts_mount_the_share_of_a_pool() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        let nas = Nas::start(&fleet)?;
        let path = fleet.scratch().join("pools/share");
        let create = |name: &str, share: &str, path: &Path| {
            let at = path.display().to_string();
            let words =
                ["pool", "create", name, "--nfs", share, "--path", &at, "--mount-options", "vers=4.1"];
            fleet.ok(&words).map(drop)
        };
        create("share", &nas.share(), &path)?;
        pool::ready_on(&fleet, "share", 2)?;
        symlink(".", nas.files.join(LINK))?;
        for (name, share, says) in [
            ("wrong", format!("{}:/none", nas.address), "does not export /none".to_owned()),
            ("linked", format!("{}/{LINK}", nas.share()), format!("its server calls it {}", nas.share())),
        ] {
            create(name, &share, &path.with_file_name(name))?;
            eventually("the hosts say why", LOOK_LIMIT, || {
                let shown = fleet.json(&["pool", "show", name]).map_err(|e| e.to_string())?.to_string();
                if shown.matches(&says).count() == HOSTS.len() { Ok(()) } else { Err(shown) }
            })?;
            fleet.ok(&["pool", "delete", name])?;
        }

        let vm = fleet.create_ticking("web", "image=disk,format=raw,pool=share", &[])?;
        let disk = nas.files.join("volumes").join(vm.metadata.uid.to_string()).join("vda.raw");
        let before = fleet.ticks_beyond(&disk, None, BOOT_LIMIT)?;
        fleet.ok(&["vm", "migrate", "web", "--wait"])?;
        let after = fleet.ticks_beyond(&disk, Some(before.last_seq), MOVE_LIMIT)?;
        assert_eq!((after.first_seq, after.boots), (0, 1), "it lost its past");
        let migrations = fleet.migrations()?;
        let figures =
            migrations.first().and_then(|migration| migration.status.figures).context("no figures")?;
        assert_eq!(figures.disk_bytes, 0, "a disk was copied");
        assert_eq!(std::fs::read_dir(&path)?.count(), 0, "something was written below the share");

        fleet.ok(&["vm", "delete", "web", "--wait"])?;
        fleet.ok(&["pool", "set", "share", "--maintenance", "on"])?;
        unmounted(&fleet, &path)?;
        fleet.ok(&["pool", "set", "share", "--maintenance", "off"])?;
        pool::ready_on(&fleet, "share", 2)?;
        eventually("the pool can go", LOOK_LIMIT, || {
            fleet.ok(&["pool", "delete", "share"]).map(drop).map_err(|e| e.to_string())
        })?;
        unmounted(&fleet, &path)
    }

    /// A qcow2 file grows while its guest is migrated between hosts. Each host sees its current size. Otherwise it would overwrite what the
    /// last host has written.
    #[test]
    fn real_qemu_a_growing_disk_moves_on_a_share() -> anyhow::Result<()> {
        let fleet = Fleet::start(FleetOptions { controllers: 1, hosts: 2, drivers: "qemu" })?;
        fleet.import_guest()?;
        let nas = Nas::start(&fleet)?;
        let (share, path) = (nas.share(), fleet.scratch().join("pools/share").display().to_string());
        let words = ["--nfs", &share, "--path", &path, "--mount-options", "vers=4.1"];
        fleet.ok(&[&["pool", "create", "share"], &words[..]].concat())?;
        pool::ready_on(&fleet, "share", 2)?;
        let vm = fleet.create_ticking("web", "pool=share,size=64,format=qcow2", &[])?;
        later(&fleet, 3)?;

        let fill =
            "yes $i | head -c 65536 >/tmp/c; dd if=/tmp/c of=/dev/vda bs=64k seek=$i conv=fsync 2>/dev/null";
        let all = format!("i={}; while [ $i -lt {} ]; do {fill}; i=$((i+1)); done", FILLED.start, FILLED.end);
        console(&fleet, "web", &format!("sh {all}; touch /tmp/full"), "heard sh i=", MOVE_LIMIT)?;
        for _ in 0..3 {
            fleet.ok(&["vm", "migrate", "web", "--wait"])?;
        }
        let wait = "sh until [ -e /tmp/full ]; do sleep 1; done; echo full-$((40+7))";
        console(&fleet, "web", wait, "full-47", FILL_LIMIT)?;
        let written = last(&fleet)?;
        fleet.ok(&["vm", "destroy", "web", "--wait"])?;

        let disk = nas.files.join("volumes").join(vm.metadata.uid.to_string()).join("vda.qcow2");
        let ring = Ring::at_rest(&disk)?;
        ensure!(
            (ring.first_seq, ring.boots) == (0, 1) && ring.last_seq >= written,
            "{ring:?}, {written} written"
        );
        let raw = fleet.scratch().join("raw").display().to_string();
        run("qemu-img", &["convert", "-f", "qcow2", "-O", "raw", &disk.display().to_string(), &raw])?;
        let content = std::fs::read(&raw)?;
        for (number, cluster) in
            content.chunks(CLUSTER_BYTES).enumerate().skip(FILLED.start).take(FILLED.len())
        {
            let line = format!("{number}\n");
            ensure!(
                cluster.iter().eq(line.as_bytes().iter().cycle().take(CLUSTER_BYTES)),
                "cluster {number} is another's"
            );
        }
        Ok(())
    }
}
