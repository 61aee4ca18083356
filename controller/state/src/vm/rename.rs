//! Gives a VM another name, and changes everything that refers to it by name.
//!
//! Hosts know a VM and its files by its uid, so a guest runs on. Events keep the name of their time, and so do the names of
//! backups, snapshots and tasks that were made from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::capabilities::DriverName;
use dunlin_model::event::EventLevel;
use dunlin_model::vm::Vm;
use dunlin_model::{ErrorCode, Kind, Name, Object, Revision, VmId};

use super::power::refuse_deleting;
use crate::draft::{Draft, refuse_stale};
use crate::names::namespace::Names;
use crate::{Lookup, Rejected, State, admission, holders};

/// The kinds of objects that are about a VM, and have its name. Volumes do too, but follow their VMs by themselves.
const REFERRING: [Kind; 6] =
    [Kind::Snapshot, Kind::Backup, Kind::Migration, Kind::Task, Kind::Recommendation, Kind::Pool];

pub(crate) fn rename(draft: &mut Draft, uid: VmId, read: Revision, to: &Name) -> Result<(), Rejected> {
    let before = draft.take::<Vm>(uid)?;
    refuse_stale(before.clone(), read)?;
    refuse_deleting(&before)?;
    refuse_busy(draft.state, &before)?;
    let names = Names::choose(draft.state, (Kind::Vm, uid.0), &before.spec.project, to)?;
    draft.refuse_taken(Kind::Vm, &names.unique)?;
    let followers =
        holders::renamed(draft.state, &before.clone().into(), names.alias.as_ref().unwrap_or(&names.unique));
    holders::store(draft, followers);
    let vm = give(draft, uid, &names)?;
    draft.event(EventLevel::Normal, "VmRenamed", &vm, format!("it was called {}", before.short_name()));
    // Another VM may have been waiting for one of this name.
    let after = before.spec.ha.as_ref().map(|ha| &ha.after);
    after.map_or(Ok(()), |after| admission::refuse_circle(draft.state, &before.spec.project, after, to))
}

/// Replaces the prefix of a VM that has moved to another project, if its name has one.
pub(crate) fn follow_project(draft: &mut Draft, uid: VmId) -> Result<(), Rejected> {
    let vm = draft.take::<Vm>(uid)?;
    let Some(alias) = &vm.status.name_in_project else { return Ok(()) };
    refuse_busy(draft.state, &vm)?;
    let names = Names::prefixed(draft.state, (Kind::Vm, uid.0), &vm.spec.project, alias);
    give(draft, uid, &names).map(drop)
}

/// Stores the names in the VM, and in the objects that are about it.
fn give(draft: &mut Draft, uid: VmId, names: &Names) -> Result<Vm, Rejected> {
    let before = draft.take::<Vm>(uid)?;
    let mut vm = before.clone();
    (vm.metadata.name, vm.status.name_in_project) = (names.unique.clone(), names.alias.clone());
    draft.put(vm.clone());
    let all = REFERRING.into_iter().flat_map(|kind| candidates(draft.state, kind, &before));
    let changed: Vec<Object> = all.filter_map(|object| with_new_name(object, &before, names)).collect();
    changed.into_iter().for_each(|object| draft.put(object));
    Ok(vm)
}

/// At least those objects of a kind that refer to the VM.
fn candidates<'a>(state: &'a State, kind: Kind, vm: &Vm) -> Vec<&'a Arc<Object>> {
    match kind {
        Kind::Backup | Kind::Migration | Kind::Task => {
            state.lookup_objects(kind, Lookup::About(vm.metadata.uid.0)).collect()
        }
        _ => state.objects_of(kind).collect(),
    }
}

/// Refuses while work is under way that has taken the old name along.
fn refuse_busy(state: &State, vm: &Vm) -> Result<(), Rejected> {
    let has_domain =
        vm.spec.driver == DriverName::Libvirt && (vm.status.host.is_some() || vm.status.saved.is_some());
    let why = if let Some(task) = state.active_tasks().find(|task| task.spec.uid == vm.metadata.uid.0) {
        format!("wait for task {}, or cancel it", task.metadata.name)
    } else if let Some(migration) = state.migration_of(vm) {
        format!("wait for migration {}, or cancel it", migration.metadata.name)
    } else if has_domain {
        format!(
            "it is {}, and libvirt renames only domains that are off; shut it down first",
            vm.status.phase
        )
    } else {
        return Ok(());
    };
    Err(Rejected::new(ErrorCode::WrongState, format!("VM {} cannot be renamed now: {why}", vm.metadata.name)))
}

/// The object with the new name of `vm`. None if it does not refer to that VM.
fn with_new_name(object: &Object, vm: &Vm, Names { unique: to, alias }: &Names) -> Option<Object> {
    let from = &vm.metadata.name;
    let mut object = refers_to(object, vm).then(|| object.clone())?;
    match &mut object {
        Object::Snapshot(snapshot) => snapshot.spec.vm_name = to.clone(),
        Object::Backup(backup) => {
            (backup.spec.vm_name, backup.status.vm_name_in_project) = (to.clone(), alias.clone());
        }
        Object::Migration(migration) => migration.spec.vm_name = to.clone(),
        Object::Task(task) => task.spec.name = to.clone(),
        Object::Recommendation(recommendation) => recommendation.spec.vm_name = to.clone(),
        Object::Pool(pool) => {
            move_key(&mut pool.status.overdue, from, to);
            pool.status.schedules.values_mut().for_each(|schedule| move_key(&mut schedule.skipped, from, to));
        }
        _ => {}
    }
    Some(object)
}

/// Backups of another project do not count, although the VM may have been there: its members must not learn the new name.
fn refers_to(object: &Object, vm: &Vm) -> bool {
    let (uid, name) = (vm.metadata.uid, &vm.metadata.name);
    let is_in_project = || object.project() == Some(&vm.spec.project);
    match object {
        Object::Snapshot(snapshot) => snapshot.spec.vm == uid,
        Object::Backup(backup) => backup.status.vm == Some(uid) && is_in_project(),
        Object::Migration(migration) => migration.spec.vm == uid,
        Object::Task(task) => (task.spec.kind, task.spec.uid) == (Kind::Vm, uid.0),
        Object::Recommendation(recommendation) => recommendation.spec.vm == uid,
        Object::Pool(pool) => {
            pool.status.overdue.contains_key(name)
                || pool.status.schedules.values().any(|schedule| schedule.skipped.contains_key(name))
        }
        _ => false,
    }
}

fn move_key(reasons: &mut BTreeMap<Name, String>, from: &Name, to: &Name) {
    if let Some(reason) = reasons.remove(from) {
        reasons.insert(to.clone(), reason);
    }
}
