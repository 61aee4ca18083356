//! The limits of the migrations that the cluster starts itself.

use dunlin_model::capabilities::DriverPower;
use dunlin_model::migration::MigrationLimits;
use dunlin_model::{Level, VmId};

use crate::State;

impl State {
    /// The limits with which a drain or the balancer migrates this VM.
    #[must_use]
    pub fn migration_limits(&self, vm: VmId) -> MigrationLimits {
        let cluster = self.cluster().filter(|_| self.level() >= Level::LONG_MIGRATIONS);
        let Some((cluster, vm)) = cluster.zip(self.vm(vm)) else {
            return MigrationLimits::default().at(self.level());
        };
        let driver =
            vm.status.host.and_then(|host| self.host(host)?.status.capabilities.driver(vm.spec.driver));
        cluster
            .spec
            .migration
            .limits(vm.spec.mem_mib, driver.is_some_and(|driver| !driver.lacks(DriverPower::PostCopy)))
    }
}
