//! Actions of several writes: clones, templates, imports, backups, restores and recoveries. The copying of data is left out.

use std::collections::BTreeSet;

use dunlin_model::snapshot::Snapshot;
use dunlin_model::task::{Act, TaskPhase};
use dunlin_model::vm::{ClonedDisk, Disk, DiskSource, Power, Vm, VmClone, VmSpec};
use dunlin_model::workflow::{NewClone, NewTemplate, VolumeAdoption};
use dunlin_model::{ImageId, Kind, Labels, Name, Object, TaskId, VolumeId};
use dunlin_state::Command;
use dunlin_state::command::ImageCopy;
use dunlin_state::rights::Subject;
use serde_json::json;

use super::super::{Ask, Deletion, Restore};
use super::actions::snapshot_request;
use super::edits::{IMAGES, POOLS, VMS, VOLUMES, any};
use super::site::{PROJECTS, admin, image, name, object, parse};
use super::turn::{Done, Meant, Turn, nothing_to_do};
use crate::caller::{Caller, Via};
use crate::calls::workflows::template::{spec_of, with_version};
use crate::calls::workflows::volume_adoption;
use crate::mint;

/// What a workflow has made for itself.
type Scratch = Vec<std::sync::Arc<Object>>;

/// Starts the task, runs its steps with the rights of its author, and deletes what its result does not need.
fn workflow(
    turn: &mut Turn<'_>,
    start: Ask,
    steps: impl FnOnce(&mut Turn<'_>, &mut Scratch) -> Done,
) -> Done {
    let task = TaskId(turn.send(start)?.uid());
    let name = format!("task of {}", turn.caller.name);
    turn.caller = Caller { subject: Ok(Subject::Workflow(task)), via: Via::Task, name, ..Caller::nobody("") };
    let mut scratch = Scratch::new();
    let result = steps(turn, &mut scratch);
    for made in scratch.iter().rev() {
        // What the result uses is refused.
        let _ =
            turn.site.request(&admin(None), Ask::Delete(Deletion::of(made.kind(), made.uid().to_string())));
    }
    let phase = if result.is_ok() { TaskPhase::Succeeded } else { TaskPhase::Failed };
    turn.site.apply(&Command::Progress {
        task,
        phase,
        progress_percent: 100,
        message: String::new(),
        drain: None,
    })?;
    result
}

fn on_vm(vm: &Vm, act: Act) -> Ask {
    Ask::StartTask { kind: Kind::Vm, name: vm.metadata.uid.to_string(), act }
}

fn snapshot(turn: &mut Turn<'_>, vm: &Vm, scratch: &mut Scratch) -> Done<Snapshot> {
    let taken = turn.request(snapshot_request(vm, &format!("copy-{}", mint::suffix()), false)?)?;
    scratch.push(taken.clone());
    if let Object::Snapshot(snapshot) = &*taken { Ok(snapshot.clone()) } else { Err(nothing_to_do()) }
}

fn copy_disk(turn: &mut Turn<'_>, project: Option<&Name>, scratch: &mut Scratch) -> Done<Name> {
    let mut spec = image("qcow2");
    spec["project"] = json!(project);
    let made = turn.request(Ask::Create(object(Kind::Image, &format!("copy-{}", mint::suffix()), &spec)?))?;
    scratch.push(made.clone());
    Ok(made.name().clone())
}

pub(super) fn clone_vm(turn: &mut Turn<'_>) -> Done {
    let (original, called, dice) = (turn.vm()?, turn.vm_name()?, &mut turn.dice);
    let snapshots: Vec<_> =
        turn.site.state.snapshots_of(original.metadata.uid).map(|one| one.called().clone()).collect();
    let mut clone = VmClone {
        project: dice.one_in(4).then(|| any(dice, &PROJECTS)),
        power: dice.pick(&[Power::Running, Power::Stopped]),
        snapshot: snapshots.into_iter().min().filter(|_| dice.one_in(2)),
        pool: dice.one_in(4).then(|| any(dice, &POOLS)),
        ..VmClone::new(name(called))
    };
    let start = on_vm(&original, Act::Clone(NewClone { vm: clone.clone(), quiesce: false }.into()));
    workflow(turn, start, |turn, scratch| {
        let named = clone
            .snapshot
            .as_ref()
            .and_then(|name| turn.site.state.snapshot_of_vm(original.metadata.uid, name));
        let source = match named.cloned() {
            None if original.status.is_unstarted() && original.spec.disks.iter().all(Disk::is_own) => None,
            None => Some(snapshot(turn, &original, scratch)?),
            named => named,
        };
        for disk in source.iter().flat_map(|source| &source.status.vm_spec).flat_map(|then| &then.disks) {
            let image = copy_disk(turn, Some(&original.spec.project), scratch)?;
            clone.disks.insert(disk.name.clone(), ClonedDisk { image, size_mib: disk.asked_mib() });
        }
        clone.snapshot = source.map(|source| source.called().clone());
        turn.request(Ask::CloneVm { vm: original.metadata.uid.to_string(), clone }).map(drop)
    })
}

pub(super) fn create_template(turn: &mut Turn<'_>) -> Done {
    let (original, called) = (turn.vm()?, turn.dice.pick(&["gold", "silver"]));
    let stored = turn.site.state.template_named(&name(called)).cloned();
    let new: NewTemplate = parse(json!({"name": called, "project": turn.project}));
    turn.step.named.extend(stored.iter().map(|template| template.metadata.uid.0));
    workflow(turn, on_vm(&original, Act::CreateTemplate(new.clone().into())), |turn, scratch| {
        let then = snapshot(turn, &original, scratch)?.status.vm_spec.ok_or_else(nothing_to_do)?;
        let (mut spec, mut images) = (spec_of(&then, &new, turn.site.state.level())?, BTreeSet::new());
        for disk in &mut spec.disks {
            let image = copy_disk(turn, new.project.as_ref(), scratch)?;
            *disk = Disk { source: DiskSource::Image(image.clone()), size_mib: None, ..disk.clone() };
            images.insert(image);
        }
        turn.request(with_version(stored, &new, &original, (spec, images))).map(drop)
    })
}

pub(super) fn create_from_template(turn: &mut Turn<'_>) -> Done {
    let found = turn.existing(Kind::Template, |_| true)?;
    let (_, spec) = found.vm_specs().pop().ok_or_else(nothing_to_do)?;
    let spec = VmSpec { project: name(turn.project), ..spec.clone() };
    let vm = object(Kind::Vm, turn.vm_name()?, &json!(spec))?;
    turn.request(Ask::Create(vm)).map(drop)
}

pub(super) fn delete_template(turn: &mut Turn<'_>) -> Done {
    let Object::Template(template) = &*turn.existing(Kind::Template, |_| true)? else {
        return Err(nothing_to_do());
    };
    let images = template.spec.versions.iter().flat_map(|version| &version.images);
    turn.step.named.extend(
        images.filter_map(|name| turn.site.state.image_named(name)).map(|image| image.metadata.uid.0),
    );
    let deletion = Deletion::of(Kind::Template, template.metadata.uid.to_string());
    turn.request(Ask::Delete(Deletion { images: true, ..deletion })).map(drop)
}

pub(super) fn import_image(turn: &mut Turn<'_>) -> Done {
    let (called, project) = (turn.dice.pick(&IMAGES), turn.project);
    let act = Act::ImportImage(parse(json!({"name": called, "url": "https://example.org/disk.img"})));
    workflow(turn, Ask::StartTask { kind: Kind::Project, name: project.to_owned(), act }, |turn, _| {
        let mut spec = image("raw");
        spec["project"] = json!(project);
        turn.request(Ask::Create(object(Kind::Image, called, &spec)?)).map(drop)
    })
}

pub(super) fn move_image(turn: &mut Turn<'_>) -> Done {
    let (called, [from, pool]) = (turn.dice.pick(&IMAGES), [(); 2].map(|()| any(&mut turn.dice, &POOLS)));
    if turn.site.state.image_named(&name(called)).is_none() {
        let mut spec = image("qcow2");
        (spec["project"], spec["pool"]) = (json!(turn.project), json!(from));
        return turn.request(Ask::Create(object(Kind::Image, called, &spec)?)).map(drop);
    }
    let found = turn.existing(Kind::Image, |_| true)?;
    let (image, act) = (ImageId(found.uid()), Act::MoveImages { pool: pool.clone() });
    workflow(turn, Ask::StartTask { kind: Kind::Image, name: image.to_string(), act }, |turn, _| {
        turn.step
            .named
            .extend(turn.site.state.templates().map(|template| template.metadata.uid.0).chain([image.0]));
        turn.site
            .apply(&Command::ImageMoved(ImageCopy { image, pool, size_bytes: 1 << 20, disk_bytes: 1 << 20 }))
            .map(drop)
    })
}

pub(super) fn adopt_volume(turn: &mut Turn<'_>) -> Done {
    let (called, project) = (any(&mut turn.dice, &VOLUMES), Some(name(turn.project)));
    let new = VolumeAdoption { name: called, rbd_image: "vm-100-disk-0".to_owned(), project };
    let failure = turn.dice.pick(&["", "", "", "the image has no snapshot"]).to_owned();
    let act = Act::AdoptVolume(new.clone().into());
    turn.leave_project();
    workflow(turn, Ask::StartTask { kind: Kind::Pool, name: "ceph".to_owned(), act }, |turn, _| {
        let volume =
            VolumeId(turn.send(volume_adoption::creation(name("ceph"), &new, 8, String::new()))?.uid());
        turn.site.apply(&Command::UploadEnded { volume, failure }).map(drop)
    })
}

/// Its other writes are drawn by themselves.
pub(super) fn selftest(turn: &mut Turn<'_>) -> Done {
    turn.leave_project();
    let act = Act::Selftest(parse(json!({})));
    workflow(turn, Ask::StartTask { kind: Kind::Cluster, name: "c".to_owned(), act }, |turn, _| {
        let Ok(Subject::Workflow(task)) = turn.caller.subject else { return Err(nothing_to_do()) };
        let new =
            parse(json!({"planned": 1, "steps": [{"check": "start", "outcome": "passed", "took_ms": 1}]}));
        turn.site.apply(&Command::SelftestSteps { task, kept: 0, new }).map(drop)
    })
}

pub(super) fn back_up(turn: &mut Turn<'_>) -> Done {
    let (vm, expires) = (turn.vm()?, !turn.dice.one_in(3));
    if !turn.dice.one_in(4) {
        return back_up_vm(turn, &vm, expires);
    }
    let original = turn.existing(Kind::Backup, |_| true)?;
    create_backup(turn, &json!({"vm_name": vm.metadata.name, "pool": "p2", "copy_of": original.name()}))
}

/// One that `expires` replaces the earlier ones that do. Any backup also ends those that were replaced while a disk still needed them.
pub(super) fn back_up_vm(turn: &mut Turn<'_>, vm: &Vm, expires: bool) -> Done {
    let expiring = || turn.site.state.backups_of(vm.metadata.uid).filter(|earlier| earlier.spec.expires);
    let newest = expiring().filter_map(|earlier| earlier.status.taken).max();
    let replaced = expiring().filter(|earlier| expires || earlier.status.taken < newest);
    turn.step.named.extend(replaced.map(|earlier| earlier.metadata.uid.0));
    create_backup(turn, &json!({"vm_name": vm.metadata.name, "pool": "nas", "expires": expires}))
}

fn create_backup(turn: &mut Turn<'_>, spec: &serde_json::Value) -> Done {
    turn.caller.project = None;
    turn.request(Ask::Create(object(Kind::Backup, &format!("backup-{}", mint::suffix()), spec)?)).map(drop)
}

pub(super) fn restore(turn: &mut Turn<'_>) -> Done {
    let Object::Backup(backup) = &*turn.existing(Kind::Backup, |_| true)? else {
        return Err(nothing_to_do());
    };
    let (state, dice) = (&turn.site.state, &mut turn.dice);
    let successor = backup
        .status
        .project
        .as_ref()
        .and_then(|project| state.in_project::<Vm>(project, backup.short_vm_name()));
    let now = backup.status.vm.and_then(|uid| state.vm(uid)).or(successor);
    let request = Restore {
        vm: now.map(|vm| vm.metadata.uid).or(backup.status.vm).ok_or_else(nothing_to_do)?.to_string(),
        backup: backup.metadata.uid.to_string(),
        name: dice.one_in(2).then(|| any(dice, &[&VMS[..], &["copy", "copy"]].concat())),
        pool: dice.one_in(4).then(|| any(dice, &["p2", "local"])),
        labels: Labels::new(),
        instant_mib_s: (!dice.one_in(3)).then_some(0),
        relocation: None,
    };
    turn.step.named.extend(now.map(|vm| vm.metadata.uid.0));
    turn.step.meant = Meant::Machine;
    if request.name.is_none() && now.is_some_and(|vm| vm.status.host.is_some()) && !turn.dice.one_in(8) {
        return Err(nothing_to_do());
    }
    let restored = turn.send(Ask::Restore(request))?;
    turn.step.named.insert(restored.uid());
    turn.step.is_warned |= matches!(&*restored, Object::Vm(vm) if !vm.status.restore_notes.is_empty());
    Ok(())
}

/// Loses the cluster, or brings back what a pool has of the one that was lost.
pub(super) fn recover(turn: &mut Turn<'_>) -> Done {
    let is_lost = |found: &dunlin_model::recovery::FoundVm| turn.site.state.vm(found.vm.uid).is_none();
    if !turn.site.lost_vms.iter().any(is_lost) || turn.dice.one_in(4) {
        if turn.site.state.vms().count() < VMS.len() {
            return Err(nothing_to_do());
        }
        turn.note(|| "the cluster is lost, and restored from its first backup".to_owned());
        turn.site.lose_cluster();
        turn.step.is_cluster_lost = true;
        if turn.dice.one_in(4) {
            return Ok(());
        }
    }
    (turn.caller, turn.step.member_of) = (admin(None), None);
    let without_missing_disks = !turn.dice.one_in(4);
    let act = Act::Recover { vms: BTreeSet::new(), rename: None, without_missing_disks, dry_run: false };
    let pool = turn.dice.pick(&["p1", "p1", "p2", "red"]).to_owned();
    let Object::Task(task) = &*turn.request(Ask::StartTask { kind: Kind::Pool, name: pool, act })? else {
        return Ok(());
    };
    let found: Vec<_> = task.status.recovery.iter().flat_map(|recovery| recovery.found.clone()).collect();
    turn.step.is_warned |= found.iter().any(|found| !found.lacks.is_empty());
    turn.note(|| format!("  found {found:?}"));
    Ok(())
}
