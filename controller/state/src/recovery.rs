//! Recovers VMs, volumes, images and templates that a host has found in a storage pool and that this cluster does not know.
//! They come back as they were, with the VMs stopped.
//!
//! They are from a cluster that no longer exists, or newer than the backup from which this one was restored. They keep
//! their uids, by which their files are found. Each is tried on a copy of the state first, so one that is refused leaves
//! nothing behind, and a dry run ends there.

mod listed;
mod template;

use std::collections::BTreeSet;

use dunlin_model::recovery::{
    FoundDisk, FoundObject, FoundVm, PoolFind, PoolFinds, Recovery, VmRecord, VolumeRecord,
};
use dunlin_model::task::{Act, Task, TaskPhase};
use dunlin_model::vm::{Disk, DiskSource, FileRef, Nic, Power, Vm, VmSpec, VmStatus};
use dunlin_model::volume::{Volume, VolumeSpec, VolumeStatus};
use dunlin_model::{
    ErrorCode, Generation, Kind, Labels, Level, Metadata, Name, Object, Revision, Shared, TaskId, Timestamp,
};
use uuid::Uuid;

use crate::admission::Path;
use crate::command::{NewVm, ObjectWrite};
use crate::disks::kept;
use crate::draft::Draft;
use crate::plain;
use crate::volume::names;
use crate::{Rejected, State, act, claims, pool, project_identity, vm};

/// What a task is to recover, and how.
#[derive(Clone, Copy)]
struct Asked<'a> {
    /// The storage pool in which it was found.
    pool: &'a Name,
    /// Names or uids of VMs, which come back with their volumes. Empty: everything.
    vms: &'a BTreeSet<Name>,
    rename: Option<&'a Name>,
    without_missing_disks: bool,
    dry_run: bool,
}

/// Recovers what a host has found in some folders. The last of them end the task.
pub(crate) fn searched(draft: &mut Draft<'_>, uid: TaskId, finds: &PoolFinds) -> Result<(), Rejected> {
    let mut task = draft.take::<Task>(uid)?;
    let mut recovery = task.status.recovery.take().map(Shared::into_inner).unwrap_or_default();
    let (pool, act) = (task.spec.name.clone(), task.spec.act.clone());
    let wrong = |why: &str| {
        let message = format!("task {}: {why}", task.metadata.name);
        Err(Rejected::new(ErrorCode::WrongState, message))
    };
    let Act::Recover { vms, rename, without_missing_disks, dry_run } = &act else {
        return wrong("it is not a recovery");
    };
    if recovery.up_to != finds.after || task.status.phase.is_terminal() {
        return wrong("these folders were searched already");
    }
    let (without_missing_disks, dry_run) = (*without_missing_disks, *dry_run);
    let asked = Asked { pool: &pool, vms, rename: rename.as_ref(), without_missing_disks, dry_run };
    let mut stage = draft.state.for_dry_run();
    let mut ordered: Vec<&PoolFind> = finds.finds.iter().collect();
    if draft.state.level() >= Level::PINNED_COPIES {
        ordered.sort_by_key(|find| weakest_floating_claim(find));
    }
    for find in ordered {
        in_its_project(draft, &mut stage, asked, find.clone())
            .into_iter()
            .for_each(|found| recovery.add(found));
    }
    if finds.is_last {
        project_identity::disown_succeeded(draft);
        let rest = listed::not_found(draft.state, (vms, asked.rename), &recovery);
        rest.into_iter().for_each(|found| recovery.add(found));
    }
    recovery.up_to = finds.up_to;
    let message = summary(&recovery, dry_run);
    task.status.recovery = Some(recovery.into());
    draft.put(task);
    if finds.is_last {
        return act::progress(draft, uid, TaskPhase::Succeeded, 100, &message, None);
    }
    draft.answer(Kind::Task, uid.0);
    Ok(())
}

/// VMs that had their floating addresses come back first, then those that may only have asked for one, and last those that take any.
fn weakest_floating_claim(find: &PoolFind) -> u8 {
    let PoolFind::Vm(found) = find else { return 0 };
    let rank = |nic: &Nic| match nic.floating {
        Some(floating) if floating.address().is_none() => 2,
        Some(_) => u8::from(nic.last_ip.is_none()),
        None => 0,
    };
    found.vm.spec.nics.iter().map(rank).max().unwrap_or(0)
}

fn summary(recovery: &Recovery, dry_run: bool) -> String {
    let (back, all) = (recovery.back, recovery.back + recovery.refused);
    match (all, dry_run) {
        (0, _) => "the pool has nothing that the cluster does not know".to_owned(),
        (_, true) => format!("{back} of {all} objects can come back"),
        (_, false) => format!("{back} of {all} objects came back"),
    }
}

/// Decides which project gets a find, and [recovers](look_at) it there.
fn in_its_project(
    draft: &mut Draft<'_>,
    stage: &mut State,
    asked: Asked<'_>,
    mut find: PoolFind,
) -> Vec<FoundObject> {
    let lost = project_identity::disown_find(draft.state, &mut find);
    if lost.is_none() && !asked.dry_run {
        project_identity::note_recovery(draft, &find);
    }
    let mut rows = look_at(draft, stage, asked, &find);
    for row in rows.iter_mut().filter(|_| draft.state.level() >= Level::PROJECT_UIDS) {
        row.project = find.project().map(|(name, _)| name.clone());
        row.lacks.extend(lost.iter().map(|name| format!("its former project {name}")));
    }
    rows
}

/// Recovers one find and what comes with it, unless this is a dry run. Returns a row for each object, with the reason if it is refused.
fn look_at(draft: &mut Draft<'_>, stage: &mut State, asked: Asked<'_>, find: &PoolFind) -> Vec<FoundObject> {
    let mut tried = stage.clone();
    let mut done =
        refuse_named(stage, find).and_then(|()| bring_back(&mut Draft::new(&mut tried), asked, find));
    if done.is_ok() {
        *stage = tried;
        if !asked.dry_run {
            done = bring_back(draft, asked, find);
        }
    }
    done.unwrap_or_else(|refused| {
        // If everything is recovered, each volume and image in this pool has been found by itself.
        let has_own_row = |pool: &Name| asked.vms.is_empty() && pool == asked.pool;
        listed::left_out(stage, find, refused.message, has_own_row)
    })
}

/// Refuses a find if a VM has one of its files by path: both would write to it.
fn refuse_named(state: &State, find: &PoolFind) -> Result<(), Rejected> {
    let folder = find.uid().to_string();
    let named = state.vms_with_paths().find(|vm| vm.spec.paths().any(|path| path.contains(&folder)));
    let message = |vm: &Vm| format!("VM {} has a file of it by its path", vm.metadata.name);
    named.map_or(Ok(()), |vm| Err(Rejected::new(ErrorCode::InUse, message(vm))))
}

/// Creates an object again. Returns it and what came with it: nothing, if it had come with another one before.
fn bring_back(
    draft: &mut Draft<'_>,
    asked: Asked<'_>,
    find: &PoolFind,
) -> Result<Vec<FoundObject>, Rejected> {
    let uid = find.uid();
    if draft.state.pools().any(|pool| pool.status.discard.contains(&uid)) {
        let message = "it was deleted, and its files are still being removed";
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    match find {
        PoolFind::Vm(found) => add_vm(draft, asked, found),
        PoolFind::Volume(volume) => Ok(add_volume(draft, volume)?.into_iter().collect()),
        PoolFind::Image(image) => Ok(template::add_image(draft, image)?.into_iter().collect()),
        PoolFind::Template(found) => template::add(draft, found, asked.without_missing_disks),
        PoolFind::Unknown(unknown) | PoolFind::UnknownImage(unknown) => {
            Err(Rejected::new(ErrorCode::WrongState, unknown.why.clone()))
        }
    }
}

fn add_vm(draft: &mut Draft<'_>, asked: Asked<'_>, found: &FoundVm) -> Result<Vec<FoundObject>, Rejected> {
    let VmRecord { uid, name, labels, spec, .. } = &found.vm;
    let name = asked.rename.unwrap_or(name);
    pool::refuse_discarded(draft.state, *uid)?;
    let mut volumes = Vec::new();
    for volume in &found.volumes {
        // No VM of another project could have the volume.
        let spec = VolumeSpec { project: spec.project.clone(), ..VolumeSpec::clone(&volume.spec) };
        volumes.extend(add_volume(draft, &VolumeRecord { spec: spec.into(), ..volume.clone() })?);
    }
    let (spec, missing) = with_found_disks(draft.state, found);
    if !missing.is_empty() && !asked.without_missing_disks {
        let message = format!(
            "{} cannot be found in the storage pools; the VM can come back without: --without-missing-disks",
            missing.join(", ")
        );
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    // The uid counts as chosen by a user: after a restore the guest may still run somewhere, so the VM starts only once
    // every host has reported.
    let new = NewVm { uid: *uid, own_uid: true, name: name.clone(), labels: labels.clone(), spec };
    let notes = vm::create(draft, Path::Recover, &new, None)?;
    // A VM that may run on any host lacks nothing.
    let repairs =
        notes.into_iter().map(|note| note.lack.unwrap_or(note.text)).filter(|lack| !lack.is_empty());
    let mut vm = draft.take::<Vm>(*uid)?;
    let without_ports = Vm { status: VmStatus::default(), ..vm.clone() };
    let taken = claims::preempted(draft.state, &without_ports, vm.status.ports.iter().flat_map(claims::of));
    let mut lacks: Vec<_> =
        missing.into_iter().chain(repairs).chain(lost_firmware(found)).chain(taken).collect();
    let pooled = vm.spec.disks.iter().filter(|disk| disk.pool.is_some());
    // If one of these is gone when the VM starts, no empty disk takes its place.
    vm.status.restored_disks = pooled.map(|disk| disk.name.clone()).collect();
    if draft.state.level() >= Level::RECOVERED_KEPT_DISKS {
        vm.status.kept_in_pools.clone_from(&found.vm.kept_in_pools);
        vm.status.kept_in_pools.retain(|name, kept| {
            draft.state.pool_named(&kept.pool).is_some() && !kept::names(&vm.spec.disks, name)
        });
    }
    lacks.extend(vm::fill::recover(draft, &mut vm, &found.vm.fills));
    draft.put(vm);
    project_identity::assign_backups_of(draft, *uid);
    let vm = FoundObject { name: name.to_string(), lacks, ..listed::vm(found) };
    Ok(std::iter::once(vm).chain(volumes).collect())
}

/// Adds a volume, unless the state has it. If its name is taken in its pool by now, it gets another one.
fn add_volume(draft: &mut Draft<'_>, record: &VolumeRecord) -> Result<Option<FoundObject>, Rejected> {
    if draft.state.volume(record.uid).is_some() {
        return Ok(None);
    }
    let name = match names::choose(draft.state, record.uid, &record.spec, &record.name) {
        Err(_) => name_with_uid(&record.name, record.uid.0),
        Ok(_) => record.name.clone(),
    };
    let metadata = metadata_for(&name, record.uid, &record.labels);
    // The file exists, whatever it was made from, so the volume must not wait for that.
    let spec =
        VolumeSpec { image: None, lun: None, upload: None, linked: false, ..VolumeSpec::clone(&record.spec) };
    let volume = Volume { metadata, spec, status: VolumeStatus::default() };
    let object = Box::new(Object::from(volume));
    plain::write(draft, &ObjectWrite::Create { uid: record.uid.0, object })?;
    let mut volume = draft.take::<Volume>(record.uid)?;
    volume.status.made = true;
    draft.put(volume);
    Ok(Some(FoundObject { name: name.to_string(), ..listed::volume(record) }))
}

/// The metadata of an object that is yet to be created.
fn metadata_for<Id>(name: &Name, uid: Id, labels: &Labels) -> Metadata<Id> {
    let (generation, revision, created) = (Generation(0), Revision(0), Timestamp(0));
    Metadata { name: name.clone(), uid, labels: labels.clone(), generation, revision, created }
}

/// A name for an object whose own name is taken: with the end of its uid.
fn name_with_uid(name: &Name, uid: Uuid) -> Name {
    Name::with_tail(name.as_str(), &uid.simple().to_string()[24..]).unwrap_or_else(|_| name.clone())
}

/// The spec with the disks that were found, and the others in words.
fn with_found_disks(state: &State, found: &FoundVm) -> (VmSpec, Vec<String>) {
    let mut spec = VmSpec { power: Power::Stopped, ..VmSpec::clone(&found.vm.spec) };
    let mut missing = Vec::new();
    for disk in std::mem::take(&mut spec.disks) {
        match disk_here(state, found, &disk) {
            Some(disk) => spec.disks.push(disk),
            None => missing.push(format!("disk {}", disk.name)),
        }
    }
    (spec, missing)
}

fn lost_firmware(found: &FoundVm) -> impl Iterator<Item = String> {
    let has_variables = found.vm.spec.uefi.as_ref().is_some_and(|uefi| uefi.vars.is_empty());
    let parts = [(has_variables, "its UEFI variables"), (found.vm.spec.tpm, "what its TPM kept")];
    parts.into_iter().filter(|(has, _)| *has && !found.firmware).map(|(_, part)| part.to_owned())
}

/// Removes media from the drives of a template whose images this cluster does not have for its project. Returns them in words.
fn take_lost_media(state: &State, project: Option<&Name>, spec: &mut VmSpec) -> Vec<String> {
    let mut lost = Vec::new();
    let is_gone = |medium: Option<&FileRef>| {
        medium.and_then(FileRef::image).is_some_and(|image| state.image_for(project, image).is_err())
    };
    for drive in spec.cdroms.iter_mut().filter(|drive| is_gone(drive.medium.as_ref())) {
        drive.medium = None;
        lost.push(format!("the medium of {}", drive.name));
    }
    if is_gone(spec.floppy.as_ref()) {
        spec.floppy = None;
        lost.push("its floppy disk".to_owned());
    }
    lost
}

/// The disk as it was found. None if it was not.
fn disk_here(state: &State, found: &FoundVm, disk: &Disk) -> Option<Disk> {
    match &disk.source {
        // What is given by path or URL is expected to be there still.
        DiskSource::Path(_) | DiskSource::Url(_) => Some(disk.clone()),
        DiskSource::Volume(name) => {
            let known = found.vm.volumes.get(name).and_then(|uid| state.volume(*uid));
            // A LUN has no file in the pool, but somebody may have created its volume again.
            let in_pool = || state.volume_of_pool(disk.pool.as_ref()?, name);
            let lun = || in_pool().or_else(|| state.volume_named(name)).filter(|one| one.spec.lun.is_some());
            let volume = known.or_else(lun)?;
            let (source, format) = (DiskSource::Volume(volume.metadata.name.clone()), volume.spec.format);
            let pool = Some(volume.spec.pool.clone());
            // The other fields come from the volume.
            let disk = Disk { pool, size_mib: None, sector_bytes: None, ..disk.clone() };
            Some(Disk { source, format, linked: false, shareable: false, ..disk })
        }
        DiskSource::Image(_) | DiskSource::EmptyMib(_) | DiskSource::Backup(_) => {
            let FoundDisk { pool, size_mib } = found.disks.get(&disk.name)?;
            let (source, pool) = (DiskSource::EmptyMib(*size_mib), Some(pool.clone()));
            Some(Disk { source, pool, size_mib: None, linked: false, ..disk.clone() })
        }
    }
}
