//! Keeps the pending changes of a VM when its spec changes.

use std::collections::BTreeSet;

use dunlin_model::event::EventLevel;
use dunlin_model::vm::{Vm, VmSpec, Winner};
use dunlin_model::{Level, Name};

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

/// A disk that was removed from the next spec and added again has the file of the present one, whatever source it names. So it moves too.
fn follow_moves(next: &mut VmSpec, before: &VmSpec, now: &VmSpec) {
    for disk in next.disks.iter_mut().filter(|disk| disk.is_own()) {
        let [had, has] = [before, now]
            .map(|spec| spec.disks.iter().find(|other| other.name == disk.name && other.is_own()));
        if let Some((_, has)) =
            had.zip(has).filter(|(had, has)| !had.has_source_of(disk) && had.pool != has.pool)
        {
            (disk.pool, disk.linked) = (has.pool.clone(), has.linked);
        }
    }
}

/// Gives `vm` the pending changes of `stored`. Returns a sentence for each that is given up or altered.
pub(crate) fn merge(state: &crate::State, stored: &Vm, vm: &mut Vm, winner: Winner) -> Vec<String> {
    if stored.spec.next.is_none() {
        return Vec::new();
    }
    let mut next = disks::completed_next(state, stored);
    follow_moves(&mut next, &stored.spec, &vm.spec);
    let before = VmSpec { next: Some(Box::new(next)), ..VmSpec::clone(&stored.spec) };
    // A disk would get the data of a kept one with its name, or of one that a pending change removes.
    let present = vm.spec.disks.iter().map(|disk| &disk.name);
    let reserved: BTreeSet<Name> =
        present.chain(vm.status.kept_disks.keys()).chain(vm.status.kept_in_pools.keys()).cloned().collect();
    let lost = vm.spec.keep_pending(&before, winner, &|name| reserved.contains(name));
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
