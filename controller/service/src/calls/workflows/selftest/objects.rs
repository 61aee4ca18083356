//! What a self-test creates: a project that no member can see, the images of its guest, and VMs. Their names end like the task's UID.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::project::ProjectSpec;
use dunlin_model::vm::{Arch, Vm, VmPhase};
use dunlin_model::{ErrorCode, Fault, ImageId, Kind, Labels, Metadata, Name, Object, ProjectId};
use dunlin_state::State;
use dunlin_state::rights::Subject;
use uuid::Uuid;

use super::super::steps::{Steps, Stop, new_object};
use super::plan::Plan;
use crate::caller::Caller;
use crate::calls::blobs::{self, Received};
use crate::calls::call::{Call, TRANSFER_DEADLINE};
use crate::calls::node::Node;
use crate::calls::writes::{self, Ask, Deletion, WriteOptions};
use crate::{fault, mint};

/// The files of a guest that become images.
const FILES: [&str; 3] = ["kernel", "initrd", "root"];
/// After so long, the task says which host its clean-up waits for.
const DELETION_TIME: Duration = Duration::from_secs(10);

/// Makes a write with the rights of whoever has started the test. Returns the UID of its object.
pub(super) async fn write(steps: &Steps, ask: Ask) -> Result<Uuid, Stop> {
    steps.check_cancelled()?;
    let options = WriteOptions { key: mint::secret(), dry_run: false };
    let written = Box::pin(writes::carry_out(&steps.node, &steps.caller, &options, &ask)).await?;
    Ok(written.0.ok_or_else(|| Fault::new(ErrorCode::NotFound, "the object was deleted"))?.uid())
}

pub(super) fn project(steps: &Steps) -> Result<Name, Fault> {
    steps.own_name("selftest", 0)
}

/// A name that no other object has.
pub(super) fn new_name(steps: &Steps) -> Result<Name, Fault> {
    steps.own_name(&format!("selftest-{}", mint::suffix()), 0)
}

pub(super) fn image(steps: &Steps, file: &str, arch: Arch) -> Result<Name, Fault> {
    steps.own_name(&format!("selftest-{file}-{}", arch.as_str().replace('_', "-")), 0)
}

fn path(node: &Node, arch: Arch, file: &str) -> PathBuf {
    node.config.selftest_guests.join(arch.as_str()).join(file)
}

fn missing(node: &Node, arch: Arch, error: &std::io::Error) -> Fault {
    let message = format!(
        "controller {} has no guest for {arch} in {} ({error}): install the package dunlin-selftest on every controller",
        node.config.id,
        node.config.selftest_guests.display()
    );
    Fault::new(ErrorCode::Unsupported, message)
}

/// Refuses a plan whose guests this controller does not have.
pub(super) async fn find_guests(node: &Node, plan: &Plan) -> Result<(), Fault> {
    for arch in plan.archs() {
        cmdline(node, arch).await?;
    }
    Ok(())
}

pub(super) async fn cmdline(node: &Node, arch: Arch) -> Result<String, Fault> {
    let text = tokio::fs::read_to_string(path(node, arch, "cmdline")).await;
    Ok(text.map_err(|error| missing(node, arch, &error))?.trim().to_owned())
}

/// Creates the project and the images, unless they exist.
pub(super) async fn prepare(steps: &Steps, plan: &Plan) -> Result<(), Stop> {
    let (node, project) = (&steps.node, project(steps)?);
    if node.replica.read().project_named(&project).is_none() {
        let description = format!("Guests of task {}, which deletes this project.", steps.task.metadata.name);
        let metadata = Metadata::new(project.clone(), ProjectId(Uuid::nil()), Labels::new());
        let spec = ProjectSpec { description, ..ProjectSpec::default() };
        write(steps, Ask::Create(Object::Project(new_object(metadata, spec)))).await?;
    }
    for (arch, file) in plan.archs().into_iter().flat_map(|arch| FILES.map(|file| (arch, file))) {
        if node.replica.read().image_named(&image(steps, file, arch)?).is_none() {
            import(steps, arch, file, &project).await?;
        }
    }
    Ok(())
}

async fn import(steps: &Steps, arch: Arch, file: &str, project: &Name) -> Result<(), Stop> {
    let (node, path) = (&steps.node, path(&steps.node, arch, file));
    let opened = tokio::fs::File::open(&path).await.map_err(|error| missing(node, arch, &error))?;
    let call = Call::on_behalf_of(Arc::new(steps.caller.clone()), TRANSFER_DEADLINE);
    let Received::Whole(blob) = blobs::upload(node, &call, None, blobs::chunks(opened)).await? else {
        return Err(fault::internal("an upload without parts is incomplete").into());
    };
    let spec = ImageSpec {
        format: ImageFormat::Raw,
        sha256: blob.digest.to_string(),
        size_bytes: blob.size_bytes,
        source: path.display().to_string(),
        pool: None,
        cloned_from: None,
        project: Some(project.clone()),
        arch: Some(arch),
    };
    let metadata = Metadata::new(image(steps, file, arch)?, ImageId(Uuid::nil()), Labels::new());
    write(steps, Ask::Create(Object::Image(new_object(metadata, spec)))).await.map(drop)
}

/// Deletes an object, even if the user has lost the rights. One that somebody else uses or protects by now is left to them.
pub(super) async fn delete(steps: &Steps, kind: Kind, uid: Uuid) -> Result<(), Fault> {
    let caller = Caller { subject: Ok(Subject::Everything), ..steps.caller.clone() };
    match steps.write(&caller, mint::secret(), Ask::Delete(Deletion::of(kind, uid.to_string()))).await {
        Err(fault) if fault.code.retryable() => Err(fault),
        Err(fault) if fault.code != ErrorCode::NotFound => {
            tracing::warn!(%kind, %uid, %fault, "a self-test could not delete one of its objects");
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Starts to delete the VMs and their backups.
pub(super) async fn delete_guests(steps: &Steps) -> Result<(), Fault> {
    let (view, tail, project) = (steps.node.replica.read(), steps.tail(), project(steps)?);
    let is_own = |name: &Name, of: Option<&Name>| name.as_str().ends_with(&tail) && of == Some(&project);
    let vms = view.vms().filter(|vm| {
        is_own(&vm.metadata.name, Some(&vm.spec.project)) && vm.status.phase != VmPhase::Deleting
    });
    let backups =
        view.backups().filter(|backup| is_own(&backup.spec.vm_name, backup.status.project.as_ref()));
    let backups = backups.map(|backup| (Kind::Backup, backup.metadata.uid.0));
    for (kind, uid) in Vec::from_iter(backups.chain(vms.map(|vm| (Kind::Vm, vm.metadata.uid.0)))) {
        delete(steps, kind, uid).await?;
    }
    Ok(())
}

/// Deletes all. It is repeated until it succeeds, so the task lasts for as long as a host that has one of its VMs is down.
pub(in super::super) async fn clean_up(steps: &Steps) -> Result<(), Fault> {
    let project = project(steps)?;
    // A guest's deletion is refused for a while in a restored cluster, and while its host is down.
    let is_doomed = |vm: &&Vm| {
        let is_own = vm.metadata.name.as_str().ends_with(&steps.tail()) && !vm.spec.protected;
        vm.spec.project == project && (is_own || vm.status.phase == VmPhase::Deleting)
    };
    let left = |state: &State| state.vms().find(is_doomed).map(|vm| vm.metadata.name.clone());
    delete_guests(steps).await?;
    if tokio::time::timeout(DELETION_TIME, steps.until(|state| left(state).is_none())).await.is_err() {
        let vm = left(&steps.node.replica.read()).map(|name| name.to_string()).unwrap_or_default();
        let message = format!("waiting for the deletion of a guest; see `dunlin explain vm {vm}`");
        steps.report(99, &message).await;
        return Err(Fault::new(ErrorCode::Unavailable, message));
    }
    // A schedule makes backups of guests that a restore of the cluster has left without their task.
    delete_guests(steps).await?;
    let (view, tail) = (steps.node.replica.read(), steps.tail());
    let images = view.images().filter(|image| {
        image.spec.project.as_ref() == Some(&project) && image.metadata.name.as_str().ends_with(&tail)
    });
    for uid in Vec::from_iter(images.map(|image| image.metadata.uid.0)) {
        delete(steps, Kind::Image, uid).await?;
    }
    let uid = steps.node.replica.read().project_named(&project).map(|project| project.metadata.uid.0);
    match uid {
        Some(uid) => delete(steps, Kind::Project, uid).await,
        None => Ok(()),
    }
}

pub(in super::super) fn is_left(steps: &Steps) -> bool {
    project(steps).is_ok_and(|project| steps.node.replica.read().project_named(&project).is_some())
}

/// What the clean-up could not delete, as the end of the task's message.
pub(super) fn leftovers(steps: &Steps) -> String {
    let left = project(steps).ok().filter(|_| is_left(steps));
    left.map(|project| format!("; project {project} is left, with objects that are protected or in use"))
        .unwrap_or_default()
}
