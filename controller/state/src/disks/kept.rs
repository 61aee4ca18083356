//! Disks that were taken out of a VM's spec. Their files stay on its host or in their storage pool, and count for its project.
//!
//! ```text
//!   in the spec --taken out--> kept --discarded, and its host says so--> gone
//!        ^                      | \
//!        +-----named again------+  +--its guest runs on another host--> set aside there: that host's, and no VM's
//! ```

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::task::{Act, Task};
use dunlin_model::vm::{BootDisk, Disk, KeptDisk, KeptPoolDisk, Vm, VmSpec, VmStatus};
use dunlin_model::{ErrorCode, Invalid, Level, Name};

use super::{may_exist, sizes};
use crate::{Rejected, State, usage};

/// Kept disks by name.
pub(crate) type KeptDisks = BTreeMap<Name, KeptDisk>;

/// Has one of these disks this name?
pub(crate) fn names(disks: &[Disk], name: &Name) -> bool {
    disks.iter().any(|disk| disk.name == *name)
}

/// Every disk that a host has made for the VM, in its spec or kept. Disks that are still to be made are left out.
fn made(state: &State, vm: &Vm) -> KeptDisks {
    let mut made = vm.status.kept_disks.clone();
    let host = vm.status.volumes_on.filter(|host| state.host(*host).is_some());
    if let Some(host) = host.filter(|_| state.level() >= Level::KEPT_DISKS && super::had_host(vm)) {
        // Disks in storage pools or on the network are on no host.
        let is_made = |disk: &&Disk| disk.path().is_none() && disk.pool.is_none() && disk.network().is_none();
        let ours = vm.spec.disks.iter().filter(is_made);
        let kept = |disk: &Disk| {
            (disk.name.clone(), KeptDisk { size_mib: usage::held_mib(state, &vm.status, disk), host })
        };
        made.extend(ours.map(kept));
    }
    made
}

/// The same for disks in storage pools.
fn made_in_pools(state: &State, vm: &Vm) -> BTreeMap<Name, KeptPoolDisk> {
    let kept = |disk: &Disk| {
        let (pool, size_mib) = (disk.pool.clone()?, usage::held_mib(state, &vm.status, disk));
        Some((disk.name.clone(), KeptPoolDisk { size_mib, pool, format: disk.format, linked: disk.linked }))
    };
    let is_made = |disk: &&Disk| may_exist(vm, disk) && state.level() >= Level::SAFE_RESTORES;
    let mut made = vm.status.kept_in_pools.clone();
    made.extend(vm.spec.disks.iter().filter(is_made).filter_map(kept));
    made
}

/// The names of both.
pub(crate) fn made_names(state: &State, vm: &Vm) -> BTreeSet<Name> {
    made(state, vm).into_keys().chain(made_in_pools(state, vm).into_keys()).collect()
}

/// The status of a VM once it has this spec: with the disks that it keeps then, and the sizes of the others.
pub(crate) fn status_after(state: &State, vm: &Vm, spec: &VmSpec) -> VmStatus {
    let mut status = VmStatus {
        kept_disks: made(state, vm),
        kept_in_pools: made_in_pools(state, vm),
        disk_sizes_mib: sizes::after(state, vm, spec),
        unmade_disks: super::made::unmade_after(state, vm, spec),
        earlier_boot_disk: earlier_boot_disk(state, vm, spec),
        ..vm.status.clone()
    };
    status.kept_disks.retain(|name, _| !names(&spec.disks, name));
    status.kept_in_pools.retain(|name, _| !names(&spec.disks, name));
    // A disk that was never made has nothing to complete.
    let is_unmade = |name: &Name| vm.status.is_new() || vm.status.unmade_disks.contains(name);
    status
        .fills
        .retain(|name, _| !names(&vm.spec.disks, name) || names(&spec.disks, name) || !is_unmade(name));
    let is_listed = |pool: &Name| status.kept_in_pools.values().any(|kept| kept.pool == *pool);
    let stays = spec.own_pools();
    let left = vm.spec.own_pools().into_iter().filter(|pool| !stays.contains(pool) && !is_listed(pool));
    status.left_in.extend(left.cloned());
    status
}

/// The disk with which the VM last ran as its first, if `spec` has another.
fn earlier_boot_disk(state: &State, vm: &Vm, spec: &VmSpec) -> Option<BootDisk> {
    let has_state = vm.spec.has_local_firmware() && state.level() >= Level::BOOT_DISK_FIRMWARE;
    let present = BootDisk::of(&vm.spec.disks).filter(|_| has_state);
    let earlier = vm.status.earlier_boot_disk.clone().or(present)?;
    (BootDisk::of(&spec.disks).as_ref() != Some(&earlier)).then_some(earlier)
}

/// A kept disk that returns to the spec ties the VM to its host again.
pub(crate) fn tie_returning(vm: &mut Vm, spec: &VmSpec) {
    let mut back = spec.disks.iter().filter_map(|disk| vm.status.kept_disks.get(&disk.name));
    vm.status.volumes_on = vm.status.volumes_on.or_else(|| back.next().map(|disk| disk.host));
}

/// Why a live migration would leave behind data that the VM is to have: it copies only the disks of the process.
pub(super) fn why_one_stays(state: &State, vm: &Vm) -> Option<String> {
    if vm.status.host.is_none() || state.level() < Level::ADMISSION {
        return None;
    }
    let attached = vm.status.built.as_ref().map_or(&vm.spec.disks, |built| &built.disks);
    let present = vm.spec.disks.iter().filter(|disk| disk.pool.is_none() && state.is_made(vm, disk));
    let next = vm.spec.next.iter().flat_map(|next| &next.disks);
    let returning = next.filter(|disk| vm.status.kept_disks.contains_key(&disk.name));
    let name = &present.chain(returning).find(|disk| !names(attached, &disk.name))?.name;
    Some(format!("disk {name} has data on its host, but is not attached yet; wait, or restart the VM"))
}

/// Keeps the sizes of disks that a new spec leaves out, because their files have them.
pub(crate) fn keep_sizes(state: &State, vm: &Vm, spec: &mut VmSpec) {
    let (made, in_pools) = (made(state, vm), made_in_pools(state, vm));
    let is_made = |disk: &Disk| made.contains_key(&disk.name) || in_pools.contains_key(&disk.name);
    for disk in spec.disks.iter_mut().filter(|disk| disk.size_mib.is_none()) {
        let before = vm.spec.disks.iter().find(|before| before.name == disk.name);
        if let Some(before) = before.filter(|before| before.source == disk.source && is_made(before)) {
            disk.size_mib = before.size_mib;
        }
    }
}

/// Refuses a disk that differs from the file which the VM already has under its name, on its host or kept in a storage pool.
pub(crate) fn refuse(state: &State, vm: &Vm, spec: &VmSpec) -> Result<(), Rejected> {
    let (made, sizes) = (made(state, vm), sizes::after(state, vm, spec));
    for disk in &spec.disks {
        let in_pool = vm.status.kept_in_pools.get(&disk.name);
        let has_mib = made.get(&disk.name).map(|has| has.size_mib).or(in_pool.map(|has| has.size_mib));
        let Some(has_mib) = has_mib else { continue };
        let before = vm.spec.disks.iter().find(|before| before.name == disk.name);
        if let Some(task) = discarding(state, vm, &disk.name) {
            let message = format!("disk {} is being discarded (task {})", disk.name, task.metadata.name);
            return Err(Rejected::new(ErrorCode::WrongState, message));
        }
        let invalid = |problem: String| {
            let allowed = "the same disk, at least as large; another name; or `dunlin vm discard-disk` first";
            Err(Invalid::new(format!("spec.disks[{}]", disk.name), problem, allowed).into())
        };
        match in_pool {
            None if disk.pool.is_some() => {
                return invalid("the VM already has a disk of this name on its host".to_owned());
            }
            Some(KeptPoolDisk { pool, format, linked, .. })
                if !disk.is_own()
                    || (disk.pool.as_ref(), disk.format, disk.linked) != (Some(pool), *format, *linked) =>
            {
                let (what, format) = (if *linked { "linked disk" } else { "disk" }, format.as_str());
                return invalid(format!(
                    "the VM already has a {what} of this name in pool {pool}, in format {format}"
                ));
            }
            _ => {}
        }
        // A disk that keeps its source keeps the size that this has given it.
        let known_mib =
            sizes.get(&disk.name).filter(|_| before.is_none_or(|before| before.has_source_of(disk)));
        if usage::disk_mib(state, disk).max(known_mib.copied().unwrap_or(0)) < has_mib {
            return invalid(format!("the VM already has a disk of this name with {has_mib} MiB"));
        }
        // What a guest has written in one format must never be read as another one: it may name files of the host.
        if let Some(before) = before.filter(|before| before.format != disk.format) {
            return invalid(format!(
                "the VM already has a disk of this name in format {}",
                before.format.as_str()
            ));
        }
    }
    Ok(())
}

fn discarding<'a>(state: &'a State, vm: &Vm, name: &Name) -> Option<&'a Task> {
    state.active_tasks().find(|task| {
        task.spec.uid == vm.metadata.uid.0
            && matches!(&task.spec.act, Act::DiscardDisk { disk } if disk == name)
    })
}
