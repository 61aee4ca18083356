//! Gives a new cluster an overlay as its network `default`, on which its guests reach each other.

use dunlin_client::{Fleet, idempotency_key};
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::network;
use dunlin_model::Kind;
use dunlin_model::network::{DEFAULT_NETWORK, HostNetwork, NetworkSpec, Subnet};

pub(crate) fn default_network(subnet: Subnet) -> NetworkSpec {
    NetworkSpec { subnet: Some(subnet), ..NetworkSpec::default() }
}

/// Returns whether the hosts can have it. If not, as without nftables, `default` stays QEMU's user-mode network.
pub(crate) async fn create_default_network(fleet: &Fleet, subnet: Subnet) -> Result<bool, Failure> {
    let hosts = network::create(fleet, DEFAULT_NETWORK.parse()?, default_network(subnet)).await?.status.hosts;
    if let Some(host) =
        hosts.values().find(|host| !["", HostNetwork::UNREPORTED].contains(&host.problem.as_str()))
    {
        fleet.delete(Kind::Network, DEFAULT_NETWORK, false, &idempotency_key()).await?;
        output::remark(&format!("guests on the default network will not reach each other: {}", host.problem));
        return Ok(false);
    }
    Ok(true)
}
