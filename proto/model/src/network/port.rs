//! Ports: the places of NICs on managed networks.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Ranges;
use crate::mac::Mac;
use crate::{Invalid, Name};

/// The ports of hosts that can be published without the right to operate hosts. No usual service has one, and they end where Linux begins
/// to choose ports for outgoing connections.
pub const OPEN_HOST_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The addresses and settings that are in force for a NIC on a managed network. They last until the running guest has given the NIC up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Port {
    /// The network.
    pub network: Name,
    /// MAC address of the NIC.
    pub mac: Mac,
    /// Its IPv4 address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<Ipv4Addr>,
    /// Its IPv6 address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip6: Option<Ipv6Addr>,
    /// Its security groups.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<Name>,
    /// It may send with other addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_spoofing: bool,
    /// Ports of its host that lead to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<PublishedPort>,
    /// The VLAN that it has chosen for untagged frames.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// The VLANs that it has with tags.
    #[serde(default, skip_serializing_if = "Ranges::is_empty")]
    pub trunk: Ranges,
    /// Its floating address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating: Option<Ipv4Addr>,
    /// Whether it has the guest's default route. None: it is from before feature level 5, when every NIC was offered one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_route: Option<bool>,
}

impl Port {
    /// Its IPv4 and IPv6 addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.ip.map(IpAddr::V4).into_iter().chain(self.ip6.map(IpAddr::V6))
    }

    /// Is the guest offered a router on it?
    #[must_use]
    pub fn has_router(&self) -> bool {
        self.default_route != Some(false)
    }

    /// Can it be reached from outside its overlay?
    #[must_use]
    pub const fn is_exposed(&self) -> bool {
        self.floating.is_some() || !self.publish.is_empty()
    }
}

/// A protocol with ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

/// A port of a VM's host that is forwarded to the guest, written as `8080:80` or `5353:53/udp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedPort {
    /// The protocol.
    pub transport: Transport,
    /// The port of the host.
    pub host: u16,
    /// The port of the guest.
    pub guest: u16,
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.host, self.guest, self.transport)
    }
}

impl FromStr for PublishedPort {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let (ports, transport) = text.split_once('/').unwrap_or((text, "tcp"));
        let (host, guest) = ports.split_once(':').unwrap_or((ports, ports));
        let port = |text: &str| text.trim().parse().ok().filter(|port| *port > 0);
        let is_named = |known: &Transport| transport.trim().eq_ignore_ascii_case(&known.to_string());
        match ([Transport::Tcp, Transport::Udp].into_iter().find(is_named), port(host), port(guest)) {
            (Some(transport), Some(host), Some(guest)) => Ok(Self { transport, host, guest }),
            _ => Err(Invalid::new(
                "publish",
                format!("{text:?} is not a pair of ports"),
                "HOST:GUEST, such as 8080:80 or 5353:53/udp",
            )),
        }
    }
}

serde_as_text!(PublishedPort);

/// An open connection of a guest. The destination of a migration has to know it, or security groups would take its packets for new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The protocol.
    pub transport: Transport,
    /// The end that has opened it.
    pub client: SocketAddr,
    /// The other end.
    pub server: SocketAddr,
    /// The client after source NAT, in a connection of a floating address.
    pub nat_client: Option<SocketAddr>,
    /// The server after destination NAT.
    pub nat_server: Option<SocketAddr>,
}
