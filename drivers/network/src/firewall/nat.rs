//! Rules that translate addresses: the way out, published ports and floating addresses. Pure.

use std::net::SocketAddr;

use dunlin_model::network::Subnet;

use super::groups;
use super::ruleset::{BRIDGE, INET, Ruleset, VERSIONS, list, version};
use crate::desired::Attachment;
use crate::names;
use crate::plan::{Plan, Topology};

const HAS_PORTS: &str = "meta l4proto { tcp, udp, udplite, sctp, dccp }";

pub(super) fn add(ruleset: &mut Ruleset, plan: &Plan) {
    let (topology, bridges) = (&plan.topology, format!("\"{}*\"", names::BRIDGE));
    let subnets: Vec<_> = topology
        .overlays()
        .filter(|network| network.spec.has_nat())
        .flat_map(|network| network.spec.subnets())
        .collect();
    let mut rules: Vec<_> =
        exposed(topology).flat_map(|(_, nic)| source_rules(topology, nic, &subnets)).collect();
    rules.extend(subnets.iter().flat_map(|subnet| masquerade(*subnet, &bridges)));
    ruleset.hook(INET, "source_nat", "nat hook postrouting priority 100", rules);
    if exposed(topology).next().is_some() {
        add_destinations(ruleset, topology, &bridges);
        groups::add_before_nat(ruleset, plan);
        add_hairpins(ruleset, topology);
    }
}

fn exposed(topology: &Topology) -> impl Iterator<Item = (&String, &Attachment)> {
    topology.attachments.iter().filter(|(_, nic)| nic.port.is_exposed())
}

/// The rules that give what leaves a subnet the address of this machine, except through `bridges`. Servers such as those of NFS take a
/// source port below 1024 as proof of root on that machine, so no guest gets one.
pub(crate) fn masquerade(subnet: Subnet, bridges: &str) -> [String; 2] {
    let ip = version(subnet.address());
    let leaves = format!("{ip} saddr {subnet} {ip} daddr != {subnet} oifname != {bridges}");
    [format!("{leaves} {HAS_PORTS} masquerade to :1024-65535"), format!("{leaves} masquerade")]
}

/// A client gets the address of the gateway where the guest's replies could take another way.
fn source_rules(
    topology: &Topology,
    Attachment { port, network, .. }: &Attachment,
    subnets: &[Subnet],
) -> Vec<String> {
    let mut rules = Vec::new();
    for (guest, router) in port.addresses().zip(network.spec.routers()) {
        let ip = version(guest);
        let neighbours = list(subnets.iter().filter(|subnet| version(subnet.address()) == ip))
            .filter(|_| port.has_router());
        let clients = neighbours.map(|subnets| format!("{ip} saddr {subnets}")).unwrap_or_default();
        rules.push(format!("{ip} daddr {guest} ct status dnat {clients} snat {ip} to {router}"));
    }
    if let (Some(guest), Some(floating), Some(lan)) = (port.ip, port.floating, &topology.floating_lan) {
        let leaves = format!("ip saddr {guest} oifname \"{}\"", lan.interface);
        rules.extend([
            format!("{leaves} {HAS_PORTS} snat ip to {floating}:1024-65535"),
            format!("{leaves} snat ip to {floating}"),
        ]);
    }
    rules
}

fn add_destinations(ruleset: &mut Ruleset, topology: &Topology, bridges: &str) {
    let (mut published, mut received, mut sent) = (Vec::new(), Vec::new(), Vec::new());
    for (tap, Attachment { port, .. }) in exposed(topology) {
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
        // The route to the tap says that the guest runs here.
        if let Some((floating, guest)) = port.floating.zip(port.ip) {
            received.push(format!("ip daddr {floating} fib daddr oifname \"{tap}\" dnat ip to {guest}"));
            sent.push(format!("ip daddr {floating} oifname \"{tap}\" dnat ip to {guest}"));
        }
    }
    // A published port 53 must not take the gateway's queries.
    for ip in VERSIONS {
        let routers = topology
            .overlays()
            .flat_map(|network| network.spec.routers())
            .filter(|router| version(*router) == ip);
        received
            .extend(list(routers).map(|routers| format!("iifname {bridges} {ip} daddr {routers} accept")));
    }
    ruleset.chain(INET, "published", published);
    for (name, hook, mut rules) in
        [("publish_received", "prerouting", received), ("publish_sent", "output", sent)]
    {
        rules.push("fib daddr type local goto published".to_owned());
        ruleset.hook(INET, name, &format!("nat hook {hook} priority -100"), rules);
    }
}

/// A guest that got its own multicasts back would take its addresses for duplicates.
fn add_hairpins(ruleset: &mut Ruleset, topology: &Topology) {
    let pairs = list(exposed(topology).map(|(tap, _)| format!("\"{tap}\" . \"{tap}\"")));
    let own = exposed(topology).map(|(_, nic)| format!("ether daddr {} accept", nic.port.mac));
    ruleset.chain(BRIDGE, "hairpin", own.chain(["drop".to_owned()]).collect());
    ruleset.hook(
        BRIDGE,
        "hairpins",
        "filter hook forward priority -10",
        Vec::from_iter(pairs.map(|pairs| format!("iifname . oifname {pairs} goto hairpin"))),
    );
}
