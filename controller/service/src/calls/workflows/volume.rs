//! The workflow that copies a volume. The copy is created like a volume that waits for an upload, and a host fills it.

use dunlin_model::local_pool::is_local;
use dunlin_model::task::{Act, Task};
use dunlin_model::vm::VmPhase;
use dunlin_model::volume::{FIRST_UID_LABEL, Volume, VolumeSpec, VolumeUpload};
use dunlin_model::workflow::VolumeCopy;
use dunlin_model::{ErrorCode, Fault, Kind, Metadata, Object, VolumeId};
use dunlin_state::State;
use futures_util::StreamExt as _;
use tokio::time::Instant;
use uuid::Uuid;

use super::steps::{Rehearsal, Steps, Stop, interrupted, new_object};
use crate::calls::reads;
use crate::calls::volume_content::copy;
use crate::calls::writes::Ask;
use crate::hosts::{UploadPart, UploadParts};
use crate::mint;

/// A volume whose file does not exist yet has nothing to copy: its copy is made from the same image, or empty.
fn has_data(state: &State, original: &Volume) -> bool {
    // Its host may have made the file, and not reported that yet.
    let may_have_made = |vm| state.vm_named(vm).is_none_or(|vm| vm.status.phase != VmPhase::Stopped);
    original.status.made
        || original.status.uploading
        || original.spec.lun.is_some()
        || original.status.vms.iter().any(may_have_made)
}

/// `source` says where the data come from. None: there are none.
fn spec_of(original: &Volume, new: &VolumeCopy, source: Option<String>) -> VolumeSpec {
    let (from, pool) = (&original.spec, new.pool.clone().unwrap_or_else(|| original.spec.pool.clone()));
    let host = new.host.clone().or_else(|| from.host.clone().filter(|_| is_local(&pool)));
    let project = new.project.clone().unwrap_or_else(|| from.project.clone());
    let spec = VolumeSpec { project, pool, host, lun: None, upload: None, linked: false, ..from.clone() };
    let Some(source) = source else { return spec };
    // The size of the file is not known, so the smallest is given. The host checks the room.
    let upload = VolumeUpload { sha256: String::new(), size_bytes: 1, format: from.format, source };
    VolumeSpec { image: None, upload: Some(upload), ..spec }
}

fn creation(original: &Volume, new: &VolumeCopy, spec: VolumeSpec) -> Ask {
    let mut metadata =
        Metadata::new(new.name.clone(), VolumeId(Uuid::nil()), original.metadata.labels.clone());
    metadata.labels.remove(FIRST_UID_LABEL);
    Ask::Create(Object::Volume(new_object(metadata, spec)))
}

/// Where the data of the volume come from that a task creates. None: it creates none.
pub(super) fn source_of(task: &Task) -> Option<String> {
    let name = &task.metadata.name;
    match &task.spec.act {
        Act::CopyVolume(_) => Some(format!("volume {}, copied by task {name}", task.spec.name)),
        Act::AdoptVolume(new) => Some(format!("RBD image {}, adopted by task {name}", new.rbd_image.trim())),
        _ => None,
    }
}

/// The volume that a task has created to fill it.
pub(super) fn made_by<'a>(state: &'a State, task: &Task) -> Option<&'a Volume> {
    let source = source_of(task)?;
    state.volumes().find(|volume| volume.spec.upload.as_ref().is_some_and(|upload| upload.source == source))
}

pub(super) async fn rehearse(rehearsal: &Rehearsal<'_>, name: &str, new: &VolumeCopy) -> Result<(), Fault> {
    let view = rehearsal.node.replica.read();
    let found = reads::visible(rehearsal.node, rehearsal.caller, &view, (Kind::Volume, name), "copy")?;
    let Object::Volume(original) = &**found else { return Ok(()) };
    let spec = spec_of(original, new, has_data(&view, original).then(String::new));
    rehearsal.write(creation(original, new, spec.clone())).await?;
    if spec.upload.is_some() {
        copy::host_for(&view, original, &spec)?;
    }
    Ok(())
}

pub(super) async fn run(steps: &Steps, new: &VolumeCopy) -> Result<(), Stop> {
    let own = || made_by(&steps.node.replica.read(), &steps.task).cloned();
    if own().is_some_and(|copy| !copy.status.uploading) {
        return Ok(());
    }
    let gone = |name| Fault::new(ErrorCode::NotFound, format!("volume {name} was deleted"));
    let (original, has_data) = {
        let view = steps.node.replica.read();
        let original =
            view.volume(VolumeId(steps.task.spec.uid)).ok_or_else(|| gone(&steps.task.spec.name))?;
        (original.clone(), has_data(&view, original))
    };
    if own().is_none() {
        let creation =
            creation(&original, new, spec_of(&original, new, source_of(&steps.task).filter(|_| has_data)));
        if !has_data {
            return steps.commit_result(creation).await;
        }
        steps.write(&steps.caller, mint::secret(), creation).await?;
    }
    let parts = copy::fill(&steps.node, &original, &own().ok_or_else(|| gone(&new.name))?).await?;
    until_filled(steps, parts).await
}

/// Reports the progress of the host that makes a volume.
pub(super) async fn until_filled(steps: &Steps, mut parts: UploadParts) -> Result<(), Stop> {
    let filled = async {
        let mut report_at = Instant::now();
        loop {
            match parts.next().await.ok_or_else(interrupted)?? {
                UploadPart::State(state) if state.done => return Ok(()),
                UploadPart::Making { percent, doing } => {
                    steps.report_if_due(&mut report_at, percent as usize, &doing).await;
                }
                UploadPart::State(_) => {}
            }
        }
    };
    steps.unless_cancelled(filled).await
}
