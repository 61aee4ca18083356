//! Moves VMs, volumes and images to another project.

use std::collections::BTreeSet;

use dunlin_model::backup::Backup;
use dunlin_model::project::Project;
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::volume::Volume;
use dunlin_model::{ErrorCode, ImageId, Invalid, Kind, Level, Name, Object, VmId, VolumeId};
use uuid::Uuid;

use crate::draft::Draft;
use crate::{Lookup, Rejected, State, disks, image, vm, volume};

pub(crate) fn write(draft: &mut Draft, kind: Kind, uid: Uuid, to: &Name) -> Result<(), Rejected> {
    draft.state.find::<Project>(to)?;
    match kind {
        Kind::Vm => vm_with_volumes(draft, VmId(uid), to),
        Kind::Volume => volume::transfer(draft, VolumeId(uid), to, None),
        Kind::Image => image::project::transfer(draft, ImageId(uid), to),
        other => {
            Err(Invalid::new("kind", format!("a {other} cannot be transferred"), "Vm, Volume or Image")
                .into())
        }
    }
}

fn vm_with_volumes(draft: &mut Draft, uid: VmId, to: &Name) -> Result<(), Rejected> {
    let vm = draft.take::<Vm>(uid)?;
    if vm.spec.project == *to {
        return Ok(());
    }
    // A task goes on with the rights of whoever started it.
    if let Some(task) = draft.state.active_tasks().find(|task| task.spec.uid == uid.0) {
        let (name, task) = (&vm.metadata.name, &task.metadata.name);
        let message = format!("VM {name} cannot be transferred now: wait for task {task}, or cancel it");
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    for volume in volumes_of(draft.state, &vm) {
        volume::transfer(draft, volume, to, Some(uid))?;
    }
    let spec = VmSpec { project: to.clone(), ..VmSpec::clone(&vm.spec) };
    vm::update(draft, uid, vm.metadata.revision, &vm.metadata.labels, &spec)
}

/// The volumes of its project that the VM or its snapshots have.
fn volumes_of(state: &State, vm: &Vm) -> BTreeSet<VolumeId> {
    let kept = state.snapshots_of(vm.metadata.uid).flat_map(disks::volume::then);
    let names = disks::volume::disks(vm).chain(kept).filter_map(Disk::volume);
    let is_held = |volume: &&Volume| {
        volume.spec.project == vm.spec.project && volume.status.vms.contains(&vm.metadata.name)
    };
    names
        .filter_map(|name| state.volume_named(name))
        .filter(is_held)
        .map(|volume| volume.metadata.uid)
        .collect()
}

/// Completes every move that a command has made, by whichever write: with a name for the new project, and an event for each of the two.
pub(crate) fn follow(draft: &mut Draft) -> Result<(), Rejected> {
    if draft.state.level() < Level::TRANSFERS {
        return Ok(());
    }
    let answer = draft.about();
    for (before, [from, to]) in draft.transferred() {
        let (kind, uid) = (before.kind(), before.uid());
        match &*before {
            Object::Vm(vm) => {
                vm::rename::follow_project(draft, vm.metadata.uid)?;
                warn_of_backups(draft, vm);
            }
            Object::Volume(volume) => {
                volume::names::follow_project(draft, volume.metadata.uid)?;
                if answer != Some((kind, uid)) {
                    draft.warn(format!("volume {} moves with its VM", volume.short_name()));
                }
            }
            Object::Image(_) => {}
            _ => continue,
        }
        warn_of_images(draft, &before, &to);
        // The members of one project must not learn the name of the other.
        let reason = format!("{kind}Transferred");
        draft.event_in_project(&reason, &before, format!("it has left project {from}"));
        if let Some(now) = draft.state.object(kind, uid).cloned() {
            draft.event_in_project(&reason, &now, format!("it has joined project {to}"));
        }
    }
    answer.into_iter().for_each(|(kind, uid)| draft.answer(kind, uid));
    Ok(())
}

/// Names the images of other projects that a VM, its snapshots or a volume go on using.
fn warn_of_images(draft: &mut Draft, moved: &Object, to: &Name) {
    let state = &*draft.state;
    let names: BTreeSet<&Name> = match moved {
        Object::Vm(vm) => {
            let kept =
                state.snapshots_of(vm.metadata.uid).filter_map(|snapshot| snapshot.status.vm_spec.as_ref());
            kept.chain([&vm.spec]).flat_map(|spec| spec.images()).collect()
        }
        Object::Volume(volume) => volume.spec.image.iter().collect(),
        _ => return,
    };
    let foreign = names
        .into_iter()
        .filter(|name| state.image_named(name).is_some_and(|image| !image.spec.is_open_to(Some(to))));
    let warnings: Vec<_> = foreign.map(|name| {
        format!("{} goes on using the private image {name}; `dunlin image transfer {name} --to {to}` moves that too", moved.short_name())
    }).collect();
    warnings.into_iter().for_each(|warning| draft.warn(warning));
}

fn warn_of_backups(draft: &mut Draft, before: &Vm) {
    let (name, from) = (before.short_name(), &before.spec.project);
    let stays = |backup: &Backup| backup.status.project.as_ref() == Some(from);
    if draft.state.lookup(Lookup::About(before.metadata.uid.0)).any(stays) {
        draft.warn(format!("the backups of VM {name} stay in project {from}"));
    }
}
