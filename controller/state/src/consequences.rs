//! Warns of the VMs that a write has kept from starting, or from getting their pending changes, although it was about something else.

use std::collections::BTreeSet;

use dunlin_model::holders::SpecPlace;
use dunlin_model::task::Act;
use dunlin_model::vm::Vm;
use dunlin_model::{Kind, Level, Object, VmId};

use crate::draft::Draft;
use crate::{Lookup, State, Typed as _, admission, claims};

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
            Some(name) if vm.spec.next.is_none() => format!("VM {name} cannot start again: {problem}"),
            Some(name) => format!("VM {name} cannot start with its pending changes: {problem}"),
            None => "a VM of another project waits for the same address or port at its next start".to_owned(),
        }));
    }
    let changed = written.filter(|object| matches!(object.kind(), Kind::Network | Kind::DeviceClass));
    let holding = changed.into_iter().flat_map(|object| holding_vms(state, object, SpecPlace::Spec));
    // It would resume without its pending changes, which may have been the correction.
    let saving = draft.changed().filter_map(|object| match object {
        Object::Task(task) if task.spec.act == Act::Save => state.vm(VmId(task.spec.uid)),
        _ => None,
    });
    for vm in holding.chain(saving).take(CHECKED_MAX) {
        warnings.extend(
            name(vm)
                .zip(state.start_problem(vm))
                .map(|(name, problem)| format!("VM {name} cannot start: {problem}")),
        );
    }
    let vms = draft.changed().filter_map(|object| Vm::of(object)).take(CHECKED_MAX);
    warnings.extend(vms.filter_map(|vm| {
        Some(format!("VM {} cannot start: {}", name(vm)?, admission::misplaced(state, vm)?))
    }));
    warnings.into_iter().for_each(|warning| draft.warn(warning));
}

/// The VMs whose next specs depend on this object.
fn with_pending_changes(state: &State, object: &Object) -> Vec<VmId> {
    let uid = |vm: &Vm| vm.metadata.uid;
    match object {
        Object::Vm(vm) => {
            let held = vm.status.ports.iter().flat_map(claims::of);
            let waiting = held.flat_map(|claim| state.lookup::<Vm>(Lookup::Awaits(claim)));
            waiting.chain(claims::awaited_nics(vm).map(|_| vm)).map(uid).collect()
        }
        Object::Task(task) if matches!(task.spec.act, Act::Shutdown { .. } | Act::Reboot { .. }) => {
            vec![VmId(task.spec.uid)]
        }
        Object::Volume(_)
        | Object::Network(_)
        | Object::DeviceClass(_)
        | Object::Image(_)
        | Object::Project(_) => holding_vms(state, object, SpecPlace::Next).map(uid).collect(),
        _ => Vec::new(),
    }
}

/// By the name alone, because the write may have closed the object to their project.
fn holding_vms<'a>(state: &'a State, object: &'a Object, place: SpecPlace) -> impl Iterator<Item = &'a Vm> {
    let is_scoped = |vm: &Vm| object.namespace().is_none_or(|project| *project == vm.spec.project);
    let in_pool = if let Object::Volume(volume) = object { Some(volume.called()) } else { None };
    let names: BTreeSet<_> = [object.name(), object.short_name()].into_iter().chain(in_pool).collect();
    let vms =
        names.into_iter().flat_map(|name| state.lookup::<Vm>(Lookup::of_reference(object.kind(), name)));
    vms.filter(move |vm| (place == SpecPlace::Spec || claims::awaited_nics(vm).is_some()) && is_scoped(vm))
}
