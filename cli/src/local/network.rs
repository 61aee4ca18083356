//! Gives a new local cluster an overlay as its network `default`, on which its guests reach each other.

use dunlin_client::{Fleet, idempotency_key};
use dunlin_commands::failure::Failure;
use dunlin_commands::output;
use dunlin_commands::verbs::network;
use dunlin_model::Kind;
use dunlin_model::network::{DEFAULT_NETWORK, HostNetwork, NetworkSpec};

use super::record::FleetRecord;

/// If the hosts cannot have it, as without nftables, `default` stays QEMU's user-mode network.
pub(super) async fn create_default(plan: &FleetRecord, fleet: &Fleet) -> Result<(), Failure> {
    // The namespaces have no other route than that between them.
    let subnet = if plan.subnet.starts_with("10.78.") { "10.79.0.0/16" } else { "10.78.0.0/16" };
    let spec = NetworkSpec { subnet: Some(subnet.parse()?), ..NetworkSpec::default() };
    let hosts = network::create(fleet, DEFAULT_NETWORK.parse()?, spec).await?.status.hosts;
    if let Some(host) =
        hosts.values().find(|host| !["", HostNetwork::UNREPORTED].contains(&host.problem.as_str()))
    {
        fleet.delete(Kind::Network, DEFAULT_NETWORK, false, &idempotency_key()).await?;
        output::remark(&format!("guests on the network default will not reach each other: {}", host.problem));
    }
    Ok(())
}
