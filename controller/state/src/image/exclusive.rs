//! Exclusive images: the file of one becomes the disk of a full clone, so nothing else may be made from it.

use std::collections::BTreeMap;

use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::task::Act;
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Name};

use crate::draft::Draft;
use crate::{Rejected, State};

pub(super) fn refusal(image: &Image) -> Rejected {
    Rejected::new(
        ErrorCode::InUse,
        format!("image {} is reserved for the disk of a clone", image.metadata.name),
    )
}

/// Refuses a second image with the data of an exclusive one.
pub(super) fn refuse_alias(state: &State, spec: &ImageSpec) -> Result<(), Rejected> {
    let taken = state.images().find(|image| image.spec.is_exclusive() && image.spec.sha256 == spec.sha256);
    taken.map_or(Ok(()), |image| Err(refusal(image)))
}

/// Whether no clone can still be created for an exclusive image, because no task clones its VM.
pub(super) fn is_task_over(state: &State, spec: &ImageSpec) -> bool {
    let from = spec.cloned_from.as_ref().filter(|from| from.exclusive);
    from.and_then(|from| state.snapshot(from.snapshot)).is_some_and(|snapshot| {
        !state
            .active_tasks()
            .any(|task| task.spec.uid == snapshot.spec.vm.0 && matches!(task.spec.act, Act::Clone(_)))
    })
}

/// The copies of a new clone. Those that another VM has too stop being exclusive for both, so that neither takes the file.
pub(crate) fn share(
    draft: &mut Draft,
    copies: &BTreeMap<Name, ImageSpec>,
) -> Result<BTreeMap<Name, ImageSpec>, Rejected> {
    let mut copies = copies.clone();
    for copy in copies.values_mut().filter(|copy| copy.is_exclusive()) {
        let sha256 = copy.sha256.clone();
        let has_it = |vm: &&Vm| vm.status.disk_copies.values().any(|other| other.sha256 == sha256);
        let Some(mut other) = draft.state.vms().find(has_it).cloned() else { continue };
        if !other.status.is_unstarted() {
            let message = "the copy of the disk belongs to a VM that has been started: clone that VM again";
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
        let both = other.status.disk_copies.values_mut().filter(|other| other.sha256 == sha256).chain([copy]);
        both.filter_map(|copy| copy.cloned_from.as_mut()).for_each(|from| from.exclusive = false);
        draft.put(other);
    }
    Ok(copies)
}
