//! Clones of VMs: makes the write for a copy of another VM, the original.
//!
//! The copy gets the spec that the original has, or had in a snapshot. Its disks are made from images of the original's disks. The specs of
//! these images are stored with the copy, so that the images may be deleted.

use std::collections::BTreeMap;

use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::rights::Verb;
use dunlin_model::snapshot::{Snapshot, SnapshotPhase};
use dunlin_model::vm::{Disk, DiskSource, Vm, VmClone, VmSpec, VmStatus};
use dunlin_model::{
    ErrorCode, Fault, Generation, Invalid, Kind, Level, Metadata, Name, Object, Revision, Timestamp, VmId,
    hex,
};
use dunlin_state::{Rejected, State, Write};
use uuid::Uuid;

use super::{Caller, Node, access, find, new_vm};
use crate::audit::Entry;
use crate::fault;

/// Refuses a caller who may not read the disks of the original, before anything is said about them. That takes the right to change the VM.
/// An original that he may not see is reported as missing.
pub(super) fn admit(node: &Node, caller: &Caller, name: &str) -> Result<(), Fault> {
    let view = node.replica.read();
    let grants = access::grants(node, caller, &view)?;
    let original = find(&view, Kind::Vm, name).map_err(|fault| access::hide(fault, &grants))?;
    if !grants.sees(&view, original) {
        let fault = fault::rejected(Rejected::not_found(Kind::Vm, name));
        let entry = Entry::of(caller, "clone").about(&Kind::Vm.to_string(), name, None);
        return Err(access::refuse(node, entry, fault));
    }
    let right = (Verb::Update, Kind::Vm, view.scope_of(original));
    access::authorise(node, caller, &view, right, original.name().as_str()).map(drop)
}

/// The project of the VM whose disk a clone has copied into this image. Such an image must not be public, and the command line of release
/// 0.3 names no project. It calls the image of a full clone `clone-VM-DISK-RANDOM`, and gives the snapshot as its source.
pub(super) fn project_of(name: &Name, spec: &ImageSpec, state: &State) -> Option<Name> {
    if state.level() < Level::PROJECT_IMAGES {
        return None;
    }
    let snapshot = match &spec.cloned_from {
        Some(from) => state.object(Kind::Snapshot, from.snapshot.0)?,
        None => {
            let (_, random) = name.as_str().strip_prefix("clone-")?.rsplit_once('-')?;
            let (_, snapshot) = spec.source.strip_prefix("disk ")?.split_once(" of snapshot ")?;
            find(state, Kind::Snapshot, snapshot).ok().filter(|_| hex::is_bytes(random, 4))?
        }
    };
    let Object::Snapshot(snapshot) = &**snapshot else { return None };
    state.vm(snapshot.spec.vm).map(|vm| vm.spec.project.clone())
}

/// The command for a clone. A dry run may come before there are images of the disks.
pub(super) fn write(vm: &str, clone: &VmClone, dry_run: bool, state: &State) -> Result<Write, Fault> {
    let Object::Vm(original) = &**find(state, Kind::Vm, vm)? else {
        return Err(Fault::new(ErrorCode::Internal, "the object of this name is not a VM"));
    };
    let from = match &clone.snapshot {
        Some(name) => at_snapshot(state, original, name)?,
        None => original.spec.clone().into_inner(),
    };
    let mut spec = from.cloned(clone)?;
    if state.level() >= Level::DEVICE_ADDRESSES {
        spec.keep_addresses(&from);
    }
    replace_deleted_images(state, original, &mut spec);
    let disk_copies = disk_copies(state, original, &from, (clone, dry_run))?;
    let mut labels = original.metadata.labels.clone();
    labels.extend(clone.labels.clone());
    let metadata = Metadata {
        name: clone.name.clone(),
        uid: VmId(Uuid::nil()),
        labels,
        generation: Generation(0),
        revision: Revision(0),
        created: Timestamp(0),
    };
    let new = new_vm(Vm { metadata, spec: spec.into(), status: VmStatus::default() }, state)?;
    Ok(Write::CloneVm { from: original.metadata.uid, new, disk_copies })
}

/// A disk of the original may have outlived its image. That of the clone gets its data from a copy anyway.
fn replace_deleted_images(state: &State, original: &Vm, spec: &mut VmSpec) {
    let is_deleted =
        |image: &Name| original.spec.images().contains(image) && state.image_named(image).is_none();
    for disk in spec.disks.iter_mut().filter(|disk| disk.source.image().is_some_and(is_deleted)) {
        let size_mib = disk.size_mib.take().max(original.status.disk_sizes_mib.get(&disk.name).copied());
        (disk.source, disk.linked) = (DiskSource::EmptyMib(size_mib.unwrap_or(1)), false);
    }
}

/// The spec that the original had in a snapshot, with the project and placement that it has now.
fn at_snapshot(state: &State, original: &Vm, name: &Name) -> Result<VmSpec, Fault> {
    let (vm, uid) = (&original.metadata.name, original.metadata.uid);
    let Some(snapshot) = state.snapshot_of_vm(uid, name) else {
        let name_of = |snapshot: &Snapshot| snapshot.called().to_string();
        let names: Vec<String> = state.snapshots_of(uid).map(name_of).collect();
        let allowed = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(Invalid::new("snapshot", format!("VM {vm} has no snapshot {name}"), allowed).into());
    };
    let phase = snapshot.status.phase;
    match &snapshot.status.vm_spec {
        Some(then) if phase == SnapshotPhase::Ready => {
            let mut spec = VmSpec { ha: original.spec.ha.clone(), ..original.spec.reverted_to(then) };
            snapshot.status.pass_boot_entries(&mut spec);
            Ok(spec)
        }
        _ => {
            let message = format!("snapshot {name} is {phase}, not Ready");
            Err(Fault::new(ErrorCode::WrongState, message))
        }
    }
}

/// The images that disks of the copy are made from, where that is not the source in their spec.
fn disk_copies(
    state: &State,
    original: &Vm,
    from: &VmSpec,
    (clone, dry_run): (&VmClone, bool),
) -> Result<BTreeMap<Name, ImageSpec>, Fault> {
    // If the original has never run, its disks are yet to be made, and those of the copy are made in the same way. If it came back from a
    // storage pool with its disks, `apply` refuses the clone, and says what to do.
    let never_started = original.status.is_unstarted();
    let mut copies = BTreeMap::new();
    for disk in from.disks.iter().filter(|disk| !clone.without_disks.contains(&disk.name)) {
        let name = &disk.name;
        let copy = match (clone.disks.get(name), older_data(disk)) {
            (Some(cloned), _) => {
                let image = state.find::<Image>(&cloned.image).map_err(fault::rejected)?;
                Some(image.spec.clone())
            }
            (None, None) if never_started => original.status.disk_copies.get(name).cloned(),
            (None, Some(data)) if never_started && state.level() < Level::MADE_DISKS => {
                let problem = format!("is {data}, which is not copied before the VM has run");
                let allowed = format!(
                    "a VM that has been started before, or a copy without this disk: --without-disk {name}"
                );
                return Err(Invalid::new(format!("spec.disks[{name}]"), problem, allowed).into());
            }
            (None, _) if dry_run => None,
            (None, _) => {
                let allowed = "an image that was created from this disk of a snapshot";
                return Err(Invalid::new(format!("disks[{name}]"), "is missing", allowed).into());
            }
        };
        copies.extend(copy.map(|copy| (name.clone(), copy)));
    }
    Ok(copies)
}

/// Says what the disk is, if it may have data although the VM has never run.
fn older_data(disk: &Disk) -> Option<String> {
    match &disk.source {
        DiskSource::Path(path) => Some(format!("the file {path}")),
        DiskSource::Volume(volume) => Some(format!("volume {volume}")),
        DiskSource::Image(_) | DiskSource::EmptyMib(_) | DiskSource::Url(_) | DiskSource::Backup(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::{HostId, Incarnation, Labels};

    use super::*;

    /// Disks that are yet to be made need no image, even if a volume ties the VM to a host already. A volume may have data by then.
    #[test]
    fn a_vm_that_never_ran_has_nothing_to_copy() {
        let clone = VmClone::new("copy".parse().unwrap());
        let check = |source: DiskSource, incarnation: u64, volumes_on: Option<HostId>, refused: &str| {
            let disk = Disk::new("vda".parse().unwrap(), source);
            let spec = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
            let metadata = Metadata {
                name: "web".parse().unwrap(),
                uid: VmId(Uuid::from_u128(2)),
                labels: Labels::new(),
                generation: Generation(1),
                revision: Revision(1),
                created: Timestamp(1),
            };
            let status =
                VmStatus { volumes_on, incarnation: Incarnation(incarnation), ..VmStatus::default() };
            let vm = Vm { metadata, spec: spec.clone().into(), status };
            let copies = disk_copies(&State::new(), &vm, &spec, (&clone, false));
            let told = copies.map_err(|fault| fault.message).err().unwrap_or_default();
            assert!(told.contains(refused) && told.is_empty() == refused.is_empty(), "{told}");
        };
        let (host, empty) = (HostId(Uuid::from_u128(3)), || DiskSource::EmptyMib(8));
        check(empty(), 0, None, "");
        check(empty(), 0, Some(host), "");
        check(empty(), 1, Some(host), "disks[vda]: is missing");
        let volume = || DiskSource::Volume("data".parse().unwrap());
        check(volume(), 0, None, "is volume data, which is not copied before the VM has run");
        check(volume(), 1, Some(host), "disks[vda]: is missing");
    }
}
