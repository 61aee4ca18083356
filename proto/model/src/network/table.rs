//! What a host knows about managed networks. The leader sends it once, and then only the entries that change.

use core::net::{IpAddr, Ipv4Addr};
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{AddressRange, ClosedServer, HostNetworking, NetworkSpec, Port, SecurityGroupSpec, Subnet};
use crate::{HostId, Name, VmId};

/// All managed networks, who is on them, and the servers that are closed to guests. Empty in a cluster without either.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTable {
    /// The networks.
    pub networks: BTreeMap<Name, NetworkOrder>,
    /// The security groups of this host's guests.
    pub groups: BTreeMap<Name, SecurityGroupSpec>,
    /// The VMs on their networks, and in the groups that their rules name. Where they run is left out: the kernel learns that.
    pub vms: BTreeMap<VmId, VmPorts>,
    /// All hosts.
    pub hosts: BTreeMap<HostId, NetworkPeer>,
    /// The controllers as `HOST:PORT`, which guests must not reach.
    pub controllers: Vec<String>,
    /// The servers that guests must not reach. This and the next two fields stay empty below [`crate::Level::ISOLATION`].
    #[serde(default)]
    pub closed: BTreeSet<ClosedServer>,
    /// The addresses of BMCs that are known by a name. Controllers look them up, so that not every host has to look up every name.
    #[serde(default)]
    pub bmc_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The exceptions from `closed`.
    #[serde(default)]
    pub open_to_guests: BTreeSet<Subnet>,
    /// The cluster's floating range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_range: Option<AddressRange>,
}

/// A managed network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkOrder {
    /// Its number.
    pub vni: u32,
    /// Its [effective](super::Network::effective) spec.
    pub spec: NetworkSpec,
}

/// The ports of a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmPorts {
    /// Name of the VM, for DNS and DHCP.
    pub name: Name,
    /// The name under which its own project finds it, if that differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_project: Option<Name>,
    /// Its ports.
    pub ports: Vec<Port>,
    /// Its project, from [`crate::Level::MORE_NETWORKING`] on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
    /// Every host answers for the domain of its project, so the guest can be told to search that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_project_domain: bool,
}

/// A host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPeer {
    /// Where it receives VXLAN.
    pub address: IpAddr,
    /// Its other addresses, which guests must not reach either.
    pub other_addresses: BTreeSet<IpAddr>,
    /// The networks whose broadcasts it needs, of those that this host uses.
    pub networks: BTreeSet<Name>,
    /// What it has reported.
    #[serde(default, skip_serializing_if = "HostNetworking::is_empty")]
    pub networking: HostNetworking,
    /// The floating addresses of the VMs that run on it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub floating: BTreeSet<Ipv4Addr>,
}

/// The new value of one entry. None removes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkChange {
    /// A network.
    Network { name: Name, value: Option<NetworkOrder> },
    /// A security group.
    Group { name: Name, value: Option<SecurityGroupSpec> },
    /// The ports of a VM.
    Vm { uid: VmId, value: Option<VmPorts> },
    /// A host.
    Host { uid: HostId, value: Option<NetworkPeer> },
    /// All controllers.
    Controllers { value: Vec<String> },
    /// Whether a server is closed.
    Closed { server: ClosedServer, value: bool },
    /// The addresses of a BMC. Empty removes the entry.
    BmcAddresses { name: String, value: BTreeSet<IpAddr> },
    /// All exceptions.
    OpenToGuests { value: BTreeSet<Subnet> },
    /// The floating range.
    FloatingRange { value: Option<AddressRange> },
}

/// One message of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkUpdate {
    /// The changes begin with an empty table.
    pub complete: bool,
    /// The changes, in order.
    pub changes: Vec<NetworkChange>,
    /// Identifies the resulting table. An agent names it in its next session, and is not sent the same table again.
    pub digest: u64,
}

impl NetworkTable {
    /// Makes a change, and returns the one that would undo it.
    pub fn apply(&mut self, change: NetworkChange) -> NetworkChange {
        use NetworkChange::{
            BmcAddresses, Closed, Controllers, FloatingRange, Group, Host, Network, OpenToGuests, Vm,
        };
        match change {
            FloatingRange { value } => {
                FloatingRange { value: std::mem::replace(&mut self.floating_range, value) }
            }
            Network { name, value } => Network { value: set(&mut self.networks, &name, value), name },
            Group { name, value } => Group { value: set(&mut self.groups, &name, value), name },
            Vm { uid, value } => Vm { value: set(&mut self.vms, &uid, value), uid },
            Host { uid, value } => Host { value: set(&mut self.hosts, &uid, value), uid },
            Controllers { value } => Controllers { value: std::mem::replace(&mut self.controllers, value) },
            Closed { server, value: true } => Closed { value: !self.closed.insert(server.clone()), server },
            Closed { server, value: false } => Closed { value: self.closed.remove(&server), server },
            BmcAddresses { name, value } => {
                let had = set(&mut self.bmc_addresses, &name, (!value.is_empty()).then_some(value));
                BmcAddresses { name, value: had.unwrap_or_default() }
            }
            OpenToGuests { value } => {
                OpenToGuests { value: std::mem::replace(&mut self.open_to_guests, value) }
            }
        }
    }

    /// Makes all changes of a message.
    pub fn update(&mut self, update: NetworkUpdate) {
        if update.complete {
            *self = Self::default();
        }
        update.changes.into_iter().for_each(|change| drop(self.apply(change)));
    }

    /// The changes that make this table of an empty one.
    #[must_use]
    pub fn into_changes(self) -> Vec<NetworkChange> {
        use NetworkChange::{
            BmcAddresses, Closed, Controllers, FloatingRange, Group, Host, Network, OpenToGuests, Vm,
        };
        let mut changes = vec![Controllers { value: self.controllers }];
        changes.extend(self.networks.into_iter().map(|(name, value)| Network { name, value: Some(value) }));
        changes.extend(self.groups.into_iter().map(|(name, value)| Group { name, value: Some(value) }));
        changes.extend(self.vms.into_iter().map(|(uid, value)| Vm { uid, value: Some(value) }));
        changes.extend(self.hosts.into_iter().map(|(uid, value)| Host { uid, value: Some(value) }));
        changes.extend(self.closed.into_iter().map(|server| Closed { server, value: true }));
        changes.extend(self.bmc_addresses.into_iter().map(|(name, value)| BmcAddresses { name, value }));
        // Agents of release 0.4 cannot read even an empty one.
        changes
            .extend((!self.open_to_guests.is_empty()).then_some(OpenToGuests { value: self.open_to_guests }));
        changes.extend(self.floating_range.map(|range| FloatingRange { value: Some(range) }));
        changes
    }

    /// The ports of all VMs.
    pub fn ports(&self) -> impl Iterator<Item = &Port> {
        self.vms.values().flat_map(|vm| &vm.ports)
    }
}

fn set<K: Ord + Clone, V>(map: &mut BTreeMap<K, V>, key: &K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    }
}
