//! The rows in the result of a search: every object that comes back or does not, and why.

use std::collections::BTreeSet;

use dunlin_model::recovery::{
    FoundObject, FoundTemplate, FoundVm, ImageRecord, PoolFind, Recovery, VolumeRecord,
};
use dunlin_model::{Kind, Name, VmId};
use uuid::Uuid;

use crate::State;

/// One MiB in bytes.
const MIB: u64 = 1 << 20;

fn row(kind: Kind, name: String, uid: Uuid, size_mib: u64) -> FoundObject {
    FoundObject { kind, name, uid, size_mib, lacks: Vec::new(), problem: String::new(), project: None }
}

/// The row of a find, as it was found.
pub(super) fn found(find: &PoolFind) -> FoundObject {
    match find {
        PoolFind::Vm(found) => vm(found),
        PoolFind::Volume(found) => volume(found),
        PoolFind::Unknown(unknown) => row(Kind::Vm, unknown.uid.to_string(), unknown.uid, 0),
        PoolFind::Image(found) => image(found),
        PoolFind::Template(found) => template(found),
        PoolFind::UnknownImage(unknown) => row(Kind::Image, unknown.uid.to_string(), unknown.uid, 0),
    }
}

pub(super) fn vm(found: &FoundVm) -> FoundObject {
    let sizes = found.disks.values().map(|disk| disk.size_mib);
    row(Kind::Vm, found.vm.name.to_string(), found.vm.uid.0, sizes.fold(0, u64::saturating_add))
}

pub(super) fn volume(found: &VolumeRecord) -> FoundObject {
    row(Kind::Volume, found.name.to_string(), found.uid.0, found.spec.size_mib)
}

pub(super) fn image(found: &ImageRecord) -> FoundObject {
    row(Kind::Image, found.name.to_string(), found.uid.0, found.spec.size_bytes.div_ceil(MIB))
}

pub(super) fn template(found: &FoundTemplate) -> FoundObject {
    row(Kind::Template, found.template.name.to_string(), found.template.uid.0, 0)
}

/// The rows of a find that does not come back for this reason, and of what would have come with it. Objects that have a row
/// of their own are left out, because they may come back alone.
pub(super) fn left_out(
    state: &State,
    find: &PoolFind,
    problem: String,
    has_own_row: impl Fn(&Name) -> bool,
) -> Vec<FoundObject> {
    let (owner, left): (String, Vec<FoundObject>) = match find {
        PoolFind::Vm(FoundVm { vm, volumes, .. }) => {
            let stays = |one: &&VolumeRecord| !has_own_row(&one.spec.pool) && state.volume(one.uid).is_none();
            (format!("VM {}", vm.name), volumes.iter().filter(stays).map(volume).collect())
        }
        PoolFind::Template(FoundTemplate { template, images }) => {
            let is_listed = |one: &ImageRecord| one.spec.pool.as_ref().is_some_and(&has_own_row);
            let stays = |one: &&ImageRecord| !is_listed(one) && state.known_image(one).is_none();
            (format!("template {}", template.name), images.iter().filter(stays).map(image).collect())
        }
        _ => (String::new(), Vec::new()),
    };
    let left =
        left.into_iter().map(|one| FoundObject { problem: format!("{owner} does not come back"), ..one });
    std::iter::once(FoundObject { problem, ..found(find) }).chain(left).collect()
}

/// Rows for requested VMs that the pool does not have, or that the cluster has already. A VM that came back may have a new name.
pub(super) fn not_found(
    state: &State,
    (vms, rename): (&BTreeSet<Name>, Option<&Name>),
    recovery: &Recovery,
) -> Vec<FoundObject> {
    let is_listed = |vm: &Name| {
        let names = [vm.as_str(), rename.unwrap_or(vm).as_str()];
        let is_it = |one: &FoundObject| names.contains(&one.name.as_str()) || one.uid.to_string() == names[0];
        recovery.found.iter().any(|one| one.kind == Kind::Vm && is_it(one))
    };
    let missing = |vm: &Name| {
        let uid = Uuid::parse_str(vm.as_str()).unwrap_or_default();
        let known = state.vm_named(vm).or_else(|| state.vm(VmId(uid)));
        let problem = if known.is_some() { "it exists already" } else { "it is not in the pool" };
        let uid = known.map_or(uid, |vm| vm.metadata.uid.0);
        FoundObject { problem: problem.to_owned(), ..row(Kind::Vm, vm.to_string(), uid, 0) }
    };
    vms.iter().filter(|vm| !is_listed(vm)).map(missing).collect()
}
