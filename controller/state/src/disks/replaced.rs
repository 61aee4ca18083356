//! Keeps changes of a spec from giving a VM other data than it has, unless the change says so.
//!
//! The file of a disk follows from its name, pool, format and `linked`; its source counts only until the file is made. A list of disks is
//! replaced as a whole, so a document that is out of date, or a field that is left out, would name another file. Whoever means to replace a
//! disk takes it out with one write, and adds the other with the next.

use dunlin_model::vm::{Disk, DiskSource, Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Invalid, Level, Name};

use super::kept::names;
use super::may_exist;
use crate::{Rejected, State};

/// Disks that were restored from a backup keep that source, if a document names the image or size that they were first made from.
pub(crate) fn keep_restored(state: &State, vm: &Vm, spec: &mut VmSpec) {
    if state.level() < Level::SAFE_RESTORES {
        return;
    }
    for had in vm.spec.disks.iter().filter(|had| had.backup().is_some()) {
        let is_first_source = |disk: &&mut Disk| {
            disk.name == had.name && matches!(disk.source, DiskSource::Image(_) | DiskSource::EmptyMib(_))
        };
        if let Some(disk) = spec.disks.iter_mut().find(is_first_source) {
            disk.size_mib = had.size_mib.max(disk.asked_mib().filter(|_| !disk.read_only));
            (disk.source, disk.linked) = (had.source.clone(), false);
        }
    }
}

/// Is the disk yet to get data from a backup, or from the original of a clone?
pub(super) fn awaits_data(vm: &Vm, disk: &Disk) -> bool {
    vm.status.disk_copies.contains_key(&disk.name)
        || disk.backup().is_some_and(|from| vm.status.restoring.contains(&from.name))
}

/// The disks that a clone loses with this spec before it has made them. Nothing is kept of those.
pub(crate) fn lost_copies<'a>(vm: &'a Vm, spec: &'a VmSpec) -> impl Iterator<Item = &'a Name> {
    vm.status.disk_copies.keys().filter(|name| !names(&spec.disks, name))
}

/// Refuses to take such a disk out if the original is gone, or has lost the disk.
pub(crate) fn refuse_only_copy(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let Some(uid) = vm.status.copy_of else { return Ok(()) };
    let original = state.vm(uid).filter(|original| original.status.phase != VmPhase::Deleting);
    let is_only = |name: &&Name| original.is_none_or(|original| !names(&original.spec.disks, name));
    let Some(disk) = lost_copies(vm, spec).find(is_only) else { return Ok(()) };
    let message = format!(
        "disk {disk} of VM {} may be the only copy of its data, and cannot be kept before it is made; start the VM or take a snapshot first",
        vm.metadata.name
    );
    Err(Rejected::new(ErrorCode::WrongState, message).at(format!("spec.disks[{disk}]")))
}

/// Refuses a disk that keeps its name, but would have other data.
pub(crate) fn refuse_other_file(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Invalid> {
    if state.level() < Level::SAFE_RESTORES {
        return Ok(());
    }
    for had in &vm.spec.disks {
        let Some(disk) = spec.disks.iter().find(|disk| disk.name == had.name) else { continue };
        let (exists, awaits) = (may_exist(vm, had), awaits_data(vm, had));
        let is_other_source = !disk.has_source_of(had);
        let (field, problem, allowed) = if exists && disk.is_own() && disk.format != had.format {
            let format = had.format.as_str();
            ("format", format!("the data of the disk are in a file of the format {format}"), format)
        } else if exists && disk.is_own() && disk.linked != had.linked {
            let (problem, allowed) = match had.linked {
                true => ("the disk builds on its image", "true"),
                false => ("the disk has all of its data", "false"),
            };
            ("linked", problem.to_owned(), allowed)
        } else if is_other_source && (awaits || exists && (!disk.is_own() || disk.backup().is_some())) {
            let problem = match had.backup() {
                Some(from) => format!("the disk has the data of backup {from}, which this would replace"),
                None => "the disk has data, which this would replace".to_owned(),
            };
            ("source", problem, "the source that `dunlin vm show` shows")
        } else {
            continue;
        };
        let allowed = format!("{allowed}; for other data, remove the disk and add one with another name");
        return Err(Invalid::new(format!("spec.disks[{}].{field}", disk.name), problem, allowed));
    }
    Ok(())
}

/// Refuses a change that takes a disk out and adds another in its place, if that undoes a restore, or if a document only renames the disk.
pub(crate) fn refuse_swap(state: &State, vm: &Vm, spec: &VmSpec, is_document: bool) -> Result<(), Invalid> {
    if state.level() < Level::SAFE_RESTORES {
        return Ok(());
    }
    let status = &vm.status;
    let is_kept = |disk: &Disk| {
        status.kept_disks.contains_key(&disk.name) || status.kept_in_pools.contains_key(&disk.name)
    };
    let added = || spec.disks.iter().filter(|disk| !names(&vm.spec.disks, &disk.name));
    for had in vm.spec.disks.iter().filter(|had| !names(&spec.disks, &had.name)) {
        let (other, what) = match had.backup() {
            Some(from) => {
                let same_stem = added().find(|disk| disk.stem() == had.stem());
                let other = same_stem.or_else(|| added().find(|disk| is_document || is_kept(disk)));
                (other, format!("was restored from backup {}", from.name))
            }
            None if is_document && (may_exist(vm, had) || awaits_data(vm, had)) => {
                (added().find(|disk| disk.has_source_of(had)), "has data".to_owned())
            }
            None => continue,
        };
        let Some(other) = other else { continue };
        let (name, vm) = (&had.name, &vm.metadata.name);
        return Err(Invalid::new(
            format!("spec.disks[{}]", other.name),
            format!("would replace disk {name}, which {what}"),
            format!("the name {name}, to keep its data; or first `dunlin vm set {vm} --remove-disk {name}`"),
        ));
    }
    Ok(())
}
