//! `network check`: prints what each host has received from the others.

use std::collections::BTreeMap;

use dunlin_model::network::{HostCheck, NetworkCheck};
use dunlin_model::{Level, Name};
use dunlin_proto::v1;

use super::{Session, or_dash};
use crate::args::Format;
use crate::failure::Failure;
use crate::output::{self, table};

pub(super) async fn run(session: &Session, network: String) -> Result<(), Failure> {
    session.fleet.refuse_newer(Level::NETWORKS).await?;
    let request = v1::CheckNetworkRequest { network };
    let check: NetworkCheck = session
        .fleet
        .for_transfers()
        .advise(async |mut client| client.check_network(request.clone()).await)
        .await?
        .try_into()?;
    if matches!(session.format, Format::Json | Format::Yaml) {
        output::value(session.format, &check)?;
    } else {
        let row = |(name, host): (&Name, &HostCheck)| {
            let received = format!("{}/{}", host.received_from, check.hosts.len() - 1);
            vec![name.to_string(), received, or_dash(host.mtu), findings(host, check.mtu)]
        };
        output::line(&table::columns(
            &["HOST", "RECEIVES FROM", "MTU", "FINDINGS"],
            check.hosts.iter().map(row),
        ))?;
        let mut remedies: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for (name, host) in &check.hosts {
            host.remedies.iter().for_each(|command| remedies.entry(command).or_default().push(name.as_str()));
        }
        for (command, hosts) in remedies {
            output::line(&format!("As root on {}, run: {command}", hosts.join(", ")))?;
        }
    }
    if check.passed {
        Ok(())
    } else {
        Err(Failure::Sick(format!("network {} does not work between all hosts", request.network)))
    }
}

fn findings(host: &HostCheck, mtu: u16) -> String {
    let missing: Vec<_> = host.missing.iter().map(Name::as_str).collect();
    let own = [
        (!host.problem.is_empty()).then(|| host.problem.clone()),
        (!host.blocked.is_empty()).then(|| format!("guests get no {}", host.blocked.join(", no "))),
        (!missing.is_empty()).then(|| format!("nothing from {}", missing.join(", "))),
        host.mtu.filter(|passed| *passed < mtu).map(|_| format!("packets of {mtu} bytes are lost")),
    ];
    own.into_iter().flatten().chain(host.firewall.iter().cloned()).collect::<Vec<_>>().join("; ")
}
