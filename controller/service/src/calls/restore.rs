//! Restores VMs from backups: makes the write that creates a new VM, or that puts the backed up VM back to what it was.
//!
//! Nothing is overwritten: a VM that is put back gets new disks, and its present ones become kept disks. A host fills the new disks from
//! the backup when it makes them, as with every other disk. What the backup names and is gone by now does not stop a restore: the VM comes
//! back without it, and `status.restore_notes` says so. What the caller may not see counts as gone.

mod disks;
mod identity;
mod relocation;
mod settings;

use dunlin_model::backup::{Backup, BackupPhase, BackupStatus};
use dunlin_model::vm::{Power, Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Labels, Level, Name, Object, VmId};
use dunlin_state::rights::Grants;
use dunlin_state::{Lookup, State, Write};
use uuid::Uuid;

pub use self::relocation::{Purpose, Relocation};
use super::names::{OF_OWNER, find};
use crate::{fault, mint};

/// Stands for the newest backup of a VM, unless one of its backups has this name.
const LATEST: &str = "latest";

/// Which backup to restore, and how.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The VM that was backed up.
    pub vm: String,
    /// The backup, or `latest` for the newest one.
    pub backup: String,
    /// Name of a new VM. None: the VM itself is put back.
    pub name: Option<Name>,
    /// Storage pool for the disks. None: where they were.
    pub pool: Option<Name>,
    /// Labels of the VM, in addition to those that it has. A new VM has those from the backup.
    pub labels: Labels,
    /// The disks are filled while the VM runs, each at up to so many MiB/s unless that is 0. None: before it starts.
    pub instant_mib_s: Option<u64>,
    /// Set by the workflows of sites, never by a user.
    pub relocation: Option<Box<Relocation>>,
}

/// One restore, while its write is made.
struct Plan<'a> {
    state: &'a State,
    grants: &'a Grants,
    asked: &'a Restore,
    backup: &'a Backup,
    /// The spec in the backup.
    then: &'a VmSpec,
    /// The VM that is put back. None: one is created.
    now: Option<&'a Vm>,
    /// What is left out or changed, one sentence for each.
    notes: Vec<String>,
}

/// The write for it. Parts of it are random, so it contains a hash of the request, by which a repeated request is recognised.
pub(super) fn write(asked: &Restore, key: &str, state: &State, grants: &Grants) -> Result<Write, Fault> {
    let backup = source(asked, state, grants)?;
    let then = match &backup.status.vm_spec {
        Some(then) if backup.status.phase == BackupPhase::Ready => then,
        _ => {
            let message = format!("backup {} is {}, not Ready", backup.metadata.name, backup.status.phase);
            return Err(Fault::new(ErrorCode::WrongState, message));
        }
    };
    let original = seen_vm(state, grants, &asked.vm).filter(|vm| Some(vm.metadata.uid) == backup.status.vm);
    let successor = backup
        .status
        .restore_project()
        .and_then(|project| state.in_project::<Vm>(project, backup.short_vm_name()));
    let successor = successor.filter(|vm| sees(state, grants, Kind::Vm, vm.metadata.uid.0));
    let namesake = seen_vm(state, grants, backup.spec.vm_name.as_str())
        .filter(|_| !asked.vm.contains(OF_OWNER) && asked.relocation.is_none());
    let now = original.or(successor).or(namesake);
    let now = now.filter(|_| asked.name.is_none());
    let relocated =
        asked.relocation.as_ref().map(|relocation| relocation.spec(state, backup, then, now)).transpose()?;
    // The VM may run by now, if the request is repeated and was carried out before.
    if let Some(vm) = now.filter(|_| state.answer(key).is_none()) {
        refuse_foreign(state, vm, backup)?;
        refuse_running(vm)?;
    }
    let mut plan = Plan {
        state,
        grants,
        asked,
        backup,
        then: relocated.as_ref().unwrap_or(then),
        now,
        notes: Vec::new(),
    };
    let mut write = match now {
        Some(vm) => plan.put_back(vm),
        None => plan.await_search().map(|()| plan.make())?,
    };
    if plan.can_tell() {
        write = match &asked.relocation {
            Some(relocation) => plan.relocated(relocation, write)?,
            None => plan.with_left_out_disks(write),
        };
        let fills = plan.fills(&write);
        write = Write::RestoreVm {
            backup: backup.metadata.uid,
            notes: plan.notes,
            fills,
            write: Box::new(write),
        };
    }
    // As older releases wrote it, since a request may be repeated during an upgrade.
    let asked = mint::sha256_hex(
        &format!("restore {asked:?}").replace(", instant_mib_s: None, relocation: None", ""),
    );
    Ok(Write::Checked { expect: None, claim: None, asked, write: Box::new(write) })
}

fn sees(state: &State, grants: &Grants, kind: Kind, uid: Uuid) -> bool {
    state.object(kind, uid).is_some_and(|object| grants.sees(state, object))
}

/// The VM of that name or uid, if the caller may see it.
fn seen_vm<'a>(state: &'a State, grants: &Grants, text: &str) -> Option<&'a Vm> {
    let found = find(state, Kind::Vm, text).ok().filter(|vm| grants.sees(state, vm))?;
    state.vm(VmId(found.uid()))
}

/// The backup that the request names.
fn source<'a>(asked: &Restore, state: &'a State, grants: &Grants) -> Result<&'a Backup, Fault> {
    let (vm, now) = (&asked.vm, seen_vm(state, grants, &asked.vm));
    if asked.backup == LATEST {
        let own = now
            .map(|now| now.metadata.uid)
            .into_iter()
            .chain(vm.parse().ok())
            .flat_map(|uid| state.backups_of(uid));
        // Where the VM exists, or the caller has one project, other projects' backups of that name do not count.
        let short = now
            .map(|now| now.short_name().clone())
            .or_else(|| vm.split_once(OF_OWNER)?.1.parse().ok())
            .or_else(|| grants.namespace(Kind::Backup).and(vm.parse().ok()));
        let lookups =
            short.into_iter().flat_map(|short| [Lookup::VmName(short.clone()), Lookup::Alias(short)]);
        let named = lookups.chain(vm.parse().map(Lookup::VmName)).flat_map(|lookup| state.lookup(lookup));
        let seen = own.chain(named).filter(|backup| sees(state, grants, Kind::Backup, backup.metadata.uid.0));
        return newest(vm, now, seen.filter(|backup| !state.is_outdated(backup))).ok_or_else(|| {
            let message =
                format!("VM {vm} has no backup that can be restored; `dunlin vm backups` lists all backups");
            Fault::new(ErrorCode::NotFound, message)
        });
    }
    let found = find(state, Kind::Backup, &asked.backup)?;
    if !grants.sees(state, found) {
        return Err(fault::rejected(state.unknown(Kind::Backup, &asked.backup)));
    }
    let Object::Backup(backup) = &**found else {
        return Err(Invalid::new("backup", "is not a backup", "the name of one").into());
    };
    if !is_of(backup, vm, now) {
        let problem = format!("backup {} belongs to VM {}", backup.metadata.name, backup.spec.vm_name);
        return Err(Invalid::new("backup", problem, format!("a backup of {vm}")).into());
    }
    Ok(backup)
}

/// Whether it is a backup of the VM of that name or uid. `now` is that VM, which may have had another name then.
fn is_of(backup: &Backup, vm: &str, now: Option<&Vm>) -> bool {
    let is_it = |uid: VmId| now.is_some_and(|now| now.metadata.uid == uid) || uid.to_string() == vm;
    let has_its_name = match now {
        Some(now) => {
            (Some(&now.spec.project), now.short_name())
                == (backup.status.restore_project(), backup.short_vm_name())
        }
        None => {
            let project = backup.status.restore_project().map(|project| format!("{project}{OF_OWNER}"));
            backup.short_vm_name().as_str() == vm.strip_prefix(&project.unwrap_or_default()).unwrap_or(vm)
        }
    };
    backup.spec.vm_name.as_str() == vm || has_its_name || backup.status.vm.is_some_and(is_it)
}

/// The newest backup of a VM that can be restored. `now` is the VM that has the name at present: backups of an earlier VM of that name in
/// another project do not count.
fn newest<'a>(vm: &str, now: Option<&Vm>, backups: impl Iterator<Item = &'a Backup>) -> Option<&'a Backup> {
    let is_same = |then: &BackupStatus| {
        now.is_none_or(|now| {
            then.vm == Some(now.metadata.uid) || then.restore_project() == Some(&now.spec.project)
        })
    };
    let can_be_restored = |backup: &&Backup| {
        backup.status.phase == BackupPhase::Ready && is_of(backup, vm, now) && is_same(&backup.status)
    };
    let rank = |backup: &&Backup| (backup.metadata.name.as_str() == LATEST, backup.status.taken);
    backups.filter(can_be_restored).max_by_key(rank)
}

fn refuse_running(vm: &Vm) -> Result<(), Fault> {
    let (name, phase) = (&vm.metadata.name, vm.status.phase);
    if matches!(phase, VmPhase::Stopped | VmPhase::Failed) {
        return Ok(());
    }
    let message =
        format!("VM {name} is {phase}: stop it first, or restore the backup as a new VM with another name");
    Err(Fault::new(ErrorCode::WrongState, message))
}

/// Refuses to give the data of a backup to a VM of another project that only happens to have the name.
fn refuse_foreign(state: &State, vm: &Vm, backup: &Backup) -> Result<(), Fault> {
    let project = &vm.spec.project;
    let is_its =
        backup.status.vm == Some(vm.metadata.uid) || backup.status.restore_project() == Some(project);
    if is_its || state.level() < Level::SAFE_RESTORES {
        return Ok(());
    }
    let message = format!(
        "the name {} belongs to another VM now, in project {project}: restore the backup with another name",
        vm.metadata.name
    );
    Err(Fault::new(ErrorCode::AlreadyExists, message))
}

impl Plan<'_> {
    /// Can the VM store the notes? Below that feature level what is gone refuses the restore, since nobody would learn of it otherwise.
    fn can_tell(&self) -> bool {
        self.state.level() >= Level::SAFE_RESTORES
    }

    fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn make(&mut self) -> Write {
        let name = self.asked.name.as_ref().unwrap_or(self.backup.short_vm_name()).clone();
        let same = self.same_machine();
        let disks = self.new_disks(same);
        let uuid = self.then.uuid.filter(|uuid| same.is_some() && self.state.vm_with_uuid(*uuid).is_none());
        let mut spec =
            VmSpec { disks, uuid, power: Power::Stopped, ..self.then.clone().without_boot_requests() };
        if name != *self.backup.short_vm_name() {
            spec.clear_places();
        }
        let (uid, labels) =
            (same.unwrap_or_else(|| VmId(mint::uuid())), self.labelled(&self.backup.status.vm_labels));
        self.fit((uid, &name), &mut spec);
        Write::CreateVm { uid, own_uid: false, name, labels, spec }
    }

    fn put_back(&mut self, vm: &Vm) -> Write {
        let (uid, revision) = (vm.metadata.uid, vm.metadata.revision);
        self.notes.extend(State::without_boot_requests(vm).1);
        if self.backup.status.vm != Some(uid) {
            self.note(format!(
                "the backup is of an earlier VM called {}: the VM that has the name now gets its disks and configuration",
                vm.metadata.name
            ));
        }
        let mut spec =
            VmSpec { disks: self.replacing_disks(vm), ..self.state.reverted_spec(&vm.spec, self.then) };
        self.fit((uid, &vm.metadata.name), &mut spec);
        // The next spec follows this one, as after any other change.
        spec.next = vm.spec.next.clone().filter(|_| self.state.level() >= Level::MERGED_FIELDS);
        Write::UpdateVm { uid, revision, labels: self.labelled(&vm.metadata.labels), spec }
    }

    /// These labels, with those that are asked for.
    fn labelled(&self, labels: &Labels) -> Labels {
        let mut labels = labels.clone();
        labels.extend(self.asked.labels.clone());
        labels
    }
}

#[cfg(test)]
mod tests;
