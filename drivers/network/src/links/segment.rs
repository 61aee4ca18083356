//! The steps that give a network its bridge and its way to other hosts. Pure.
//!
//! A link is set up last, so one that is down is configured again: an agent may have been killed midway.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dunlin_model::network::{ETHERNET_MTU, GATEWAY_MAC, NetworkOrder, VXLAN_PORT, link_local};

use super::script::Script;
use crate::firewall::VXLAN_SOURCE_PORT_MIN;
use crate::kernel::{FLOOD_MAC, Kernel, Link};
use crate::plan::{Segment, Topology};
use crate::{forwarding, names, wireguard};

/// Removes the links that no network needs, and those with outdated settings.
pub(super) fn leftovers(kernel: &Kernel, topology: &Topology, own: IpAddr) -> Script {
    let networks = topology.segments.values().map(|segment| &segment.network);
    let is_usable = |network: &&NetworkOrder| {
        names::uplink(network)
            .and_then(|name| kernel.links.get(&name))
            .is_none_or(|link| is_current(link, network, own))
    };
    let of_networks = networks
        .filter(is_usable)
        .flat_map(|network| names::uplink(network).into_iter().chain([names::bridge(network)]));
    let mut needed: BTreeSet<String> = of_networks.chain(topology.probes().flat_map(names::probe)).collect();
    needed.extend(topology.has_encryption().then(|| names::WIREGUARD.to_owned()));
    let mut script = Script::default();
    for name in kernel.links.keys().filter(|name| names::is_ours(name) && !needed.contains(*name)) {
        script.ip(format!("link delete dev {name}"));
    }
    script
}

fn is_current(uplink: &Link, NetworkOrder { spec, .. }: &NetworkOrder, own: IpAddr) -> bool {
    match spec.vlan {
        _ if spec.is_overlay() => {
            (uplink.source(), uplink.mtu)
                == (Some(wireguard::vxlan_address(spec, own)), spec.mtu.unwrap_or(ETHERNET_MTU).into())
        }
        Some(vlan) => (uplink.setting("id"), &uplink.link) == (Some(vlan.into()), &spec.uplink),
        None => true,
    }
}

/// `needs_netfilter`: the state of connections has to come from `br_netfilter`.
pub(super) fn script(kernel: &Kernel, segment: &Segment, own: IpAddr, needs_netfilter: bool) -> Script {
    let network = &segment.network;
    let mut steps = Steps { kernel, network, bridge: names::bridge(network), script: Script::default() };
    match (names::uplink(network), &network.spec.uplink) {
        (Some(port), Some(uplink)) => steps.lan(&port, uplink),
        (Some(tunnel), None) => {
            if network.spec.has_gateway() {
                steps.gateway();
            } else {
                steps.plain_bridge();
            }
            let address = |host| wireguard::vxlan_address(&network.spec, host);
            steps.tunnel(&tunnel, address(own), &segment.flood.iter().copied().map(address).collect());
        }
        (None, _) => {}
    }
    let Steps { mut script, bridge, .. } = steps;
    let Some(link) = kernel.links.get(&bridge) else { return script };
    if needs_netfilter && link.setting("nf_call_ip6tables") != Some(1) {
        script.ip(format!("link set dev {bridge} type bridge nf_call_iptables 1 nf_call_ip6tables 1"));
    }
    for [port, end] in
        segment.probes.iter().copied().map(names::probe).filter(|[port, _]| !kernel.links.contains_key(port))
    {
        script.ip(format!("link add name {port} type veth peer name {end}"));
        script.disable_ipv6(&end);
        script.ip(format!("link set dev {end} arp off mtu {} up", link.mtu));
    }
    script
}

struct Steps<'a> {
    kernel: &'a Kernel,
    network: &'a NetworkOrder,
    bridge: String,
    script: Script,
}

impl Steps<'_> {
    /// Makes the bridge if it is missing. Returns whether it has yet to be configured.
    fn add_bridge(&mut self, options: &str) -> bool {
        let link = self.kernel.links.get(&self.bridge);
        if link.is_none() {
            // Without snooping, multicast follows a guest that moves.
            self.script.ip(format!(
                "link add name {}{options} type bridge forward_delay 0 mcast_snooping 0",
                self.bridge
            ));
        }
        !link.is_some_and(Link::is_up)
    }

    fn add_port(&mut self, port: &str) {
        if self
            .kernel
            .links
            .get(port)
            .is_some_and(|link| link.is_up() && link.master.as_ref() == Some(&self.bridge))
        {
            return;
        }
        if names::is_ours(port) {
            self.script.disable_ipv6(port);
        }
        self.script.ip(format!("link set dev {port} master {} up", self.bridge));
    }

    /// A bridge on which the host itself takes no part.
    fn plain_bridge(&mut self) {
        if self.add_bridge("") {
            self.script.disable_ipv6(&self.bridge);
            self.script.ip(format!("link set dev {} arp off up", self.bridge));
        }
    }

    fn lan(&mut self, port: &str, uplink: &str) {
        let (links, bridge) = (&self.kernel.links, self.bridge.clone());
        self.plain_bridge();
        match self.network.spec.vlan {
            Some(vlan) if !links.contains_key(port) => {
                self.script.ip(format!("link set dev {uplink} up"));
                self.script.ip(format!("link add link {uplink} name {port} type vlan id {vlan}"));
            }
            None if links
                .get(&bridge)
                .is_some_and(|link| link.default_vlan().is_some() && !link.filters_vlans()) =>
            {
                self.script.ip(format!("link set dev {bridge} type bridge vlan_filtering 1"));
            }
            _ => {}
        }
        self.add_port(port);
    }

    fn gateway(&mut self) {
        let (spec, bridge) = (&self.network.spec, self.bridge.clone());
        // From the start, or udev would replace the random address at any moment (`MACAddressPolicy=persistent`).
        if self.add_bridge(&format!(" address {GATEWAY_MAC}")) {
            self.script.sysctl(format!("ipv4/conf/{bridge}/arp_ignore"), "1");
            for (key, value) in
                [("accept_ra", "0"), ("accept_dad", "0"), ("addr_gen_mode", "1"), ("disable_ipv6", "0")]
            {
                self.script.sysctl(format!("ipv6/conf/{bridge}/{key}"), value);
            }
            self.script.ip(format!("link set dev {bridge} address {GATEWAY_MAC} up"));
        }
        let group = if spec.is_forwarded() { forwarding::GROUP } else { "default" };
        if self.kernel.links.get(&bridge).is_none_or(|link| link.group != group) {
            self.script.ip(format!("link set dev {bridge} group {group}"));
        }
        let v4 =
            spec.router().zip(spec.subnet).map(|(router, subnet)| (IpAddr::V4(router), subnet.prefix_len()));
        let v6 = spec
            .router6()
            .filter(|_| self.kernel.has_ipv6)
            .into_iter()
            .flat_map(|router| [router, link_local(GATEWAY_MAC)]);
        let wanted: Vec<_> = v4.into_iter().chain(v6.map(|address| (IpAddr::V6(address), 64))).collect();
        let link = self.kernel.links.get(&bridge);
        let outdated: BTreeMap<_, _> =
            link.into_iter().flat_map(Link::global_prefixes).filter(|has| !wanted.contains(has)).collect();
        for (address, length) in &outdated {
            self.script.ip(format!("address delete {address}/{length} dev {bridge}"));
        }
        for (address, length) in wanted {
            if outdated.contains_key(&address) || !link.is_some_and(|link| link.has_address(address)) {
                let options = if address.is_ipv6() { "nodad" } else { "" };
                self.script.ip(format!("address add {address}/{length} dev {bridge} {options}"));
            }
        }
    }

    fn tunnel(&mut self, name: &str, own: IpAddr, flood: &BTreeSet<IpAddr>) {
        if !self.kernel.links.contains_key(name) {
            let (vni, mtu) = (self.network.vni, self.network.spec.mtu.unwrap_or(ETHERNET_MTU));
            self.script.ip(format!(
                "link add name {name} mtu {mtu} type vxlan id {vni} local {own} dstport {VXLAN_PORT} srcport {VXLAN_SOURCE_PORT_MIN} 65535"
            ));
        }
        self.add_port(name);
        let has = self.kernel.flood(name);
        for peer in flood.difference(&has) {
            self.script.bridge(format!("fdb append {FLOOD_MAC} dev {name} dst {peer}"));
        }
        for peer in has.difference(flood) {
            self.script.bridge(format!("fdb del {FLOOD_MAC} dev {name} dst {peer}"));
        }
    }
}
