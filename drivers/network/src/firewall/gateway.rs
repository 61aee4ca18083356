//! Rules between guests and their host: what they may reach, and who may send VXLAN. Pure.

use dunlin_model::network::{GATEWAY_MAC, NetworkOrder, Transport, VXLAN_PORT};

use super::closed;
use super::ruleset::{BRIDGE, INET, Ruleset, VERSIONS, dispatch, list, version};
use super::sources::TRACE;
use crate::dns::server::GATEWAY_PORT;
use crate::names;
use crate::packet::PROBE_MAC;
use crate::plan::{Plan, Topology};

/// Hosts send VXLAN from ports above those that Linux gives to sockets. So a guest behind QEMU's user-mode NAT, whose packets have the
/// address of its host, cannot inject frames.
pub(crate) const VXLAN_SOURCE_PORT_MIN: u16 = 61_000;
/// The first and the last chain that a probe of the way out passes. The last one drops it.
pub(crate) const PROBE_CHAINS: [&str; 2] = ["probe_enters", "probe_leaves"];
/// For containers in a guest, which do not know the overlay's MTU.
const CLAMP_MSS: &str = "tcp flags syn tcp option maxseg size set rt mtu";

pub(super) fn add(ruleset: &mut Ruleset, plan: &Plan) {
    let topology = &plan.topology;
    let (bridges, tunnels) = (format!("\"{}*\"", names::BRIDGE), format!("\"{}*\"", names::VXLAN));
    let overlays = || topology.overlays().map(names::bridge);
    add_underlay(ruleset, topology);
    for network in topology.overlays() {
        add_overlay(ruleset, network, &bridges);
    }
    // The bridge of an uplink has no gateway.
    ruleset.chain(
        INET,
        "gateways",
        dispatch("iifname", "gateway", overlays()).into_iter().chain(["drop".to_owned()]).collect(),
    );
    // After other firewalls, which see DNS on its usual port.
    ruleset.hook(
        INET,
        "input",
        "filter hook input priority 300",
        vec![format!("iifname {bridges} goto gateways")],
    );
    for (chain, (priority, verdict)) in PROBE_CHAINS.into_iter().zip([(-300, "accept"), (300, "drop")]) {
        ruleset.hook(
            INET,
            chain,
            &format!("filter hook forward priority {priority}"),
            for_probes(topology, verdict),
        );
    }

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
        for_probes(topology, "accept").into_iter().chain(forward.into_iter().flatten()).collect(),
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
    }
}

/// A rule for each gateway that is being probed. The probes come from the address of the subnet itself.
fn for_probes(topology: &Topology, action: &str) -> Vec<String> {
    let probed = topology
        .segments
        .values()
        .filter(|segment| !segment.probes.is_empty() && segment.network.spec.has_gateway());
    probed
        .filter_map(|segment| Some(format!("ip saddr {} {action}", segment.network.spec.subnet?.address())))
        .collect()
}

fn add_underlay(ruleset: &mut Ruleset, topology: &Topology) {
    let (mut received, mut sent) = (Vec::new(), Vec::new());
    if let Some(vnis) = list(topology.overlays().map(|network| network.vni)) {
        // The identifier follows 8 bytes of UDP and 4 of VXLAN, and the frame 4 bytes later.
        let is_ours = format!("udp dport {VXLAN_PORT} @th,96,24 {vnis}");
        let probe_mac = PROBE_MAC.to_string().replace(':', "");
        sent.extend(topology.probes().next().map(|_| format!("{is_ours} @th,128,48 0x{probe_mac} {TRACE}")));
        // br_netfilter shows the frames between guests here too.
        received.push("ct state untracked accept".to_owned());
        received.extend(sent.iter().cloned());
        if let Some(vnis) =
            list(topology.overlays().filter(|network| network.spec.is_encrypted()).map(|network| network.vni))
        {
            let (is_encrypted, tunnel) =
                (format!("udp dport {VXLAN_PORT} @th,96,24 {vnis}"), names::WIREGUARD);
            sent.push(format!("{is_encrypted} oifname != \"{tunnel}\" drop"));
            received.push(format!(
                "{is_encrypted} iifname \"{tunnel}\" udp sport >= {VXLAN_SOURCE_PORT_MIN} notrack accept"
            ));
            received.push(format!("{is_encrypted} drop"));
        }
        // Tracked, each connection of a guest would take two more entries.
        sent.push(format!("{is_ours} notrack accept"));
        received.push(format!("{is_ours} goto from_peers"));
        sent.extend(["udp", "tcp"].map(|transport| {
            format!(
                "oifname \"{}*\" {transport} sport {GATEWAY_PORT} {transport} sport set 53",
                names::BRIDGE
            )
        }));
        received.extend(for_probes(topology, TRACE));
        ruleset.addresses(INET, "peers", &topology.peers);
        let from_peer = VERSIONS
            .map(|ip| format!("{ip} saddr @{ip}_peers udp sport >= {VXLAN_SOURCE_PORT_MIN} notrack accept"));
        ruleset.chain(INET, "from_peers", from_peer.into_iter().chain(["drop".to_owned()]).collect());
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
    let mut gateway = [
        "ct direction reply accept",
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        "ip6 daddr fe80::/64 icmpv6 type echo-request accept",
    ]
    .map(str::to_owned)
    .to_vec();
    let [udp, tcp] =
        ["udp", "tcp"].map(|transport| format!("{transport} dport 53 {transport} dport set {GATEWAY_PORT}"));
    for router in spec.routers() {
        let ping = if router.is_ipv4() { "icmp type echo-request" } else { "icmpv6 type echo-request" };
        gateway.extend(
            [&udp, &tcp, ping].map(|service| format!("{} daddr {router} {service} accept", version(router))),
        );
    }
    let (mut leave, mut enter) = (Vec::new(), Vec::new());
    if spec.is_forwarded() {
        leave.extend([
            CLAMP_MSS.to_owned(),
            format!("oifname {bridges} ct status dnat accept"),
            format!("oifname {bridges} drop"),
        ]);
        leave.extend(
            spec.subnets().map(|subnet| format!("{} saddr {subnet} goto outside", version(subnet.address()))),
        );
        enter.extend([CLAMP_MSS, "ct status snat,dnat accept"].map(str::to_owned));
    }
    for subnet in spec.subnets().filter(|_| spec.routed) {
        let ip = version(subnet.address());
        enter.push(format!("{ip} saddr != {subnet} {ip} daddr {subnet} accept"));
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
    rules.extend(plan.topology.has_encryption().then(|| format!("oifname \"{}\" drop", names::WIREGUARD)));
    for transport in [Transport::Tcp, Transport::Udp] {
        let ports =
            plan.published.iter().filter(|port| port.0 == transport).map(|port| (port.1, port.2)).collect();
        ruleset.ports(INET, &format!("published_{transport}"), &ports);
        rules.extend(
            VERSIONS.map(|ip| format!("{ip} daddr . {transport} dport @{ip}_published_{transport} accept")),
        );
    }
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
        (plan.topology.forwards() && !plan.closed.is_empty()).then(|| format!("goto {}", closed::CHAIN)),
    );
    ruleset.chain(INET, "outside", rules);
}
