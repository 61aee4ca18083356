//! Refuses writes that would make a VM highly available in name only.
//!
//! Restores, clones and recoveries are not refused: their VM is shown as unprotected instead.

use std::collections::BTreeSet;

use dunlin_model::local_pool::is_local;
use dunlin_model::task::{Act, TaskSpec};
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ErrorCode, Invalid, Name, VmId};

use crate::command::Write;
use crate::disks::volume;
use crate::protection::{Gap, offers};
use crate::{Rejected, State, namespace};

pub(crate) fn refuse(state: &State, write: &Write) -> Result<(), Rejected> {
    match write {
        Write::CreateVm { name, spec, .. } => refuse_spec(state, name, spec, None),
        Write::CreateVms { vms } => vms.iter().enumerate().try_for_each(|(at, vm)| {
            refuse_spec(state, &vm.name, &vm.spec, None).map_err(|rejected| rejected.of_object(at))
        }),
        Write::UpdateVm { uid, spec, .. } => {
            state.vm(*uid).map_or(Ok(()), |vm| refuse_spec(state, &vm.metadata.name, spec, Some(&vm.spec)))
        }
        Write::CreateTask { spec: TaskSpec { act: Act::MoveDisk { disk, pool, .. }, uid, .. }, .. }
            if pool.as_ref().is_none_or(is_local) =>
        {
            let vm = state.vm(VmId(*uid)).filter(|vm| vm.spec.ha.is_some());
            vm.map_or(Ok(()), |vm| {
                let name = &vm.metadata.name;
                let message = format!("VM {name} is highly available, so disk {disk} has to stay on shared storage; see `dunlin vm set --no-ha`");
                Err(Rejected::new(ErrorCode::WrongState, message))
            })
        }
        _ => Ok(()),
    }
}

/// A gap that the VM had before is no reason: other changes must stay possible while it lasts.
fn refuse_spec(state: &State, name: &Name, spec: &VmSpec, before: Option<&VmSpec>) -> Result<(), Rejected> {
    let Some(ha) = &spec.ha else { return Ok(()) };
    if let Some(vm) = before.and(state.vm_named(name)) {
        namespace::refuse_move(state, vm, spec)?;
    }
    let mut spec = spec.clone();
    volume::fill(state, name, &mut spec)?;
    // These have better messages of their own, from the write itself.
    if spec.validate().is_err() || spec.pools().into_iter().any(|pool| state.pool_named(pool).is_none()) {
        return Ok(());
    }
    if let Some(gap) =
        gap(state, &spec).filter(|now| before.is_none_or(|before| gap(state, before).as_ref() != Some(now)))
    {
        let message = format!("VM {name} cannot be highly available: {gap}; {}", gap.advice());
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    let is_changed =
        before.and_then(|before| before.ha.as_ref()).is_none_or(|before| before.after != ha.after);
    if is_changed { refuse_circle(state, &spec.project, &ha.after, name) } else { Ok(()) }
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

fn gap(state: &State, spec: &VmSpec) -> Option<Gap> {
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
