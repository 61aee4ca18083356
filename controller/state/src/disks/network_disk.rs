//! Keeps several VMs from having the same disk on the network. Its server lets every host write to it.

use std::collections::BTreeSet;

use dunlin_model::fnv::Fnv;
use dunlin_model::iscsi::IscsiTarget;
use dunlin_model::pool::Pool;
use dunlin_model::snapshot::Snapshot;
use dunlin_model::vm::{Disk, NetworkDisk, Vm, VmSpec};
use dunlin_model::volume::Volume;
use dunlin_model::{Invalid, Level, VmId, VolumeId};

use super::volume::then;
use crate::{Lookup, Rejected, State};

/// Refuses a disk that another VM has in its spec, in its process or in a backup that is being read, unless both only read it.
pub(crate) fn refuse_taken(state: &State, own: VmId, spec: &VmSpec) -> Result<(), Rejected> {
    let disks = spec.disks.iter().enumerate();
    let ours: Vec<(usize, &Disk)> = disks.filter(|(_, disk)| disk.network().is_some()).collect();
    if ours.is_empty() {
        return Ok(());
    }
    for (index, disk) in &ours {
        let is_new =
            || !state.vm(own).is_some_and(|vm| disks_of(state, vm).any(|had| had.source == disk.source));
        if is_in_ceph_pool(state, disk) && is_new() {
            let (field, problem) = (format!("spec.disks[{index}].source.url"), "is a disk in a storage pool");
            return Err(Invalid::new(field, problem, "another image, or source.volume").into());
        }
        if let Some(volume) = disk.network().and_then(|disk| as_volume(state, disk)) {
            let problem = match volume.spec.project == spec.project {
                true => format!("is volume {}", volume.metadata.name),
                false => "is a volume of another project".to_owned(),
            };
            let field = format!("spec.disks[{index}].source.url");
            return Err(Invalid::new(field, problem, "another disk, or source.volume").into());
        }
    }
    let mut others = BTreeSet::new();
    for url in ours.iter().filter_map(|(_, disk)| lookup(disk)) {
        others.extend(state.lookup::<Vm>(url.clone()).map(|vm| vm.metadata.uid));
        others.extend(state.lookup::<Snapshot>(url).map(|snapshot| snapshot.spec.vm));
    }
    for other in others.into_iter().filter(|other| *other != own).filter_map(|other| state.vm(other)) {
        let clash =
            |(_, disk): &&(usize, &Disk)| disks_of(state, other).any(|theirs| disk.clashes_with(theirs));
        if let Some((index, _)) = ours.iter().find(clash) {
            // Whoever may not see the other project is not told the name.
            let problem = match other.spec.project == spec.project {
                true => format!("is a disk of VM {}", other.metadata.name),
                false => "is a disk of a VM in another project".to_owned(),
            };
            let allowed = "a disk that no other VM has, or read-only in both";
            return Err(Invalid::new(format!("spec.disks[{index}].source.url"), problem, allowed).into());
        }
    }
    Ok(())
}

/// Finds the others that have this disk, if it is on the network.
pub(crate) fn lookup(disk: &Disk) -> Option<Lookup> {
    Some(Lookup::Url(Fnv::of(disk.network()?.to_string().as_bytes())))
}

/// Would a guest write to the RBD image of an existing VM or volume?
fn is_in_ceph_pool(state: &State, disk: &Disk) -> bool {
    let Some(NetworkDisk::Rbd { pool, namespace, image, .. }) = disk.network() else { return false };
    let owner = image.split_once('.').and_then(|(owner, _)| owner.parse().ok());
    state.level() >= Level::ADOPTED_VOLUMES
        && !disk.read_only
        && owner.is_some_and(|uid| state.vm(VmId(uid)).is_some() || state.volume(VolumeId(uid)).is_some())
        && state
            .pools()
            .filter_map(|pool| pool.spec.ceph.as_ref())
            .any(|ceph| ceph.has_namespace(pool, namespace))
}

/// The volume that is the same LUN as a disk which is named by its URL.
fn as_volume<'a>(state: &'a State, disk: &NetworkDisk) -> Option<&'a Volume> {
    let NetworkDisk::Iscsi { target, lun, .. } = disk else { return None };
    let has_it = |pool: &&Pool| pool.spec.iscsi.as_ref().is_some_and(|own| own.is_called(target));
    state.volume_of_lun(&state.pools().find(has_it)?.metadata.name, *lun)
}

/// A VM that has this LUN by its URL, in its spec or still in its process.
pub(crate) fn holder<'a>(state: &'a State, of: &IscsiTarget, number: u16) -> Option<&'a Vm> {
    let is_it = |disk: &Disk| match disk.network() {
        Some(NetworkDisk::Iscsi { target, lun, .. }) => *lun == number && of.is_called(target),
        _ => false,
    };
    state.vms().find(|vm| disks_of(state, vm).any(is_it))
}

/// The disks in a VM's spec, those that its process still has, and those in snapshots: a backup reads disks on the network from one.
fn disks_of<'a>(state: &'a State, vm: &'a Vm) -> impl Iterator<Item = &'a Disk> {
    let in_process = vm.status.built.iter().flat_map(|built| &built.disks);
    vm.spec.disks.iter().chain(in_process).chain(state.snapshots_of(vm.metadata.uid).flat_map(then))
}
