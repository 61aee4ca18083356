//! The cgroup that systemd delegates for guests, by `dunlin-machines.service`.
//!
//! It is not below the agent's own: systemd before 254 could not start the next agent in a cgroup that has controllers enabled.

use std::fs;
use std::io;
use std::path::Path;

const TREE: &str = "/sys/fs/cgroup/machine.slice/dunlin-machines.service";
/// The cgroup for the unit's own process. One that has processes cannot give controllers to those below it.
const IDLE: &str = "idle";

/// None: the unit does not run, or the agent may not use it.
pub(crate) fn tree() -> Option<&'static Path> {
    rustix::fs::access(TREE, rustix::fs::Access::WRITE_OK).is_ok().then(|| Path::new(TREE))
}

/// Gives a controller to the cgroups of guests.
pub(crate) fn enable(tree: &Path, controller: &str) -> io::Result<()> {
    fs::create_dir_all(tree.join(IDLE))?;
    for pid in fs::read_to_string(tree.join("cgroup.procs"))?.lines() {
        fs::write(tree.join(IDLE).join("cgroup.procs"), pid)?;
    }
    fs::write(tree.join("cgroup.subtree_control"), format!("+{controller}")).map_err(|error| {
        io::Error::other(format!("{} has no controller {controller}: {error}", tree.display()))
    })
}
