//! Keeps the images of a project to that project: nothing else is made from them, whoever asks.
//!
//! Specs name images by name. That stays the same image once a spec is stored, because an image in use cannot be deleted.

use std::collections::BTreeSet;

use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{Invalid, Kind, Name};

use crate::command::{NewVm, Write};
use crate::{Rejected, State};

impl State {
    /// The image that an object of this project means by the name. None stands for a public object. An image of another project is
    /// refused like one that does not exist.
    pub fn image_for(&self, project: Option<&Name>, name: &Name) -> Result<&Image, Rejected> {
        let image = self.find::<Image>(name)?;
        if image.spec.is_open_to(project) {
            return if image.spec.is_exclusive() { Err(super::exclusive::refusal(image)) } else { Ok(image) };
        }
        let owner = image.spec.project.as_ref().map(Name::as_str).unwrap_or_default();
        Err(Rejected::not_found(Kind::Image, name.as_str())
            .hint(&format!("the one of that name belongs to project {owner}")))
    }
}

/// Refuses a write that gives a VM an image of another project. A VM keeps the images that it has when it moves to another project, and
/// its clones get them too.
pub(crate) fn refuse_foreign(state: &State, write: &Write) -> Result<(), Rejected> {
    match write {
        Write::CreateVm { spec, .. } | Write::AdoptVm { spec, .. } => {
            refuse_new(state, spec, &BTreeSet::new())
        }
        Write::CreateVms { vms } => vms.iter().enumerate().try_for_each(|(at, NewVm { spec, .. })| {
            refuse_new(state, spec, &BTreeSet::new()).map_err(|rejected| rejected.of_object(at))
        }),
        Write::UpdateVm { uid, spec, .. } => {
            refuse_new(state, spec, &state.vm(*uid).map(|vm| vm.spec.images()).unwrap_or_default())
        }
        Write::CloneVm { from, new, .. } => {
            let inherited = state.vm(*from).map(|original| inherited(state, original, &new.spec));
            refuse_new(state, &new.spec, &inherited.unwrap_or_default())
        }
        Write::RestoreVm { write, .. } => refuse_foreign(state, write),
        Write::CreateImage { spec, .. } => refuse_false_origin(state, spec),
        _ => Ok(()),
    }
}

/// Refuses images of other projects, except those in `had`. Missing images are refused with the rest of the spec.
pub(crate) fn refuse_new(state: &State, spec: &VmSpec, had: &BTreeSet<&Name>) -> Result<(), Rejected> {
    let mut new =
        spec.images().into_iter().filter(|name| !had.contains(name) && state.image_named(name).is_some());
    new.try_for_each(|name| state.image_for(Some(&spec.project), name).map(drop))
}

/// The images that a clone may have from its original: those of its project, and those that it or one of its snapshots has.
fn inherited<'a>(state: &'a State, original: &'a Vm, clone: &'a VmSpec) -> BTreeSet<&'a Name> {
    let is_open = |name: &&Name| state.image_for(Some(&original.spec.project), name).is_ok();
    let snapshots =
        state.snapshots_of(original.metadata.uid).filter_map(|snapshot| snapshot.status.vm_spec.as_ref());
    let had = snapshots.chain([&original.spec]).flat_map(|spec| spec.images());
    clone.images().into_iter().filter(is_open).chain(had).collect()
}

/// Images for clones count for no quota, so one of a project must come from a snapshot in that project.
fn refuse_false_origin(state: &State, spec: &ImageSpec) -> Result<(), Rejected> {
    let (Some(project), Some(from)) = (&spec.project, &spec.cloned_from) else { return Ok(()) };
    let vm = state.snapshot(from.snapshot).and_then(|snapshot| state.vm(snapshot.spec.vm));
    if vm.is_some_and(|vm| vm.spec.project == *project) {
        return Ok(());
    }
    let problem = format!("project {project} has no snapshot with the uid {}", from.snapshot);
    Err(Invalid::new("spec.cloned_from.snapshot", problem, "a snapshot in the project of the image").into())
}
