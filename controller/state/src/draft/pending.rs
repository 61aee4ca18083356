//! Keeps the pending changes of a VM when its spec changes.

use dunlin_model::Level;
use dunlin_model::event::EventLevel;
use dunlin_model::vm::{Vm, VmSpec, Winner};

use super::Draft;
use crate::disks;

/// For a VM that is about to be stored with another spec, and with the next spec that it had.
pub(super) fn follow(draft: &mut Draft<'_>, vm: &mut Vm) {
    let is_edit = |stored: &&Vm| vm.spec.has_next_of(&stored.spec) && stored.spec != vm.spec;
    let Some(stored) = draft.state.vm(vm.metadata.uid).filter(is_edit).cloned() else { return };
    if draft.state.level() < Level::MERGED_FIELDS {
        return vm.spec.carry_whole_devices(&stored.spec, draft.state.level());
    }
    for warning in merge(draft.state, &stored, vm, Winner::Present) {
        draft.event(EventLevel::Warning, "PendingChangeAltered", &*vm, warning.clone());
        draft.warn(format!("VM {}: {warning}", vm.short_name()));
    }
}

/// Gives `vm` the pending changes of `stored`. Returns a sentence for each that is given up or altered.
pub(crate) fn merge(state: &crate::State, stored: &Vm, vm: &mut Vm, winner: Winner) -> Vec<String> {
    if stored.spec.next.is_none() {
        return Vec::new();
    }
    let before =
        VmSpec { next: Some(Box::new(disks::completed_next(state, stored))), ..VmSpec::clone(&stored.spec) };
    // A disk with the name of a kept one would get its data.
    let is_kept =
        |name: &_| vm.status.kept_disks.contains_key(name) || vm.status.kept_in_pools.contains_key(name);
    let lost = vm.spec.keep_pending(&before, winner, &is_kept);
    let lost = lost
        .iter()
        .map(|field| format!("its pending change of {field} is dropped, because it does not fit any more"));
    let known = || [&before, &vm.spec].into_iter().chain(before.next.as_deref()).flat_map(|spec| &spec.disks);
    let renamed = vm
        .spec
        .next
        .iter()
        .flat_map(|next| &next.disks)
        .filter(|disk| known().all(|one| one.name != disk.name));
    lost.chain(
        renamed.map(|disk| format!("a pending disk is now called {}, because its name is taken", disk.name)),
    )
    .collect()
}
