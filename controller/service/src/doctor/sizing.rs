//! Checks whether the cluster is outgrowing its controllers or its limits.

use dunlin_model::Kind;
use dunlin_state::State;

use super::{ControllerReport, Finding, Grade, say};

/// A shorter overload is a burst of work that the leader is spreading out.
const OVERLOAD_REPORTED_MS: u64 = 15_000;
/// A snapshot of the state can double the memory of a controller.
const MEMORY_PERCENT_MAX: u64 = 50;
/// From this share of the limit on, a few more nights of backups reach it.
const BACKUPS_PERCENT_MAX: usize = 90;

pub(super) fn controller(about: &str, report: &ControllerReport, found: &mut Vec<Finding>) {
    if report.overloaded_ms >= OVERLOAD_REPORTED_MS {
        let what = format!(
            "has been slowing writes and starts for {} s, because most agents answer pings late",
            report.overloaded_ms / 1_000
        );
        let advice = "if this persists after a boot storm, check its CPU load and the network to the hosts (see `dunlin manual limits`)";
        say(found, Grade::Warning, "sizing", about, what, advice);
    }
    let (used_mib, total_mib) = (report.resident_bytes >> 20, report.machine_memory_bytes >> 20);
    if total_mib > 0 && used_mib * 100 > total_mib * MEMORY_PERCENT_MAX {
        let what = format!(
            "uses {used_mib} of its machine's {total_mib} MiB, and a snapshot may need as much again"
        );
        let advice = "give the controllers more memory, or keep fewer backups (see `dunlin manual limits`)";
        say(found, Grade::Warning, "sizing", about, what, advice);
    }
}

pub(super) fn backups(state: &State, found: &mut Vec<Finding>) {
    let (count, limit) = (state.count(Kind::Backup), state.backups_max());
    if count * 100 >= limit * BACKUPS_PERCENT_MAX {
        let what = format!("has {count} of at most {limit} backups");
        let advice =
            "keep fewer with `dunlin pool set --keep`; below feature level 5, run `dunlin cluster upgrade`";
        say(found, Grade::Warning, "sizing", "cluster", what, advice);
    }
}
