//! Finds out what keeps this agent from working: a disk that is full, read-only or gone, or a damaged journal. The leader is told, and
//! shows it with the host and with VMs that wait for it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::capabilities::HostProblem;
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::host::Host;

/// Between two looks at the disk. A guest fills a GiB in some seconds.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// A disk with less free space than this is full, bytes: a process that starts needs some hundred KiB for its files.
const FULL_BELOW_BYTES: u64 = 1 << 20;

/// A disk that was full counts as full until it has this much free space, bytes: a value that goes up and down is no news.
const ROOM_FROM_BYTES: u64 = 4 << 20;

/// Checks for as long as the agent runs, and reports changes.
pub(crate) async fn run(host: Arc<Host>) {
    let mut refused = host.refused.subscribe();
    loop {
        let mut now = host.problems.borrow().clone();
        let was_full = now.contains_key(&HostProblem::DiskFull);
        // The journal is only read when the agent starts.
        now.retain(|problem, _| *problem == HostProblem::JournalDamaged);
        now.extend(of_disk(&host.config.data_dir, was_full, &refused.borrow_and_update()));
        let is_news = host.problems.send_if_modified(|known| {
            let is_news = *known != now;
            known.clone_from(&now);
            is_news
        });
        if is_news && !now.is_empty() {
            tracing::error!(trouble = sentence(&now), "this host has a problem");
        }
        host.environment.within(LOOK_INTERVAL, refused.changed()).await;
    }
}

/// All problems in one text.
pub(crate) fn sentence(problems: &BTreeMap<HostProblem, String>) -> String {
    problems.values().map(String::as_str).collect::<Vec<_>>().join("; ")
}

/// The problem of the disk, with a sentence without numbers, because each new number would be reported. `refused` is the error of the
/// last write to the journal.
fn of_disk(folder: &Path, was_full: bool, refused: &str) -> Option<(HostProblem, String)> {
    let name = folder.display();
    let Ok(disk) = statvfs(folder) else {
        return Some((HostProblem::DiskUnreachable, format!("{name} cannot be reached")));
    };
    if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
        let message = format!("the disk of {name} is read-only: VMs there can only be stopped");
        return Some((HostProblem::DiskReadOnly, message));
    }
    let room_bytes = if was_full { ROOM_FROM_BYTES } else { FULL_BELOW_BYTES };
    if disk.f_bavail.saturating_mul(disk.f_frsize) < room_bytes {
        return Some((
            HostProblem::DiskFull,
            format!("the disk of {name} is full: nothing new is started there"),
        ));
    }
    (!refused.is_empty()).then(|| (HostProblem::JournalUnwritable, refused.to_owned()))
}
