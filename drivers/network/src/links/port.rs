//! The steps that put a guest's interface on its bridge and into its VLANs. Pure.

use std::collections::BTreeMap;

use dunlin_model::network::{NetworkOrder, Port};
use dunlin_model::vm::Mac;

use super::script::Script;
use crate::firewall::Tracking;
use crate::kernel::{Kernel, Link, Tagging};
use crate::{names, readiness};

/// A bridge takes the lowest address of its ports. With this one, a guest does not change the address of its host.
const PORT_MAC: Mac = Mac([0xfe, 0xff, 0xff, 0xff, 0xff, 0xff]);

type Vlans = BTreeMap<u16, Tagging>;

/// Without a `port` it is the interface of a check.
pub(super) fn script(
    kernel: &Kernel,
    interface: &str,
    network: &NetworkOrder,
    port: Option<&Port>,
    tracking: Tracking,
) -> Result<Script, String> {
    let name = names::bridge(network);
    let bridge = kernel.links.get(&name).ok_or_else(|| format!("there is no bridge {name}"))?;
    let vlans = wanted_vlans(bridge, network, port, tracking)?;
    let mut script = Script::default();
    // That of a container appears when it starts.
    let Some(link) = kernel.links.get(interface) else { return Ok(script) };
    let is_new = link.master.as_ref() != Some(&name);
    if is_new {
        script.disable_ipv6(interface);
        script.ip(format!("link set dev {interface} down"));
        script.ip(format!("link set dev {interface} address {PORT_MAC} mtu {} master {name}", bridge.mtu));
    }
    // The gateway may still know the address from a deleted guest.
    for port in port.into_iter().filter(|_| is_new && network.spec.has_gateway()) {
        for address in port.addresses().filter(|address| address.is_ipv4() || kernel.has_ipv6) {
            script.ip(format!("neighbour replace {address} lladdr {} dev {name} nud stale", port.mac));
        }
    }
    if bridge.filters_vlans() {
        let has = if is_new { untagged(bridge.default_vlan()).collect() } else { kernel.vlans(interface) };
        set_vlans(&mut script, interface, &has, &vlans);
        if let Some(uplink) = &network.spec.uplink {
            let has = kernel.vlans(uplink);
            let all = vlans.keys().map(|vlan| (*vlan, Tagging::Tagged)).chain(has.clone()).collect();
            set_vlans(&mut script, uplink, &has, &all);
        }
    }
    // With br_netfilter, a guest's packet to its own published port is bridged back to it.
    let needs_hairpin = port.is_some_and(Port::is_exposed);
    if needs_hairpin != (link.has_hairpin() && !is_new) {
        script.ip(format!(
            "link set dev {interface} type bridge_slave hairpin {}",
            if needs_hairpin { "on" } else { "off" }
        ));
    }
    if is_new || !link.is_up() {
        script.ip(format!("link set dev {interface} up"));
    }
    Ok(script)
}

fn wanted_vlans(
    bridge: &Link,
    network: &NetworkOrder,
    port: Option<&Port>,
    tracking: Tracking,
) -> Result<Vlans, String> {
    // On an uplink, the VLAN of the network is an interface below the bridge.
    let of_network = network.spec.vlan.filter(|_| network.spec.bridge.is_some());
    let trunk = port.iter().flat_map(|port| port.trunk.iter().flatten()).map(|vlan| (vlan, Tagging::Tagged));
    let vlans: Vlans = trunk.chain(untagged(port.and_then(|port| port.vlan).or(of_network))).collect();
    // br_netfilter leaves tagged frames alone.
    let is_tracked = tracking == Tracking::Bridge || (tracking == Tracking::Mark && vlans.is_empty());
    if port.is_some_and(|port| !port.groups.is_empty()) && !is_tracked {
        return Err("security groups need the kernel module nf_conntrack_bridge".to_owned());
    }
    match vlans.is_empty() {
        true => Ok(untagged(bridge.default_vlan()).collect()),
        false if bridge.filters_vlans() => Ok(vlans),
        false => Err(readiness::not_vlan_aware(&bridge.ifname)),
    }
}

fn untagged(vlan: Option<u16>) -> impl Iterator<Item = (u16, Tagging)> {
    vlan.into_iter().map(|vlan| (vlan, Tagging::Untagged))
}

fn set_vlans(script: &mut Script, interface: &str, has: &Vlans, wanted: &Vlans) {
    for vlan in has.keys().filter(|vlan| !wanted.contains_key(vlan)) {
        script.bridge(format!("vlan del dev {interface} vid {vlan}"));
    }
    for (vlan, tagging) in wanted.iter().filter(|(vlan, tagging)| has.get(vlan) != Some(tagging)) {
        let flags = if *tagging == Tagging::Untagged { "pvid untagged" } else { "" };
        script.bridge(format!("vlan add dev {interface} vid {vlan} {flags}"));
    }
}
