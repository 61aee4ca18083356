//! The rules of security groups. Only the first packet of a connection is compared with them. Pure.

use std::collections::BTreeSet;

use dunlin_model::network::{Direction, GATEWAY_MAC, NetworkSpec, Protocol, SecurityRule};
use etherparse::IpNumber;

use super::Tracking;
use super::ruleset::{BRIDGE, INET, Ruleset, VERSIONS, dispatch, list, version};
use crate::names;
use crate::plan::Plan;

/// The bit of the packet mark that carries the state of a connection to the bridge. Kubernetes, Calico and Tailscale use higher ones.
const ESTABLISHED: u32 = 0x2000;

pub(super) fn add(ruleset: &mut Ruleset, plan: &Plan, tracking: Tracking) {
    for (group, addresses) in &plan.members {
        ruleset.addresses(BRIDGE, &format!("group_{group}"), addresses);
    }
    add_direction(ruleset, plan, tracking, Direction::Inbound);
    add_direction(ruleset, plan, tracking, Direction::Outbound);
    let in_groups =
        plan.topology.attachments.values().filter(|attachment| !attachment.port.groups.is_empty());
    let bridges: BTreeSet<_> =
        in_groups.map(|attachment| format!("\"{}\"", names::bridge(&attachment.network))).collect();
    let Some(bridges) = list(bridges).filter(|_| tracking == Tracking::Mark) else { return };
    let mark = |interface: &str| {
        vec![
            format!("{interface} != {bridges} accept"),
            format!("ct state established,related meta mark set meta mark | {ESTABLISHED:#x} accept"),
            format!("meta mark set meta mark & {:#x}", !ESTABLISHED),
        ]
    };
    ruleset.hook(INET, "mark_bridged", "filter hook prerouting priority -140", mark("iifname"));
    ruleset.hook(
        INET,
        "mark_routed",
        "filter hook forward priority -140",
        [vec![format!("iifname {bridges} accept")], mark("oifname")].concat(),
    );
    ruleset.hook(INET, "mark_local", "filter hook output priority -140", mark("oifname"));
}

/// A connection to a published port or floating address may reach the bridge with the gateway's address, which no group stops. So it
/// is compared with the rules while it still has its own.
pub(super) fn add_before_nat(ruleset: &mut Ruleset, plan: &Plan) {
    let (mut dispatch, mut groups) = (Vec::new(), BTreeSet::new());
    for (interface, nic) in plan
        .topology
        .attachments
        .iter()
        .filter(|(_, nic)| nic.port.is_exposed() && !nic.port.groups.is_empty())
    {
        let jumps = nic.port.groups.iter().map(|group| format!("jump inbound_group_{group}"));
        ruleset.chain(INET, &format!("inbound_{interface}"), jumps.chain(["drop".to_owned()]).collect());
        dispatch.extend(nic.port.addresses().map(|guest| {
            format!("{} daddr {guest} ct status dnat goto inbound_{interface}", version(guest))
        }));
        groups.extend(&nic.port.groups);
    }
    for (group, rules) in plan.rules.iter().filter(|(group, _)| groups.contains(group)) {
        let inbound = rules.iter().filter(|rule| rule.direction == Direction::Inbound);
        ruleset.chain(INET, &format!("inbound_group_{group}"), inbound.flat_map(render).collect());
    }
    for (group, addresses) in plan.members.iter().filter(|_| !groups.is_empty()) {
        ruleset.addresses(INET, &format!("group_{group}"), addresses);
    }
    ruleset.hook(INET, "exposed", "nat hook postrouting priority 90", dispatch);
}

fn add_direction(ruleset: &mut Ruleset, plan: &Plan, tracking: Tracking, direction: Direction) {
    let (name, hook, key) = match direction {
        Direction::Inbound => ("inbound", "filter hook postrouting priority -10", "oifname"),
        Direction::Outbound => ("outbound", "filter hook prerouting priority 10", "iifname"),
    };
    let mut restricting = BTreeSet::new();
    for (group, rules) in &plan.rules {
        let rules: Vec<_> =
            rules.iter().filter(|rule| rule.direction == direction).flat_map(render).collect();
        if direction == Direction::Inbound || !rules.is_empty() {
            ruleset.chain(BRIDGE, &format!("{name}_group_{group}"), rules);
            restricting.insert(group);
        }
    }
    let mut interfaces = Vec::new();
    for (interface, attachment) in &plan.topology.attachments {
        let groups = attachment.port.groups.iter().filter(|group| restricting.contains(group));
        let jumps: Vec<_> = groups.map(|group| format!("jump {name}_group_{group}")).collect();
        if !jumps.is_empty() {
            let rules = [essentials(&attachment.network.spec, direction), jumps, vec!["drop".to_owned()]];
            ruleset.chain(BRIDGE, &format!("{name}_{interface}"), rules.concat());
            interfaces.push(interface);
        }
    }
    if let Some(dispatch) = dispatch(key, name, interfaces) {
        ruleset.hook(
            BRIDGE,
            name,
            hook,
            established(tracking, direction).into_iter().chain([dispatch]).collect(),
        );
    }
}

fn established(tracking: Tracking, direction: Direction) -> Option<String> {
    let is_marked = format!("meta mark & {ESTABLISHED:#x} != 0");
    match (tracking, direction) {
        (Tracking::Bridge, _) => Some("ct state established,related accept".to_owned()),
        (Tracking::Mark, Direction::Outbound) => Some(format!("{is_marked} accept")),
        // VXLAN does not use its cache of routes for marked packets.
        (Tracking::Mark, Direction::Inbound) => {
            Some(format!("{is_marked} meta mark set meta mark & {:#x} accept", !ESTABLISHED))
        }
        (Tracking::None, _) => None,
    }
}

/// What no group can forbid: finding neighbours and an address, and the gateway itself, for DNS and `vm ssh`.
fn essentials(spec: &NetworkSpec, direction: Direction) -> Vec<String> {
    // Types 130 to 136 and 143 are multicast listener and neighbour discovery.
    let mut rules = ["ether type { arp, 0x8035 } accept", "icmpv6 type { 130-136, 143 } accept"]
        .map(str::to_owned)
        .to_vec();
    let (peer, dhcp) =
        if direction == Direction::Inbound { ("saddr", "{ 68, 546 }") } else { ("daddr", "{ 67, 547 }") };
    if spec.is_lan() {
        rules.push(format!("udp dport {dhcp} accept"));
    } else {
        rules.extend(
            spec.routers().map(|router| {
                format!("ether {peer} {GATEWAY_MAC} {} {peer} {router} accept", version(router))
            }),
        );
    }
    rules
}

/// One line for each range of ports and version of IP: thousands of anonymous sets take seconds to load.
fn render(rule: &SecurityRule) -> Vec<String> {
    let peer = if rule.direction == Direction::Inbound { "saddr" } else { "daddr" };
    let peers = match (&rule.group, rule.subnet) {
        (Some(group), _) => VERSIONS.map(|ip| format!("{ip} {peer} @{ip}_group_{group}")).to_vec(),
        (None, Some(subnet)) => vec![format!("{} {peer} {subnet}", version(subnet.address()))],
        (None, None) => vec![String::new()],
    };
    let with_ports = |transport: &str| match rule.ports.is_empty() {
        true => vec![format!("meta l4proto {transport}")],
        false => {
            rule.ports.to_string().split(',').map(|range| format!("{transport} dport {range}")).collect()
        }
    };
    let services = match rule.protocol {
        Protocol::Any => vec![String::new()],
        Protocol::Other => {
            Vec::from_iter(rule.protocol_number.map(|number| format!("meta l4proto {number}")))
        }
        Protocol::Tcp => with_ports("tcp"),
        Protocol::Udp => with_ports("udp"),
        Protocol::Icmp => [IpNumber::ICMP, IpNumber::IPV6_ICMP]
            .map(|protocol| format!("meta l4proto {}", protocol.0))
            .to_vec(),
    };
    peers
        .iter()
        .flat_map(|peer| services.iter().map(move |service| format!("{peer} {service} accept")))
        .collect()
}
