//! Gives the processes of each VM a cgroup of version 2, with its CPU shares and limit.
//!
//! The cgroups are in the tree that systemd delegates, or without that unit in one of their own. Where there is neither, they are below
//! the agent's without a controller.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_model::load::Stalls;
use dunlin_model::vm::CpuTune;
use dunlin_model::vm::cpu_tune::PERIOD_US;

use crate::delegated_cgroup;

/// Where version 2 is mounted: alone, or beside version 1.
const MOUNTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// Its type in statfs(2).
const CGROUP2_SUPER_MAGIC: i128 = 0x6367_7270;
/// Prefix of the names of guests' cgroups.
const PREFIX: &str = "guest-";
/// How often a cgroup is made. [`remove_empty`] may remove it before the first process is in it.
const ATTEMPTS_MAX: usize = 3;
/// The tree of the guests where none is delegated, and of those that release 0.5 has started.
const TREE: &str = "/sys/fs/cgroup/dunlin-guests";
/// The cgroup with the limit, below that of a guest. QEMU's other threads are not in it, so a limit slows down no migration or backup.
const VCPUS: &str = "vcpus";

/// Prepares the tree, with the CPU controller.
pub(super) fn make_tree() -> io::Result<()> {
    if let Some(tree) = delegated_cgroup::tree() {
        return delegated_cgroup::enable(tree, "cpu");
    }
    let root = Path::new(MOUNTS[0]);
    let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
    if !controllers.split_whitespace().any(|name| name == "cpu") {
        return Err(io::Error::other("cgroup v2 has no CPU controller there"));
    }
    // Only the real root lacks this file, and only it can have both processes and controllers.
    if root.join("cgroup.type").exists() {
        return Err(io::Error::other("its agent is in a cgroup namespace"));
    }
    set(root, "cgroup.subtree_control", "+cpu")?;
    fs::create_dir_all(TREE)?;
    set(Path::new(TREE), "cgroup.subtree_control", "+cpu")
}

fn set(cgroup: &Path, file: &str, value: &str) -> io::Result<()> {
    let path = cgroup.join(file);
    fs::write(&path, value).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

/// The cgroup in which those of guests are made. `None`: the host has no version 2.
pub(in crate::qemu) fn parent() -> io::Result<Option<PathBuf>> {
    if let Some(tree) = delegated_cgroup::tree() {
        return Ok(Some(tree.into()));
    }
    if rustix::fs::access(TREE, rustix::fs::Access::WRITE_OK).is_ok() {
        return Ok(Some(TREE.into()));
    }
    let is_mounted = |path: &&str| {
        rustix::fs::statfs(*path).is_ok_and(|found| i128::from(found.f_type) == CGROUP2_SUPER_MAGIC)
    };
    let Some(mount) = MOUNTS.into_iter().find(is_mounted) else { return Ok(None) };
    let all = fs::read_to_string("/proc/self/cgroup")?;
    let own = all.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let parent = Path::new(mount).join(own);
    rustix::fs::access(&parent, rustix::fs::Access::WRITE_OK)
        .map_err(|error| io::Error::other(format!("{}: {error}", parent.display())))?;
    Ok(Some(parent))
}

/// Moves these processes into the cgroup `name`, and makes it first.
pub(in crate::qemu) fn enter(parent: &Path, name: &str, pids: &[u32]) -> io::Result<()> {
    let cgroup = parent.join(format!("{PREFIX}{name}"));
    let attempt = || {
        fs::create_dir_all(&cgroup)?;
        pids.iter().try_for_each(|pid| fs::write(cgroup.join("cgroup.procs"), pid.to_string()))
    };
    (1..ATTEMPTS_MAX).fold(attempt(), |result, _| result.or_else(|_| attempt()))
}

/// The cgroup that a guest's process has to itself, if any.
pub(in crate::qemu) fn of(parent: &Path, pid: u32) -> Option<PathBuf> {
    let all = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let name = all.lines().find(|line| line.starts_with("0::"))?.rsplit('/').next()?;
    [parent, Path::new(TREE)]
        .map(|tree| tree.join(name))
        .into_iter()
        .find(|cgroup| name.starts_with(PREFIX) && cgroup.exists())
}

pub(in crate::qemu) fn stalls(parent: &Path, pid: u32) -> Option<Stalls> {
    let cgroup = of(parent, pid)?;
    Some(Stalls::from_files(|name| fs::read_to_string(cgroup.join(format!("{name}.pressure"))).ok()))
}

/// Sets the shares of a process, and the limit of its `vcpus` threads. One that an older agent has started enters the cgroup `name` first.
pub(in crate::qemu) fn tune(
    parent: &Path,
    name: &str,
    pid: u32,
    vcpus: &[u64],
    tune: CpuTune,
) -> io::Result<()> {
    if of(parent, pid).is_none() {
        enter(parent, name, &[pid])?;
    }
    let cgroup = of(parent, pid).ok_or(io::ErrorKind::NotFound)?;
    set(&cgroup, "cpu.weight", &tune.weight(vcpus.len().try_into().unwrap_or(u32::MAX)).to_string())?;
    let limited = cgroup.join(VCPUS);
    let Some(quota_us) = tune.quota_us() else {
        return if limited.exists() { set(&limited, "cpu.max", "max") } else { Ok(()) };
    };
    fs::create_dir_all(&limited)?;
    set(&limited, "cgroup.type", "threaded")?;
    set(&cgroup, "cgroup.subtree_control", "+cpu")?;
    set(&limited, "cpu.max", &format!("{quota_us} {PERIOD_US}"))?;
    // The kernel refuses threads from outside of `cgroup`, whatever QEMU has reported.
    vcpus.iter().try_for_each(|thread| set(&limited, "cgroup.threads", &thread.to_string()))
}

/// Removes the cgroups of guests that have ended, also while no agent ran.
pub(in crate::qemu) fn remove_empty() {
    let Ok(Some(parent)) = parent() else { return };
    let entries = [parent.as_path(), Path::new(TREE)].into_iter().flat_map(fs::read_dir).flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)) {
        if fs::read_to_string(entry.path().join("cgroup.events"))
            .is_ok_and(|events| events.contains("populated 0"))
        {
            let _ = fs::remove_dir(entry.path().join(VCPUS));
        }
        // The kernel refuses this while the cgroup has a process.
        let _ = fs::remove_dir(entry.path());
    }
    if delegated_cgroup::tree().is_some() {
        let _ = fs::remove_dir(TREE);
    }
}
