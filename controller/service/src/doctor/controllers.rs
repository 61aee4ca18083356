//! Checks the controllers: whether enough of them answer, their disks, their certificates, and their releases.

use std::collections::BTreeSet;

use dunlin_model::refusal::RefusalCause;
use dunlin_model::{ControllerId, Role, Timestamp};
use dunlin_state::State;

use super::{ControllerReport, Finding, Grade, Member, say};
use crate::disk_reserve::IMAGE_RESERVE_BYTES;

/// If syncs take longer than this, people notice how each write is delayed, us: ten times as long as on a good disk.
const SYNC_SLOW_US: u64 = 50_000;
/// If syncs take longer than this, every write and hand-over waits too long, us: a third of the time after which a disk counts as hung.
const SYNC_BROKEN_US: u64 = 300_000;
/// Fewest syncs from which a disk is judged to be broken. Of fewer, one or two slow ones would decide, as while its machine boots.
const SYNCS_MIN: u64 = 500;
/// Free space below which somebody should make room, bytes: 1 GiB, far more than the reserve below which image data are refused.
const SPACE_LOW_BYTES: u64 = 16 * IMAGE_RESERVE_BYTES;
/// A certificate that is valid for less than this is not being renewed, ms: that is tried from half of its life on, a week before it ends.
const CERTIFICATE_LATE_MS: u64 = 3 * 24 * 3600 * 1000;
/// An authority with less than this left is not being replaced, days: that is done a year before it ends.
const AUTHORITY_LATE_DAYS: u64 = 360;
/// How many log entries a controller may be behind: as many as are written in a second.
const BEHIND: u64 = 1_000;

pub(super) fn quorum(members: &[Member], found: &mut Vec<Finding>) {
    let voters: Vec<_> = members.iter().filter(|one| one.votes).collect();
    let alive = voters.iter().filter(|one| one.report.is_some()).count();
    let need = voters.len() / 2 + 1;
    if alive < need {
        let what = format!(
            "{alive} of {} voters are responding, but {need} are needed: nothing can be changed",
            voters.len()
        );
        let advice = "start the others; if they are lost for good, stop a survivor and run `dunlin restore --in-place` there (see `dunlin manual controllers`)";
        say(found, Grade::Error, "quorum", "cluster", what, advice);
    } else if alive < voters.len() {
        let what =
            format!("{alive} of {} voters are responding; {} more may fail", voters.len(), alive - need);
        let advice = "start the missing ones, or replace them with `dunlin controller replace`";
        say(found, Grade::Warning, "quorum", "cluster", what, advice);
    } else if voters.len() == 2 {
        let what =
            "there are two voters, and both are needed: the cluster does not survive the loss of either";
        let advice = "add a third: run `dunlin token create --for controller`, and `dunlin join TOKEN` on the new machine";
        say(found, Grade::Warning, "quorum", "cluster", what.to_owned(), advice);
    }
    members.iter().filter(|one| one.report.is_none()).for_each(|member| silent(member, found));
    let reports = || members.iter().filter_map(|one| Some((one.id, one.report.as_ref()?)));
    let leading = reports().filter(|(_, report)| report.leads).count();
    if alive >= need && leading != 1 {
        let what = format!("there are {leading} leaders");
        let advice = "an election takes about a second: try again; if this does not change, check the logs and clocks of the controllers";
        say(found, Grade::Error, "quorum", "cluster", what, advice);
    }
    let furthest = reports().map(|(_, report)| report.applied).max().unwrap_or(0);
    for (id, report) in reports().filter(|(_, report)| report.applied + BEHIND < furthest) {
        let what = format!("is {} log entries behind", furthest - report.applied);
        let advice = "it should catch up automatically; if it does not, its disk or network is too slow";
        say(found, Grade::Warning, "quorum", &format!("controller {id}"), what, advice);
    }
    let leaders: BTreeSet<_> = reports().filter_map(|(_, report)| report.leader).collect();
    if leaders.len() > 1 {
        let what = format!("controllers report different leaders: {leaders:?}");
        say(found, Grade::Warning, "quorum", "cluster", what, "try again in a moment");
    }
}

fn silent(member: &Member, found: &mut Vec<Finding>) {
    let about = format!("controller {}", member.id);
    if member.has_other_authority {
        let cause = RefusalCause::OtherAuthority;
        let what = format!("is running, but {}", cause.problem());
        return say(found, Grade::Warning, "quorum", &about, what, cause.remedy(Role::Controller));
    }
    let advice = &format!(
        "check that it is running and can be reached at {}; its log says why it stopped. If its address has changed, run `dunlin set-address` there",
        member.raft_endpoint
    );
    say(found, Grade::Warning, "quorum", &about, "does not answer".to_owned(), advice);
}

/// Finds controllers that answer calls, but that the leader has marked as down. One that has caught up since has just come back.
pub(super) fn cut_off(
    down: impl Iterator<Item = ControllerId>,
    members: &[Member],
    found: &mut Vec<Finding>,
) {
    let applied = |one: &Member| one.report.as_ref().map(|report| report.applied);
    let furthest = members.iter().filter_map(applied).max();
    let down = down.filter_map(|id| members.iter().find(|one| one.id == id));
    for one in down
        .filter(|one| one.report.as_ref().is_some_and(|report| !report.lost_store) && applied(one) < furthest)
    {
        let what =
            "answers calls, but does not follow the leader, so it does not count for the quorum".to_owned();
        let advice = &format!("check that the other controllers can reach it at {}", one.raft_endpoint);
        say(found, Grade::Warning, "quorum", &format!("controller {}", one.id), what, advice);
    }
}

/// Finds controllers whose options have another address than the membership.
pub(super) fn addresses(members: &[Member], found: &mut Vec<Finding>) {
    for Member { id, raft_endpoint: recorded, report, .. } in members {
        let configured = report.as_ref().map_or("", |report| &report.raft_endpoint);
        if !configured.is_empty() && configured != recorded {
            let what = format!("its options say {configured}, but the cluster has it at {recorded}");
            let advice = "the cluster follows once a majority reaches it at the new address and no longer at the old one: check firewalls, or correct its --member";
            say(found, Grade::Warning, "quorum", &format!("controller {id}"), what, advice);
        }
    }
}

pub(super) fn controller(about: &str, report: &ControllerReport, now: Timestamp, found: &mut Vec<Finding>) {
    if report.lost_store {
        // An older copy costs a voter, like a controller that is off. An empty store also means that a disk has failed.
        let (grade, cause) = match report.applied {
            0 => (Grade::Error, "has lost its store"),
            _ => (Grade::Warning, "was set back to an older copy of its store"),
        };
        let what = format!("{cause}, and lacks acknowledged writes; the others ignore it");
        say(found, grade, "disk", about, what, "stop it, and replace it with `dunlin controller replace`");
    }
    if report.disk_hangs_ms > 0 {
        let what = format!("its log disk has not responded for {} s", report.disk_hangs_ms / 1_000);
        let advice = "it cannot be the leader until it does: check the kernel log there, and replace the disk or the controller";
        say(found, Grade::Error, "disk", about, what, advice);
    }
    if !report.audit_trouble.is_empty() {
        let advice = "free up space there, or repair the disk: until then entries wait in memory, and are lost if the controller stops";
        say(found, Grade::Error, "disk", about, report.audit_trouble.clone(), advice);
    }
    if let Some(us) = report.sync_p99_us.filter(|us| *us > SYNC_SLOW_US) {
        let is_broken = us > SYNC_BROKEN_US && report.syncs >= SYNCS_MIN;
        let grade = if is_broken { Grade::Error } else { Grade::Warning };
        let what = format!("1 in 100 log syncs takes {} ms or more", us / 1_000);
        let advice = "every write waits for this: put the data directory on a separate disk with a cache that survives power loss";
        say(found, grade, "disk", about, what, advice);
    }
    if report.free_bytes < SPACE_LOW_BYTES {
        let grade = if report.free_bytes < IMAGE_RESERVE_BYTES { Grade::Error } else { Grade::Warning };
        let what = format!("only {} MiB are free for its data directory", report.free_bytes >> 20);
        let advice = "free up space there, or delete images: writes are refused below 32 MiB";
        say(found, grade, "space", about, what, advice);
    }
    if let Some(expires) = report.certificate {
        let advice = "it should have been renewed automatically: check that there is a leader and that the clock is right";
        certificate(about, expires, now, advice, found);
    }
    if let Some(expires) = report.public_certificate {
        let advice = "renew the files given as --public-certificate and --public-key; no restart is needed";
        certificate(&format!("public name of {about}"), expires, now, advice, found);
    }
}

pub(super) fn certificate(
    about: &str,
    expires: Timestamp,
    now: Timestamp,
    advice: &str,
    found: &mut Vec<Finding>,
) {
    let left_ms = expires.0.saturating_sub(now.0);
    if left_ms == 0 {
        say(found, Grade::Error, "certificate", about, "its certificate has expired".to_owned(), advice);
    } else if left_ms < CERTIFICATE_LATE_MS {
        let what = format!("its certificate expires in {} hours and was not renewed", left_ms / 3_600_000);
        say(found, Grade::Warning, "certificate", about, what, advice);
    }
}

/// Finds an authority that should have been replaced by now.
pub(super) fn authority(state: &State, now: Timestamp, found: &mut Vec<Finding>) {
    let Some(signer) = state.trust().signer() else { return };
    let left_days = signer.expires.millis_since(now) / 86_400_000;
    if left_days < AUTHORITY_LATE_DAYS {
        let grade = if signer.expires <= now { Grade::Error } else { Grade::Warning };
        let what = format!("expires at {}, and with it every certificate", signer.expires);
        let advice = "it is replaced automatically a year before; check the clock, or run `dunlin ca rotate`";
        say(found, grade, "certificate", &format!("authority {}", signer.id), what, advice);
    }
}

pub(super) fn releases(state: &State, members: &[Member], found: &mut Vec<Finding>) {
    let reports: Vec<_> = members.iter().filter_map(|one| one.report.as_ref()).collect();
    let versions: BTreeSet<_> = reports.iter().map(|report| report.version.as_str()).collect();
    if versions.len() > 1 {
        let each = members
            .iter()
            .filter_map(|one| Some(format!("{} runs {}", one.id, one.report.as_ref()?.version)));
        let what = format!("controllers run different releases: {}", each.collect::<Vec<_>>().join(", "));
        say(
            found,
            Grade::Warning,
            "version",
            "cluster",
            what,
            "upgrade the older ones too (see `dunlin manual upgrade-and-backup`)",
        );
    }
    let hosts = reports.iter().flat_map(|report| &report.hosts).map(|host| host.level);
    let read = reports.iter().map(|report| report.level).chain(hosts).min();
    let level = state.level();
    if let Some(read) = read.filter(|read| *read > level) {
        let what = format!("the feature level is {level} and can be raised to {read}");
        let advice = "once you no longer need to roll back to the old release, run `dunlin cluster upgrade`";
        say(found, Grade::Warning, "version", "cluster", what, advice);
    }
}
