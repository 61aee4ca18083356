//! Networks that NICs are connected to: overlays across all hosts, LANs, and those that agents define by themselves.

/// Writes a type as its text, and reads it from that.
macro_rules! serde_as_text {
    ($kind:ty) => {
        impl serde::Serialize for $kind {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $kind {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <String as serde::Deserialize>::deserialize(deserializer)?
                    .parse()
                    .map_err(serde::de::Error::custom)
            }
        }
    };
}

mod check;
mod closed;
mod cluster;
mod dns;
mod floating;
mod port;
mod ranges;
mod reservation;
mod security_group;
mod subnet;
mod table;
#[cfg(test)]
mod tests;
mod validate;

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::check::{HostCheck, NetworkCheck, ProbeRequest, ProbeResponse};
pub use self::closed::{ClosedServer, ClosedService};
pub use self::cluster::{HostNetworking, Networking};
pub use self::dns::{DnsName, DnsRecord};
pub use self::floating::{Floating, FloatingAddress, FloatingAddressSpec, FloatingAddressStatus};
pub use self::port::{Flow, OPEN_HOST_PORTS, Port, PublishedPort, Transport};
pub use self::ranges::Ranges;
pub use self::reservation::Reservation;
pub use self::security_group::{
    Direction, Protocol, SecurityGroup, SecurityGroupSpec, SecurityGroupStatus, SecurityRule,
};
pub use self::subnet::{AddressRange, Subnet, link_local};
pub use self::table::{NetworkChange, NetworkOrder, NetworkPeer, NetworkTable, NetworkUpdate, VmPorts};
pub(crate) use self::validate::{DNS_MAX, validate_vlans};
use crate::mac::Mac;
use crate::{Level, Name, NetworkId, Resource};

/// The network that agents have without `--network`. A managed network can replace it.
pub const DEFAULT_NETWORK: &str = "default";
/// The MAC address of the gateway of every overlay on every host, so that a guest finds it again after a migration.
pub const GATEWAY_MAC: Mac = Mac([0x02, 0x64, 0x6c, 0, 0, 1]);
/// The UDP port on which hosts receive VXLAN (RFC 7348).
pub const VXLAN_PORT: u16 = 4789;
/// The UDP port on which hosts receive WireGuard. The usual one is left to their own VPNs.
pub const WIREGUARD_PORT: u16 = 4787;
/// How the names of the bridges that agents make begin.
pub const BRIDGE_PREFIX: &str = "dlnet";
/// The usual MTU of Ethernet, bytes.
pub const ETHERNET_MTU: u16 = 1500;

/// One network.
pub type Network = Resource<NetworkId, NetworkSpec, NetworkStatus>;

/// A LAN if it has `bridge` or `uplink`, and otherwise an overlay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkSpec {
    /// Only VMs of this project can use the network. None: all can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
    /// An existing bridge of the hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bridge: Option<String>,
    /// An interface of the hosts, on which they make a bridge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uplink: Option<String>,
    /// The VLAN of all NICs on this LAN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// The VLANs that NICs may choose on a LAN without `vlan`. Empty: any, with the right to operate hosts.
    #[serde(default, skip_serializing_if = "Ranges::is_empty")]
    pub trunk: Ranges,
    /// The IPv4 subnet. On a LAN it switches DHCP on. A project's overlay gets a free one by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subnet: Option<Subnet>,
    /// The IPv6 subnet of an overlay, a /64. By default it gets a unique local one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subnet6: Option<Subnet>,
    /// The overlay has no IPv6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_ipv6: bool,
    /// The addresses for NICs that ask for none. By default: the whole subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<AddressRange>,
    /// The address of the router. By default: the first of the subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Ipv4Addr>,
    /// The DNS servers that DHCP names. On an overlay the default is the gateway.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<Ipv4Addr>,
    /// The overlay has no way to the outside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
    /// Guests on this LAN can only send with their own addresses, as on every overlay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub filter: bool,
    /// The MTU of the guests, bytes. By default an overlay has what fits into 1500, and a LAN leaves it to the guests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Agents define this network with `--network`. The cluster only lists it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_defined: bool,
    /// The overlay only carries frames: it has no gateway, DHCP, DNS or filters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_subnet: bool,
    /// Guests get their IPv6 address by DHCPv6, and not from their MAC address. On for a new overlay; an update without it keeps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dhcp6: Option<bool>,
    /// The overlay is carried by WireGuard. An update without this field keeps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
    /// Addresses that are assigned to no NIC automatically, or only to one with a given MAC address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<Reservation>,
    /// The overlay is routed without NAT. Other machines need a route to each guest through its host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub routed: bool,
    /// The overlay assigns no IPv4 addresses. NICs without `ip` or a reservation get no lease, and may use any address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_dhcp: bool,
    /// The gateway of the overlay is no DNS server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_dns: bool,
    /// The search domain of the guests. On an overlay their names are in it, as well as in NETWORK.internal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<DnsName>,
    /// Queries for unknown names in `domain` are not forwarded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub authoritative: bool,
    /// More names in the DNS of the overlay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_records: Vec<DnsRecord>,
    /// What only libvirt's clients use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub xml: Option<NetworkXml>,
}

/// The parts of libvirt's network XML that do not concern hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkXml {
    /// The name by which clients know the bridge of an overlay, and connect NICs to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bridge: Option<String>,
    /// A routed network has the forward mode `open`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open: bool,
    /// The metadata of other programs: one element for each namespace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
}

/// State of a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkStatus {
    /// The number in the names of its interfaces on hosts, and the VXLAN identifier of an overlay.
    #[serde(default)]
    pub vni: u32,
    /// The IPv6 subnet in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subnet6: Option<Subnet>,
    /// The MTU in use, bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Number of NICs on a managed network. Determined when it is read.
    #[serde(default)]
    pub nics: u64,
    /// The network on each host. Determined when it is read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<Name, HostNetwork>,
}

/// A network as one host has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostNetwork {
    /// Why VMs on the host cannot use it; empty if they can.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// What does not work although they can.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub warning: String,
    /// The warning is about traffic that guests are losing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub degraded: bool,
}

impl HostNetwork {
    /// The problem of a host during the first moments of a new network.
    pub const UNREPORTED: &str = "the host has not reported on it yet";
}

impl NetworkSpec {
    /// Is it on a bridge or an uplink of the hosts?
    #[must_use]
    pub const fn is_lan(&self) -> bool {
        self.bridge.is_some() || self.uplink.is_some()
    }

    /// Is it carried by VXLAN?
    #[must_use]
    pub const fn is_overlay(&self) -> bool {
        !self.is_lan() && !self.host_defined
    }

    /// Do its guests reach the outside with the address of their host?
    #[must_use]
    pub const fn has_nat(&self) -> bool {
        self.is_forwarded() && !self.routed
    }

    /// Do hosts forward the packets of its guests, with or without NAT?
    #[must_use]
    pub const fn is_forwarded(&self) -> bool {
        self.has_gateway() && !self.isolated
    }

    /// Does every NIC get an IPv4 address?
    #[must_use]
    pub const fn has_dhcp(&self) -> bool {
        self.subnet.is_some() && !self.no_dhcp
    }

    /// Are guests told to use the gateway for DNS?
    #[must_use]
    pub const fn advertises_gateway_dns(&self) -> bool {
        self.has_gateway() && self.dns.is_empty() && !self.no_dns
    }

    /// May VMs of this project use it?
    #[must_use]
    pub fn is_open_to(&self, project: &Name) -> bool {
        self.project.as_ref().is_none_or(|owner| owner == project)
    }

    /// The IPv4 address of the router, if there is a subnet.
    #[must_use]
    pub fn router(&self) -> Option<Ipv4Addr> {
        self.gateway.or_else(|| Some(*self.subnet?.hosts()?.start()))
    }

    /// The addresses that are assigned automatically. That of the router may be among them.
    #[must_use]
    pub fn assignable(&self) -> Option<RangeInclusive<Ipv4Addr>> {
        self.range
            .map(|range| range.first..=range.last)
            .or_else(|| self.subnet?.hosts())
            .filter(|_| !self.no_dhcp)
    }

    /// The IPv6 address of the gateway, if there is such a subnet.
    #[must_use]
    pub fn router6(&self) -> Option<Ipv6Addr> {
        self.subnet6?.address6(1)
    }

    /// The IPv4 and IPv6 addresses of the router.
    pub fn routers(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.router().map(IpAddr::V4).into_iter().chain(self.router6().map(IpAddr::V6))
    }

    /// Its IPv4 and IPv6 subnets.
    pub fn subnets(&self) -> impl Iterator<Item = Subnet> + use<> {
        self.subnet.into_iter().chain(self.subnet6)
    }

    /// Is it an overlay on which each host serves its guests?
    #[must_use]
    pub const fn has_gateway(&self) -> bool {
        self.is_overlay() && !self.no_subnet
    }

    /// Does its gateway serve DHCPv6?
    #[must_use]
    pub fn has_dhcp6(&self) -> bool {
        self.dhcp6 == Some(true) && !self.no_ipv6
    }

    /// Is it carried by WireGuard?
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encrypted == Some(true)
    }

    /// What the tunnels of an overlay add to a guest's packet between hosts with such an address, bytes.
    #[must_use]
    pub fn overhead_bytes(&self, host: IpAddr) -> u16 {
        let (ipv4, ipv6, vxlan, wireguard) = (20, 40, 30, 40);
        let outer = if host.is_ipv4() { ipv4 } else { ipv6 };
        outer + vxlan + if self.is_encrypted() { wireguard + ipv6 } else { 0 }
    }

    /// The bridge of its guests on every host, if the network has this number.
    #[must_use]
    pub fn bridge_name(&self, vni: u32) -> String {
        self.bridge.clone().unwrap_or_else(|| format!("{BRIDGE_PREFIX}{vni:06x}"))
    }

    /// The lowest feature level at which every controller and agent can read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        let is_newer = self.dhcp6.or(self.encrypted).is_some()
            || !self.reserved.is_empty()
            || self.routed
            || self.no_dhcp
            || self.no_dns
            || self.domain.is_some()
            || !self.dns_records.is_empty()
            || self.xml.is_some()
            || (self.is_overlay() && (self.subnet.is_none() || !self.dns.is_empty()));
        if is_newer { Level::MORE_NETWORKING } else { Level::NETWORKS }
    }
}

impl Network {
    /// The spec with the values that the cluster has chosen, and without what hosts do not need.
    #[must_use]
    pub fn effective(&self) -> NetworkSpec {
        NetworkSpec { subnet6: self.status.subnet6, mtu: self.status.mtu, xml: None, ..self.spec.clone() }
    }
}
