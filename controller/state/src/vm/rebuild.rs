//! Changes to the virtual hardware of a VM that has a process or saved memory.

use std::collections::BTreeMap;

use dunlin_model::fault::ErrorReason;
use dunlin_model::host::Reserved;
use dunlin_model::vm::{Built, Disk, Vm, VmPhase, VmSpec};
use dunlin_model::{ErrorCode, Level};

use crate::draft::Draft;
use crate::reserve::{check_room, check_size, held, size};
use crate::{Rejected, State, pinning};

/// Has the VM a process whose devices can be changed now?
fn may_follow(vm: &Vm) -> bool {
    matches!(vm.status.phase, VmPhase::Running | VmPhase::Paused)
        && vm.status.saved.is_none()
        && vm.status.migration.is_none()
        && vm.status.task.is_none()
}

/// The same, if the cluster's feature level allows it.
fn follows(state: &State, vm: &Vm) -> bool {
    state.level() >= Level::REBUILDING && may_follow(vm)
}

/// While a VM has a process or saved memory, refuses changes of its virtual hardware, except those that a running process
/// can follow, at once or at its next start.
pub(super) fn refuse_rebuild(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let built =
        vm.status.phase.holds_reservation() || vm.status.saved.is_some() || vm.status.migration.is_some();
    let waiting = vm.spec.fields_needing_stop(spec, follows(state, vm));
    if !built || waiting.is_empty() || changes_only_backends(state, vm, spec) {
        return Ok(());
    }
    if let Some(migration) = state
        .migration_of(vm)
        .filter(|migration| migration.status.offline || state.level() >= Level::LIVE_RESIZE)
    {
        let message =
            format!("VM {} is being migrated (migration {})", vm.metadata.name, migration.metadata.name);
        return Err(Rejected::new(ErrorCode::WrongState, message));
    }
    let (name, fields) = (&vm.metadata.name, waiting.iter().map(|field| field.name).collect::<Vec<_>>());
    let mut message = format!(
        "VM {name} is {}, so {} cannot change now; stop it first",
        vm.status.phase,
        fields.join(", ")
    );
    if vm.status.saved.is_some() {
        message.push_str(&format!(" (`dunlin vm destroy {name}` discards its saved memory)"));
    }
    if state.level() >= Level::LIBVIRT && waiting.iter().all(|field| !field.class.is_single()) {
        message.push_str(", or change its next start with `dunlin vm set --next`");
    }
    if state.level() < Level::REBUILDING
        && may_follow(vm)
        && vm.spec.fields_needing_stop(spec, true).is_empty()
    {
        let needs = Level::REBUILDING;
        message.push_str(&format!(", or raise the feature level to {needs}: see `dunlin cluster upgrade`"));
    }
    Err(Rejected::new(ErrorCode::WrongState, message)
        .at(format!("spec.{}", fields[0]))
        .because(ErrorReason::NeedsRestart))
}

/// Does a VM with saved memory and no process only get other media or networks? Its machine stays the same, and it may need them to resume.
fn changes_only_backends(state: &State, vm: &Vm, spec: &VmSpec) -> bool {
    let is_saved = vm.status.saved.is_some() && vm.status.host.is_none() && vm.status.migration.is_none();
    is_saved && state.level() >= Level::ADMISSION && {
        let mut built = Built::of(&vm.spec);
        built.take_backends(&Built::of(spec));
        built.onto(&vm.spec).fields_needing_stop(spec, false).is_empty()
    }
}

/// Has the host try again what the guest has refused, when a user asks for the same spec once more.
pub(super) fn repeat_refused(state: &State, vm: &mut Vm) {
    let is_due = state.level() >= Level::REPEATED_CHANGES && may_follow(vm) && !vm.status.pending.is_empty();
    if let Some(built) = vm.status.built.as_mut().filter(|built| is_due && !built.note.is_empty()) {
        built.note.clear();
        vm.status.repeated_changes = vm.status.repeated_changes.wrapping_add(1);
    }
}

/// Notes what the process of a VM still has to change (`pending`) until its host reports that it has. Refused if the host
/// has no room for what the process is to get more of.
pub(super) fn rebuild(draft: &Draft, vm: &mut Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let mut built = vm.status.built.clone().unwrap_or_else(|| Built::of(&vm.spec).into());
    let host = vm.status.host.and_then(|host| draft.state.host(host)).filter(|_| follows(draft.state, vm));
    let Some(host) = host else {
        if changes_only_backends(draft.state, vm, spec)
            && !vm.spec.fields_needing_stop(spec, false).is_empty()
        {
            built.take_backends(&Built::of(spec));
            vm.status.built = Some(built);
        }
        return Ok(());
    };
    let (has, asks) = (held(vm), size(spec));
    let more = asks.with(has, u64::saturating_sub);
    let has = |resource: &str| vm.spec.placement.resources.get(resource).copied().unwrap_or(0);
    let grows = |(resource, asks): (&String, &u64)| {
        let more = asks.saturating_sub(has(resource));
        (more > 0).then(|| (resource.clone(), more))
    };
    let resources: BTreeMap<_, _> = spec.placement.resources.iter().filter_map(grows).collect();
    if more != Reserved::default() || !resources.is_empty() {
        check_room(draft.state, host, more, &resources)?;
        if more != Reserved::default() {
            check_size(draft.state, host, asks)?;
            crate::devices::check_locked_memory(draft.state, vm, host, asks.mem_mib)?;
            pinning::check_resize(draft.state, host, vm, spec)?;
        }
    }
    if size(spec) != size(&vm.spec) && draft.state.level() >= Level::LIVE_RESIZE {
        // The host's refusal was of another size.
        built.note.clear();
    }
    let withdrawn = withdrawn(&built, &vm.spec, spec);
    built.disks.extend(withdrawn);
    vm.status.pending = built.pending(spec);
    if vm.status.built.is_some() || !vm.status.pending.is_empty() {
        vm.status.built = Some(built);
    }
    Ok(())
}

/// Volumes and disks on the network that were added to the spec and removed again before the host has reported them. The
/// process may be getting them, so no other VM can have them yet.
fn withdrawn(built: &Built, before: &VmSpec, spec: &VmSpec) -> Vec<Disk> {
    let has = |disks: &[Disk], disk: &Disk| {
        disks.iter().any(|one| one.name == disk.name && one.source == disk.source)
    };
    let wanted = before.disks.iter().filter(|disk| disk.volume().is_some() || disk.network().is_some());
    wanted.filter(|disk| !has(&built.disks, disk) && !has(&spec.disks, disk)).cloned().collect()
}
