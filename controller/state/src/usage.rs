//! What each project uses, and how much of each storage pool is promised. Updated with every change of a VM or volume.
//!
//! Kept beside the project objects, because a new VM is no write of its project: two users of one project do not get into
//! each other's way, and an administrator's change of a quota is not refused because of a new VM.

pub(crate) mod copies;
pub(crate) mod pools;

use dunlin_model::image::{Image, ImageSpec};
use dunlin_model::project::Used;
use dunlin_model::vm::{Disk, DiskSource, Vm, VmSpec, VmStatus};
use dunlin_model::volume::VolumeSpec;
use dunlin_model::{Kind, Name, Object};
use imbl::OrdMap;

use crate::{Lookup, State};

/// What a disk counts by its spec, MiB. Nothing for files that Dunlin did not make, and for volumes, which count by themselves.
/// A deleted image leaves its size with the VM, and when the size of one becomes known everything is counted anew, so the sum stays right.
pub(crate) fn disk_mib(state: &State, disk: &Disk) -> u64 {
    let image = |name: &Name| state.image_named(name).map_or(0, Image::disk_mib);
    match &disk.source {
        DiskSource::EmptyMib(size_mib) => *size_mib,
        DiskSource::Image(name) => image(name).max(disk.size_mib.unwrap_or(0)),
        DiskSource::Backup(_) => disk.size_mib.unwrap_or(0),
        DiskSource::Path(_) | DiskSource::Volume(_) | DiskSource::Url(_) => 0,
    }
}

/// What a disk of a VM with this status counts, MiB: more than by its spec, if it is known to be larger.
pub(crate) fn held_mib(state: &State, status: &VmStatus, disk: &Disk) -> u64 {
    disk_mib(state, disk).max(status.disk_sizes_mib.get(&disk.name).copied().unwrap_or(0))
}

/// What a VM with this spec and status uses, with its kept disks.
pub(crate) fn taken(state: &State, spec: &VmSpec, status: &VmStatus) -> Used {
    let next = counted_next(state, spec).unwrap_or(spec);
    let pools_mib = pools::taken(state, spec, status);
    let storage_mib = pools_mib.values().copied().fold(0, u64::saturating_add);
    let (cpus, mem_mib) = process_size(status);
    Used {
        vms: 1,
        vcpus: spec.cpus.max(cpus).max(next.cpus).into(),
        mem_mib: spec.mem_mib.max(mem_mib).max(next.mem_mib),
        networks: 0,
        floating_addresses: floating_addresses(state, spec),
        storage_mib,
        pools_mib,
    }
}

/// The spec for the next start, if quotas count it.
fn counted_next<'a>(state: &State, spec: &'a VmSpec) -> Option<&'a VmSpec> {
    spec.next.as_deref().filter(|_| state.isolation(|on| on.full_quotas))
}

/// The vCPUs and memory that a guest keeps after its spec has shrunk. Older releases do not count them, and know no such process.
fn process_size(status: &VmStatus) -> (u32, u64) {
    let built =
        status.built.as_ref().filter(|built| !built.cpu_features.is_empty() || !built.hotplug.is_default());
    built.map_or((0, 0), |built| (built.cpus, built.mem_mib))
}

pub(crate) fn taken_by(state: &State, vm: &Vm) -> Used {
    taken(state, &vm.spec, &vm.status)
}

fn floating_addresses(state: &State, spec: &VmSpec) -> u64 {
    let count =
        |of: &VmSpec| of.nics.iter().filter(|nic| state.counts_floating(&spec.project, nic)).count() as u64;
    count(spec).max(counted_next(state, spec).map_or(0, count))
}

pub(crate) fn taken_by_floating_address() -> Used {
    Used { floating_addresses: 1, ..Used::default() }
}

/// Corrects the count of a project after a change of its reservations, which changes what its NICs count.
pub(crate) fn recount_floating(state: &mut State, project: &Name) {
    let own = || Lookup::Project(project.clone());
    let of_vms: u64 = state.lookup::<Vm>(own()).map(|vm| floating_addresses(state, &vm.spec)).sum();
    let floating_addresses = of_vms + state.lookup_objects(Kind::FloatingAddress, own()).count() as u64;
    if let Some(used) = state.usage.get(project).cloned() {
        state.usage.insert(project.clone(), Used { floating_addresses, ..used });
    }
}

pub(crate) fn taken_by_network() -> Used {
    Used { networks: 1, ..Used::default() }
}

pub(crate) fn taken_by_volume(spec: &VolumeSpec) -> Used {
    let in_pool = Some((spec.pool.clone(), spec.size_mib)).filter(|(_, mib)| *mib > 0);
    Used { storage_mib: spec.size_mib, pools_mib: in_pool.into_iter().collect(), ..Used::default() }
}

/// What an image of a project counts: its file. One that a clone has made counts nothing, because the disks of the clone do.
pub(crate) fn taken_by_image(spec: &ImageSpec) -> Used {
    if spec.cloned_from.is_some() {
        return Used::default();
    }
    let storage_mib = spec.size_bytes.div_ceil(1 << 20);
    let pools_mib = spec.pool.iter().map(|pool| (pool.clone(), storage_mib)).collect();
    Used { storage_mib, pools_mib, ..Used::default() }
}

/// The project of an object, and what it uses there. None if it does not count.
fn share<'a>(state: &State, object: Option<&'a Object>) -> Option<(&'a Name, Used)> {
    match object? {
        Object::Network(network) => Some((network.spec.project.as_ref()?, taken_by_network())),
        Object::FloatingAddress(reserved) => Some((&reserved.spec.project, taken_by_floating_address())),
        Object::Vm(vm) => Some((&vm.spec.project, taken_by(state, vm))),
        Object::Volume(volume) => Some((&volume.spec.project, taken_by_volume(&volume.spec))),
        Object::Image(image) if image.spec.cloned_from.is_none() => {
            Some((image.spec.project.as_ref()?, taken_by_image(&image.spec)))
        }
        _ => None,
    }
}

/// Updates the counts when an object changes. Most changes of a VM concern its status, which does not count.
pub(crate) fn follow(state: &mut State, old: Option<&Object>, new: Option<&Object>) {
    if let (Some(Object::Vm(old)), Some(Object::Vm(new))) = (old, new)
        && same_size(&old.spec, &new.spec)
        && process_size(&old.status) == process_size(&new.status)
        && old.status.kept_disks == new.status.kept_disks
        && old.status.kept_in_pools == new.status.kept_in_pools
        && old.status.disk_sizes_mib == new.status.disk_sizes_mib
    {
        return;
    }
    if let (Some(Object::Image(old)), Some(Object::Image(new))) = (old, new)
        && old.disk_mib() != new.disk_mib()
    {
        return count_anew(state);
    }
    if let Some((project, taken)) = share(state, old) {
        let left = state.usage.get(project).cloned().unwrap_or_default().minus(&taken);
        if left == Used::default() {
            state.usage.remove(project);
        } else {
            state.usage.insert(project.clone(), left);
        }
        pools::count(state, &taken, false);
    }
    if let Some((project, taken)) = share(state, new) {
        let sum = state.usage.get(project).cloned().unwrap_or_default().plus(&taken);
        state.usage.insert(project.clone(), sum);
        pools::count(state, &taken, true);
    }
}

/// Do two specs of a VM count the same?
pub(crate) fn same_size(a: &VmSpec, b: &VmSpec) -> bool {
    a.project == b.project
        && a.cpus == b.cpus
        && a.mem_mib == b.mem_mib
        && a.disks == b.disks
        && a.next == b.next
        && a.nics.iter().filter_map(|nic| nic.floating).eq(b.nics.iter().filter_map(|nic| nic.floating))
}

/// Counts all objects anew.
pub(crate) fn recount(state: &State) -> OrdMap<Name, Used> {
    let mut usage: OrdMap<Name, Used> = OrdMap::new();
    let objects = [Kind::Vm, Kind::Volume, Kind::Image, Kind::Network, Kind::FloatingAddress]
        .into_iter()
        .flat_map(|kind| state.objects_of(kind));
    for (project, taken) in objects.filter_map(|object| share(state, Some(object))) {
        let sum = usage.get(project).cloned().unwrap_or_default();
        usage.insert(project.clone(), sum.plus(&taken));
    }
    usage
}

/// Replaces all counts: in a state that was just read, or when something counts differently now.
pub(crate) fn count_anew(state: &mut State) {
    for project in state.usage.keys().cloned().collect::<Vec<_>>() {
        state.usage.remove(&project);
    }
    for pool in state.promised.keys().cloned().collect::<Vec<_>>() {
        state.promised.remove(&pool);
    }
    for (project, used) in recount(state) {
        pools::count(state, &used, true);
        state.usage.insert(project, used);
    }
}

impl State {
    /// What counts towards the quota of a project, whether its VMs run or not.
    #[must_use]
    pub fn used(&self, project: &Name) -> Used {
        let copies = self.copies.of_project(project).filter(|_| self.isolation(|on| on.full_quotas));
        copies.into_iter().fold(self.usage.get(project).cloned().unwrap_or_default(), Used::plus)
    }
}
