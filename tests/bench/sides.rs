//! The same guest managed by `dunlin` and by virsh with libvirtd, for benchmarks that compare the two.
//!
//! Each side has its own hosts, and virsh always has two that are connected. Both guests have the same QEMU, kernel and memory, and write
//! ticks to a disk that all hosts of their side can access. Both sides encrypt migrations.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use dunlin_tests::Fleet;
use dunlin_tests::console::ask;
use dunlin_tests::fleet::guest_dir;
use dunlin_tests::libvirtd::Libvirtd;

/// Limit for a command on the guest's console. An emulated guest produces about 10 MiB of random data per second.
const ANSWER_LIMIT: Duration = Duration::from_secs(300);

/// Actions that both sides support.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verb {
    Start,
    Pause,
    Resume,
    Save,
    Restore,
    Migrate,
    Stop,
}

/// Times of the last migration as measured by the hypervisor, ms.
pub(crate) struct Moved {
    pub(crate) total: f64,
    pub(crate) still: f64,
}

/// One guest and its manager.
pub(crate) trait Side {
    fn tell(&mut self, verb: Verb) -> anyhow::Result<()>;
    fn moved(&self) -> anyhow::Result<Moved>;
    /// Types a line on the guest's console, and returns the line of the answer that contains `wanted`.
    fn ask(&self, line: &str, wanted: &str) -> anyhow::Result<String>;
    /// The disk that the guest writes ticks to.
    fn disk(&self) -> &Path;
}

/// A copy of the test guest's disk that all hosts of a side can access.
fn disk(fleet: &Fleet, by: &str, name: &str) -> anyhow::Result<PathBuf> {
    let disk = fleet.scratch().join(format!("{by}-{name}.raw"));
    std::fs::copy(guest_dir()?.join("disk.raw"), &disk)?;
    Ok(disk)
}

/// A VM of the cluster.
pub(crate) struct Ours<'a> {
    fleet: &'a Fleet,
    name: &'static str,
    disk: PathBuf,
}

impl<'a> Ours<'a> {
    /// A VM with its disk in a file with the same path on every host.
    pub(crate) fn new(fleet: &'a Fleet, name: &'static str, mem_mib: u64) -> anyhow::Result<Self> {
        let disk = disk(fleet, "ours", name)?;
        create(fleet, name, mem_mib, &[&format!("path={},format=raw,shared", disk.display())])?;
        Ok(Self { fleet, name, disk })
    }

    /// A VM with its disk in a storage pool with this name and folder. `data` is a second disk, as in `--disk`.
    pub(crate) fn in_pool(
        fleet: &'a Fleet,
        name: &'static str,
        mem_mib: u64,
        (pool, folder): (&str, &Path),
        data: &str,
    ) -> anyhow::Result<Self> {
        create(fleet, name, mem_mib, &[&format!("image=disk,format=raw,pool={pool}"), data])?;
        let uid = fleet.vm(name)?.metadata.uid.to_string();
        Ok(Self { fleet, name, disk: folder.join("volumes").join(uid).join("vda.raw") })
    }
}

fn create(fleet: &Fleet, name: &str, mem_mib: u64, disks: &[&str]) -> anyhow::Result<()> {
    let cmdline = std::fs::read_to_string(guest_dir()?.join("cmdline"))?;
    let mem_mib = mem_mib.to_string();
    let mut words = vec!["vm", "create", name, "--mem-mib", &mem_mib, "--cmdline", cmdline.trim()];
    words.extend(["--kernel", "kernel", "--initrd", "initrd"]);
    words.extend(disks.iter().flat_map(|disk| ["--disk", *disk]));
    fleet.ok(&words).map(drop)
}

impl Side for Ours<'_> {
    fn tell(&mut self, verb: Verb) -> anyhow::Result<()> {
        let word = match verb {
            Verb::Start => "start",
            Verb::Pause => "pause",
            Verb::Resume => "resume",
            Verb::Save => "save",
            Verb::Restore => "restore",
            Verb::Migrate => "migrate",
            Verb::Stop => "destroy",
        };
        self.fleet.ok(&["vm", word, self.name, "--wait"])?;
        Ok(())
    }

    fn moved(&self) -> anyhow::Result<Moved> {
        let last = self.fleet.migrations()?.pop().context("no migration")?;
        let figures = last.status.figures.context("no figures")?;
        Ok(Moved { total: figures.total_ms as f64, still: figures.downtime_ms as f64 })
    }

    fn ask(&self, line: &str, wanted: &str) -> anyhow::Result<String> {
        ask(self.fleet, self.name, line, wanted, ANSWER_LIMIT)
    }

    fn disk(&self) -> &Path {
        &self.disk
    }
}

/// A libvirt domain.
pub(crate) struct Theirs<'a> {
    hosts: &'a [Libvirtd; 2],
    /// Index of the host where the guest runs.
    at: usize,
    name: &'static str,
    disk: PathBuf,
}

impl<'a> Theirs<'a> {
    /// `devices` are added to the disk, in libvirt's XML.
    pub(crate) fn new(
        hosts: &'a [Libvirtd; 2],
        fleet: &Fleet,
        name: &'static str,
        mem_mib: u64,
        devices: &str,
    ) -> anyhow::Result<Self> {
        let side = Self { hosts, at: 0, name, disk: disk(fleet, "theirs", name)? };
        hosts[0].define_ticking(name, mem_mib, &side.disk, devices)?;
        Ok(side)
    }

    /// Runs virsh on the host of the guest.
    pub(crate) fn virsh(&self, words: &[&str]) -> anyhow::Result<String> {
        self.hosts[self.at].virsh(words)
    }

    fn saved(&self) -> String {
        self.disk.with_extension("saved").display().to_string()
    }
}

impl Side for Theirs<'_> {
    fn tell(&mut self, verb: Verb) -> anyhow::Result<()> {
        let (name, saved, to) = (self.name, self.saved(), 1 - self.at);
        let (uri, address) = (self.hosts[to].uri(), format!("tcp://10.98.0.{}", to + 1));
        let words: &[&str] = match verb {
            Verb::Start => &["start", name],
            Verb::Pause => &["suspend", name],
            Verb::Resume => &["resume", name],
            Verb::Save => &["save", name, &saved],
            Verb::Restore => &["restore", &saved],
            Verb::Migrate => {
                let how = ["migrate", "--live", "--p2p", "--unsafe", "--persistent", "--undefinesource"];
                &[&how[..], &["--tls", name, &uri, &address]].concat()
            }
            Verb::Stop => &["destroy", name],
        };
        self.virsh(words)?;
        if verb == Verb::Migrate {
            self.at = to;
        }
        Ok(())
    }

    fn moved(&self) -> anyhow::Result<Moved> {
        let told = self.virsh(&["domjobinfo", self.name, "--completed"])?;
        let ms = |field: &str| {
            let line = told.lines().find_map(|line| line.strip_prefix(field));
            let number = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
            number.with_context(|| format!("no {field} in {told}"))
        };
        Ok(Moved { total: ms("Time elapsed:")?, still: ms("Total downtime:")? })
    }

    fn ask(&self, line: &str, wanted: &str) -> anyhow::Result<String> {
        Libvirtd::ask(&self.disk, line, wanted, ANSWER_LIMIT)
    }

    fn disk(&self) -> &Path {
        &self.disk
    }
}
