//! Checks the VMs: finds each one that should run and does not, and those that have lost disks.

use std::collections::BTreeMap;

use dunlin_model::invalid::shortened;
use dunlin_model::vm::{HOST_DOWN, HaltCause, Power, Vm, VmPhase};
use dunlin_model::{Name, Timestamp};
use dunlin_state::State;
use dunlin_state::vm::START_ORDER;

use super::{Finding, Grade};

/// A VM that waits for a host is reported once the scheduler has said why, or after this long, ms: a start takes a fraction of that.
const PENDING_MS: u64 = 10_000;
/// A VM that is still starting after this long is reported, ms. Only fetching a large image or restoring a disk takes longer.
const STARTING_MS: u64 = 60_000;
/// Most VMs with the same problem that get a finding each. A host that is down may have hundreds.
const FINDINGS_MAX: usize = 20;
/// Most names in the one finding about the others.
const NAMES_MAX: usize = 200;
/// Longest message of a VM that is repeated, bytes: that of a hypervisor may have pages.
const MESSAGE_BYTES_MAX: usize = 600;

/// Why a VM is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    HostDown,
    Halted,
    LostDisks,
    Failed,
    NoHost,
    SlowStart,
    NextSpecRefused,
    CannotStart,
    CpuTuneIgnored,
}

impl Problem {
    /// What several such VMs do, and the field selector that lists them.
    const fn of_several(self) -> (&'static str, &'static str) {
        match self {
            Self::HostDown => ("are on hosts that are down", "status.reason=HostDown"),
            Self::Halted => ("are halted", "status.halted"),
            Self::LostDisks => ("have lost disks", "status.reason=LostWithHost"),
            Self::Failed => ("have failed", "status.phase=Failed"),
            Self::NoHost => ("are waiting for a host", "status.phase=Pending"),
            Self::SlowStart => ("are still starting", "status.phase=Starting"),
            Self::CpuTuneIgnored => ("run without their CPU shares and limits", "spec.cpu_tune"),
            Self::NextSpecRefused => ("cannot apply their pending changes", "spec.next"),
            Self::CannotStart => ("could not start", "status.phase=Stopped"),
        }
    }
}

/// Adds the findings about VMs. They are warnings: the VM of one user is no error of the cluster.
pub(super) fn vms<'a>(
    state: &State,
    all: impl Iterator<Item = &'a Vm>,
    now: Timestamp,
    found: &mut Vec<Finding>,
) {
    let mut by_problem: BTreeMap<Problem, Vec<&Vm>> = BTreeMap::new();
    for vm in all {
        if let Some(problem) = problem(state, vm, now) {
            by_problem.entry(problem).or_default().push(vm);
        }
    }
    for (problem, mut vms) in by_problem {
        vms.sort_by(|a, b| a.metadata.name.cmp_in_lists(&b.metadata.name));
        let (first, others) = vms.split_at(vms.len().min(FINDINGS_MAX));
        found.extend(first.iter().filter_map(|vm| finding(state, vm, problem)));
        if !others.is_empty() {
            found.push(summary(others, problem));
        }
    }
}

fn problem(state: &State, vm: &Vm, now: Timestamp) -> Option<Problem> {
    let status = &vm.status;
    let should_run = vm.spec.power != Power::Stopped && status.phase != VmPhase::Deleting;
    let for_ms = now.millis_since(status.since);
    match status.phase {
        _ if should_run && status.reason == HOST_DOWN => Some(Problem::HostDown),
        // A guest that has suspended itself does what its user wants.
        _ if status.halted.as_ref().is_some_and(|halted| halted.cause != HaltCause::Suspended) => {
            Some(Problem::Halted)
        }
        _ if !state.lost_disks(vm).is_empty() => Some(Problem::LostDisks),
        VmPhase::Failed if should_run => Some(Problem::Failed),
        // It waits as it was told to. A VM that holds it up is reported itself.
        VmPhase::Pending if status.reason == START_ORDER => None,
        VmPhase::Pending if !status.reason.is_empty() || for_ms >= PENDING_MS => Some(Problem::NoHost),
        VmPhase::Starting if should_run && for_ms >= STARTING_MS => Some(Problem::SlowStart),
        VmPhase::Stopped if vm.spec.next.is_some() => Some(Problem::NextSpecRefused),
        _ if state.pending_problem(vm).is_some() => Some(Problem::NextSpecRefused),
        // The finding about its networks names a VM that misses one.
        VmPhase::Stopped if state.start_problem(vm).is_some() && state.missing_networks(vm).is_empty() => {
            Some(Problem::CannotStart)
        }
        _ => cpu_tune_problem(state, vm).map(|_| Problem::CpuTuneIgnored),
    }
}

fn cpu_tune_problem<'a>(state: &'a State, vm: &Vm) -> Option<&'a str> {
    let host = state.host(vm.status.host.filter(|_| !vm.spec.cpu_tune.is_default())?)?;
    Some(host.status.capabilities.driver(vm.spec.driver)?.cpu_tune_problem.as_str())
        .filter(|why| !why.is_empty())
}

fn finding(state: &State, vm: &Vm, problem: Problem) -> Option<Finding> {
    let (name, since) = (&vm.metadata.name, vm.status.since);
    let host = vm.status.host_name.as_ref().map_or("NAME", Name::as_str);
    let cause = cause(vm);
    let [found, advice] = match problem {
        Problem::HostDown => [
            format!("should be running, but its state is unknown{cause}"),
            format!(
                "bring host {host} back; if it is off, `dunlin host confirm-off {host}` lets the VM start elsewhere, and if it is off for good `dunlin host remove {host} --force`"
            ),
        ],
        Problem::Halted => {
            let halted = vm.status.halted.as_ref()?;
            let found = format!("has been halted on host {host} since {}: {}", halted.since, halted.message);
            [found, halted.cause.advice().to_owned()]
        }
        Problem::CpuTuneIgnored => [
            format!("runs without its CPU shares and limit on host {host}: {}", cpu_tune_problem(state, vm)?),
            "run the agent there as root, on a system with cgroup v2 only; or migrate the VM".to_owned(),
        ],
        Problem::LostDisks => state.lost(vm)?,
        Problem::NextSpecRefused => [
            state.pending_problem(vm).map_or_else(
                || "is stopped, and the spec for its next start could not be applied".to_owned(),
                |problem| format!("has pending changes that cannot take effect: {problem}"),
            ),
            format!(
                "fix the cause before the next `dunlin vm start {name}`, or discard the changes with `dunlin vm set {name} --no-next`"
            ),
        ],
        Problem::CannotStart => [
            format!("is stopped and could not start: {}", state.start_problem(vm)?),
            format!("fix the cause, or change the VM with `dunlin vm set {name}`"),
        ],
        Problem::Failed => [
            format!("should be running, but failed at {since}{cause}"),
            format!(
                "fix the cause, then run `dunlin vm start {name}`; `dunlin vm logs {name}` shows its console output"
            ),
        ],
        Problem::NoHost => [
            format!("should be running, but has been waiting for a host since {since}{cause}"),
            format!("`dunlin explain vm {name}` shows why each host was ruled out, and what would help"),
        ],
        Problem::SlowStart => [
            format!("has been starting on host {host} since {since}{cause}"),
            format!(
                "a large image or restore takes time; otherwise check the log of the agent on {host}, or give up with `dunlin vm destroy {name}`"
            ),
        ],
    };
    Some(Finding {
        grade: Grade::Warning,
        check: "vm",
        about: format!("vm {name}"),
        found,
        advice,
        id: String::new(),
    })
}

/// The reason and the message of a VM, as the end of a sentence.
fn cause(vm: &Vm) -> String {
    let parts = [vm.status.reason.as_str(), vm.status.message.trim()];
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    parts.map(|part| format!(": {}", shortened(part, MESSAGE_BYTES_MAX))).collect::<Vec<_>>().concat()
}

fn summary(vms: &[&Vm], problem: Problem) -> Finding {
    let (what, selector) = problem.of_several();
    let names: Vec<&str> = vms.iter().take(NAMES_MAX).map(|vm| vm.metadata.name.as_str()).collect();
    let more = if vms.len() > NAMES_MAX { ", ..." } else { "" };
    Finding {
        grade: Grade::Warning,
        check: "vm",
        about: "vms".to_owned(),
        found: format!("{} more {what}: {}{more}", vms.len(), names.join(", ")),
        advice: format!("`dunlin get vm --field-selector {selector}` lists them all"),
        id: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::selector::FieldSelector;
    use dunlin_model::vm::{Halted, VmSpec, VmStatus};
    use dunlin_model::{Kind, Labels, Metadata, VmId};

    use super::*;

    fn vm(name: &str, power: Power, phase: VmPhase, reason: &str) -> Vm {
        let message = if reason.is_empty() { String::new() } else { "its cause".to_owned() };
        Vm {
            metadata: Metadata::new(name.parse().unwrap(), VmId(uuid::Uuid::nil()), Labels::new()),
            spec: VmSpec { power, ..VmSpec::new(64) }.into(),
            status: VmStatus { phase, reason: reason.to_owned(), message, ..VmStatus::default() },
        }
    }

    fn findings(all: &[Vm], now_ms: u64) -> Vec<Finding> {
        let mut found = Vec::new();
        vms(&State::default(), all.iter(), Timestamp(now_ms), &mut found);
        found
    }

    /// Each way not to run is reported with its cause and a remedy. A VM that is off on purpose, or has only just been started, is not.
    #[test]
    fn a_vm_that_should_run_and_does_not_is_found() {
        let reported = |vm: Vm, now_ms, says: &str, advises: &str| {
            let found = findings(&[vm], now_ms);
            let [one] = &found[..] else { panic!("{says}: {found:?}") };
            assert!(
                one.about == "vm web" && one.found.contains(says) && one.advice.contains(advises),
                "{one:?}"
            );
        };
        let web = |phase, reason| vm("web", Power::Running, phase, reason);
        reported(web(VmPhase::Failed, "CrashLoop"), 0, "CrashLoop: its cause", "dunlin vm start web");
        reported(web(VmPhase::Pending, "Memory"), 0, "Memory: its cause", "dunlin explain vm web");
        reported(web(VmPhase::Pending, ""), PENDING_MS, "waiting for a host", "dunlin explain vm web");
        reported(web(VmPhase::Starting, ""), STARTING_MS, "has been starting", "log of the agent");
        reported(web(VmPhase::Running, HOST_DOWN), 0, "HostDown: its cause", "dunlin host remove");
        let mut halted = web(VmPhase::Paused, "");
        let (cause, message) = (HaltCause::NoSpace, "vda is full".to_owned());
        halted.status.halted = Some(Halted { cause, message, since: Timestamp(0), wake: false });
        reported(halted, 0, "vda is full", "free some space");
        let fine = [
            web(VmPhase::Running, ""),
            web(VmPhase::Pending, ""),
            web(VmPhase::Starting, ""),
            web(VmPhase::Deleting, HOST_DOWN),
            vm("off", Power::Stopped, VmPhase::Stopped, ""),
            vm("rests", Power::Paused, VmPhase::Paused, ""),
        ];
        assert_eq!(findings(&fine, PENDING_MS - 1), []);
    }

    /// Many VMs with one problem take few findings, and do not hide a VM with another.
    #[test]
    fn many_vms_are_summed_up() {
        let failed = |number| vm(&format!("web-{number}"), Power::Running, VmPhase::Failed, "Crashed");
        let mut all: Vec<Vm> = (0..1_000).map(failed).collect();
        all.push(vm("waits", Power::Running, VmPhase::Pending, "Memory"));
        let found = findings(&all, 0);
        assert_eq!(found.len(), FINDINGS_MAX + 2);
        let others = &found[FINDINGS_MAX].found;
        assert!(
            others.starts_with("980 more have failed: web-20, ") && others.ends_with("web-219, ..."),
            "{others}"
        );
        assert_eq!(found[FINDINGS_MAX + 1].about, "vm waits");
        FieldSelector::parse(Kind::Vm, Problem::Halted.of_several().1).unwrap();
    }
}
