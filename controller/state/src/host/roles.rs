//! What a host is doing for the cluster, which decides whether it can be taken out of service.

use dunlin_model::HostId;
use dunlin_model::bmc::PowerAction;
use dunlin_model::host::Host;
use dunlin_model::maintenance::MaintenanceStage;
use dunlin_model::task::Act;

use crate::State;

impl State {
    /// Is no VM bound to the host, or on its way to it or from it?
    #[must_use]
    pub fn is_empty(&self, host: &Host) -> bool {
        host.status.reserved.vms == 0 && self.host_migrations(host.metadata.uid).next().is_none()
    }

    /// Does the host run its maintenance program, which may reboot it?
    #[must_use]
    pub fn is_maintained(&self, host: &Host) -> bool {
        let progress = self.maintenance().and_then(|task| task.status.maintenance.as_ref());
        let mut current = progress.into_iter().flat_map(|progress| &progress.current);
        current.any(|one| one.host == host.metadata.name && one.stage == MaintenanceStage::Program)
    }

    /// Is a task shutting the host down through its BMC?
    #[must_use]
    pub fn is_shutting_down(&self, host: HostId) -> bool {
        let shutdown = Act::Power { action: PowerAction::Shutdown, force: false };
        self.active_tasks().any(|task| task.spec.uid == host.0 && task.spec.act == shutdown)
    }
}
