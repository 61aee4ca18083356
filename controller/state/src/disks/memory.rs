//! Where the memory of snapshots and of saved VMs is kept, and which hosts can continue from it.

use std::path::Path;

use dunlin_model::Level;
use dunlin_model::capabilities::DriverName;
use dunlin_model::host::Host;
use dunlin_model::vm::cpu_features::CpuFeature;
use dunlin_model::vm::{Disk, Vm, VmSpec};

use crate::State;

impl State {
    /// The first disk in a shared storage pool with a directory: memory is kept in that pool. None: it is kept on the host.
    #[must_use]
    pub fn memory_disk<'a>(&self, spec: &'a VmSpec) -> Option<&'a Disk> {
        let has_directory = |disk: &&Disk| {
            let pool = disk.pool.as_ref().and_then(|pool| self.pool_named(pool));
            pool.is_some_and(|pool| !pool.spec.local && pool.spec.kind().facts().has_directory)
        };
        // A volume that other VMs have too could not move with it.
        let mut own = spec.disks.iter().filter(|disk| !disk.read_only && !disk.shareable);
        own.find(has_directory)
            .filter(|_| spec.driver == DriverName::Qemu && self.level() >= Level::POOLED_MEMORY)
    }

    /// The disk with which the memory of a new snapshot moves: that one, or else the first that could move to a pool later.
    pub(crate) fn snapshot_memory_disk<'a>(&self, spec: &'a VmSpec) -> Option<&'a Disk> {
        let local = spec.disks.iter().find(|disk| !disk.is_shared() && disk.path().is_none());
        self.memory_disk(spec)
            .or(local.filter(|_| spec.driver == DriverName::Qemu && self.level() >= Level::POOLED_MEMORY))
    }

    /// Has the VM saved memory in a storage pool?
    #[must_use]
    pub fn is_saved_in_pool(&self, vm: &Vm) -> bool {
        let Some(saved) = vm.status.saved.as_ref().filter(|_| self.level() >= Level::POOLED_MEMORY) else {
            return false;
        };
        let mut pools = vm.spec.pools().into_iter().filter_map(|pool| self.pool_named(pool));
        pools.any(|pool| Path::new(&saved.path).starts_with(Path::new(&pool.spec.path).join("volumes")))
    }

    /// Has the host all CPU features that the VM may have seen before it was saved? True if it is not saved.
    #[must_use]
    pub fn can_resume(&self, vm: &Vm, host: &Host) -> bool {
        let Some(before) = vm.status.saved.as_ref().and_then(|saved| self.host(saved.host)) else {
            return true;
        };
        let has = &host.status.capabilities;
        let release =
            before.status.capabilities.binding_release(&vm.spec).filter(|_| !vm.spec.arch().is_x86());
        if release.is_some() && release != has.binding_release(&vm.spec) {
            return false;
        }
        vm.seen_cpu_features(&before.status.capabilities).into_iter().all(|feature| match feature {
            CpuFeature::Driver(name) => {
                has.driver(vm.spec.driver).is_some_and(|driver| driver.cpu_features.contains(name))
            }
            CpuFeature::Kernel(name) => has.cpu_features.contains(name),
            CpuFeature::Vendor(name) => has.cpu_vendor == name,
        })
    }
}
