//! Warns of the VMs that a write has kept from starting, or from getting their pending changes, although it was about something else.

use std::collections::BTreeSet;

use dunlin_model::holders::SpecPlace;
use dunlin_model::vm::Vm;
use dunlin_model::{Kind, Level, Object, VmId};

use crate::draft::Draft;
use crate::{Lookup, State, claims};

/// Most VMs that are checked after one write. `dunlin doctor` finds the problems of the others.
const CHECKED_MAX: usize = 256;

pub(crate) fn warn(draft: &mut Draft) {
    if draft.state.level() < Level::ADMISSION {
        return;
    }
    let state = &*draft.state;
    let written = draft.about().and_then(|(kind, uid)| state.object(kind, uid));
    // The owners of a shared object are admins. Others must not learn names in other projects.
    let name = |vm: &Vm| match written.and_then(|object| object.project()) {
        Some(project) if *project != vm.spec.project => None,
        _ => Some(vm.metadata.name.clone()),
    };
    let pending = draft.changed().flat_map(|object| with_pending_changes(state, object));
    let pending: BTreeSet<VmId> = pending.take(CHECKED_MAX).collect();
    let mut warnings: Vec<String> = Vec::new();
    for vm in pending.into_iter().filter_map(|uid| state.vm(uid)) {
        warnings.extend(state.pending_problem(vm).map(|problem| match name(vm) {
            Some(name) => {
                format!("the pending changes of VM {name} cannot take effect as they are: {problem}")
            }
            None => "a VM of another project waits for the same address or port at its next start".to_owned(),
        }));
    }
    let changed = written.filter(|object| matches!(object.kind(), Kind::Network | Kind::DeviceClass));
    for vm in
        changed.into_iter().flat_map(|object| holding_vms(state, object, SpecPlace::Spec)).take(CHECKED_MAX)
    {
        warnings.extend(
            name(vm)
                .zip(state.start_problem(vm))
                .map(|(name, problem)| format!("VM {name} cannot start: {problem}")),
        );
    }
    warnings.into_iter().for_each(|warning| draft.warn(warning));
}

/// The VMs whose next specs depend on this object.
fn with_pending_changes(state: &State, object: &Object) -> Vec<VmId> {
    let uid = |vm: &Vm| vm.metadata.uid;
    match object {
        Object::Vm(vm) => {
            let held = vm.status.ports.iter().flat_map(claims::of);
            let waiting = held.flat_map(|claim| state.lookup::<Vm>(Lookup::Awaits(claim)));
            waiting.chain(vm.spec.next.as_ref().map(|_| vm)).map(uid).collect()
        }
        Object::Volume(_) | Object::Network(_) | Object::DeviceClass(_) | Object::Image(_) => {
            holding_vms(state, object, SpecPlace::Next).map(uid).collect()
        }
        _ => Vec::new(),
    }
}

/// By the name alone, because the write may have closed the object to their project.
fn holding_vms<'a>(state: &'a State, object: &'a Object, place: SpecPlace) -> impl Iterator<Item = &'a Vm> {
    let is_scoped = |vm: &Vm| object.namespace().is_none_or(|project| *project == vm.spec.project);
    let vms = state.lookup::<Vm>(Lookup::of_reference(object.kind(), object.name()));
    vms.filter(move |vm| (place == SpecPlace::Spec || vm.spec.next.is_some()) && is_scoped(vm))
}
