//! The rules for a highly available VM: it is protected in more than name, and does not wait for itself.

use std::collections::BTreeSet;

use dunlin_model::vm::references::Site;
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ErrorCode, Invalid, Name};

use super::repair::Repair;
use super::{Candidate, Problem};
use crate::protection::{Gap, offers};
use crate::{Rejected, State};

/// A gap that the VM had before is no problem: other changes must stay possible while it lasts.
pub(super) fn protection(c: &Candidate<'_>) -> Vec<Problem> {
    let is_new = |now: &Gap| c.before().is_none_or(|before| gap(c.state, before).as_ref() != Some(now));
    let problem = |gap: Gap| {
        let message = format!("VM {} cannot be highly available: {gap}; {}", c.subject.names.1, gap.advice());
        let cause = format!("it is not highly available, because {gap}; {}", gap.advice());
        Problem { refusal: Rejected::new(ErrorCode::WrongState, message).at("spec.ha"), cause, repair: None }
    };
    c.spec.ha.iter().filter_map(|_| gap(c.state, c.spec).filter(is_new)).map(problem).collect()
}

pub(super) fn order(c: &Candidate<'_>) -> Vec<Problem> {
    let Some(ha) = &c.spec.ha else { return Vec::new() };
    // In another project the same names mean other VMs.
    let is_moved = |before: &VmSpec| {
        before.project != c.spec.project && c.state.level() >= dunlin_model::Level::ADMISSION
    };
    if c.before().is_some_and(|before| {
        !is_moved(before) && before.ha.as_ref().is_some_and(|had| had.after == ha.after)
    }) {
        return Vec::new();
    }
    let refusal = refuse_circle(c.state, &c.spec.project, &ha.after, c.subject.names.1).err();
    let problem = |refusal| {
        Problem::repaired_by(
            refusal,
            "it would have to start after itself".to_owned(),
            Repair::Without(Site::After),
        )
    };
    refusal.into_iter().map(problem).collect()
}

/// Refuses that the VM called `name` starts after these VMs, if one of them starts after it.
pub(crate) fn refuse_circle(
    state: &State,
    project: &Name,
    after: &BTreeSet<Name>,
    name: &Name,
) -> Result<(), Rejected> {
    if leads_to(state, project, after, name) {
        let problem = format!("VM {name} would have to start after itself");
        return Err(Invalid::new("spec.ha.after", problem, "VMs that do not start after this one").into());
    }
    Ok(())
}

/// What keeps a VM with this spec from being restarted on another host of this cluster.
pub(crate) fn gap(state: &State, spec: &VmSpec) -> Option<Gap> {
    let is_offered = |barrier| state.candidates(spec).any(|host| offers(host, barrier));
    let unfenced = || state.strictest(spec.disks.iter()).filter(|(_, barrier)| !is_offered(*barrier));
    state
        .gap_in_spec(spec)
        .or_else(|| state.candidates(spec).nth(1).is_none().then_some(Gap::NoOtherHost))
        .or_else(|| unfenced().map(|(disk, barrier)| Gap::NoBarrier(disk.name.clone(), barrier)))
}

/// Is `goal` among these VMs of a project, or among those that they start after?
fn leads_to(state: &State, project: &Name, from: &BTreeSet<Name>, goal: &Name) -> bool {
    let (mut open, mut seen): (Vec<&Name>, _) = (from.iter().collect(), BTreeSet::new());
    while let Some(name) = open.pop() {
        let vm = state.in_project::<Vm>(project, name);
        if name == goal || vm.is_some_and(|vm| [&vm.metadata.name, vm.short_name()].contains(&goal)) {
            return true;
        }
        let vm = vm.filter(|_| seen.insert(name));
        open.extend(vm.into_iter().flat_map(|vm| &vm.spec.ha).flat_map(|ha| &ha.after));
    }
    false
}
