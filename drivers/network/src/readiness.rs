//! Decides whether this host can have a network, and says why not. Pure.

use std::net::IpAddr;

use dunlin_model::network::{ETHERNET_MTU, HostNetwork, NetworkOrder, NetworkSpec, Subnet};

use crate::kernel::{Kernel, Link};
use crate::names;
use crate::plan::Topology;

/// The problem, or else a warning if there is one.
type Verdict = Result<Option<String>, String>;

pub(crate) fn of(kernel: &Kernel, topology: &Topology, own: IpAddr, network: &NetworkOrder) -> HostNetwork {
    let spec = &network.spec;
    let verdict = match (&spec.bridge, &spec.uplink) {
        (Some(name), _) => {
            interface(kernel, "bridge", name, spec).and_then(|link| bridge(kernel, topology, link, spec))
        }
        (_, Some(name)) => {
            interface(kernel, "interface", name, spec).and_then(|link| uplink(kernel, link, spec))
        }
        _ => underlay(kernel, topology, own, spec).and_then(|()| routes(kernel, topology, spec)),
    };
    match verdict {
        Ok(warning) => HostNetwork { warning: warning.unwrap_or_default(), ..HostNetwork::default() },
        Err(problem) => HostNetwork { problem, ..HostNetwork::default() },
    }
}

fn interface<'a>(kernel: &'a Kernel, noun: &str, name: &str, spec: &NetworkSpec) -> Result<&'a Link, String> {
    let link = kernel.links.get(name).ok_or_else(|| format!("there is no {noun} {name}"))?;
    if names::is_ours(name) {
        return Err(format!("{name} belongs to another network"));
    }
    match spec.mtu.filter(|mtu| u32::from(*mtu) > link.mtu) {
        Some(mtu) => Err(format!("the MTU of {name} is {}, but the network needs {mtu}", link.mtu)),
        None => Ok(link),
    }
}

fn bridge(kernel: &Kernel, topology: &Topology, link: &Link, spec: &NetworkSpec) -> Verdict {
    let name = &link.ifname;
    if link.kind() != "bridge" {
        return Err(format!("{name} is not a Linux bridge: specify it as the uplink"));
    }
    if (spec.vlan.is_some() || !spec.trunk.is_empty()) && !link.filters_vlans() {
        return Err(not_vlan_aware(name));
    }
    let is_uplink = |port: &&Link| {
        port.master.as_ref() == Some(name)
            && !names::is_ours(&port.ifname)
            && !topology.attachments.contains_key(&port.ifname)
    };
    let is_carried = |vlan: &u16| {
        kernel.links.values().filter(is_uplink).any(|port| kernel.vlans(&port.ifname).contains_key(vlan))
    };
    Ok(match spec.vlan.filter(|vlan| !is_carried(vlan)) {
        Some(vlan) => {
            Some(format!("no uplink of {name} carries VLAN {vlan}: `bridge vlan add dev UPLINK vid {vlan}`"))
        }
        None => (!link.is_up()).then(|| format!("{name} is down")),
    })
}

pub(crate) fn not_vlan_aware(bridge: &str) -> String {
    format!("bridge {bridge} is not VLAN-aware: it needs vlan_filtering")
}

/// Whatever the host itself uses is left alone.
fn uplink(kernel: &Kernel, link: &Link, spec: &NetworkSpec) -> Verdict {
    let name = &link.ifname;
    if let Some(master) = link.master.as_ref().filter(|master| !names::is_ours(master)) {
        return Err(format!("{name} is a port of {master}: use that as the bridge or uplink"));
    }
    if let Some(vlan) = spec.vlan {
        let has_vlan = |other: &&Link| {
            other.kind() == "vlan"
                && other.link.as_ref() == Some(name)
                && other.setting("id") == Some(vlan.into())
        };
        let rival = kernel.links.values().filter(has_vlan).find(|other| !names::is_ours(&other.ifname));
        return rival
            .map_or(Ok(None), |rival| Err(format!("{} already has VLAN {vlan} of {name}", rival.ifname)));
    }
    match link.global_addresses().next() {
        Some(address) => Err(format!(
            "{name} has the address {address}, which would not work in a bridge: use a VLAN, or a bridge of your own"
        )),
        None if link.kind() == "bridge" => Err(format!("{name} is a bridge: specify it as the bridge")),
        None => Ok(None),
    }
}

fn underlay(kernel: &Kernel, topology: &Topology, own: IpAddr, spec: &NetworkSpec) -> Result<(), String> {
    if own.is_loopback() {
        let problem = format!("other hosts cannot reach {own}: start the agent with --address");
        return if topology.peers.is_empty() { Ok(()) } else { Err(problem) };
    }
    let link = kernel.links.values().find(|link| link.has_address(own));
    let link = link.ok_or_else(|| format!("no interface has {own}, the --address of the agent"))?;
    let overhead = u32::from(spec.overhead_bytes(own));
    let needed = u32::from(spec.mtu.unwrap_or(ETHERNET_MTU)) + overhead;
    if link.mtu >= needed {
        return Ok(());
    }
    let (name, has, fitting) = (&link.ifname, link.mtu, link.mtu.saturating_sub(overhead));
    Err(format!(
        "the MTU of {name} is {has}, but VXLAN needs {needed}: raise it, or set the network's MTU to {fitting}"
    ))
}

fn routes(kernel: &Kernel, topology: &Topology, spec: &NetworkSpec) -> Verdict {
    let mut warning = (spec.subnet6.is_some() && !kernel.has_ipv6)
        .then(|| "the kernel has no IPv6, so the gateway has none".to_owned());
    for subnet in spec.subnets() {
        if let Some(address) =
            topology.controllers.iter().chain(&topology.peers).find(|address| subnet.contains(**address))
        {
            return Err(format!("{subnet} contains {address}, the address of a controller or host"));
        }
        for route in kernel.routes.iter().filter(|route| !names::is_ours(&route.dev)) {
            // VPNs override the default route with its two halves.
            let Some(to) =
                route.dst.parse::<Subnet>().ok().filter(|to| to.prefix_len() > 1 && to.overlaps(subnet))
            else {
                continue;
            };
            // A summary such as 10.0.0.0/8 says no more about what is in use than a default route does.
            if route.protocol == "kernel" || to.prefix_len() >= subnet.prefix_len() {
                return Err(format!("{subnet} overlaps the route to {to} on {}", route.dev));
            }
            warning = Some(format!("{subnet} shadows part of the route to {to}"));
        }
    }
    Ok(warning)
}
