//! Disks that are made from backups. `status.restoring` of a VM has the backups that are needed until it runs.

use std::collections::BTreeSet;

use dunlin_model::backup::{Backup, BackupPhase};
use dunlin_model::vm::{BackupDisk, Disk, DiskFormat, DiskSource, Vm, VmPhase, VmSpec};
use dunlin_model::{Invalid, Level, Name};

use crate::{Lookup, Rejected, State};

/// Had the spec this disk before?
fn had(before: Option<&VmSpec>, disk: &Disk) -> bool {
    let is_same = |had: &Disk| had.name == disk.name && had.source == disk.source;
    before.is_some_and(|before| before.disks.iter().any(is_same))
}

/// Makes new disks refer to their backups by uid. Those that `before` had keep what they refer to.
pub(crate) fn pin(state: &State, spec: &mut VmSpec, before: Option<&VmSpec>) {
    if state.level() < Level::BACKUP_UIDS {
        return;
    }
    if let Some(before) = before {
        spec.keep_backup_uids(before);
    }
    for disk in spec.disks.iter_mut().filter(|disk| !had(before, disk)) {
        if let DiskSource::Backup(from) = &mut disk.source {
            from.uid = from.uid.or_else(|| Some(state.backup_named(&from.name)?.metadata.uid));
        }
    }
}

impl State {
    /// The backup from which a disk of the VM is made. None if it was deleted, whichever backup has its name now.
    ///
    /// Release 0.3 stored no uid. Its backup cannot be deleted while the VM waits for it, and later none of another project counts.
    #[must_use]
    pub fn backup_of(&self, vm: &Vm, from: &BackupDisk) -> Option<&Backup> {
        self.backup_named(&from.name).filter(|backup| match from.uid {
            Some(uid) => backup.metadata.uid == uid,
            None => {
                vm.status.restoring.contains(&from.name)
                    || backup.status.project.as_ref() == Some(&vm.spec.project)
            }
        })
    }

    /// Disks of the VM whose backup was deleted, and whose name another backup has now. No host may make them from that.
    pub fn disks_of_replaced_backups<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Name> {
        let is_replaced =
            |from: &BackupDisk| self.backup_named(&from.name).is_some() && self.backup_of(vm, from).is_none();
        vm.spec.disks.iter().filter(move |disk| disk.backup().is_some_and(is_replaced)).map(|disk| &disk.name)
    }
}

/// The backups from which new disks of a spec are made. Refuses a disk that its backup does not have. Disks that `before`
/// already had are left out: they may have been made, and their backup deleted.
pub(crate) fn sources(
    state: &State,
    spec: &VmSpec,
    before: Option<&VmSpec>,
) -> Result<BTreeSet<Name>, Rejected> {
    let mut sources = BTreeSet::new();
    for disk in spec.disks.iter().filter(|disk| !had(before, disk)) {
        let Some(from) = disk.backup() else { continue };
        let backup = state.find::<Backup>(&from.name)?;
        let disks: Vec<&str> = backup.status.disks.keys().map(Name::as_str).collect();
        let field = format!("spec.disks[{}]", disk.name);
        if from.uid.is_some_and(|uid| uid != backup.metadata.uid) {
            let problem = format!("the backup {} with this uid was deleted", from.name);
            return Err(Invalid::new(field + ".source.backup.uid", problem, "a backup that exists").into());
        }
        if backup.status.phase != BackupPhase::Ready || !backup.status.disks.contains_key(&from.disk) {
            let problem = match backup.status.phase {
                BackupPhase::Ready => format!("backup {} has no disk {}", from.name, from.disk),
                phase => format!("backup {} is {phase}", from.name),
            };
            let allowed =
                if disks.is_empty() { "a disk of another backup".to_owned() } else { disks.join(", ") };
            return Err(Invalid::new(field + ".source.backup", problem, allowed).into());
        }
        if disk.format == DiskFormat::Vmdk {
            let problem = "a disk from a backup cannot be vmdk";
            return Err(Invalid::new(field + ".format", problem, "qcow2 or raw").into());
        }
        sources.insert(from.name.clone());
    }
    Ok(sources)
}

/// Drops backups from `status.restoring` that the new spec no longer names.
pub(crate) fn keep_named(vm: &mut Vm, spec: &VmSpec) {
    let names = |backup: &Name| spec.disks.iter().filter_map(Disk::backup).any(|from| from.name == *backup);
    vm.status.restoring.retain(names);
}

/// A VM with a disk that is still to be made from this backup.
pub(crate) fn awaiting<'a>(state: &'a State, backup: &Name) -> Option<&'a Vm> {
    state.lookup::<Vm>(Lookup::Restoring(backup.clone())).find(|vm| vm.status.phase != VmPhase::Deleting)
}
