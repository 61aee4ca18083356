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
    /// The ports that the table no longer has, as they were, by the same name.
    #[serde(default)]
    forgotten: BTreeMap<String, Port>,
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
    /// A guest that the cluster has forgotten, as after a restore, keeps its port and the rules of its groups. It loses only what another VM
    /// has, and only for so long.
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
        let in_use = self.attachments.values().flat_map(|attachment| &attachment.port.groups);
        let groups: Vec<_> = in_use
            .filter(|_| update.complete)
            .filter_map(|name| Some((name.clone(), self.table.groups.get(name)?.clone())))
            .collect();
        self.table.update(update);
        for (name, group) in groups {
            self.table.groups.entry(name).or_insert(group);
        }
        if has_bmcs {
            self.update_bmc_addresses();
        }
        let mut forgotten = std::mem::take(&mut self.forgotten);
        for (interface, attachment) in &mut self.attachments {
            let is_its =
                |port: &Port| (&port.network, port.mac) == (&attachment.port.network, attachment.port.mac);
            if let Some(current) = find(&self.table, attachment.vm, is_its) {
                *attachment = current;
                continue;
            }
            let had = forgotten.remove(interface).filter(is_its).unwrap_or_else(|| attachment.port.clone());
            attachment.port = without_taken(had.clone(), &self.table);
            self.forgotten.insert(interface.clone(), had);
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

fn without_taken(mut port: Port, table: &NetworkTable) -> Port {
    for other in table.ports() {
        port.floating.take_if(|address| other.floating == Some(*address));
        port.publish.retain(|own| {
            other.publish.iter().all(|one| (one.transport, one.host) != (own.transport, own.host))
        });
        if other.network == port.network {
            port.ip.take_if(|ip| other.ip == Some(*ip));
            port.ip6.take_if(|ip| other.ip6 == Some(*ip));
        }
    }
    port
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

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_forgotten_guest_keeps_its_rules_and_gets_its_address_back() {
        let port = |mac: &str| json!({"network": "net", "mac": mac, "ip": "10.0.0.4", "groups": ["web"]});
        let [own, other] = [1, 2].map(|number| VmId(uuid::Uuid::from_u128(number)));
        let mut desired = Desired::default();
        desired.table.groups.insert("web".parse().unwrap(), from_value(json!({})).unwrap());
        let attachment = json!({"vm": own, "name": "own", "port": port("52:54:00:00:00:01"), "network": {"vni": 1, "spec": {}}});
        desired.attachments.insert("tap".to_owned(), from_value(attachment).unwrap());
        let mut address_after = |complete, value| {
            let changes = vec![NetworkChange::Vm { uid: other, value }];
            desired.update(NetworkUpdate { complete, changes, digest: 0 });
            assert_eq!(desired.table.groups.len(), 1);
            desired.attachments["tap"].port.ip
        };
        let holder = from_value(json!({"name": "other", "ports": [port("52:54:00:00:00:02")]})).unwrap();
        assert_eq!(address_after(true, Some(holder)), None);
        assert_eq!(address_after(false, None), Some(Ipv4Addr::new(10, 0, 0, 4)));
    }
}
