//! What is worked out about networks when they or their VMs are read.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::host::{Host, HostPhase};
use dunlin_model::network::{HostNetwork, Network};
use dunlin_model::vm::{Nic, Vm};
use dunlin_model::{Level, Name};

use super::host_defined::definitions;
use crate::State;

impl State {
    /// A network as each host has it.
    #[must_use]
    pub fn hosts_of_network(&self, network: &Network) -> BTreeMap<Name, HostNetwork> {
        self.hosts().map(|host| (host.metadata.name.clone(), on_host(network, host))).collect()
    }

    /// The networks of a VM's NICs that do not exist for it.
    #[must_use]
    pub fn missing_networks(&self, vm: &Vm) -> BTreeSet<Name> {
        let is_missing = |name: &&Name| match self.network_named(name) {
            Some(network) => !network.spec.is_open_to(&vm.spec.project),
            // The first host will probably bring `default`.
            None if self.hosts().next().is_none() => false,
            None => self.level() >= Level::NETWORKS || definitions(self, name).next().is_none(),
        };
        vm.spec.nics.iter().filter_map(Nic::network_name).filter(is_missing).cloned().collect()
    }

    /// Where the published ports of a VM are now.
    #[must_use]
    pub fn published_ports(&self, vm: &Vm) -> Vec<String> {
        let published = vm.status.ports.iter().flat_map(|port| &port.publish).filter_map(|port| {
            let address = self.host(vm.status.host?)?.status.capabilities.address.parse().ok()?;
            Some(format!("{} -> {}/{}", SocketAddr::new(address, port.host), port.guest, port.transport))
        });
        published.collect()
    }
}

fn on_host(network: &Network, host: &Host) -> HostNetwork {
    let (name, has) = (&network.metadata.name, &host.status.capabilities);
    let problem = match has.managed_networks.get(name) {
        _ if host.status.phase != HostPhase::Up => "the host is not up",
        _ if network.spec.host_defined && has.networks.contains_key(name.as_str()) => "",
        _ if network.spec.host_defined => "its agent has no --network of this name",
        Some(reported) => return reported.clone(),
        None => HostNetwork::UNREPORTED,
    };
    HostNetwork { problem: problem.to_owned(), ..HostNetwork::default() }
}
