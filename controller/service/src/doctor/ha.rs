//! Checks high availability: VMs that would not be restarted, BMCs that would not fence, and what holds restarts back.

use std::collections::BTreeMap;

use dunlin_model::Timestamp;
use dunlin_model::ha::condition::ConditionKind;
use dunlin_model::host::{Host, HostPhase};
use dunlin_state::State;
use dunlin_state::protection::Gap;

use super::{Finding, Grade, say};

/// Most VMs that one finding names.
const NAMES_MAX: usize = 20;

pub(super) fn high_availability(state: &State, now: Timestamp, found: &mut Vec<Finding>) {
    for host in state.hosts() {
        let conditions = State::host_conditions(host);
        if let Some(unusable) =
            conditions.into_iter().find(|condition| condition.kind == ConditionKind::BmcUnusable)
        {
            let name = &host.metadata.name;
            let advice = format!(
                "it could not be fenced: correct it with `dunlin host set {name} --bmc`, and try `dunlin host power status {name}`"
            );
            say(found, Grade::Warning, "ha", &format!("host {name}"), unusable.message, &advice);
        }
    }
    if state.active_vms().any(|vm| vm.spec.ha.is_some()) {
        unprotected(state, found);
        held_back(state, now, found);
    }
}

/// One finding for all VMs with the same gap.
fn unprotected(state: &State, found: &mut Vec<Finding>) {
    let mut by_gap: BTreeMap<(String, &str), Vec<&str>> = BTreeMap::new();
    for vm in state.active_vms().filter(|vm| vm.spec.ha.is_some()) {
        let why = match state.gap(vm) {
            Some(Gap::Unconfirmed) => None,
            Some(gap) => Some((gap.to_string(), gap.advice())),
            None => vm.status.unprotected.clone().map(|why| (why, "see `dunlin ha forecast`")),
        };
        if let Some(why) = why {
            by_gap.entry(why).or_default().push(vm.metadata.name.as_str());
        }
    }
    for ((why, advice), mut names) in by_gap {
        names.sort_unstable();
        let more = names
            .len()
            .checked_sub(NAMES_MAX)
            .filter(|more| *more > 0)
            .map_or_else(String::new, |more| format!(" and {more} more"));
        names.truncate(NAMES_MAX);
        let about = format!("vm {}{more}", names.join(", "));
        say(
            found,
            Grade::Warning,
            "ha",
            &about,
            format!("would not be restarted if its host failed: {why}"),
            advice,
        );
    }
}

fn held_back(state: &State, now: Timestamp, found: &mut Vec<Finding>) {
    if let Some(until) = state.ha_settings().suspension(now) {
        let what = format!("high availability is suspended until {until}");
        say(found, Grade::Warning, "ha", "cluster", what, "resume it with `dunlin ha resume`");
    }
    let expected: Vec<&Host> = state.hosts().filter(|host| state.is_expected(host)).collect();
    let down = expected.iter().filter(|host| host.status.phase != HostPhase::Up).count();
    if down * 2 > expected.len() {
        let what = format!(
            "{down} of {} hosts are down, so none is fenced: this may be a network fault",
            expected.len()
        );
        let advice = "bring them back; confirm any that are really off with `dunlin host confirm-off`";
        say(found, Grade::Error, "ha", "cluster", what, advice);
    }
}
