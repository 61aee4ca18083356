//! Which of a VM's own disks have data, and which host makes the others. A volume says so itself, in `status.made`.
//!
//! The status lists the disks without data, so that in an upgraded store all count as made until their host reports otherwise.

use std::collections::BTreeSet;

use dunlin_model::host::Host;
use dunlin_model::vm::{Disk, Vm, VmSpec};
use dunlin_model::{HostId, Level, Name};

use super::kept::names;
use super::replaced::awaits_data;
use super::{had_host, may_exist};
use crate::reserve::{check_room, held};
use crate::{State, rules};

impl State {
    /// Is this one of the VM's own disks, and has a host made it?
    pub(crate) fn is_made(&self, vm: &Vm, disk: &Disk) -> bool {
        self.level() >= Level::MADE_DISKS
            && may_exist(vm, disk)
            && !awaits_data(vm, disk)
            && !vm.status.unmade_disks.contains(&disk.name)
            && !vm.status.unsure_disks.contains(&disk.name)
    }

    /// The made disks that are on the VM's host.
    pub fn made_on_host<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Name> {
        let local = vm.spec.disks.iter().filter(|disk| disk.is_own() && disk.pool.is_none());
        local
            .filter(move |disk| self.level() >= Level::RECORDED_SETTINGS && self.is_made(vm, disk))
            .map(|disk| &disk.name)
    }

    /// The made disks that no journal has to know, because another host may have made them. Hosts are told of `restored_disks` anyway.
    #[must_use]
    pub fn made_in_pools(&self, vm: &Vm) -> BTreeSet<Name> {
        let made = vm.spec.disks.iter().filter(|disk| disk.pool.is_some() && self.is_made(vm, disk));
        made.map(|disk| disk.name.clone()).filter(|name| !vm.status.restored_disks.contains(name)).collect()
    }
}

/// Begins the list of unmade disks, if the VM is about to get its first incarnation.
pub(crate) fn begin(state: &State, vm: &mut Vm) {
    if state.level() >= Level::MADE_DISKS && !had_host(vm) {
        let unmade = vm.spec.disks.iter().filter(|disk| disk.is_own() && !may_exist(vm, disk));
        vm.status.unmade_disks = unmade.map(|disk| disk.name.clone()).collect();
    }
}

/// The unmade disks of a VM once it has this spec. One that is taken out stays listed, since it may come back.
pub(super) fn unmade_after(state: &State, vm: &Vm, spec: &VmSpec) -> BTreeSet<Name> {
    if state.level() < Level::MADE_DISKS || !had_host(vm) {
        return BTreeSet::new();
    }
    let is_known = |name: &Name| {
        vm.spec.disks.iter().any(|disk| disk.is_own() && disk.name == *name)
            || vm.status.kept_disks.contains_key(name)
            || vm.status.kept_in_pools.contains_key(name)
    };
    let added =
        spec.disks.iter().filter(|disk| disk.is_own() && !is_known(&disk.name)).map(|disk| &disk.name);
    vm.status.unmade_disks.iter().filter(|name| is_known(name)).chain(added).cloned().collect()
}

/// Notes that a host has these disks, so that what they are made from is not needed any more.
pub(crate) fn note(vm: &mut Vm, made: &[Disk]) {
    let status = &mut vm.status;
    for listed in [&mut status.unmade_disks, &mut status.restored_disks, &mut status.unsure_disks] {
        listed.retain(|name| !names(made, name));
    }
    status.disk_copies.retain(|name, _| !names(made, name));
    let others = || vm.spec.disks.iter().filter(|disk| !names(made, &disk.name));
    status.restoring.retain(|backup| others().filter_map(Disk::backup).any(|from| from.name == *backup));
}

/// Has the VM disks to be made, and nothing that decides on which host?
pub(crate) fn needs_host(state: &State, vm: &Vm) -> bool {
    let status = &vm.status;
    state.level() >= Level::MADE_DISKS
        && status.host.or(status.volumes_on).is_none()
        && status.saved.is_none()
        && (!had_host(vm) || vm.spec.has_local_disks())
}

/// The host for such a VM among those that are able. Local disks tie the VM to it, so it is one where the VM can start, if possible.
pub(crate) fn choose_host(state: &State, vm: &Vm, is_able: impl Fn(&Host) -> bool) -> Option<HostId> {
    let placement = &vm.spec.placement;
    let is_allowed = |host: &Host| {
        placement.host.as_ref().is_none_or(|name| *name == host.metadata.name)
            && placement.host_labels.iter().all(|(key, value)| host.metadata.labels.get(key) == Some(value))
    };
    let cost = |host: &&Host| {
        let uid = host.metadata.uid;
        let is_closed = host.spec.cordoned || rules::check(state, vm, host).is_err();
        let is_full = check_room(state, host, held(vm), &placement.resources).is_err();
        (is_closed, is_full, vm.status.last_host != Some(uid), state.vms_touching(uid).count())
    };
    let hosts =
        state.hosts().filter(|host| is_able(host) && (is_allowed(host) || !vm.spec.has_local_disks()));
    let has_copies = |host: &&Host| vm.status.copies_on().is_none_or(|on| on == host.metadata.uid);
    hosts.filter(has_copies).min_by_key(cost).map(|host| host.metadata.uid)
}
