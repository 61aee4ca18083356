//! Notes which disks and volumes of a VM have data, and on which host.

use std::collections::BTreeSet;

use dunlin_model::vm::Vm;
use dunlin_model::volume::Volume;
use dunlin_model::{HostId, Level, Name, VmId};

use super::fresh_incarnation;
use crate::Rejected;
use crate::disks::{had_host, made};
use crate::draft::Draft;

/// Gives a VM that was never started to a host that is to work on its disks. From then on it is like one that has stopped there.
pub(crate) fn assign_first_host(draft: &mut Draft, vm: &mut Vm, host: HostId) -> Result<(), Rejected> {
    if !had_host(vm) {
        draft.state.refuse_unconfirmed(vm)?;
        draft.state.refuse_early_start(vm.metadata.uid, &vm.spec)?;
        made::begin(draft.state, vm);
        vm.status.incarnation = fresh_incarnation(draft, vm.metadata.uid);
        vm.status.last_host = Some(host);
    }
    Ok(())
}

/// Marks volumes as made, after a host has reported that it has them.
pub(super) fn note_volumes<'a>(draft: &mut Draft, names: impl Iterator<Item = &'a Name>) {
    for name in names {
        let is_news = |volume: &&Volume| volume.spec.lun.is_none() && !volume.status.made;
        if let Some(mut volume) = draft.state.volume_named(name).filter(is_news).cloned() {
            volume.status.made = true;
            draft.put(volume);
        }
    }
}

/// The host of a VM has reported that these disks were never made.
pub(crate) fn note_unmade(draft: &mut Draft, uid: VmId, disks: &BTreeSet<Name>) -> Result<(), Rejected> {
    let mut vm = draft.take::<Vm>(uid)?;
    let made = draft.state.made_in_pools(&vm);
    vm.status.unmade_disks.extend(made.intersection(disks).cloned());
    draft.put(vm);
    Ok(())
}

/// Gives the unbound volumes of a VM to a host, and so ties the VM to it, and others that have them.
pub(super) fn bind_volumes(draft: &mut Draft, vm: &mut Vm, host: Option<HostId>) {
    let Some(host) = host.filter(|host| draft.state.host(*host).is_some()) else { return };
    let unbound = draft.state.local_volumes(vm).filter(|volume| volume.status.unbound);
    for volume in unbound.cloned().collect::<Vec<_>>() {
        let others = volume.status.vms.iter().filter(|other| **other != vm.metadata.name);
        let others: Vec<Vm> = others.filter_map(|other| draft.state.vm_named(other)).cloned().collect();
        put_on(draft, volume, host);
        vm.status.volumes_on = Some(host);
        for mut other in others {
            bind_volumes(draft, &mut other, Some(host));
            other.status.volumes_on = Some(host);
            draft.put(other);
        }
    }
}

/// Notes that the local volumes of a VM have come with it to the host that has its disks.
pub(crate) fn carry_volumes(draft: &mut Draft, vm: &Vm) {
    let Some(host) = vm.status.volumes_on.filter(|_| draft.state.level() >= Level::MOBILE_VOLUMES) else {
        return;
    };
    for volume in draft.state.local_volumes(vm).cloned().collect::<Vec<_>>() {
        put_on(draft, volume, host);
    }
}

fn put_on(draft: &mut Draft, mut volume: Volume, host: HostId) {
    volume.status.unbound = false;
    if volume.status.host.replace(host) != Some(host)
        && let Some(host) = draft.state.host(host)
    {
        let before = volume.spec.host.replace(host.metadata.name.clone());
        volume.status.first_host = volume.status.first_host.or(before);
        volume.metadata.generation = volume.metadata.generation.next();
    }
    draft.put(volume);
}
