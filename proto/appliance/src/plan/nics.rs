//! Connects the cards of an imported VM to networks of the cluster.

use dunlin_domain_xml::similar_name;
use dunlin_model::Name;
use dunlin_model::network::Network;
use dunlin_model::vm::spec::DEVICES_MAX;
use dunlin_model::vm::{Nic, NicNetwork};

use super::Options;
use crate::Loss;
use crate::machine::{Machine, SourceNic};

/// Returns the old name of each card's network.
pub(super) fn plan(machine: &mut Machine, options: &Options, networks: &[Network]) -> Vec<String> {
    let sources = std::mem::take(&mut machine.nics);
    let project = machine.spec.project.clone();
    let networks: Vec<&Network> =
        networks.iter().filter(|network| network.spec.is_open_to(&project)).collect();
    let mut old_names = Vec::new();
    let boots = machine
        .boot_nic
        .as_ref()
        .map(|key| sources.iter().position(|nic| nic.key == *key).unwrap_or_default());
    for (index, source) in sources.into_iter().enumerate() {
        if machine.spec.nics.len() == DEVICES_MAX {
            machine.remark(Loss::Nic, &source.key, format!("a VM has at most {DEVICES_MAX} cards"));
            continue;
        }
        let nic = connect(&source, options, &networks, machine);
        machine.spec.nics.push(Nic { boot_order: (boots == Some(index)).then_some(1), ..nic });
        old_names.push(source.network);
    }
    old_names
}

fn connect(source: &SourceNic, options: &Options, networks: &[&Network], machine: &mut Machine) -> Nic {
    let SourceNic { key, model, mac, network: old, vlan, trunk, link_down } = source;
    let card = Nic { mac: *mac, model: *model, link_down: *link_down, ..Nic::default() };
    let named = |name: &str| {
        networks.iter().copied().find(|network| network.metadata.name.as_str().eq_ignore_ascii_case(name))
    };
    let mapped =
        vlan.and_then(|vlan| options.mapped(&format!("{old}.{vlan}"))).or_else(|| options.mapped(old));
    let (name, found): (Option<Name>, _) = match mapped {
        Some(name) => {
            (Some(name.clone()), networks.iter().copied().find(|network| network.metadata.name == *name))
        }
        None => {
            // Release 0.4 has asked for networks whose names lack all letters beyond ASCII.
            let similar = similar_name(old)
                .filter(|name| named(name.as_str()).is_some())
                .or_else(|| crate::text::name(old));
            let found = on_bridge(source, networks).or_else(|| named(similar.as_ref()?.as_str()));
            // No other network can stand in for a VLAN.
            let kept = similar.filter(|_| vlan.is_some() || !trunk.is_empty());
            (found.map(|network| network.metadata.name.clone()).or(kept), found)
        }
    };
    let Some(name) = name else {
        let default = named("default").map(|network| network.metadata.name.clone());
        let instead = if default.is_some() { "the default network" } else { "the hypervisor's NAT" };
        machine.remark(
            Loss::Nic,
            &format!("network {old:?} of {key}"),
            format!("the card is on {instead}; --map chooses a network"),
        );
        return Nic { network: default.map_or(NicNetwork::User, NicNetwork::Network), ..card };
    };
    let card = Nic { network: NicNetwork::Network(name.clone()), ..card };
    match found.map(|network| &network.spec) {
        Some(spec) if !spec.is_lan() || spec.vlan.is_some() => {
            if vlan.is_some() && *vlan != spec.vlan || !trunk.is_empty() {
                machine.remark(
                    Loss::Nic,
                    &format!("VLANs of {key}"),
                    format!("cards on the network {name} cannot choose any"),
                );
            }
            card
        }
        _ => Nic { vlan: *vlan, trunk: trunk.clone(), ..card },
    }
}

/// The network on the bridge that the card was on: the one for its VLAN, or else one without a VLAN.
fn on_bridge<'a>(source: &SourceNic, networks: &[&'a Network]) -> Option<&'a Network> {
    let with = |vlan| {
        networks.iter().copied().find(|network| {
            network.spec.bridge.as_ref() == Some(&source.network) && network.spec.vlan == vlan
        })
    };
    with(source.vlan).or_else(|| with(None))
}
