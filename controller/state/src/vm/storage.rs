//! Notes which disks and volumes of a VM have data, and on which host.

use std::collections::BTreeSet;

use dunlin_model::vm::Vm;
use dunlin_model::volume::Volume;
use dunlin_model::{HostId, Name, VmId};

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
