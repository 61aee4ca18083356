//! Tests full disks, which are small file systems in memory. Needs root for the mounts.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use dunlin_tests::eventually;

use crate::site::{Daemon, LIMIT, Site};

/// Most agent sessions that the log can store before it needs more disk space. Each takes some hundred bytes, and the log grows by at least
/// 4 KiB.
const SESSIONS_MAX: usize = 200;

/// A separate file system that is removed when dropped.
pub(crate) struct SmallDisk {
    pub(crate) dir: PathBuf,
}

impl SmallDisk {
    pub(crate) fn mount(dir: PathBuf, size_mib: u64) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&dir)?;
        let options = format!("size={size_mib}m");
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&dir).status()?;
        ensure!(status.success(), "mounting a tmpfs needs root");
        Ok(Self { dir })
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        Ok(disk.f_bavail * disk.f_frsize)
    }

    /// Writes a file until only this much space is free.
    pub(crate) fn fill(&self, leave_bytes: u64) -> anyhow::Result<()> {
        let mut file = File::options().create(true).append(true).open(self.dir.join("filler"))?;
        let block = vec![1; 64 << 10];
        loop {
            let spare = self.free_bytes()?.saturating_sub(leave_bytes);
            let most = usize::try_from(spare)?.min(block.len());
            match file.write(&block[..most]) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                Err(e) if e.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(e) => return Err(e.into()),
            }
        }
    }

    pub(crate) fn relieve(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.dir.join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let status = Command::new("umount").arg("--lazy").arg(&self.dir).status();
        if !status.is_ok_and(|status| status.success()) {
            tracing::error!(dir = %self.dir.display(), "a test's mount is left");
        }
    }
}

fn count(dir: &Path) -> anyhow::Result<usize> {
    Ok(std::fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?.count())
}

/// A controller with an almost full disk refuses new data, names the folder, and keeps answering. Nothing incomplete is left, deletions
/// work, and with more space everything works again. If the disk is completely full, the controller ends with a message, because its log
/// engine cannot continue after a failed write. When it is started again with more space, it has everything that was acknowledged.
#[test]
fn a_controller_on_a_full_disk_loses_nothing() -> anyhow::Result<()> {
    let site = Site::new()?;
    let disk = SmallDisk::mount(site.path("disk"), 160)?;
    let data = disk.dir.join("c");
    let folder = data.display().to_string();
    let mut controller = site.controller(&data)?;
    site.wait_answering()?;
    let token = site.ok(&["token", "create"])?;
    let agent = site.agent("h1", &site.path("h1"), Some(token.trim()), "test")?;
    site.wait_host("h1", "Up")?;
    let image = site.path("image");
    std::fs::write(&image, vec![7; 1 << 20])?;
    let image = image.display().to_string();
    site.ok(&["image", "import", "first", &image])?;
    site.ok(&["vm", "create", "web", "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;

    // Images need more free space than other writes.
    disk.fill(48 << 20)?;
    let (large, blobs) = (site.path("large"), count(&data.join("blobs"))?);
    std::fs::write(&large, vec![9; 8 << 20])?;
    site.refused(
        &["image", "import", "large", &large.display().to_string()],
        6,
        &["no room", &folder, "[no_capacity]"],
    )?;
    assert_eq!(count(&data.join("blobs"))?, blobs, "half of an image is left");
    site.ok(&["vm", "create", "small", "--driver", "test"])?;

    disk.fill(16 << 20)?;
    site.refused(
        &["vm", "create", "late", "--driver", "test"],
        6,
        &["disk", "full", &folder, "[no_capacity]"],
    )?;
    site.refused(&["token", "create"], 6, &["full", "[no_capacity]"])?;
    assert_eq!(site.names("vm")?, ["small", "web"]);
    site.ok(&["vm", "delete", "small", "--wait"])?;
    site.ok(&["image", "delete", "first"])?;
    ensure!(controller.alive()?, "it ended");

    disk.relieve()?;
    site.ok(&["vm", "create", "late", "--driver", "test"])?;
    site.ok(&["image", "import", "large", &large.display().to_string()])?;
    to_the_last_byte(&site, &disk, controller, agent)
}

/// Fills the disk completely. Sooner or later a write of the controller fails, and its log engine stops for good.
fn to_the_last_byte(
    site: &Site,
    disk: &SmallDisk,
    mut controller: Daemon,
    mut agent: Daemon,
) -> anyhow::Result<()> {
    let data = disk.dir.join("c");
    // Opened and closed sessions are written to the log however little space is free.
    for round in 0.. {
        ensure!(round < SESSIONS_MAX, "the log took {round} sessions on a full disk");
        disk.fill(0)?;
        agent.kill()?;
        agent = site.agent("h1", &site.path("h1"), None, "test")?;
        let ended = eventually("h1 comes up, or the controller ends", LIMIT, || {
            if !controller.alive().map_err(|e| e.to_string())? {
                return Ok(true);
            }
            let host = site.run(&["host", "show", "h1", "-o", "json"]).map_err(|e| e.to_string())?;
            if host.stdout.contains("\"phase\": \"Up\"") { Ok(false) } else { Err(host.stderr) }
        })?;
        if ended {
            println!("the controller ended in session {round} on the full disk");
            break;
        }
    }
    controller.ends_saying(&["the controller had to stop", "No space left on device"])?;
    site.controller(&data)?.ends_saying(&["cannot open the store", "No space left on device"])?;
    disk.relieve()?;
    let mut controller = site.controller(&data)?;
    site.wait_host("h1", "Up")?;
    assert_eq!(site.names("vm")?, ["late", "web"]);
    assert_eq!(site.names("image")?, ["large"]);
    site.wait_vm("web", "Running")?;
    site.ok(&["vm", "create", "after", "--driver", "test"])?;
    ensure!(controller.alive()? && agent.alive()?, "somebody ended");
    Ok(())
}

/// Projects whose lines in the audit log are longer together than what a full disk may still take: the rest of a block of 4 KiB, and
/// one that is freed meanwhile.
const PROJECTS: usize = 40;

/// Two QEMU hosts, the first with its data on a small disk. On it runs `web`, with a snapshot and a disk that was removed from its spec,
/// and `heavy`, with a full disk. `mover` runs on the second host.
struct Crowded {
    site: Site,
    disk: SmallDisk,
    _daemons: [Daemon; 3],
}

impl Crowded {
    fn new() -> anyhow::Result<Self> {
        let site = Site::new()?;
        let disk = SmallDisk::mount(site.path("disk"), 320)?;
        let controller = site.controller(&site.path("c"))?;
        site.wait_answering()?;
        let join = |name: &str, data: &Path| {
            let token = site.ok(&["token", "create"])?;
            let agent = site.agent(name, data, Some(token.trim()), "qemu")?;
            site.wait_host(name, "Up")?;
            anyhow::Ok(agent)
        };
        let _daemons = [controller, join("h1", &disk.dir.join("h1"))?, join("h2", &site.path("h2"))?];
        let guest = dunlin_tests::fleet::guest_dir()?;
        let data = site.path("data");
        std::fs::write(&data, vec![7; HEAVY_BYTES])?;
        for (name, file) in
            [("kernel", guest.join("vmlinux")), ("initrd", guest.join("initrd.img")), ("data", data)]
        {
            site.ok(&["image", "import", name, &file.display().to_string()])?;
        }
        // At the usual pace the ticks need another cluster of the disk every 13 s, which halts the guest once the host's disk is full.
        let cmdline = format!("{} tick.slow=1", std::fs::read_to_string(guest.join("cmdline"))?.trim());
        let create = |name: &str, disks: &[&str]| {
            let kernel = ["--kernel", "kernel", "--initrd", "initrd", "--cmdline", &cmdline];
            let words =
                [&["vm", "create", name, "--mem-mib", "128"], &kernel[..], disks, &["--start", "--wait"]];
            site.ok(&words.concat())
        };
        site.ok(&["host", "cordon", "h2"])?;
        create("web", &["--disk", "empty=8,format=qcow2", "--disk", "empty=8,format=qcow2"])?;
        create("heavy", &["--disk", "image=data,format=raw"])?;
        site.ok(&["host", "uncordon", "h2"])?;
        site.ok(&["host", "cordon", "h1"])?;
        create("mover", &[])?;
        site.ok(&["host", "uncordon", "h1"])?;
        Ok(Self { site, disk, _daemons })
    }

    /// Waits until the guest `web` has written this many more ticks.
    fn ticks(&self, more: usize) -> anyhow::Result<()> {
        let count = || {
            let log = self.site.run(&["vm", "logs", "web"]).map_err(|e| e.to_string())?.stdout;
            Ok::<_, String>(log.lines().filter(|line| line.starts_with("tick ")).count())
        };
        let before = count().map_err(anyhow::Error::msg)?;
        eventually("web writes", LIMIT, || match count()? {
            now if now >= before + more => Ok(()),
            now => Err(format!("{now} records, {before} before")),
        })
    }

    /// Waits until the output of a command contains all of these words.
    fn says(&self, words: &[&str], parts: &[&str]) -> anyhow::Result<()> {
        eventually(&format!("{words:?} says {parts:?}"), LIMIT, || {
            let said = self.site.run(words).map_err(|e| e.to_string())?.stdout;
            if parts.iter().all(|part| said.contains(part)) { Ok(()) } else { Err(said) }
        })
    }
}

impl Drop for Crowded {
    /// The guests would otherwise keep running without their agents.
    fn drop(&mut self) {
        for name in ["web", "heavy", "mover"] {
            // Fails if the VM does not exist, which is fine.
            let _ = self.site.run(&["vm", "delete", name, "--wait", "--wait-s", "60"]);
        }
    }
}

/// Data of a VM on the disk that becomes full, bytes.
const HEAVY_BYTES: usize = 32 << 20;

mod long {
    use super::*;

    /// An audit log on a full disk: the controller works, the doctor says what is wrong, and the lines come when there is room. Those
    /// that a controller takes with it when it ends are said to be missing.
    #[test]
    fn an_audit_log_on_a_full_disk_hides_nothing() -> anyhow::Result<()> {
        let site = Site::new()?;
        let data = site.path("c");
        let disk = SmallDisk::mount(data.join("audit"), 1)?;
        let controller = site.controller(&data)?;
        site.wait_answering()?;
        let write_on_full_disk = |prefix: &str| {
            disk.fill(0)?;
            for number in 0..PROJECTS {
                site.ok(&["project", "create", &format!("{prefix}{number}")])?;
            }
            eventually("the doctor names the audit log", LIMIT, || {
                let said = site.run(&["doctor"]).map_err(|e| e.to_string())?.stdout;
                let named =
                    said.contains("cannot use the audit log") && said.contains("No space left on device");
                if named { Ok(()) } else { Err(said) }
            })
        };
        let listed = || {
            let lines = site.ok(&["audit", "list", "--verb", "create", "--outcome", "ok", "-o", "json"])?;
            anyhow::Ok(lines.lines().filter(|line| line.contains("\"Project\"")).count())
        };
        write_on_full_disk("a")?;
        ensure!(listed()? < PROJECTS, "the disk had room");
        disk.relieve()?;
        assert_eq!(listed()?, PROJECTS);
        ensure!(site.ok(&["audit", "verify"])?.contains("none changed"), "it is whole");
        ensure!(!site.run(&["doctor"])?.stdout.contains("audit log"), "the trouble is over");

        write_on_full_disk("b")?;
        controller.kill()?;
        disk.relieve()?;
        let _controller = site.controller(&data)?;
        site.wait_answering()?;
        ensure!(listed()? < 2 * PROJECTS, "the disk had room");
        let checked = site.ok(&["audit", "verify"])?;
        ensure!(
            checked.contains("none changed") && checked.contains("entries are missing since"),
            "{checked}"
        );
        let missing = site.ok(&["audit", "list", "--outcome", "missing"])?;
        ensure!(missing.contains("entries: unknown"), "{missing}");
        Ok(())
    }

    /// An agent whose disk is full says which image it cannot keep and keeps no half of it, goes on with the guests it has,
    /// starts again on the full disk, and starts the VM when there is room.
    #[test]
    fn real_qemu_agent_on_a_full_disk() -> anyhow::Result<()> {
        let site = Site::new()?;
        let disk = SmallDisk::mount(site.path("disk"), 96)?;
        let data = disk.dir.join("h1");
        let _controller = site.controller(&site.path("c"))?;
        site.wait_answering()?;
        let token = site.ok(&["token", "create"])?;
        let agent = site.agent("h1", &data, Some(token.trim()), "qemu,test")?;
        site.wait_host("h1", "Up")?;
        let guest = dunlin_tests::fleet::guest_dir()?;
        for (name, file) in [("kernel", "vmlinux"), ("initrd", "initrd.img")] {
            site.ok(&["image", "import", name, &guest.join(file).display().to_string()])?;
        }
        site.ok(&["vm", "create", "sim", "--driver", "test", "--mem-mib", "64", "--start", "--wait"])?;

        // Not enough for the kernel, but enough for the agent.
        disk.fill(4 << 20)?;
        let cmdline = std::fs::read_to_string(guest.join("cmdline"))?;
        let from = ["--kernel", "kernel", "--initrd", "initrd", "--cmdline", cmdline.trim()];
        site.ok(&[&["vm", "create", "real", "--mem-mib", "128", "--start"], &from[..]].concat())?;
        let message = site.wait_vm("real", "Failed")?;
        ensure!(
            message.contains("image kernel could not be stored") && message.contains("No space left"),
            "{message}"
        );
        println!("{message}");
        assert_eq!(count(&data.join("images"))?, 0, "half of an image is left");

        // The agent is restarted with a completely full disk.
        disk.fill(0)?;
        agent.kill()?;
        site.wait_host("h1", "Down")?;
        let mut agent = site.agent("h1", &data, None, "qemu,test")?;
        site.wait_host("h1", "Up")?;
        site.wait_vm("sim", "Running")?;
        ensure!(agent.alive()?, "it ended");

        disk.relieve()?;
        site.ok(&["vm", "start", "real", "--wait"])?;
        for name in ["real", "sim"] {
            site.ok(&["vm", "delete", name, "--wait"])?;
        }
        Ok(())
    }

    /// Guests on a host with a completely full disk can still be paused, resumed and stopped, and their snapshots and disks deleted. A
    /// guest that was migrating there arrives and runs. The output names the full disk, and deleting data makes space for new VMs.
    #[test]
    fn real_qemu_guests_are_steered_on_a_full_disk() -> anyhow::Result<()> {
        let crowded = Crowded::new()?;
        let (site, disk) = (&crowded.site, &crowded.disk);
        crowded.ticks(1)?;
        site.ok(&["snapshot", "create", "web", "before", "--wait"])?;
        // After a snapshot, the guest's first writes need new space, so they have to happen before the disk is full.
        crowded.ticks(2)?;
        // Slow enough that the disk is full long before the migration ends.
        site.ok(&["vm", "migrate", "mover", "--to", "h1", "--bandwidth-mib-s", "4"])?;
        crowded.says(&["migration", "list"], &["Copying"])?;
        disk.fill(0)?;

        let full = format!("the disk of {} is full", disk.dir.join("h1").display());
        for words in [&["vm", "show", "web"][..], &["doctor"], &["event", "list"], &["host", "show", "h1"]] {
            crowded.says(words, &[&full])?;
        }
        let steer = |words: &[&str]| site.ok(&[words, &["--wait", "--wait-s", "60"]].concat());
        for verb in ["pause", "resume", "reset"] {
            steer(&["vm", verb, "web"])?;
            disk.fill(0)?;
        }
        site.wait_vm("mover", "Running")?;
        crowded.says(&["migration", "list"], &["Done"])?;
        disk.fill(0)?;
        steer(&["vm", "destroy", "web"])?;
        steer(&["snapshot", "delete", "before"])?;
        steer(&["vm", "set", "web", "--remove-disk", "vdb"])?;
        steer(&["vm", "discard-disk", "web", "vdb"])?;
        disk.fill(0)?;

        steer(&["vm", "delete", "heavy"])?;
        let free_bytes = disk.free_bytes()?;
        ensure!(free_bytes >= HEAVY_BYTES as u64, "{free_bytes} bytes are free");
        crowded.says(&["event", "list"], &["HostWell"])?;
        steer(&["vm", "start", "web"])?;
        Ok(())
    }
}
