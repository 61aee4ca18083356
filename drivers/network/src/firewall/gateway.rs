//! Rules between guests and their host: what they may reach, NAT, published ports, and who may send VXLAN. Pure.

use std::net::SocketAddr;

use dunlin_model::network::{GATEWAY_MAC, NetworkOrder, Subnet, VXLAN_PORT};

use super::closed;
use super::ruleset::{BRIDGE, INET, Ruleset, VERSIONS, dispatch, list, version};
use super::sources::TRACE;
use crate::names;
use crate::packet::PROBE_MAC;
use crate::plan::{Plan, Topology};

/// Hosts send VXLAN from ports above those that Linux gives to sockets. So a guest behind QEMU's user-mode NAT, whose packets have the
/// address of its host, cannot inject frames.
pub(crate) const VXLAN_SOURCE_PORT_MIN: u16 = 61_000;

pub(super) fn add(ruleset: &mut Ruleset, plan: &Plan) {
    let topology = &plan.topology;
    let (bridges, tunnels) = (format!("\"{}*\"", names::BRIDGE), format!("\"{}*\"", names::VXLAN));
    let overlays = || topology.overlays().map(names::bridge);
    add_underlay(ruleset, topology);
    for network in topology.overlays() {
        add_overlay(ruleset, network, &bridges);
    }
    // The bridge of an uplink has no gateway.
    let input =
        dispatch("iifname", "gateway", overlays()).into_iter().chain([format!("iifname {bridges} drop")]);
    ruleset.hook(INET, "input", "filter hook input priority -10", input.collect());
    // br_netfilter shows bridged frames here too.
    let own = topology.segments.values().map(|segment| names::bridge(&segment.network));
    let bridged =
        list(own.filter(|name| names::is_ours(name)).map(|name| format!("\"{name}\" . \"{name}\"")));
    let forward = [
        bridged.map(|pairs| format!("iifname . oifname {pairs} accept")),
        dispatch("iifname", "leave", overlays()),
        Some(format!("iifname {bridges} drop")),
        dispatch("oifname", "enter", overlays()),
    ];
    ruleset.hook(
        INET,
        "forward",
        "filter hook forward priority -10",
        forward.into_iter().flatten().collect(),
    );
    if topology.overlays().next().is_some() {
        // Every host has the same gateway, which serves only its own guests.
        ruleset.hook(
            BRIDGE,
            "to_gateway",
            "filter hook input priority -10",
            vec![format!("iifname {tunnels} drop")],
        );
        ruleset.hook(
            BRIDGE,
            "from_gateway",
            "filter hook output priority -10",
            vec![format!("oifname {tunnels} ether saddr {GATEWAY_MAC} drop")],
        );
        add_outside(ruleset, plan);
        add_nat(ruleset, topology, &bridges);
    }
}

fn add_underlay(ruleset: &mut Ruleset, topology: &Topology) {
    let (mut received, mut sent) = (Vec::new(), Vec::new());
    if let Some(vnis) = list(topology.overlays().map(|network| network.vni)) {
        // The identifier follows 8 bytes of UDP and 4 of VXLAN, and the frame 4 bytes later.
        let is_ours = format!("udp dport {VXLAN_PORT} @th,96,24 {vnis}");
        let probe_mac = PROBE_MAC.to_string().replace(':', "");
        sent.extend(topology.probes().next().map(|_| format!("{is_ours} @th,128,48 0x{probe_mac} {TRACE}")));
        received.clone_from(&sent);
        // Tracked, each connection of a guest would take two more entries.
        sent.push(format!("{is_ours} notrack"));
        received.push(format!("{is_ours} goto vxlan"));
        ruleset.addresses(INET, "peers", &topology.peers);
        let from_peer = VERSIONS
            .map(|ip| format!("{ip} saddr @{ip}_peers udp sport >= {VXLAN_SOURCE_PORT_MIN} notrack accept"));
        ruleset.chain(INET, "vxlan", from_peer.into_iter().chain(["drop".to_owned()]).collect());
    }
    // A port hands packets to the host while it is not in its bridge.
    let ports = topology.attachments.keys().cloned().chain(topology.probes().flat_map(names::probe));
    received
        .extend(list(ports.map(|port| format!("\"{port}\""))).map(|ports| format!("iifname {ports} drop")));
    ruleset.hook(INET, "received", "filter hook prerouting priority -310", received);
    ruleset.hook(INET, "sent", "filter hook output priority -310", sent);
}

fn add_overlay(ruleset: &mut Ruleset, network: &NetworkOrder, bridges: &str) {
    let (bridge, spec) = (names::bridge(network), &network.spec);
    let mut gateway =
        ["ct direction reply accept", "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept"]
            .map(str::to_owned)
            .to_vec();
    for router in spec.routers() {
        let ping = if router.is_ipv4() { "icmp type echo-request" } else { "icmpv6 type echo-request" };
        gateway.extend(
            ["udp dport 53", "tcp dport 53", ping]
                .map(|service| format!("{} daddr {router} {service} accept", version(router))),
        );
    }
    let (mut leave, mut enter) = (Vec::new(), Vec::new());
    if spec.has_nat() {
        leave.push(format!("oifname {bridges} drop"));
        leave.extend(
            spec.subnets().map(|subnet| format!("{} saddr {subnet} goto outside", version(subnet.address()))),
        );
        enter.push("ct status snat,dnat accept".to_owned());
    }
    for (prefix, mut rules) in [("gateway", gateway), ("leave", leave), ("enter", enter)] {
        rules.push("drop".to_owned());
        ruleset.chain(INET, &format!("{prefix}_{bridge}"), rules);
    }
}

/// With NAT a guest has the address of its host, which others trust.
fn add_outside(ruleset: &mut Ruleset, plan: &Plan) {
    ruleset.addresses(INET, "protected", &plan.protected);
    let mut rules = vec![
        "ct direction reply accept".to_owned(),
        "ct state invalid,untracked drop".to_owned(),
        format!("udp dport {VXLAN_PORT} drop"),
    ];
    // Clouds serve the credentials of a host on a link-local address.
    rules.push("ip daddr 169.254.0.0/16 drop".to_owned());
    for ip in VERSIONS {
        let overlays = plan.topology.networks.values().filter(|network| network.spec.is_overlay());
        let subnets = overlays
            .flat_map(|network| network.spec.subnets())
            .filter(|subnet| version(subnet.address()) == ip);
        rules.extend(
            list(subnets)
                .into_iter()
                .chain([format!("@{ip}_protected")])
                .map(|set| format!("{ip} daddr {set} drop")),
        );
    }
    rules.extend(
        (plan.topology.has_nat() && !plan.closed.is_empty()).then(|| format!("goto {}", closed::CHAIN)),
    );
    ruleset.chain(INET, "outside", rules);
}

/// The rules that give what leaves a subnet the address of this machine, except through `bridges`. Servers such as those of NFS take a
/// source port below 1024 as proof of root on that machine, so no guest gets one.
pub(crate) fn masquerade(subnet: Subnet, bridges: &str) -> [String; 2] {
    let ip = version(subnet.address());
    let leaves = format!("{ip} saddr {subnet} {ip} daddr != {subnet} oifname != {bridges}");
    [
        format!("{leaves} meta l4proto {{ tcp, udp, udplite, sctp, dccp }} masquerade to :1024-65535"),
        format!("{leaves} masquerade"),
    ]
}

fn add_nat(ruleset: &mut Ruleset, topology: &Topology, bridges: &str) {
    let subnets = topology
        .overlays()
        .filter(|network| network.spec.has_nat())
        .flat_map(|network| network.spec.subnets());
    let rules = subnets.flat_map(|subnet| masquerade(subnet, bridges));
    ruleset.hook(INET, "source_nat", "nat hook postrouting priority 100", rules.collect());
    let mut published = Vec::new();
    for port in topology.attachments.values().map(|attachment| &attachment.port) {
        for (address, ports) in
            port.addresses().flat_map(|address| port.publish.iter().map(move |ports| (address, ports)))
        {
            let (ip, guest) = (version(address), SocketAddr::new(address, ports.guest));
            let loopback = if address.is_ipv4() { "127.0.0.0/8" } else { "::1" };
            published.push(format!(
                "{ip} daddr != {loopback} {} dport {} dnat {ip} to {guest}",
                ports.transport, ports.host
            ));
        }
    }
    if !published.is_empty() {
        ruleset.chain(INET, "published", published);
        let to_host = "fib daddr type local goto published";
        ruleset.hook(
            INET,
            "publish_received",
            "nat hook prerouting priority -100",
            vec![format!("iifname != {bridges} {to_host}")],
        );
        ruleset.hook(INET, "publish_sent", "nat hook output priority -100", vec![to_host.to_owned()]);
    }
}
