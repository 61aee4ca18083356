//! What this host is to have: the leader's table and the NICs of its own guests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_model::network::{
    ClosedServer, ClosedService, HostNetwork, HostNetworking, NetworkChange, NetworkOrder, NetworkTable,
    NetworkUpdate, Port,
};
use dunlin_model::vm::Mac;
use dunlin_model::{Name, VmId};
use serde::{Deserialize, Serialize};

/// Most changes that wait for the journal. Beyond that the whole table is hardly larger.
const UNSTORED_MAX: usize = 8_192;

/// A NIC of a guest on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Its VM.
    pub vm: VmId,
    /// The name of that VM in its project.
    pub name: Name,
    /// The project whose domain the guest searches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
    /// Its addresses and settings.
    pub port: Port,
    /// Its network.
    pub network: NetworkOrder,
}

/// What the agent reports to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Each managed network.
    pub networks: BTreeMap<Name, HostNetwork>,
    /// The addresses of this host besides the configured one.
    pub other_addresses: BTreeSet<IpAddr>,
    /// Why storage ports or BMCs are not closed to guests. Empty: they are, or none has to be.
    #[serde(default)]
    pub closed_ports_problem: String,
    /// What it has for all networks together.
    #[serde(default)]
    pub networking: HostNetworking,
}

/// An interface of the host on a LAN.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lan {
    pub(crate) interface: String,
    pub(crate) mac: Mac,
    pub(crate) address: IpAddr,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Desired {
    /// Counts the requests that somebody waits for.
    #[serde(skip)]
    pub(crate) generation: u64,
    #[serde(serialize_with = "crate::stored::as_empty")]
    pub(crate) digest: u64,
    #[serde(serialize_with = "crate::stored::as_empty")]
    pub(crate) table: NetworkTable,
    /// The changes of the table since it was stored. None: it has to be stored whole.
    #[serde(skip)]
    pub(crate) unstored: Option<Vec<NetworkChange>>,
    /// The addresses of those controllers that are known by a name.
    pub(crate) resolved: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The addresses of storage servers that are known by a name. Empty: no lookup has succeeded.
    #[serde(default)]
    pub(crate) storage_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The last addresses that the table had for each BMC. A controller that has just started has none yet.
    #[serde(default)]
    pub(crate) bmc_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The NFS servers that this host has mounted, if the table closes those.
    #[serde(default)]
    pub(crate) mounted: BTreeSet<ClosedServer>,
    /// By the name of the tap or veth interface.
    pub(crate) attachments: BTreeMap<String, Attachment>,
    /// The networks that are being checked, by the nonce of the check.
    #[serde(skip)]
    pub(crate) probes: BTreeMap<u64, NetworkOrder>,
    /// Where this host is in the subnet of the floating range.
    #[serde(default)]
    pub(crate) floating_lan: Option<Lan>,
    /// The floating addresses that were probed, each with the other machine that has it, if any.
    #[serde(default)]
    pub(crate) floating_conflicts: BTreeMap<Ipv4Addr, Option<Mac>>,
    /// What other firewalls keep from the guests of each network, and the remedy.
    #[serde(skip)]
    pub(crate) blocked: BTreeMap<Name, String>,
    /// Guests that have too much of the table of connections.
    #[serde(skip)]
    pub(crate) throttled: BTreeSet<IpAddr>,
}

impl Desired {
    /// A guest that the cluster has forgotten, as after a restore, keeps its port. It loses only what another VM has got since.
    pub(crate) fn update(&mut self, update: NetworkUpdate) {
        self.digest = update.digest;
        let is_of_bmcs = |change: &NetworkChange| {
            matches!(change, NetworkChange::Closed { .. } | NetworkChange::BmcAddresses { .. })
        };
        let has_bmcs = update.complete || update.changes.iter().any(is_of_bmcs);
        self.unstored
            .take_if(|unstored| update.complete || unstored.len() + update.changes.len() > UNSTORED_MAX);
        if let Some(unstored) = &mut self.unstored {
            unstored.extend_from_slice(&update.changes);
        }
        self.table.update(update);
        if has_bmcs {
            self.update_bmc_addresses();
        }
        for attachment in self.attachments.values_mut() {
            let had = &mut attachment.port;
            if let Some(current) =
                find(&self.table, attachment.vm, |port| (&port.network, port.mac) == (&had.network, had.mac))
            {
                *attachment = current;
                continue;
            }
            (had.publish, had.floating) = Default::default();
            for other in self.table.ports().filter(|other| other.network == had.network) {
                had.ip.take_if(|ip| other.ip == Some(*ip));
                had.ip6.take_if(|ip| other.ip6 == Some(*ip));
            }
        }
    }

    fn update_bmc_addresses(&mut self) {
        let known = |bmc: &ClosedServer| {
            let addresses =
                self.table.bmc_addresses.get(&bmc.host).or_else(|| self.bmc_addresses.get(&bmc.host));
            Some((bmc.host.clone(), addresses?.clone()))
        };
        let bmcs = self.table.closed.iter().filter(|server| server.service == ClosedService::Bmc);
        self.bmc_addresses = bmcs.filter_map(known).collect();
    }

    /// Has a probe shown that no other machine has this floating address?
    pub(crate) fn is_vacant(&self, address: Ipv4Addr) -> bool {
        self.floating_lan.is_some() && self.floating_conflicts.get(&address) == Some(&None)
    }
}

/// The first port of a VM that matches.
pub(crate) fn find(table: &NetworkTable, vm: VmId, matches: impl Fn(&Port) -> bool) -> Option<Attachment> {
    let entry = table.vms.get(&vm)?;
    let port = entry.ports.iter().find(|port| matches(port))?.clone();
    let network = table.networks.get(&port.network)?.clone();
    let name = entry.name_in_project.as_ref().unwrap_or(&entry.name).clone();
    let project = entry.project.clone().filter(|_| entry.has_project_domain);
    Some(Attachment { vm, name, project, port, network })
}
