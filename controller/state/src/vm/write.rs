//! Users' writes of VMs: creation and changes.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::event::EventLevel;
use dunlin_model::host::Host;
use dunlin_model::image::{Image, ImageFormat, ImageSpec};
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::vm::{Disk, FileRef, Power, Vm, VmSpec, VmStatus};
use dunlin_model::{ErrorCode, Invalid, Kind, Labels, Level, Name, Revision, Secret, VmId, meta};

use super::power::{refuse_deleting, refuse_reverting, want};
use super::rebuild::{rebuild, refuse_rebuild};
use super::{VmEvent, enter, lost, protected, storage};
use crate::command::NewVm;
use crate::disks::{backup_disk, kept, network_disk, replaced, sector, sizes, unknown_guests, volume};
use crate::draft::{Draft, refuse_stale};
use crate::namespace::{self, Names};
use crate::{Rejected, State, devices, disks, ports, quota, task, vm_ids};

/// How a change of a spec came about. That says how much of it the user has meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// An update or a patch.
    Edit,
    /// A document that is applied. It may be the same every day, whatever has happened to the VM.
    Document,
    /// A restore from a backup, which is meant to replace disks.
    Restore,
}

pub(crate) fn create(
    draft: &mut Draft,
    uid: VmId,
    own_uid: bool,
    name: &Name,
    labels: &Labels,
    spec: &VmSpec,
) -> Result<(), Rejected> {
    protected::refuse_transient(name, spec)?;
    let mut spec = spec.clone();
    let Names { unique: ref name, alias: name_in_project } =
        Names::choose(draft.state, (Kind::Vm, uid.0), &spec.project, name)?;
    volume::fill(draft.state, name, &mut spec)?;
    check_spec(draft.state, &spec, &[])?;
    if spec.addresses.has_devices() {
        spec.addresses = spec.device_addresses();
    }
    backup_disk::pin(draft.state, &mut spec, None);
    let restoring = backup_disk::sources(draft.state, &spec, None)?;
    network_disk::refuse_taken(draft.state, uid, &spec)?;
    volume::refuse_elsewhere(draft.state, None, &spec)?;
    quota::admit(draft.state, None, &spec)?;
    devices::admit(draft.state, None, &spec)?;
    admit_next(draft.state, None, &mut spec)?;
    vm_ids::refuse_taken(draft.state, &spec)?;
    meta::validate_labels(labels)?;
    let metadata = draft.new_metadata::<Vm, _>(uid, uid.0, name, labels)?;
    if own_uid {
        super::skip_incarnations(draft, uid);
    }
    let disk_sizes_mib = sizes::of_new(draft.state, &spec);
    let status =
        VmStatus { since: draft.now(), restoring, disk_sizes_mib, name_in_project, ..VmStatus::default() };
    let mut vm = Vm { metadata, spec: spec.into(), status };
    keep_secrets(&mut vm.spec, None)?;
    ports::admit(draft.state, &vm)?;
    tie(draft, &mut vm);
    if vm.spec.power != Power::Stopped {
        enter(draft, &mut vm, VmEvent::Start)?;
    }
    let message = format!("{} vCPUs, {} MiB", vm.spec.cpus, vm.spec.mem_mib);
    draft.event(EventLevel::Normal, "VmCreated", &vm, message);
    warn_of_ignored(draft, &vm);
    draft.put(vm);
    Ok(())
}

/// Ties a VM to the host of its local volumes, and those without data to the host of the VM.
fn tie(draft: &mut Draft, vm: &mut Vm) {
    volume::tie(draft.state, vm);
    storage::bind_volumes(draft, vm, vm.status.host.or(vm.status.volumes_on));
}

/// Creates all VMs, or none if one is refused. The error says which.
pub(crate) fn create_all(draft: &mut Draft, vms: &[NewVm]) -> Result<(), Rejected> {
    for (at, NewVm { uid, own_uid, name, labels, spec }) in vms.iter().enumerate() {
        create(draft, *uid, *own_uid, name, labels, spec).map_err(|rejected| rejected.of_object(at))?;
    }
    Ok(())
}

/// Creates a VM whose disks are made from `disk_copies` at its first start.
pub(crate) fn create_clone(
    draft: &mut Draft,
    from: VmId,
    new: &NewVm,
    disk_copies: &BTreeMap<Name, ImageSpec>,
) -> Result<(), Rejected> {
    disk_copies.values().try_for_each(ImageSpec::validate)?;
    if let Some(original) = draft.state.vm(from).filter(|original| original.status.is_unstarted()) {
        // Without a copy, the clone would get an empty disk in place of one that may have data: it came back from a storage
        // pool, or was made after the backup from which the cluster was restored.
        let lacks = |names: &BTreeSet<Name>| {
            let is_lacking =
                |disk: &Disk| names.contains(&disk.name) && !disk_copies.contains_key(&disk.name);
            new.spec.disks.iter().any(is_lacking)
        };
        if lacks(&original.status.restored_disks) {
            let message = format!("VM {} {}", original.metadata.name, disks::unstarted(original));
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
        if lacks(&original.status.unsure_disks) {
            draft.state.refuse_unconfirmed(original)?;
        }
    }
    let NewVm { uid, own_uid, name, labels, spec } = new;
    create(draft, *uid, *own_uid, name, labels, spec)?;
    let mut vm = draft.take::<Vm>(*uid)?;
    vm.status.disk_copies = crate::image::exclusive::share(draft, disk_copies)?;
    let sizes = sizes::of_copies(draft.state, &vm);
    if !sizes.is_empty() {
        vm.status.disk_sizes_mib.extend(sizes);
        quota::admit_larger(draft.state, &vm)?;
    }
    draft.put(vm);
    Ok(())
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

/// `had`: disks that the VM has already, whose images may have been deleted since they were made.
pub(super) fn check_spec(state: &State, spec: &VmSpec, had: &[Disk]) -> Result<(), Rejected> {
    spec.validate()?;
    let is_new = |disk: &&Disk| !had.iter().any(|had| had.name == disk.name && had.source == disk.source);
    let sources = spec.disks.iter().filter(is_new).filter_map(|disk| disk.source.image());
    for image in sources.chain(spec.images_in_use()).collect::<BTreeSet<_>>() {
        state.find::<Image>(image)?;
    }
    sector::refuse_cut(state, spec)?;
    crate::disks::block_storage::refuse_unusable(state, spec)?;
    for (index, disk) in spec.disks.iter().enumerate() {
        let Some(name) = &disk.pool else { continue };
        let pool = state.find::<Pool>(name)?;

        if disk.volume().is_none() {
            pool.spec.refuse_without(PoolVerb::Disks, &format!("spec.disks[{index}].pool"), name)?;
        }
    }
    let media = spec.cdroms.iter().map(|drive| (Some(&drive.name), drive.medium.as_ref()));
    for (drive, medium) in media.chain([(None, spec.floppy.as_ref())]) {
        let Some(FileRef::Image(name)) = medium else { continue };
        let format = state.find::<Image>(name)?.spec.format;
        if format != ImageFormat::Raw {
            let field = drive
                .map_or_else(|| "spec.floppy".to_owned(), |drive| format!("spec.cdroms[{drive}].medium"));
            let problem = format!("image {name} has the format {}", format.as_str());
            return Err(Invalid::new(field, problem, "an image in the format raw").into());
        }
    }
    if let Some(host) = &spec.placement.host {
        state.find::<Host>(host)?;
    }
    Ok(())
}

/// Replaces the placeholders of hidden secrets by the stored values.
fn keep_secrets(spec: &mut VmSpec, stored: Option<&VmSpec>) -> Result<(), Rejected> {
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

/// Checks a new spec for the next start against the quota. The rest is checked when it takes over.
fn admit_next(state: &State, vm: Option<&Vm>, spec: &mut VmSpec) -> Result<(), Rejected> {
    if spec.next.is_none() {
        return Ok(());
    }
    let (mut next, stored) = (spec.at_next_start(), vm.map(|vm| vm.spec.at_next_start()));
    keep_secrets(&mut next, stored.as_ref())?;
    if stored.as_ref() != Some(&next) {
        quota::admit(state, vm, &next)?;
        devices::admit(state, vm.map(|vm| &*vm.spec), &next)?;
    }
    spec.set_next(next);
    Ok(())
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
    let mut spec = spec.clone();
    keep_secrets(&mut spec, Some(&vm.spec))?;
    volume::resolve_aliases(draft.state, &vm.metadata.name, &mut spec);
    backup_disk::pin(draft.state, &mut spec, Some(&vm.spec));
    if intent == Intent::Document {
        replaced::keep_restored(draft.state, &vm, &mut spec);
    }
    kept::keep_sizes(draft.state, &vm, &mut spec);
    volume::fill(draft.state, &vm.metadata.name, &mut spec)?;
    keep_uuid(draft.state, &vm, &mut spec, intent)?;
    if intent != Intent::Restore {
        keep_addresses(draft.state, &vm, &mut spec);
    }
    admit_next(draft.state, Some(&vm), &mut spec)?;
    if spec != *vm.spec {
        if intent != Intent::Restore {
            replaced::refuse_swap(draft.state, &vm, &spec, intent == Intent::Document)?;
        }
        follow_spec(draft, &mut vm, &spec)?;
    }
    let (power, before) = (spec.power, vm.spec.power);
    vm.metadata.labels.clone_from(labels);
    vm.spec = VmSpec { power: before, ..spec }.into();
    disks::firmware::follow(draft.state, &mut vm);
    if let Some(stored) = draft.state.vm(uid) {
        disks::firmware::refuse_loss(stored, &vm)?;
        if (&stored.spec.nics, &stored.spec.project) != (&vm.spec.nics, &vm.spec.project) {
            ports::admit(draft.state, &vm)?;
        }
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

/// libvirt's protocol has no warnings, so its clients learn from events what their domain lacks.
fn warn_of_ignored(draft: &mut Draft, vm: &Vm) {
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
fn follow_spec(draft: &mut Draft, vm: &mut Vm, spec: &VmSpec) -> Result<(), Rejected> {
    refuse_reverting(draft.state, vm)?;
    refuse_moving(draft.state, vm, spec)?;
    unknown_guests::refuse(draft.state, vm, spec)?;
    check_spec(draft.state, spec, &vm.spec.disks)?;
    let restoring = backup_disk::sources(draft.state, spec, Some(&vm.spec))?;
    network_disk::refuse_taken(draft.state, vm.metadata.uid, spec)?;
    if draft.state.level() >= Level::MACHINE {
        spec.can_follow(&vm.spec)?;
    }
    refuse_rebuild(draft.state, vm, spec)?;
    quota::admit(draft.state, Some(vm), spec)?;
    devices::admit(draft.state, Some(&vm.spec), spec)?;
    kept::refuse(draft.state, vm, spec)?;
    replaced::refuse_other_file(draft.state, vm, spec)?;
    if vm.status.host.is_some() {
        draft.state.refuse_early_start(vm.metadata.uid, spec)?;
    }
    lost::take_out(draft, vm, spec)?;
    rebuild(draft, vm, spec)?;
    // A kept disk that returns to the spec ties the VM to its host again.
    let mut back = spec.disks.iter().filter_map(|disk| vm.status.kept_disks.get(&disk.name));
    vm.status.volumes_on = vm.status.volumes_on.or_else(|| back.next().map(|disk| disk.host));
    volume::refuse_elsewhere(draft.state, Some(vm), spec)?;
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
