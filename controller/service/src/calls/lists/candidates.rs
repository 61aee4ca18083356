//! Chooses the index that leaves the fewest objects for a list to check. Its filters and the caller's rights still apply to each of them.

use std::sync::Arc;

use dunlin_model::{Kind, Name, Object, VmId};
use dunlin_state::{Lookup, State};
use uuid::Uuid;

use super::Wanted;

pub(super) type Objects<'a> = Box<dyn Iterator<Item = &'a Arc<Object>> + 'a>;

/// The objects that can match the field selector, if it names an object, its VM or its host. They are few.
pub(super) fn by_field<'a>(state: &'a State, kind: Kind, wanted: &Wanted) -> Option<Objects<'a>> {
    let name = |field| wanted.fields.required(field)?.parse::<Name>().ok();
    let uid = |field| wanted.fields.required(field)?.parse::<Uuid>().ok();
    if let Some(name) = name("metadata.name") {
        return Some(Box::new(state.object_named(kind, &name).into_iter().chain(state.aliased(kind, &name))));
    }
    Some(match kind {
        Kind::Vm => {
            let vms = state.host_vms(state.host_named(&name("status.host_name")?)?.metadata.uid);
            Box::new(vms.filter_map(move |vm| state.object(kind, vm.metadata.uid.0)))
        }
        Kind::Snapshot => {
            let snapshots = state.snapshots_of(VmId(uid("spec.vm")?));
            Box::new(snapshots.filter_map(move |snapshot| state.object(kind, snapshot.metadata.uid.0)))
        }
        Kind::Backup => {
            let vm = name("spec.vm_name")?;
            Box::new(state.aliased(kind, &vm).chain(state.lookup_objects(kind, Lookup::VmName(vm))))
        }
        Kind::Migration => Box::new(state.lookup_objects(kind, Lookup::About(uid("spec.vm")?))),
        Kind::Task => Box::new(state.lookup_objects(kind, Lookup::About(uid("spec.uid")?))),
        _ => return None,
    })
}

/// The objects of the project, those in these phases, or all: whichever are fewest. With their number.
pub(super) fn by_project_or_phase<'a>(
    state: &'a State,
    kind: Kind,
    project: Option<Name>,
    phases: &[usize],
) -> (usize, Objects<'a>) {
    let mut best: (usize, Objects<'a>) = (state.count(kind), Box::new(state.objects_of(kind)));
    if kind != Kind::Vm {
        return best;
    }
    if let Some(project) = project {
        let count = state.count_by_phase(kind, Some(project.clone())).map(|(_, count)| count).sum();
        if count < best.0 {
            best = (count, Box::new(state.lookup_objects(kind, Lookup::Project(project))));
        }
    }
    let counts = state.count_by_phase(kind, None).filter_map(|(phase, count)| Some((phase?, count)));
    let (found, counts): (Vec<usize>, Vec<usize>) =
        counts.filter(|(phase, _)| phases.contains(phase)).unzip();
    let count = counts.into_iter().sum();
    if !phases.is_empty() && count < best.0 {
        best = (
            count,
            Box::new(
                found.into_iter().flat_map(move |phase| state.lookup_objects(kind, Lookup::Phase(phase))),
            ),
        );
    }
    best
}
