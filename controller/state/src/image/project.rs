//! Keeps the images of a project to that project: the admission of specs makes nothing else from them, whoever asks.
//!
//! Specs name images by name. That stays the same image once a spec is stored, because an image in use cannot be deleted.

use std::collections::BTreeSet;

use dunlin_model::holders::SpecPlace;
use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ImageId, Invalid, Kind, Name, Object};

use crate::draft::Draft;
use crate::{Rejected, State, holders, quota};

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

/// Moves an image to another project, as when the VMs that use it have left its own. VMs, snapshots and volumes keep it.
pub(crate) fn transfer(draft: &mut Draft, uid: ImageId, to: &Name) -> Result<(), Rejected> {
    let mut image = draft.take::<Image>(uid)?;
    let stored = Object::from(image.clone());
    match image.spec.project.replace(to.clone()) {
        None => return Err(Invalid::new("name", "is a public image", "an image of a project").into()),
        Some(from) if from == *to => return Ok(()),
        Some(_) => {}
    }
    let losers = draft.state.holders_of(&stored).filter_map(|holder| match holder.place {
        SpecPlace::Template => Some(format!("template {}", holder.object.name())),
        SpecPlace::Next => Some(format!("the next start of VM {}", holder.object.name())),
        _ => None,
    });
    holders::in_use(&stored, losers)?;
    quota::admit_image(draft.state, &image.spec)?;
    image.metadata.generation = image.metadata.generation.next();
    draft.put(image);
    Ok(())
}

/// The images that a clone may have from its original: those of its project, and those that it or one of its snapshots has.
pub(crate) fn inherited(state: &State, original: &Vm, clone: &VmSpec) -> BTreeSet<Name> {
    let is_open = |name: &&Name| state.image_for(Some(&original.spec.project), name).is_ok();
    let snapshots =
        state.snapshots_of(original.metadata.uid).filter_map(|snapshot| snapshot.status.vm_spec.as_ref());
    let had = snapshots.chain([&original.spec]).flat_map(|spec| spec.images());
    clone.images().into_iter().filter(is_open).chain(had).cloned().collect()
}

/// Images for clones count for no quota, so one of a project must come from a snapshot in that project.
pub(crate) fn refuse_false_origin(state: &State, spec: &ImageSpec) -> Result<(), Rejected> {
    let (Some(project), Some(from)) = (&spec.project, &spec.cloned_from) else { return Ok(()) };
    let vm = state.snapshot(from.snapshot).and_then(|snapshot| state.vm(snapshot.spec.vm));
    if vm.is_some_and(|vm| vm.spec.project == *project) {
        return Ok(());
    }
    let problem = format!("project {project} has no snapshot with the uid {}", from.snapshot);
    Err(Invalid::new("spec.cloned_from.snapshot", problem, "a snapshot in the project of the image").into())
}
