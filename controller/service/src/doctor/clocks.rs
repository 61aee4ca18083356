//! Finds clocks that are wrong, and a time in the log that is ahead of them.

use dunlin_model::Timestamp;
use dunlin_state::State;

use super::{Finding, Grade, Member, say};

/// A machine whose clock is off by more than this renews its certificate again and again, ms: `pki` accepts no larger difference.
const CLOCK_BROKEN_MS: u64 = 600_000;
/// Clocks that differ by more than this make it hard to compare logs, ms. With NTP they differ by a few.
const CLOCK_ODD_MS: u64 = 1_000;
/// How far the time in the log may be ahead of a clock that is right, ms: it comes from the clock of another controller.
const LOG_AHEAD_MS: u64 = 60_000;

/// Names the clocks that differ from what most of them show. If there is only one controller, its clock may be the wrong one.
pub(super) fn compared(
    state: &State,
    members: &[Member],
    asker_ahead_ms: Option<i64>,
    found: &mut Vec<Finding>,
) {
    let reports = || members.iter().filter_map(|one| Some((one.id, one.report.as_ref()?)));
    let mut all: Vec<_> =
        reports().map(|(id, report)| (format!("controller {id}"), report.ahead_ms)).collect();
    if let Some((_, leader)) = reports().find(|(_, report)| report.leads) {
        let hosts = leader.hosts.iter().filter_map(|report| {
            let name = &state.host(report.host)?.metadata.name;
            Some((format!("host {name}"), leader.ahead_ms.saturating_add(report.ahead_ms?)))
        });
        all.extend(hosts);
    }
    all.extend(asker_ahead_ms.map(|ahead_ms| ("the machine that runs this command".to_owned(), ahead_ms)));
    let mut shown: Vec<_> = all.iter().map(|(_, ahead_ms)| *ahead_ms).collect();
    shown.sort_unstable();
    // Of the two in the middle, if there are two, the one that is nearer to the clock of the controller that was asked.
    let middle = [shown.len().saturating_sub(1) / 2, shown.len() / 2].map(|at| shown.get(at).copied());
    let right = middle.into_iter().flatten().min_by_key(|ahead_ms| ahead_ms.unsigned_abs()).unwrap_or(0);
    for (about, ahead_ms) in all {
        clock(&about, ahead_ms.saturating_sub(right), found);
    }
}

fn clock(about: &str, ahead_ms: i64, found: &mut Vec<Finding>) {
    let apart = ahead_ms.unsigned_abs();
    if apart > CLOCK_ODD_MS {
        let grade = if apart > CLOCK_BROKEN_MS { Grade::Error } else { Grade::Warning };
        let way = if ahead_ms > 0 { "ahead" } else { "behind" };
        let what = format!("its clock is {} {way}", span(apart));
        let advice = "run an NTP client there (chrony, systemd-timesyncd); its certificate is renewed when the clock is right";
        say(found, grade, "clock", about, what, advice);
    }
}

/// Names a time in the log that is ahead: the clock of a leader was ahead for long.
pub(super) fn log_time(state: &State, now: Timestamp, found: &mut Vec<Finding>) {
    let ahead_ms = state.time().millis_since(now);
    if ahead_ms > LOG_AHEAD_MS {
        let what = format!(
            "new events get timestamps that are {} ahead, because a leader's clock was ahead",
            span(ahead_ms)
        );
        let advice = "if the queried controller's clock is behind, correct it; otherwise run `dunlin cluster correct-time`, or waits take twice as long until the clocks have caught up";
        say(found, Grade::Warning, "clock", "cluster", what, advice);
    }
}

/// A duration for people, in its two largest units.
fn span(ms: u64) -> String {
    match ms / 60_000 {
        0..10 => format!("{}.{:03} s", ms / 1_000, ms % 1_000),
        minutes @ 10..60 => format!("{minutes} min"),
        minutes @ 60..1_440 => format!("{} h {} min", minutes / 60, minutes % 60),
        minutes => format!("{} days {} h", minutes / 1_440, minutes / 60 % 24),
    }
}
