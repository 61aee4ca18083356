//! Changes the place of a disk in every object that contains it.

use dunlin_model::local_pool::is_local;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::task::TaskSpec;
use dunlin_model::vm::{Disk, VmPhase};
use dunlin_model::{HostId, Name, VmId};

use super::plan::Moved;
use crate::draft::Draft;
use crate::{Rejected, disks};

/// Where a disk is.
pub(super) struct Place {
    /// The storage pool that has it. None: the host of its VM.
    pub(super) pool: Option<Name>,
    /// It is a linked disk.
    pub(super) linked: bool,
}

/// The move of a disk from one place to another.
pub(super) struct Shift {
    /// Where it was.
    pub(super) from: Place,
    /// Where it is now.
    pub(super) to: Place,
    /// The host that has copied it. None if there was nothing to copy.
    pub(super) host: Option<HostId>,
}

/// Changes the place of a task's disk: in its volume, in the spec and the process of its VM, and in the snapshots that have it.
pub(super) fn shift(draft: &mut Draft, spec: &TaskSpec, shift: &Shift) -> Result<(), Rejected> {
    let Moved { disk, vm, volume } = Moved::of(draft.state, spec)?;
    let vm = vm.map(|vm| vm.metadata.uid);
    if let (Some(mut volume), Some(to)) = (volume.cloned(), &shift.to.pool) {
        volume.spec.pool.clone_from(to);
        let host = shift.host.filter(|_| is_local(to)).and_then(|host| draft.state.host(host));
        (volume.spec.host, volume.status.host) =
            host.map(|host| (host.metadata.name.clone(), host.metadata.uid)).unzip();
        volume.spec.linked = shift.to.linked;
        volume.status.unbound = false;
        volume.metadata.generation = volume.metadata.generation.next();
        draft.put(volume);
    }
    if let Some(vm) = vm {
        shift_in_vm(draft, vm, &disk, shift);
    }
    Ok(())
}

impl Place {
    /// The place of a copy, which is always a full disk.
    pub(super) fn of_copy(pool: Option<Name>) -> Self {
        Self { pool, linked: false }
    }

    /// Is this a disk of a VM in this place, and no volume?
    fn has(&self, disk: &Disk) -> bool {
        disk.volume().is_none() && disk.pool == self.pool && disk.linked == self.linked
    }
}

impl Shift {
    /// Changes the place of `disk` among these disks.
    fn apply(&self, disk: &Disk, disks: &mut [Disk]) {
        let is_it = |other: &Disk| match disk.volume() {
            Some(volume) => other.volume() == Some(volume),
            None => other.name == disk.name && self.from.has(other),
        };
        for other in disks.iter_mut().filter(|other| is_it(other)) {
            other.pool.clone_from(&self.to.pool);
            other.linked = self.to.linked;
        }
    }
}

fn shift_in_vm(draft: &mut Draft, uid: VmId, disk: &Disk, shift: &Shift) {
    let snapshots: Vec<Snapshot> = draft.state.snapshots_of(uid).cloned().collect();
    let host = shift.host.and_then(|host| draft.state.host(host));
    let host = host.map(|host| (host.metadata.uid, host.metadata.name.clone()));
    for mut snapshot in snapshots {
        let memory = snapshot.spec.memory && snapshot.status.memory_disk.is_none();
        let Some(then) = &mut snapshot.status.vm_spec else { continue };
        shift.apply(disk, &mut then.disks);
        let stays = memory || then.has_local_disks();
        if snapshot.status.phase == SnapshotPhase::Ready && stays != snapshot.status.host.is_some() {
            (snapshot.status.host, snapshot.status.host_name) = host.clone().filter(|_| stays).unzip();
        }
        draft.put(snapshot);
    }
    let Some(mut vm) = draft.state.vm(uid).cloned() else { return };
    shift.apply(disk, &mut vm.spec.disks);
    if let Some(built) = &mut vm.status.built {
        shift.apply(disk, &mut built.disks);
    }
    if let Some(earlier) = &mut vm.status.earlier_boot_disk
        && earlier.name == *disk.volume().unwrap_or(&disk.name)
        && earlier.pool == shift.from.pool
    {
        earlier.pool.clone_from(&shift.to.pool);
    }
    vm.metadata.generation = vm.metadata.generation.next();
    if vm.status.phase != VmPhase::Deleting {
        let (from, to) = (shift.from.pool.as_ref(), shift.to.pool.as_ref());
        disks::firmware::carry(draft.state, &mut vm, from, to);
        match shift.host {
            Some(host) if disks::firmware::is_on_host(&vm) => vm.status.volumes_on = Some(host),
            _ => {
                disks::untie(draft.state, &mut vm);
            }
        }
        disks::volume::tie(draft.state, &mut vm);
    }
    draft.put(vm);
}
