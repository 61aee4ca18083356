//! Users' changes of VMs.

use std::collections::BTreeSet;

use dunlin_model::event::EventLevel;
use dunlin_model::vm::{Vm, VmSpec};
use dunlin_model::{ErrorCode, Invalid, Labels, Level, Name, Revision, Secret, VmId, meta};

use super::power::{refuse_deleting, refuse_reverting, want};
use super::rebuild::{rebuild, refuse_rebuild, repeat_refused};
use super::{lost, protected, storage};
use crate::admission::{self, Note, Path, Subject};
use crate::disks::{backup_disk, kept, replaced, unknown_guests, volume};
use crate::draft::{Draft, refuse_stale};
use crate::names::namespace;
use crate::{Rejected, State, disks, holders, task, vm_ids};

/// How a change of a spec came about. That says how much of it the user has meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// An update or a patch.
    Edit,
    /// A document that is applied. It may be the same every day, whatever has happened to the VM.
    Document,
    /// A restore from a backup, which is meant to replace disks.
    Restore,
    /// The cluster changes the spec by itself: the next one takes over, or a volume has changed.
    Takeover,
}

impl Intent {
    const fn path(self) -> Path {
        match self {
            Self::Edit | Self::Document => Path::Update,
            Self::Restore => Path::Copy,
            Self::Takeover => Path::Takeover,
        }
    }
}

/// Tells the author of the write what the admission has found.
pub(super) fn warn(draft: &mut Draft, vm: &Vm, notes: &[Note]) {
    notes.iter().for_each(|note| draft.warn(format!("VM {}: {}", vm.short_name(), note.text)));
}

/// Ties a VM to the host of its local volumes, and those without data to the host of the VM.
pub(super) fn tie(draft: &mut Draft, vm: &mut Vm) {
    volume::tie(draft.state, vm);
    storage::bind_volumes(draft, vm, vm.status.host.or(vm.status.volumes_on));
}

/// Have both specs the same disk under this name? It may have become larger.
fn is_same_disk(before: &VmSpec, now: &VmSpec, name: &Name) -> bool {
    let mut had = before.disks.iter().filter(|disk| disk.name == *name);
    let mut has = now.disks.iter().filter(|disk| disk.name == *name);
    match (had.next(), has.next()) {
        (Some(had), Some(has)) => has.sized(had.asked_mib()).source == had.source,
        _ => false,
    }
}

/// Replaces the placeholders of hidden secrets by the stored values.
pub(super) fn keep_secrets(spec: &mut VmSpec, stored: Option<&VmSpec>) -> Result<(), Rejected> {
    let mut stored = stored.cloned();
    for (field, secret) in spec.secrets_mut().filter(|(_, secret)| secret.expose() == Secret::REDACTED) {
        let kept = stored.as_mut().and_then(|spec| {
            let mut all = spec.secrets_mut();
            all.find(|(other, _)| *other == field).map(|(_, kept)| kept.clone())
        });
        let problem = "is the placeholder of a hidden value, but no value is stored";
        *secret = kept.ok_or_else(|| Invalid::new(field, problem, "the value itself"))?;
    }
    Ok(())
}

/// Refuses a new spec for the next start that could never take over. [`crate::consequences`] warns of what may pass until then.
pub(super) fn admit_next(state: &State, subject: Subject<'_>, spec: &mut VmSpec) -> Result<(), Rejected> {
    if spec.next.is_none() {
        return Ok(());
    }
    let (mut next, stored) = (spec.at_next_start(), subject.now.map(|vm| vm.spec.at_next_start()));
    keep_secrets(&mut next, stored.as_ref())?;
    subject.now.into_iter().for_each(|vm| drop_past_resets(vm, &mut next));
    let is_kept = subject.now.is_some_and(|vm| {
        let mut sent = spec.clone();
        sent.set_next(next.clone());
        state.level() >= Level::ADMISSION && sent.has_next_of(&vm.spec) && spec.project == vm.spec.project
    });
    if stored.as_ref() != Some(&next) && !is_kept {
        subject
            .now
            .iter()
            .filter(|_| state.level() >= Level::ADMISSION)
            .for_each(|vm| kept::keep_sizes(state, vm, &mut next));
        admission::admit(state, Path::Next, subject, &mut next)?;
    }
    spec.set_next(next);
    Ok(())
}

/// A document may be applied at any later time, so it neither requests nor cancels a reset of the firmware or new keys.
fn keep_resets(stored: &VmSpec, spec: &mut VmSpec) {
    let pending = stored.next.as_deref().unwrap_or(stored);
    (spec.uefi_reset, spec.tpm_reset, spec.enrol_keys) =
        (stored.uefi_reset, stored.tpm_reset, stored.enrol_keys);
    if let Some(next) = &mut spec.next {
        (next.uefi_reset, next.tpm_reset, next.enrol_keys) =
            (pending.uefi_reset, pending.tpm_reset, pending.enrol_keys);
    }
}

/// A client may write back a request that it has read before the start.
fn drop_past_resets(vm: &Vm, spec: &mut VmSpec) {
    for request in [&mut spec.uefi_reset, &mut spec.tpm_reset] {
        request.take_if(|time| Some(*time) <= vm.status.firmware_reset);
    }
}

/// A spec without a UUID keeps that of the VM, and so does one from a backup. Only an undefined domain gets another.
fn keep_uuid(state: &State, vm: &Vm, spec: &mut VmSpec, intent: Intent) -> Result<(), Rejected> {
    if intent != Intent::Restore && spec.uuid.is_some_and(|uuid| uuid != vm.uuid()) {
        if state.level() >= Level::KEPT_FIRMWARE && vm.is_undefined() && vm.status.host.is_none() {
            return vm_ids::refuse_taken(state, spec);
        }
        return Err(Invalid::new("spec.uuid", "cannot change", vm.uuid().to_string()).into());
    }
    spec.uuid = vm.spec.uuid;
    Ok(())
}

pub(crate) fn update(
    draft: &mut Draft,
    uid: VmId,
    read: Revision,
    labels: &Labels,
    spec: &VmSpec,
) -> Result<(), Rejected> {
    let intent = if draft.claiming { Intent::Document } else { Intent::Edit };
    change(draft, uid, read, labels, spec, intent)
}

/// Gives a VM what its volumes have become.
pub(crate) fn follow_volumes(draft: &mut Draft, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    change(draft, vm.metadata.uid, vm.metadata.revision, &vm.metadata.labels, spec, Intent::Takeover)
}

pub(super) fn change(
    draft: &mut Draft,
    uid: VmId,
    read: Revision,
    labels: &Labels,
    spec: &VmSpec,
    intent: Intent,
) -> Result<(), Rejected> {
    let mut vm = draft.take::<Vm>(uid)?;
    refuse_stale(vm.clone(), read)?;
    refuse_deleting(&vm)?;
    meta::validate_labels(labels)?;
    protected::refuse_transient(&vm.metadata.name, spec)?;
    namespace::refuse_move(draft.state, &vm, spec)?;
    holders::warn_of_move(draft, &vm, &spec.project);
    let mut spec = completed(draft.state, &vm, spec, intent)?;
    if spec != *vm.spec {
        if intent != Intent::Restore {
            replaced::refuse_swap(draft.state, &vm, &spec, intent == Intent::Document)?;
            disks::filling::refuse_change(draft.state, &vm, &spec)?;
        }
        follow_spec(draft, &mut vm, &mut spec, intent.path())?;
    } else if intent == Intent::Edit && vm.metadata.labels == *labels {
        repeat_refused(draft.state, &mut vm);
    }
    let (power, before) = (spec.power, vm.spec.power);
    vm.metadata.labels.clone_from(labels);
    vm.spec = VmSpec { power: before, ..spec }.into();
    disks::firmware::follow(draft.state, &mut vm);
    if let Some(stored) = draft.state.vm(uid) {
        disks::firmware::refuse_loss(stored, &vm)?;
    }
    if vm.status.built.is_some() {
        super::keep_disks_here(&mut vm);
    }
    if draft.state.level() >= Level::REBUILDING {
        disks::untie(draft.state, &mut vm);
    }
    tie(draft, &mut vm);
    if draft.state.vm(uid).is_some_and(|stored| stored.spec != vm.spec) {
        vm.metadata.generation = vm.metadata.generation.next();
    }
    want(draft, &mut vm, power)?;
    warn_of_ignored(draft, &vm);
    draft.put(vm);
    Ok(())
}

/// The spec of a write, with what its author may leave out.
fn completed(state: &State, vm: &Vm, spec: &VmSpec, intent: Intent) -> Result<VmSpec, Rejected> {
    let mut spec = spec.clone();
    keep_secrets(&mut spec, Some(&vm.spec))?;
    volume::resolve_aliases(state, &vm.metadata.name, &mut spec);
    backup_disk::pin(state, &mut spec, Some(&vm.spec));
    if intent == Intent::Document {
        replaced::keep_restored(state, vm, &mut spec);
        keep_resets(&vm.spec, &mut spec);
    }
    kept::keep_sizes(state, vm, &mut spec);
    volume::complete(state, &vm.metadata.name, &mut spec);
    keep_uuid(state, vm, &mut spec, intent)?;
    if intent != Intent::Restore {
        keep_addresses(state, vm, &mut spec);
    }
    drop_past_resets(vm, &mut spec);
    admit_next(state, Subject::of(vm), &mut spec)?;
    Ok(spec)
}

/// libvirt's protocol has no warnings, so its clients learn from events what their domain lacks.
pub(super) fn warn_of_ignored(draft: &mut Draft, vm: &Vm) {
    let all = |vm: &Vm| -> BTreeSet<String> {
        vm.spec.next.iter().flat_map(|next| &next.ignored).chain(&vm.spec.ignored).cloned().collect()
    };
    let known = draft.state.vm(vm.metadata.uid).map(all).unwrap_or_default();
    for setting in all(vm).difference(&known) {
        draft.event(EventLevel::Warning, "SettingIgnored", vm, setting.clone());
    }
}

/// Leaves the devices where the guest knows them. One that has not seen any yet gets them in the order of its spec.
fn keep_addresses(state: &State, vm: &Vm, spec: &mut VmSpec) {
    let is_copy = !vm.status.disk_copies.is_empty()
        || !vm.status.restoring.is_empty()
        || state.level() >= Level::PINNED_COPIES && !vm.status.restored_disks.is_empty()
        || vm.spec.addresses.has_devices();
    if state.level() >= Level::DEVICE_ADDRESSES && (is_copy || !vm.status.is_unstarted()) {
        spec.keep_addresses(&vm.spec);
    } else {
        spec.addresses.clone_from(&vm.spec.addresses);
        spec.addresses.ascending &= spec.machine == vm.spec.machine;
    }
    if let Some(next) = &mut spec.next {
        next.addresses.clone_from(&spec.addresses);
    }
}

/// Refuses a spec that the VM cannot have now. Otherwise notes in its status what follows for its process and its disks.
fn follow_spec(draft: &mut Draft, vm: &mut Vm, spec: &mut VmSpec, path: Path) -> Result<(), Rejected> {
    refuse_reverting(draft.state, vm)?;
    refuse_moving(draft.state, vm, spec)?;
    unknown_guests::refuse(draft.state, vm, spec)?;
    lost::take_out(draft, vm, spec)?;
    let notes = admission::admit(draft.state, path, Subject::of(vm), spec)?;
    warn(draft, vm, &notes);
    let restoring = backup_disk::sources(draft.state, spec, Some(&vm.spec))?;
    refuse_rebuild(draft.state, vm, spec)?;
    if vm.status.host.is_some() {
        draft.state.refuse_early_start(vm.metadata.uid, spec)?;
    }
    rebuild(draft, vm, spec)?;
    kept::tie_returning(vm, spec);
    for disk in replaced::lost_copies(vm, spec) {
        draft.warn(format!("disk {disk} is not kept, because clone {} had not made it yet", vm.short_name()));
    }
    note_disks(draft.state, vm, spec);
    vm.status.restoring.extend(restoring);
    backup_disk::keep_named(vm, spec);
    Ok(())
}

/// Updates what the status of a VM says about its disks, for a new spec.
fn note_disks(state: &State, vm: &mut Vm, spec: &VmSpec) {
    vm.status = kept::status_after(state, vm, spec);
    let before = vm.spec.clone();
    vm.status.disk_copies.retain(|disk, _| is_same_disk(&before, spec, disk));
    vm.status.restored_disks.retain(|disk| is_same_disk(&before, spec, disk));
    vm.status.unsure_disks.retain(|disk| is_same_disk(&before, spec, disk));
}

/// Refuses to change the disks of a VM while one of them is being moved.
fn refuse_moving(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let moves = state.disk_task(vm).is_some_and(|task| task.spec.act.is_of_moves());
    match task::hold(state, vm).filter(|_| moves && vm.spec.disks != spec.disks) {
        Some(what) => Err(Rejected::new(ErrorCode::WrongState, format!("VM {} {what}", vm.metadata.name))),
        None => Ok(()),
    }
}
