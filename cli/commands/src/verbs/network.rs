//! Commands for networks.

mod check;
mod flags;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use dunlin_client::{Fleet, idempotency_key};
use dunlin_model::network::{HostNetwork, Network, NetworkSpec, NetworkStatus};
use dunlin_model::{Kind, Name, NetworkId, Object};
use tokio::time::Instant;

use self::flags::NetworkFlags;
use super::Session;
use super::shared::{listing, objects};
use crate::args::ListArgs;
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads};
use crate::output::{self, Surroundings};

pub(super) use self::flags::RangeFlags;

/// How long to wait for the hosts' reports on a new network. They take a moment, unless a host is very busy.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between reads meanwhile. The reports change the hosts and not the network, so a watch would not show them.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Subcommand)]
pub enum NetworkVerb {
    /// Create an overlay across all hosts (--subnet), or connect VMs to a LAN (--bridge or --uplink)
    #[command(
        after_help = "Examples:\n  dunlin network create blue --subnet 10.90.0.0/24\n  dunlin network create lan --bridge br0 --vlan 20"
    )]
    Create {
        /// Name of the network
        name: Name,
        /// Only VMs in this project may use it; without --subnet it gets one from the cluster's project range [default: all]
        #[arg(long)]
        project: Option<Name>,
        #[command(flatten)]
        flags: Box<NetworkFlags>,
    },
    /// List networks, including those that agents define
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one network, and which hosts have it
    Show { name: String },
    /// Change a network; the value none removes a setting. Changes that would disrupt running guests are rejected
    Set {
        /// Name of the network
        name: String,
        #[command(flatten)]
        flags: Box<NetworkFlags>,
    },
    /// Send probes between all hosts and report reachability, MTU and blocking firewalls
    Check { name: String },
    /// Delete a network that has no network cards attached
    Delete { name: String },
}

pub async fn run(session: &Session, verb: NetworkVerb) -> Result<(), Failure> {
    match verb {
        NetworkVerb::Create { name, project, flags } => {
            flags.check()?;
            let network =
                create(&session.fleet, name, flags.onto(NetworkSpec { project, ..NetworkSpec::default() }))
                    .await?;
            findings(&network).iter().for_each(|finding| output::remark(&format!("warning: {finding}")));
            output::done(session.format, "created", &network.into())
        }
        NetworkVerb::List(args) => listing::run(session, Kind::Network, &args).await,
        NetworkVerb::Show { name } => objects::show(session, Kind::Network, &name).await,
        NetworkVerb::Set { name, flags } => {
            flags.check()?;
            let edit = |object: &mut Object| {
                if let Object::Network(network) = object {
                    network.spec = flags.onto(network.spec.clone());
                }
            };
            let changed = session.fleet.update(Kind::Network, &name, edit).await?;
            if flags.changes_leases()
                && matches!(&changed, Object::Network(network) if network.status.nics > 0)
            {
                output::remark("running guests pick this up at their next DHCP renewal, within ten minutes");
            }
            output::done(session.format, "changed", &changed)
        }
        NetworkVerb::Check { name } => check::run(session, name).await,
        NetworkVerb::Delete { name } => objects::delete_and_print(session, Kind::Network, &name).await,
    }
}

/// Creates a network, and returns it once the hosts have reported whether they have it.
pub async fn create(fleet: &Fleet, name: Name, spec: NetworkSpec) -> Result<Network, Failure> {
    spec.validate_request()?;
    let mut object = fleet
        .create(objects::new_object(name, NetworkId, spec, NetworkStatus::default()), &idempotency_key())
        .await?;
    let deadline = Instant::now() + REPORT_TIMEOUT;
    while let Object::Network(network) = object {
        if Instant::now() > deadline
            || network.status.hosts.values().all(|host| host.problem != HostNetwork::UNREPORTED)
        {
            return Ok(network);
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
        object = fleet.get(Kind::Network, network.metadata.name.as_str()).await?;
    }
    Err(Failure::Local("the cluster returned an object of the wrong kind".into()))
}

/// Each problem and warning once, with its hosts.
fn findings(network: &Network) -> Vec<String> {
    let mut hosts: BTreeMap<&str, Vec<&Name>> = BTreeMap::new();
    for (host, HostNetwork { problem, warning, .. }) in &network.status.hosts {
        [problem, warning]
            .into_iter()
            .filter(|text| !text.is_empty())
            .for_each(|text| hosts.entry(text).or_default().push(host));
    }
    let line = |(text, hosts): (&str, Vec<&Name>)| match hosts.len() {
        1 => format!("{}: {text}", hosts[0]),
        count => format!("{} and {} more: {text}", hosts[0], count - 1),
    };
    hosts.into_iter().map(line).collect()
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

impl Columns for Network {
    fn heads(&self) -> Heads {
        (
            &["NAME", "KIND", "SUBNET", "VLAN", "PROJECT", "NICS", "HOSTS", "PROBLEM"],
            &["SUBNET6", "MTU", "VNI"],
        )
    }

    fn cells(&self, _: &Surroundings) -> Cells {
        let (spec, status) = (&self.spec, &self.status);
        let kind = match (&spec.bridge, &spec.uplink) {
            (Some(bridge), _) => format!("bridge:{bridge}"),
            (_, Some(uplink)) => format!("uplink:{uplink}"),
            _ if spec.host_defined => "host-defined".to_owned(),
            _ if spec.no_subnet => "overlay,no-subnet".to_owned(),
            _ if spec.isolated => "overlay,isolated".to_owned(),
            _ if spec.routed => "overlay,routed".to_owned(),
            _ => "overlay".to_owned(),
        };
        let ready = status.hosts.values().filter(|host| host.problem.is_empty()).count();
        let narrow = vec![
            self.metadata.name.to_string(),
            if spec.is_encrypted() { kind + ",encrypted" } else { kind },
            or_dash(spec.subnet),
            if spec.trunk.is_empty() { or_dash(spec.vlan) } else { spec.trunk.to_string() },
            or_dash(spec.project.as_ref()),
            or_dash((!spec.host_defined).then_some(status.nics)),
            format!("{ready}/{}", status.hosts.len()),
            findings(self).into_iter().next().unwrap_or_default(),
        ];
        (
            narrow,
            vec![
                or_dash(status.subnet6),
                or_dash(status.mtu),
                or_dash(spec.is_overlay().then_some(status.vni)),
            ],
        )
    }
}
