//! The control groups of a container: what it uses, and their removal. Supports versions 1 and 2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use crate::delegated_cgroup;
use crate::error::DriverErrorKind;
use crate::process_tree::Fault;

const ROOT: &str = "/sys/fs/cgroup";
/// The group that contains those of all guests, where systemd delegates none.
const PARENT: &str = "dunlin";
/// How long killed processes may take to end.
const EMPTY_DEADLINE: Duration = Duration::from_secs(20);
/// How often it is checked whether they have.
const EMPTY_EVERY: Duration = Duration::from_millis(10);

/// The version of control groups that the host uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    V1,
    V2,
    /// Version 2, in the tree that systemd delegates.
    Delegated,
}

impl Version {
    pub(super) fn of_host() -> Self {
        match delegated_cgroup::tree() {
            Some(_) => Self::Delegated,
            None if Path::new(ROOT).join("cgroup.controllers").exists() => Self::V2,
            None => Self::V1,
        }
    }

    /// The setting that tells LXC where to make the groups of a guest.
    pub(super) fn setting(self, token: &str) -> (&'static str, String) {
        match self {
            Self::V1 | Self::V2 => ("lxc.cgroup.dir", of(token)),
            // From the root, LXC would enable controllers in groups that belong to systemd.
            Self::Delegated => ("lxc.cgroup.relative", "1".to_owned()),
        }
    }
}

/// The group of a guest, relative to the root of each hierarchy.
pub(super) fn of(token: &str) -> String {
    format!("{PARENT}/{token}")
}

fn delegated(token: &str) -> Option<PathBuf> {
    Some(delegated_cgroup::tree()?.join(format!("container-{token}")))
}

/// Makes the delegated group of a guest, and returns a command line that runs `command` in it.
pub(super) fn enter(token: &str, command: &[String]) -> Result<Vec<String>, Fault> {
    let Some((tree, group)) = delegated_cgroup::tree().zip(delegated(token)) else {
        return Ok(command.to_vec());
    };
    let made =
        ["cpu", "memory"].into_iter().try_for_each(|controller| delegated_cgroup::enable(tree, controller));
    made.and_then(|()| fs::create_dir_all(&group)).map_err(|e| Fault::file("make", &group, &e))?;
    let shell = ["/bin/sh", "-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#, &group.to_string_lossy()]
        .map(str::to_owned);
    Ok([&shell, command].concat())
}

/// The folders of the guest in all hierarchies.
fn folders(token: &str) -> Vec<PathBuf> {
    let own = of(token);
    let roots = fs::read_dir(ROOT).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut all: Vec<_> = roots.map(|root| root.join(&own)).collect();
    all.push(Path::new(ROOT).join(own));
    all.extend(delegated(token));
    all.retain(|folder| folder.is_dir());
    all
}

/// The folder and all folders below it, the deepest first.
fn below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let inner = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut all: Vec<_> = inner.flat_map(|entry| below(&entry.path())).collect();
    all.push(folder.to_owned());
    all
}

/// Kills remaining processes in the groups and removes the groups.
pub(super) async fn clear(token: &str) -> Result<(), Fault> {
    let deadline = Instant::now() + EMPTY_DEADLINE;
    loop {
        let left = folders(token).iter().map(|folder| remove(folder)).filter(Result::is_err).count();
        if left == 0 {
            return Ok(());
        }
        if Instant::now() > deadline {
            let message = format!("processes of {} cannot be killed", of(token));
            return Err(Fault::new(DriverErrorKind::Deadline, message));
        }
        sleep(EMPTY_EVERY).await;
    }
}

fn remove(folder: &Path) -> io::Result<()> {
    for group in below(folder) {
        // A frozen process can only be killed after it is thawed. Version 2 does not need this, and has no such file.
        let _ = fs::write(group.join("freezer.state"), "THAWED");
        let processes = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        let pids = processes.lines().filter_map(|line| line.parse().ok()).filter_map(Pid::from_raw);
        for pid in pids {
            // An error means that it has ended meanwhile.
            let _ = kill_process(pid, Signal::KILL);
        }
        match fs::remove_dir(&group) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

/// CPU time used, ms, and memory in use, MiB, with the page cache, as it counts for the limit.
pub(super) fn usage(token: &str) -> Option<(u64, u64)> {
    let number = |path: PathBuf| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let own = of(token);
    let (cpu_ms, bytes) = match Version::of_host() {
        Version::V1 => (
            number(Path::new(ROOT).join("cpuacct").join(&own).join("cpuacct.usage"))? / 1_000_000,
            number(Path::new(ROOT).join("memory").join(&own).join("memory.usage_in_bytes"))?,
        ),
        Version::V2 | Version::Delegated => {
            let folder = folders(token).into_iter().next()?;
            let stat = fs::read_to_string(folder.join("cpu.stat")).ok()?;
            let used = stat.lines().find_map(|line| line.strip_prefix("usage_usec "))?;
            (used.trim().parse::<u64>().ok()? / 1000, number(folder.join("memory.current"))?)
        }
    };
    Some((cpu_ms, bytes.div_ceil(1 << 20)))
}
