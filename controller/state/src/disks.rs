//! The disks of VMs: what they are made from, which VM has them, and what ties it to a host. Nothing here changes the state.

pub(crate) mod backup_disk;
pub(crate) mod block_storage;
pub(crate) mod filling;
pub(crate) mod firmware;
mod hostless;
pub(crate) mod in_process;
pub(crate) mod kept;
pub(crate) mod lost;
pub(crate) mod made;
mod memory;
pub(crate) mod network_disk;
pub(crate) mod replaced;
pub(crate) mod sector;
pub(crate) mod sizes;
mod snapshots;
pub(crate) mod unknown_guests;
pub(crate) mod volume;

use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::{Incarnation, Level};

use crate::State;

/// Has a host ever had the VM, to run it or to work on its disks? If not, none of its disks has been made.
pub(crate) fn had_host(vm: &Vm) -> bool {
    vm.status.incarnation != Incarnation::default()
}

/// May a file have been made for this disk of the VM?
pub(crate) fn may_exist(vm: &Vm, disk: &Disk) -> bool {
    disk.is_own() && (had_host(vm) || vm.status.restored_disks.contains(&disk.name))
}

/// The spec for the next start of a VM, with what its volumes have now.
pub(crate) fn completed_next(state: &State, vm: &Vm) -> VmSpec {
    let mut next = vm.spec.at_next_start();
    if state.level() >= Level::ADMISSION {
        volume::refresh_own(state, &vm.spec.project, &mut next);
        volume::complete(state, &vm.metadata.name, &mut next);
        kept::keep_sizes(state, vm, &mut next);
    }
    next
}

/// Why the disks of a VM that was never bound to a host cannot be used yet.
pub(crate) fn unstarted(vm: &Vm) -> &'static str {
    if vm.status.restored_disks.is_empty() {
        "was never started: it has no disks yet"
    } else {
        "was not started since it came back from a storage pool; start it once"
    }
}

/// Has a host disks or memory of one of the VM's snapshots? Otherwise storage pools have them all.
pub(crate) fn has_snapshot_on_host(state: &State, vm: &Vm) -> bool {
    let is_on_host = |one: &Snapshot| state.level() < Level::DISK_MOVES || one.status.host.is_some();
    state.snapshots_of(vm.metadata.uid).any(is_on_host)
}

/// Unties a VM from a host once nothing that is only there is in its spec, in use or in a snapshot; from a removed host,
/// once its spec has no disk that was there. Returns whether that changed anything.
pub(crate) fn untie(state: &State, vm: &mut Vm) -> bool {
    let in_use =
        vm.status.built.as_ref().is_some_and(|built| built.disks.iter().any(|disk| !disk.is_shared()));
    let tied = match lost::has_lost_host(state, vm) {
        true => vm.spec.has_local_disks(),
        false => {
            firmware::is_on_host(vm)
                || vm.status.adoption.is_some()
                || in_use
                || has_snapshot_on_host(state, vm)
        }
    };
    !tied && vm.status.volumes_on.take().is_some()
}
