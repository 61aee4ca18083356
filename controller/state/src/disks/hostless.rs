//! Which host works on the disks of a VM that is off and has nothing on any one host.
//!
//! That is the host on which it ran last, as long as that is up and has its storage pools. Otherwise another one stands in. This is as safe
//! as a start there: the VM is bound to no host, so none may run it. The choice is not stored, so it follows hosts that fail and return.

use dunlin_model::capabilities::DriverPower;
use dunlin_model::host::{Host, HostPhase};
use dunlin_model::vm::{Disk, Vm};
use dunlin_model::{HostId, Level, Name};

use super::had_host;
use crate::{Lookup, State};

impl State {
    /// Is the VM off, with all that it has on storage that hosts share?
    #[must_use]
    pub fn is_hostless(&self, vm: &Vm) -> bool {
        let status = &vm.status;
        let has_last_host = || status.last_host.and_then(|host| self.host(host)).is_some();
        status.host.is_none()
            && status.volumes_on.is_none()
            && status.saved.is_none()
            && had_host(vm)
            // Without disks it stays with its last host. If that was removed, another has to revert it to a snapshot that has some.
            && (!vm.spec.disks.is_empty() || self.level() >= Level::ADMISSION && !has_last_host())
            && vm.spec.disks.iter().all(Disk::is_shared)
            && self.level() >= Level::HOSTLESS_DISKS
            // After a restore of the cluster it may run where nobody knows.
            && !self.is_unconfirmed(vm)
    }

    /// Is the host up, and can it use this storage pool?
    #[must_use]
    pub fn has_pool(&self, host: &Host, name: &Name) -> bool {
        let seen = host.status.capabilities.pools.get(name).zip(self.pool_named(name));
        host.status.phase == HostPhase::Up
            && seen.is_some_and(|(seen, pool)| seen.uid == pool.metadata.uid && seen.is_ready())
    }

    /// The host `first` if it is able, else any that is: one that is not cordoned, if possible.
    pub(crate) fn able_host(&self, first: Option<HostId>, is_able: impl Fn(&Host) -> bool) -> Option<HostId> {
        let first = first.and_then(|host| self.host(host));
        let open = self.hosts().filter(|host| !host.spec.cordoned);
        first
            .into_iter()
            .chain(open)
            .chain(self.hosts())
            .find(|host| is_able(host))
            .map(|host| host.metadata.uid)
    }

    /// The host that is to work on the snapshots of the VM. `also`: another storage pool that it needs for that. If no host is able to, the
    /// one that had the VM last.
    pub(crate) fn disk_host(&self, vm: &Vm, also: Option<&Name>) -> Option<HostId> {
        let place = vm.status.place();
        if !self.is_hostless(vm) {
            return place;
        }
        if let Some(order) = self.snapshot_task(vm).and_then(|task| self.order_of(task.metadata.uid)) {
            return Some(order.host);
        }
        self.able_host(place, |host| self.can_snapshot(host, vm, also)).or(place)
    }

    /// Has the host the driver and the storage pools for a snapshot of the VM, and the pool `also`?
    pub(crate) fn can_snapshot(&self, host: &Host, vm: &Vm, also: Option<&Name>) -> bool {
        let driver = host.status.capabilities.driver(vm.spec.driver);
        host.status.phase == HostPhase::Up
            && driver.is_some_and(|driver| !driver.lacks(DriverPower::Snapshot))
            && vm.spec.pools().into_iter().chain(also).all(|pool| self.has_pool(host, pool))
    }

    /// The hosts that stand in for the last host of this VM, because it has snapshots. They have to know the VM.
    pub fn stand_ins<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = HostId> {
        let snapshots =
            self.is_hostless(vm).then(|| self.snapshots_of(vm.metadata.uid)).into_iter().flatten();
        let hosts =
            snapshots.filter(|one| one.status.host.is_none()).filter_map(|one| self.snapshot_host(one));
        hosts.filter(|host| Some(*host) != vm.status.last_host)
    }

    /// The same for all VMs, each with its VM.
    pub fn all_stand_ins(&self) -> impl Iterator<Item = (HostId, &Vm)> {
        self.lookup(Lookup::OffWithSnapshots).flat_map(|vm| self.stand_ins(vm).map(move |host| (host, vm)))
    }
}
