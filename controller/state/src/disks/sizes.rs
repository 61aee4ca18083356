//! Disks that are larger than their spec says: `status.disk_sizes_mib` of a VM. A disk has at least the size of what it was made from.

use std::collections::BTreeMap;

use dunlin_model::backup::Backup;
use dunlin_model::image::Image;
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::{Level, Name};

use super::may_exist;
use crate::{State, usage};

/// Sizes by the names of disks, MiB.
type Sizes = BTreeMap<Name, u64>;

/// Those disks of the spec to which `known_mib` gives more than the spec does.
fn larger(state: &State, spec: &VmSpec, known_mib: impl Fn(&Disk) -> Option<u64>) -> Sizes {
    let own = spec.disks.iter().filter(|disk| disk.is_own() && state.level() >= Level::BACKUP_UIDS);
    let larger = |disk: &Disk| {
        let size_mib = known_mib(disk).filter(|mib| *mib > usage::disk_mib(state, disk))?;
        Some((disk.name.clone(), size_mib))
    };
    own.filter_map(larger).collect()
}

fn in_backup_mib(backup: &Backup, disk: &Name) -> Option<u64> {
    backup.status.disks.get(disk).map(|bytes| bytes.div_ceil(1 << 20))
}

/// The sizes of a new VM.
pub(crate) fn of_new(state: &State, spec: &VmSpec) -> Sizes {
    larger(state, spec, |disk| {
        let from = disk.backup()?;
        in_backup_mib(state.backup_named(&from.name)?, &from.disk)
    })
}

/// The sizes of a clone, whose disks are made from copies. A copy whose image is gone was passed on by a clone that never ran.
pub(crate) fn of_copies(state: &State, vm: &Vm) -> Sizes {
    larger(state, &vm.spec, |disk| {
        let copy = vm.status.disk_copies.get(&disk.name)?;
        let images = state.images().filter(|image| image.spec.sha256 == copy.sha256);
        images.map(Image::disk_mib).max().or_else(|| {
            let has_it = |other: &&Vm| other.status.disk_copies.get(&disk.name) == Some(copy);
            state.vms().filter(has_it).find_map(|other| other.status.disk_sizes_mib.get(&disk.name).copied())
        })
    })
}

/// The sizes of a VM once it has this spec.
pub(crate) fn after(state: &State, vm: &Vm, spec: &VmSpec) -> Sizes {
    larger(state, spec, |disk| {
        let (name, status) = (&disk.name, &vm.status);
        let had = vm.spec.disks.iter().find(|had| had.name == *name);
        // Another source leaves the file as it is.
        let had_mib = had.filter(|had| may_exist(vm, had) && !had.has_source_of(disk));
        let had_mib = had_mib.map(|had| usage::disk_mib(state, had));
        let kept_mib = status.kept_disks.get(name).map(|kept| kept.size_mib);
        let kept_mib = kept_mib.or_else(|| Some(status.kept_in_pools.get(name)?.size_mib));
        let kept_mib = kept_mib.filter(|_| disk.backup().is_some() && disk.size_mib.is_none());
        let backup_mib = disk.backup().and_then(|from| in_backup_mib(state.backup_of(vm, from)?, &from.disk));
        status.disk_sizes_mib.get(name).copied().max(had_mib).max(kept_mib).max(backup_mib)
    })
}
