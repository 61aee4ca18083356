//! Probes networks: for `network check`, and by itself on a host with another firewall, so that `doctor` knows what that blocks.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use dunlin_model::Name;
use dunlin_model::network::{ProbeRequest, ProbeResponse};
use tokio::time::sleep;

use super::Networks;
use crate::converge::Mode;
use crate::desired::Desired;
use crate::plan::Plan;
use crate::probe::foreign_chains;
use crate::{Error, names, probe};

/// Checks at the same time. Each has a port and a process.
const PROBES_MAX: usize = 8;
/// Pause after a round of probes. Kubernetes changes its rules all the time.
const RECHECK_PAUSE: Duration = Duration::from_secs(10);
/// How soon a change is noticed that nftables does not count, as one of iptables-legacy.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);

impl Networks {
    /// Does this host's part in a check. The network has links here for as long as that takes.
    pub async fn probe(&self, request: &ProbeRequest) -> Result<ProbeResponse, Error> {
        let refuse = |why: &str| Error::Unusable(why.to_owned());
        let network = match &*self.0.desired.borrow() {
            _ if self.0.config.mode == Mode::Simulated => {
                return Err(refuse("a simulated host sends no packets"));
            }
            desired if desired.probes.len() >= PROBES_MAX => {
                return Err(refuse("too many checks are running"));
            }
            desired => desired
                .table
                .networks
                .get(&request.network)
                .cloned()
                .ok_or_else(|| refuse("it does not know the network yet"))?,
        };
        let [port, _] = names::probe(request.nonce);
        let probe = async {
            self.change(&port, |desired| drop(desired.probes.insert(request.nonce, network.clone()))).await?;
            probe::run(request, &network, self.neighbour()).await
        };
        let response = probe.await;
        self.0.desired.send_modify(|desired| {
            desired.probes.remove(&request.nonce);
            if let Ok(response) = &response {
                desired.blocked.remove(&request.network);
                desired.blocked.extend(summary(response).map(|text| (request.network.clone(), text)));
            }
        });
        response
    }

    /// A controller or another host.
    fn neighbour(&self) -> Option<Ipv4Addr> {
        let own = self.0.config.address;
        let topology = Plan::of(&self.0.desired.borrow(), own).topology;
        topology.peers.into_iter().chain(topology.controllers).find_map(|address| match address {
            IpAddr::V4(other) if address != own && !other.is_loopback() => Some(other),
            _ => None,
        })
    }

    /// Keeps [`Desired::blocked`] current for the networks that have guests here, or have failed a check.
    pub(super) async fn watch_firewalls(&self) {
        let (mut changes, mut foreign_changes) =
            (self.0.desired.subscribe(), self.0.foreign_changes.subscribe());
        loop {
            let networks = watched(&self.0.desired.borrow());
            if !networks.is_empty() && foreign_chains::exist().await {
                for network in networks.iter().cloned() {
                    let request = ProbeRequest {
                        network,
                        nonce: RandomState::new().hash_one(()),
                        position: 0,
                        hosts: 0,
                    };
                    if let Err(error) = self.probe(&request).await {
                        tracing::debug!(network = %request.network, %error, "could not probe the gateway");
                    }
                }
                sleep(RECHECK_PAUSE).await;
            } else {
                self.0.desired.send_if_modified(|desired| !std::mem::take(&mut desired.blocked).is_empty());
            }
            tokio::select! {
                _ = changes.wait_for(|desired| !watched(desired).is_subset(&networks)) => {}
                _ = foreign_changes.changed() => {}
                () = sleep(RECHECK_INTERVAL), if !networks.is_empty() => {}
            }
        }
    }
}

fn watched(desired: &Desired) -> BTreeSet<Name> {
    let all = desired.attachments.values().map(|nic| &nic.port.network).chain(desired.blocked.keys());
    all.filter(|name| desired.table.networks.get(*name).is_some_and(|network| network.spec.has_gateway()))
        .cloned()
        .collect()
}

/// None: nothing is blocked.
fn summary(ProbeResponse { blocked, firewall, remedies, .. }: &ProbeResponse) -> Option<String> {
    let remedy = (!remedies.is_empty()).then(|| format!("as root there, run: {}", remedies.join(" && ")));
    let parts = [format!("guests get no {}", blocked.join(", no "))]
        .into_iter()
        .chain(firewall.clone())
        .chain(remedy);
    (!blocked.is_empty()).then(|| parts.collect::<Vec<_>>().join("; "))
}
