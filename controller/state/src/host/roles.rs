//! What a host is doing for the cluster, which decides whether it can be taken out of service.

use dunlin_model::HostId;
use dunlin_model::bmc::PowerAction;
use dunlin_model::host::Host;
use dunlin_model::task::Act;

use crate::State;

impl State {
    /// Is no VM bound to the host, or on its way to it or from it?
    #[must_use]
    pub fn is_empty(&self, host: &Host) -> bool {
        host.status.reserved.vms == 0 && self.host_migrations(host.metadata.uid).next().is_none()
    }

    /// Does a controller run on the same machine? Judged by the address or name in its endpoint.
    #[must_use]
    pub fn runs_controller(&self, host: &Host) -> bool {
        let capabilities = &host.status.capabilities;
        let first_label = |name: &str| name.split('.').next().unwrap_or(name).to_ascii_lowercase();
        let mut controllers = self.cluster().into_iter().flat_map(|cluster| &cluster.status.controllers);
        controllers.any(|controller| {
            let Some(machine) = controller.machine() else { return false };
            match machine.parse() {
                Ok(address) => {
                    capabilities.address == machine || capabilities.other_addresses.contains(&address)
                }
                Err(_) => [capabilities.hostname.as_str(), host.metadata.name.as_str()]
                    .into_iter()
                    .any(|name| first_label(name) == first_label(machine)),
            }
        })
    }

    /// Is a task shutting the host down through its BMC?
    #[must_use]
    pub fn is_shutting_down(&self, host: HostId) -> bool {
        let shutdown = Act::Power { action: PowerAction::Shutdown };
        self.active_tasks().any(|task| task.spec.uid == host.0 && task.spec.act == shutdown)
    }
}
