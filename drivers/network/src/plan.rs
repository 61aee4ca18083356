//! The part of the table that concerns the kernel of this host. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use dunlin_model::Name;
use dunlin_model::network::{NetworkOrder, NetworkTable, SecurityRule};

use crate::closed::Closed;
use crate::desired::{Attachment, Desired};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) topology: Topology,
    /// The rules of the groups that local ports are in.
    pub(crate) rules: BTreeMap<Name, Vec<SecurityRule>>,
    /// The addresses in the groups that those rules name.
    pub(crate) members: BTreeMap<Name, BTreeSet<IpAddr>>,
    /// All addresses of hosts and controllers.
    pub(crate) protected: BTreeSet<IpAddr>,
    pub(crate) closed: Closed,
}

/// What the links depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topology {
    /// All managed networks of the cluster.
    pub(crate) networks: BTreeMap<Name, NetworkOrder>,
    /// Those that have links here, by their numbers.
    pub(crate) segments: BTreeMap<u32, Segment>,
    pub(crate) attachments: BTreeMap<String, Attachment>,
    /// Where the other hosts send VXLAN from.
    pub(crate) peers: BTreeSet<IpAddr>,
    pub(crate) controllers: BTreeSet<IpAddr>,
}

/// A network with a guest or a check on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) network: NetworkOrder,
    /// The hosts that get its broadcasts.
    pub(crate) flood: BTreeSet<IpAddr>,
    /// The nonces of its checks.
    pub(crate) probes: Vec<u64>,
}

impl Plan {
    pub(crate) fn of(desired: &Desired, own: IpAddr) -> Self {
        let Desired { table, attachments, resolved, .. } = desired;
        let literal = table.controllers.iter().filter_map(|controller| controller.parse::<SocketAddr>().ok());
        let controllers: BTreeSet<_> =
            literal.map(|address| address.ip()).chain(resolved.values().flatten().copied()).collect();
        let groups: BTreeSet<&Name> =
            attachments.values().flat_map(|attachment| &attachment.port.groups).collect();
        let rules_of =
            |name: &Name| table.groups.get(name).map(|group| group.rules.clone()).unwrap_or_default();
        let rules: BTreeMap<_, _> = groups.into_iter().map(|name| (name.clone(), rules_of(name))).collect();
        let hosts = table.hosts.values().flat_map(|host| host.other_addresses.iter().chain([&host.address]));
        let protected: BTreeSet<_> = hosts.chain(&controllers).copied().collect();
        let closed = Closed::of(desired, |address| address == own || protected.contains(&address));
        let is_peer = |address: &IpAddr| {
            *address != own && address.is_ipv4() == own.is_ipv4() && !address.is_loopback()
        };
        let peers = table.hosts.values().map(|host| host.address).filter(is_peer).collect();
        let segments = segments(desired, &peers);
        let topology = Topology {
            networks: table.networks.clone(),
            segments,
            attachments: attachments.clone(),
            peers,
            controllers,
        };
        Self { topology, members: members(table, &rules), rules, protected, closed }
    }
}

impl Topology {
    /// The overlays that have links here.
    pub(crate) fn overlays(&self) -> impl Iterator<Item = &NetworkOrder> {
        self.segments.values().map(|segment| &segment.network).filter(|network| network.spec.is_overlay())
    }

    /// Does this host route for a network?
    pub(crate) fn has_nat(&self) -> bool {
        self.overlays().any(|network| network.spec.has_nat())
    }

    /// The nonces of all checks.
    pub(crate) fn probes(&self) -> impl Iterator<Item = u64> {
        self.segments.values().flat_map(|segment| segment.probes.iter().copied())
    }
}

fn segments(desired: &Desired, peers: &BTreeSet<IpAddr>) -> BTreeMap<u32, Segment> {
    let mut segments = BTreeMap::new();
    let new = |network: &NetworkOrder, flood| Segment { network: network.clone(), flood, probes: Vec::new() };
    for (nonce, network) in &desired.probes {
        segments.entry(network.vni).or_insert_with(|| new(network, peers.clone())).probes.push(*nonce);
    }
    for Attachment { network, port, .. } in desired.attachments.values() {
        let members = desired.table.hosts.values().filter(|host| host.networks.contains(&port.network));
        let flood = members.map(|host| host.address).filter(|address| peers.contains(address));
        segments.entry(network.vni).or_insert_with(|| new(network, flood.collect()));
    }
    segments
}

fn members(
    table: &NetworkTable,
    rules: &BTreeMap<Name, Vec<SecurityRule>>,
) -> BTreeMap<Name, BTreeSet<IpAddr>> {
    let named = rules.values().flatten().filter_map(|rule| rule.group.clone());
    let mut members: BTreeMap<_, _> = named.map(|name| (name, BTreeSet::new())).collect();
    if members.is_empty() {
        return members;
    }
    for (port, group) in table.ports().flat_map(|port| port.groups.iter().map(move |group| (port, group))) {
        let Some(addresses) = members.get_mut(group) else { continue };
        let slaac =
            table.networks.get(&port.network).and_then(|network| network.spec.subnet6?.slaac(port.mac));
        addresses.extend(port.addresses().chain(slaac.map(IpAddr::V6)));
    }
    members
}
