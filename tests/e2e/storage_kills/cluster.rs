//! A cluster with one host that has everything on one disk, including its storage pools. The VM `web` writes there all the time.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dunlin_model::backup::BackupPhase;
use dunlin_model::vm::{Disk, Vm, VmPhase};
use dunlin_model::{Name, Object};
use dunlin_tests::process::Process;
use dunlin_tests::{Fleet, FleetOptions, Ring, eventually};

use super::host_disk::HostDisk;
use super::work::Work;
use crate::clone::names;
use crate::{disk_move, pool};

const HOST: &str = "host-1";
/// Names of the storage pools.
pub(super) const POOLS: [&str; 2] = ["fast", "slow"];
/// Name of an image without empty parts, and of the file that it is imported from.
pub(super) const CONTENT: &str = "content";
const CONTENT_BYTES: usize = 8 << 20;
/// Limit for the cluster to recover: guests boot again, and killed processes are restarted.
const HEAL_LIMIT: Duration = Duration::from_secs(120);
/// Restarts of a guest before the test starts it again itself. After some more within minutes it would not be restarted automatically.
const RESTARTS_MAX: u32 = 3;

/// What is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blow {
    Agent,
    Leader,
    Both,
    /// Everything that runs on the host is killed, and its memory lost.
    Power,
}

/// What a guest has printed since its last boot. A tick is on its disk before it is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Heard {
    boot: u64,
    /// The first tick of this boot: the one after the last on its disk.
    first: u64,
    pub(super) last: u64,
}

/// How the work went once.
pub(super) struct Round {
    pub(super) took: Duration,
    pub(super) outcome: &'static str,
    /// The command was still waiting for the work when the kill came.
    pub(super) was_interrupted: bool,
}

pub(super) struct Cluster {
    /// Dropped first, because the folder of the cluster cannot be removed while this is mounted there.
    disk: HostDisk,
    pub(super) fleet: Fleet,
    web: Vm,
    images: Vec<String>,
    /// A backup of `web` that is kept, and a tick that it contains.
    pub(super) backup: Option<(String, u64)>,
}

impl Cluster {
    pub(super) fn start() -> anyhow::Result<Self> {
        let fleet = Fleet::start(FleetOptions { controllers: 3, hosts: 1, drivers: "qemu" })?;
        let disk = HostDisk::give(&fleet, HOST)?;
        fleet.import_guest()?;
        let content = fleet.scratch().join(CONTENT);
        let bytes: Vec<u8> = (1..=250).cycle().take(CONTENT_BYTES).collect();
        std::fs::write(&content, bytes)?;
        fleet.ok(&["image", "import", CONTENT, &content.display().to_string(), "--format", "raw"])?;
        for name in POOLS {
            let folder = disk.folder().join(name);
            std::fs::create_dir(&folder)?;
            pool::create(&fleet, name, &folder)?;
        }
        POOLS.iter().try_for_each(|name| pool::ready_on(&fleet, name, 1))?;
        let web = fleet.create_ticking("web", "pool=fast,size=16,format=qcow2", &[])?;
        let images = names(&fleet, "image")?;
        let cluster = Self { disk, fleet, web, images, backup: None };
        eventually("web writes", HEAL_LIMIT, || cluster.heard().map_err(|e| format!("{e:#}")))?;
        Ok(cluster)
    }

    /// What `web` has printed.
    pub(super) fn heard(&self) -> anyhow::Result<Heard> {
        let file = format!("data/qemu/logs/{}.log", self.web.metadata.uid);
        let log = std::fs::read(self.disk.folder().join(&file)).context(file)?;
        heard(&String::from_utf8_lossy(&log)).context("web has not written since it booted")
    }

    /// Does the work once. `blow`: what is killed, and when after the start.
    pub(super) fn round(&mut self, work: Work, blow: Option<(Blow, Duration)>) -> anyhow::Result<Round> {
        self.spare_restarts()?;
        let line = work.command(self)?;
        let words: Vec<&str> = line.split(' ').collect();
        let (leader, agent) = (self.fleet.controller(self.fleet.leader()?)?, self.fleet.agent(HOST)?);
        let (known, begun) = (self.heard()?, Instant::now());
        let mut command = self.fleet.command(&words)?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("starting dunlin")?;
        let (mut before, mut was_interrupted) = (known, false);
        if let Some((blow, after)) = blow {
            // The test chooses this moment, so there is no condition to wait for.
            std::thread::sleep(after);
            was_interrupted = child.try_wait()?.is_none();
            before = self.strike(blow, &leader, &agent)?;
            self.fleet.up()?;
        }
        let told = child.wait_with_output()?;
        let took = begun.elapsed();
        let check = || -> anyhow::Result<&'static str> {
            ensure!(blow.is_some() || told.status.success(), "it failed, and nothing was killed");
            disk_move::settled(&self.fleet)?;
            let outcome = work.judge(self, (line.as_str(), &told), known.last)?;
            self.web_goes_on(before, matches!(blow, Some((Blow::Power, _))))?;
            self.nothing_is_left()?;
            Ok(outcome)
        };
        let said = || format!("dunlin {line}: {}, {}", told.status, String::from_utf8_lossy(&told.stderr));
        Ok(Round { took, outcome: check().with_context(said)?, was_interrupted })
    }

    /// Kills the processes. Returns what `web` had printed before that.
    fn strike(&mut self, blow: Blow, leader: &Process, agent: &Process) -> anyhow::Result<Heard> {
        if matches!(blow, Blow::Leader | Blow::Both) {
            leader.kill()?;
        }
        if blow != Blow::Leader {
            agent.kill()?;
        }
        if blow != Blow::Power {
            return self.heard();
        }
        let folder = format!("{HOST}/");
        eventually("nothing runs on the host", HEAL_LIMIT, || {
            let left = self.fleet.processes(&[&folder]);
            for process in &left {
                // The process may already have ended.
                let _ = process.kill();
            }
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        })?;
        let heard = self.heard()?;
        self.disk.cut()?;
        Ok(heard)
    }

    /// Starts `web` again before it reaches the limit for automatic restarts, which resets its counter.
    fn spare_restarts(&self) -> anyhow::Result<()> {
        let web = self.fleet.wait_phase("web", VmPhase::Running, HEAL_LIMIT)?;
        if web.status.restarts < RESTARTS_MAX {
            return Ok(());
        }
        self.fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        let before = self.heard()?;
        self.fleet.ok(&["vm", "start", "web", "--wait"])?;
        self.web_goes_on(before, true)
    }

    /// Waits until `web` writes again. It must have all data that were synced to its disk, and may only have booted if its host was off.
    fn web_goes_on(&self, before: Heard, was_off: bool) -> anyhow::Result<()> {
        let now = eventually("web writes again", HEAL_LIMIT, || {
            let now = self.heard().map_err(|e| format!("{e:#}"))?;
            let is_booted = (now.boot, now.first) != (before.boot, before.first);
            if is_booted || !was_off && now.last > before.last { Ok(now) } else { Err(format!("{now:?}")) }
        })?;
        let expected = if was_off { now.boot > before.boot } else { now.boot == before.boot };
        ensure!(expected, "web had printed {before:?}, and now {now:?}: was it booted?");
        ensure!(!was_off || now.first > before.last, "web has lost ticks: {before:?}, and now {now:?}");
        Ok(())
    }

    /// Checks that the disk of `web` has all ticks in the end.
    pub(super) fn web_is_whole(&self) -> anyhow::Result<()> {
        let web = self.fleet.vm("web")?;
        self.fleet.ok(&["vm", "destroy", "web", "--wait"])?;
        let last = self.heard()?.last;
        for disk in &web.spec.disks {
            let ring = Ring::at_rest(&self.file_of(&web, disk))?;
            ensure!(ring.last_seq >= last, "{ring:?}, but {last} was written");
        }
        Ok(())
    }

    /// The file of a disk, according to the spec of the VM.
    pub(super) fn file_of(&self, vm: &Vm, disk: &Disk) -> PathBuf {
        let storage = disk.pool.as_ref().map_or("data", Name::as_str);
        pool::file_below(&self.disk.folder().join(storage), vm, disk)
    }

    /// The objects that a command lists.
    pub(super) fn objects(&self, words: &[&str]) -> anyhow::Result<Vec<Object>> {
        Ok(serde_json::from_value(self.fleet.json(words)?["items"].clone())?)
    }

    /// Waits until there are exactly the files that the cluster knows.
    fn nothing_is_left(&self) -> anyhow::Result<()> {
        eventually("nothing is left of it", HEAL_LIMIT, || {
            let wrong = self.differences().map_err(|e| format!("{e:#}"))?;
            if wrong.is_empty() { Ok(()) } else { Err(wrong.join("; ")) }
        })
    }

    fn differences(&self) -> anyhow::Result<Vec<String>> {
        let (known, found) = (self.known_files()?, self.found_files()?);
        let left = found.difference(&known).map(|file| format!("{} is left", file.display()));
        let missing = known.difference(&found).map(|file| format!("{} is missing", file.display()));
        let mut wrong: Vec<String> = left.chain(missing).collect();
        wrong.extend(names(&self.fleet, "snapshot")?.iter().map(|name| format!("snapshot {name} is left")));
        let images = names(&self.fleet, "image")?;
        if images != self.images {
            wrong.push(format!("the images are {images:?}, and were {:?}", self.images));
        }
        Ok(wrong)
    }

    /// The files of VMs and backups that must exist.
    fn known_files(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let mut known = BTreeSet::new();
        for object in [self.objects(&["vm", "list"])?, self.objects(&["vm", "backups"])?].concat() {
            match object {
                Object::Vm(vm) => {
                    for disk in &vm.spec.disks {
                        let file = self.file_of(&vm, disk);
                        // In a pool, the description of the VM is beside its disks.
                        known.extend(disk.pool.is_some().then(|| file.with_file_name("vm.json")));
                        known.insert(file);
                    }
                }
                Object::Backup(backup) if backup.status.phase == BackupPhase::Ready => {
                    let folder = self.disk.folder().join(backup.spec.pool.as_str()).join("backups");
                    known.insert(folder.join(format!("{}.backup", backup.metadata.uid)));
                }
                _ => {}
            }
        }
        Ok(known)
    }

    /// The files that exist. Data of failed backups are not counted, because they are kept for days for the next backup.
    fn found_files(&self) -> io::Result<BTreeSet<PathBuf>> {
        let mut found = BTreeSet::new();
        for folder in ["data/volumes", "data/saves", "data/disk-copies", "fast/volumes", "slow/volumes"] {
            found.extend(files_below(&self.disk.folder().join(folder))?);
        }
        for folder in POOLS {
            let files = files_below(&self.disk.folder().join(folder).join("backups"))?;
            found.extend(files.into_iter().filter(|file| file.extension().is_some_and(|e| e == "backup")));
        }
        Ok(found)
    }
}

/// All files in a folder and its subfolders. None if the folder is removed meanwhile.
fn files_below(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(folder) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else if kind.is_file() {
            files.push(entry.path());
        }
    }
    Ok(files)
}

fn heard(log: &str) -> Option<Heard> {
    let (before, since) = log.rsplit_once(" resume-at ")?;
    let boot = before.rsplit("boot ").next()?.parse().ok()?;
    let (first, since) = since.split_once(' ')?;
    // The last line may be incomplete.
    let (whole, _) = since.rsplit_once('\n')?;
    let tick = |line: &str| line.strip_prefix("tick ")?.split(' ').next()?.parse().ok();
    let last = whole.lines().rev().find_map(tick)?;
    Some(Heard { boot, first: first.parse().ok()?, last })
}

/// Only the last boot counts, even if a power cut has damaged the log before it.
#[test]
fn what_a_guest_has_printed() {
    let check = |log: &str, expected: Option<(u64, u64, u64)>| {
        assert_eq!(heard(log).map(|heard| (heard.boot, heard.first, heard.last)), expected, "{log:?}");
    };
    let first = "boot 1 resume-at 0 disk=vda\r\ntick 0 900 gap=0\r\ntick 1 1000 gap=100\r\nti";
    check(first, Some((1, 0, 1)));
    check(&format!("{first}ck 2\0\0boot 2 resume-at 3 disk=vda\r\n"), None);
    check(&format!("{first}boot 2 resume-at 3 disk=vda\r\ntick 3 9 gap=0\r\n"), Some((2, 3, 3)));
    check("SeaBIOS", None);
}
