//! Reads the links, routes and bridges of this host, from the JSON of iproute2.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;

use crate::plan::Topology;
use crate::tool::{BRIDGE, IP};
use crate::{Error, names};

/// The address of the entries to which a VXLAN device sends broadcasts and frames for unknown addresses.
pub(crate) const FLOOD_MAC: &str = "00:00:00:00:00:00";
/// Most addresses that a host reports. Every other host is sent them.
const ADDRESSES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) links: BTreeMap<String, Link>,
    pub(crate) routes: Vec<Route>,
    pub(crate) has_ipv6: bool,
    forwarding_entries: Vec<ForwardingEntry>,
    vlans: Vec<PortVlans>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Link {
    pub(crate) ifindex: i32,
    pub(crate) ifname: String,
    pub(crate) mtu: u32,
    pub(crate) group: String,
    /// Its MAC address.
    pub(crate) address: String,
    pub(crate) master: Option<String>,
    /// The link below a VLAN interface.
    pub(crate) link: Option<String>,
    flags: Vec<String>,
    linkinfo: LinkInfo,
    addr_info: Vec<Address>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LinkInfo {
    info_kind: String,
    info_data: serde_json::Value,
    info_slave_data: serde_json::Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Address {
    local: String,
    prefixlen: u8,
    scope: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Route {
    pub(crate) dst: String,
    pub(crate) dev: String,
    pub(crate) protocol: String,
    pub(crate) flags: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ForwardingEntry {
    mac: String,
    ifname: String,
    dst: Option<IpAddr>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PortVlans {
    ifname: String,
    vlans: Vec<Vlan>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Vlan {
    vlan: u16,
    vlan_end: Option<u16>,
    flags: Vec<String>,
}

/// How a port of a bridge has a VLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tagging {
    Tagged,
    Untagged,
}

impl Kernel {
    /// Reads as much as these networks need.
    pub(crate) async fn read(topology: &Topology) -> Result<Self, Error> {
        let links: Vec<Link> = IP.json(&["-details", "address", "show"]).await?;
        let links = links.into_iter().map(|link| (link.ifname.clone(), link)).collect();
        let mut kernel =
            Self { links, has_ipv6: std::path::Path::new("/proc/sys/net/ipv6").exists(), ..Self::default() };
        if topology.networks.values().any(|network| network.spec.is_overlay()) {
            kernel.routes = IP.json(&["route", "show", "table", "all"]).await?;
        }
        if kernel.links.keys().any(|name| name.starts_with(names::VXLAN)) {
            kernel.forwarding_entries = BRIDGE.json(&["fdb", "show", "state", "permanent"]).await?;
        }
        if kernel.links.values().any(Link::filters_vlans) {
            kernel.vlans = BRIDGE.json(&["-compressvlans", "vlan", "show"]).await?;
        }
        Ok(kernel)
    }

    /// The hosts to which a VXLAN device floods.
    pub(crate) fn flood(&self, device: &str) -> BTreeSet<IpAddr> {
        let entries =
            self.forwarding_entries.iter().filter(|entry| entry.ifname == device && entry.mac == FLOOD_MAC);
        entries.filter_map(|entry| entry.dst).collect()
    }

    /// The VLANs of a port of a bridge.
    pub(crate) fn vlans(&self, port: &str) -> BTreeMap<u16, Tagging> {
        let ranges = self.vlans.iter().filter(|entry| entry.ifname == port).flat_map(|entry| &entry.vlans);
        let each = |range: &Vlan| {
            let tagging = if range.flags.is_empty() { Tagging::Tagged } else { Tagging::Untagged };
            (range.vlan..=range.vlan_end.unwrap_or(range.vlan)).map(move |vlan| (vlan, tagging))
        };
        ranges.flat_map(each).collect()
    }

    /// The addresses at which other machines can reach this host, except this one.
    pub(crate) fn addresses_besides(&self, own: IpAddr) -> BTreeSet<IpAddr> {
        let foreign = self.links.values().filter(|link| !names::is_ours(&link.ifname));
        foreign
            .flat_map(Link::global_addresses)
            .filter(|address| *address != own)
            .take(ADDRESSES_MAX)
            .collect()
    }
}

impl Link {
    pub(crate) fn is_up(&self) -> bool {
        self.flags.iter().any(|flag| flag == "UP")
    }

    pub(crate) fn kind(&self) -> &str {
        &self.linkinfo.info_kind
    }

    /// A number among the settings of its kind.
    pub(crate) fn setting(&self, key: &str) -> Option<u64> {
        self.linkinfo.info_data[key].as_u64()
    }

    pub(crate) fn filters_vlans(&self) -> bool {
        self.setting("vlan_filtering") == Some(1)
    }

    /// The VLAN that a bridge gives to new ports. None also in a kernel that cannot filter VLANs.
    pub(crate) fn default_vlan(&self) -> Option<u16> {
        self.setting("vlan_default_pvid")?.try_into().ok().filter(|vlan| *vlan > 0)
    }

    /// The address from which a VXLAN device sends.
    pub(crate) fn source(&self) -> Option<IpAddr> {
        ["local", "local6"].iter().find_map(|key| self.linkinfo.info_data[key].as_str()?.parse().ok())
    }

    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.addr_info.iter().any(|own| own.local.parse() == Ok(address))
    }

    pub(crate) fn global_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.global_prefixes().map(|(address, _)| address)
    }

    /// The same with their prefix lengths.
    pub(crate) fn global_prefixes(&self) -> impl Iterator<Item = (IpAddr, u8)> {
        self.addr_info
            .iter()
            .filter(|address| address.scope == "global")
            .filter_map(|address| Some((address.local.parse().ok()?, address.prefixlen)))
    }

    /// Does its bridge send frames back to the port that they came from?
    pub(crate) fn has_hairpin(&self) -> bool {
        self.linkinfo.info_slave_data["hairpin"] == true
    }
}
