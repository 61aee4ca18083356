//! Gives the processes of each VM a cgroup of version 2, below that of the agent. Its unit of systemd delegates that subtree.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Where version 2 is mounted: alone, or beside version 1.
const MOUNTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// Its type in statfs(2).
const CGROUP2_SUPER_MAGIC: i128 = 0x6367_7270;
/// Prefix of the names of guests' cgroups.
const PREFIX: &str = "guest-";
/// How often a cgroup is made. [`remove_empty`] may remove it before the first process is in it.
const ATTEMPTS_MAX: usize = 3;

/// The cgroup of the agent, if cgroups can be made in it. `None`: the host has no version 2.
pub(in crate::qemu) fn parent() -> io::Result<Option<PathBuf>> {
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

/// Removes the cgroups of guests that have ended, also while no agent ran.
pub(in crate::qemu) fn remove_empty() {
    let Ok(Some(parent)) = parent() else { return };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)) {
        // The kernel refuses this while the cgroup has a process.
        let _ = fs::remove_dir(entry.path());
    }
}
