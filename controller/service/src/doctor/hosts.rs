//! Checks the hosts: whether their agents are connected, and what they report about their machines.

use std::collections::BTreeMap;

use dunlin_model::capabilities::Accel;
use dunlin_model::host::{Host, HostPhase, HostStatus};
use dunlin_model::refusal::RefusalCause;
use dunlin_model::{Identity, Role, Timestamp};
use dunlin_state::State;

use super::controllers::certificate;
use super::refusals::Refusals;
use super::{Finding, Grade, HostReport, Member, say};

const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// Free space below which a host may soon have none left for its guests, MiB: a guest writes that much within minutes.
const HOST_SPACE_LOW_MIB: u64 = 1024;
/// Above this use of its memory, percent, a host is about to swap or to kill a VM.
const MEMORY_USED_MAX_PERCENT: u64 = 95;
/// An agent that has said nothing for longer than this is reported, ms: it answers a ping every two seconds.
const SILENT_MS: u64 = 6_000;

pub(super) fn hosts(state: &State, members: &[Member], now: Timestamp, found: &mut Vec<Finding>) {
    let leader = members.iter().filter_map(|one| one.report.as_ref()).find(|report| report.leads);
    let seen: BTreeMap<_, _> =
        leader.iter().flat_map(|report| &report.hosts).map(|report| (report.host, report)).collect();
    let newest: BTreeMap<_, _> = state
        .trust()
        .holders()
        .filter(|(_, holder)| !holder.issued.iter().all(|issued| state.is_from_backup(issued)))
        .filter_map(|(who, holder)| Some((who, holder.issued.iter().map(|issued| issued.expires).max()?)))
        .collect();
    let refusals = Refusals::of(members);
    for host in state.hosts() {
        let uid = host.metadata.uid;
        let about = format!("host {}", host.metadata.name);
        if let Some(standby) = host.status.standby {
            if standby.is_overdue(now) {
                let what = "was off to save power, and has not come back since it was switched on".to_owned();
                let advice = "check its BMC with `dunlin host power status NAME`, and that its agent starts with the machine";
                say(found, Grade::Error, "host", &about, what, advice);
            }
            continue;
        }
        if host.status.phase != HostPhase::Up {
            down(&about, host, refusals.of_host(host), now, found);
            continue;
        }
        if leader.is_some() {
            session(&about, seen.get(&uid).copied(), found);
        }
        if let Some(expires) = newest.get(&Identity::Host(uid)) {
            let advice =
                "its agent should have renewed it: check its log; with a new token it can join again";
            certificate(&about, *expires, now, advice, found);
        }
        seen.get(&uid).into_iter().for_each(|seen| memory(&about, &host.status, seen, found));
        equipment(&about, &host.status, found);
    }
    failed_maintenance(state, found);
}

/// Reports a host without a session. `refusal`: why it does not get in, if it tries.
fn down(about: &str, host: &Host, refusal: Option<RefusalCause>, now: Timestamp, found: &mut Vec<Finding>) {
    let (status, minutes) = (&host.status, now.millis_since(host.status.since) / 60_000);
    let (cause, advice) = match refusal {
        Some(cause) => (format!("it is on, but {}", cause.problem()), cause.remedy(Role::Host)),
        None => (
            status.message.clone(),
            "check that the machine is on, and that its agent runs and can reach a controller; if it is off, `dunlin host confirm-off NAME` starts its VMs on shared storage elsewhere; if it is off for good, run `dunlin host remove NAME --force`",
        ),
    };
    let what = format!("has been {:?} for {minutes} min: {cause}", status.phase);
    say(found, Grade::Error, "host", about, what, advice);
}

/// Reports the hosts that the last maintenance has left cordoned.
fn failed_maintenance(state: &State, found: &mut Vec<Finding>) {
    let all = state.tasks().filter_map(|task| Some((&task.metadata, task.status.maintenance.as_ref()?)));
    let Some((task, progress)) = all.max_by_key(|(task, _)| task.created) else { return };
    for host in
        progress.failed.iter().filter(|name| state.host_named(name).is_some_and(|host| host.spec.cordoned))
    {
        let what = format!("is still cordoned because its maintenance failed (task {})", task.name);
        let advice = "read maintenance/log in its agent's data directory, fix the problem, and run `dunlin host uncordon NAME`";
        say(found, Grade::Warning, "host", &format!("host {host}"), what, advice);
    }
}

/// Checks the session of an agent with the leader.
pub(super) fn session(about: &str, seen: Option<&HostReport>, found: &mut Vec<Finding>) {
    let mut warn = |what, advice| say(found, Grade::Warning, "host", about, what, advice);
    match seen {
        None => warn(
            "its agent has not connected to the leader yet".to_owned(),
            "try again in a few seconds; if this does not change, check its log",
        ),
        Some(seen) if seen.silent_ms > SILENT_MS => warn(
            format!("its agent last answered {} s ago", seen.silent_ms / 1_000),
            "check the agent's log and the network",
        ),
        Some(_) => {}
    }
}

/// Only with overcommit: without it the VMs cannot take more than the host has.
pub(super) fn memory(about: &str, status: &HostStatus, seen: &HostReport, found: &mut Vec<Finding>) {
    let (used_mib, total_mib) = (seen.mem_used_mib, status.capabilities.mem_mib);
    if status.reserved.mem_mib > total_mib
        && used_mib.saturating_mul(100) > total_mib.saturating_mul(MEMORY_USED_MAX_PERCENT)
    {
        let what = format!(
            "is short of memory: {used_mib} of {total_mib} MiB are in use, and its VMs may take more"
        );
        say(found, Grade::Warning, "host", about, what, "move VMs away: `dunlin balance plan` shows which");
    }
}

/// Checks what a host reports about itself.
pub(super) fn equipment(about: &str, status: &HostStatus, found: &mut Vec<Finding>) {
    if !status.capabilities.trouble.is_empty() {
        let advice = "if a disk is full, you can still delete VMs, snapshots and disks to free up space; see `dunlin manual troubleshooting`";
        let what = status.capabilities.trouble.clone();
        say(found, Grade::Error, "host", about, what, advice);
    }
    let mut warn = |check, what, advice| say(found, Grade::Warning, check, about, what, advice);
    if status.agent_version != RELEASE {
        let what = format!("its agent runs release {}", status.agent_version);
        let advice = match numbers(&status.agent_version) > numbers(RELEASE) {
            true => {
                "that is newer than this controller: upgrade the controllers (see `dunlin manual upgrade-and-backup`)"
            }
            false => "upgrade it; its VMs keep running (see `dunlin manual upgrade-and-backup`)",
        };
        warn("version", what, advice);
    }
    let free_mib = status.capabilities.disk_free_mib;
    if free_mib < HOST_SPACE_LOW_MIB {
        let what = format!("only {free_mib} MiB are free for disks and images");
        let advice =
            "VMs there halt when their disks have to grow: make room, or drain it (`dunlin host drain`)";
        warn("space", what, advice);
    }
    for driver in &status.capabilities.drivers {
        if !driver.away.is_empty() {
            let what = format!("its driver {} is unavailable: {}", driver.name, driver.away);
            let advice = "its VMs keep running, but cannot be managed: start its daemon there, and the agent reconnects";
            warn("driver", what, advice);
        } else if !driver.accels.iter().any(|accel| accel.usable) {
            let why: Vec<_> = driver.accels.iter().map(|accel| accel.evidence.as_str()).collect();
            let what = format!("its driver {} cannot run VMs: {}", driver.name, why.join("; "));
            let advice =
                "install what is missing there, or leave the driver out of --driver; then restart the agent";
            warn("driver", what, advice);
        } else if !driver.unconfined.is_empty() {
            let what = format!(
                "guests using its driver {} are not fully confined: {}",
                driver.name, driver.unconfined
            );
            let advice = "a guest that breaks out of its hypervisor can do more damage there: see \"Confinement\" in `dunlin manual drivers`, then restart the agent";
            warn("driver", what, advice);
        }
        // Emulation costs far more than any of these.
        if driver.can_run(Accel::Kvm) && !driver.fallbacks.is_empty() {
            let what = format!("its guests are slower than they could be: {}", driver.fallbacks.join("; "));
            warn("driver", what, "see \"The fast path\" in `dunlin manual drivers`, then restart the agent");
        }
    }
}

/// The numbers in the name of a release, by which releases are ordered.
fn numbers(release: &str) -> Vec<u64> {
    release.split('.').map_while(|number| number.parse().ok()).collect()
}
