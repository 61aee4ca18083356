//! Settings of NICs that reach beyond their project, and so need the right to operate hosts.

use std::collections::BTreeSet;

use dunlin_model::network::{NetworkSpec, OPEN_HOST_PORTS};
use dunlin_model::vm::VmSpec;

use crate::State;

/// Such settings of a spec, each as the end of an error message.
pub(super) fn privileges(state: &State, spec: &VmSpec) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for (nic, name) in spec.nics.iter().filter_map(|nic| Some((nic, nic.network_name()?))) {
        let network = state
            .network_named(name)
            .map(|network| &network.spec)
            .filter(|network| network.is_open_to(&spec.project));
        let is_overlay = network.is_some_and(NetworkSpec::is_overlay);
        if nic.allow_spoofing && !(is_overlay && network.is_some_and(|network| network.project.is_some())) {
            all.insert(format!("to allow spoofing on {name}, which is not an overlay of the project"));
        }
        if network.is_none_or(|network| network.trunk.is_empty()) {
            all.extend(nic.vlan.map(|vlan| format!("to choose VLAN {vlan} on {name}")));
            all.extend(
                (!nic.trunk.is_empty()).then(|| format!("to choose the VLANs {} on {name}", nic.trunk)),
            );
        }
        let reserved = network
            .filter(|network| network.project.is_none())
            .into_iter()
            .flat_map(|network| &network.reserved);
        let taken = reserved.filter(|one| one.mac.is_none() && nic.ip == Some(one.ip));
        all.extend(taken.map(|one| format!("to use {}, which is reserved on {name}", one.ip)));
        if !is_overlay {
            // Outside its range, the addresses of a LAN belong to other machines.
            let range = network.and_then(NetworkSpec::assignable);
            let outside = nic.ip.filter(|ip| !range.as_ref().is_some_and(|range| range.contains(ip)));
            all.extend(outside.map(|ip| format!("to use {ip} on {name}")));
            all.extend(nic.ip6.map(|ip| format!("to use {ip} on {name}")));
        }
        let (first, last) = OPEN_HOST_PORTS.into_inner();
        for port in nic.publish.iter().filter(|port| !OPEN_HOST_PORTS.contains(&port.host)) {
            all.insert(format!(
                "to publish port {}/{}, which is not from {first} to {last}",
                port.host, port.transport
            ));
        }
    }
    all
}
