//! Lists, reads and defines networks. Their life cycle is that of [`definable`].

mod update;

use std::borrow::Cow;

use dunlin_domain_xml::network as xml;
use dunlin_libvirt_wire::calls::{
    Address, ConnectListAllNetworks, ConnectListDefinedNetworks, ConnectListNetworks,
    ConnectNumOfDefinedNetworks, ConnectNumOfNetworks, Lease, NetworkCreate, NetworkCreateXml,
    NetworkCreateXmlFlags, NetworkDefineXml, NetworkDefineXmlFlags, NetworkDestroy, NetworkGetAutostart,
    NetworkGetBridgeName, NetworkGetDhcpLeases, NetworkGetXml, NetworkIsActive, NetworkIsPersistent,
    NetworkLookupByName, NetworkLookupByUuid, NetworkSetAutostart, NetworkUndefine,
};
use dunlin_libvirt_wire::fault::NO_NETWORK;
use dunlin_libvirt_wire::types as wire;
use dunlin_libvirt_wire::types::Counted;
use dunlin_model::network::{Network, NetworkSpec, NetworkStatus};
use dunlin_model::vm::{Nic, NicNetwork, Vm, VmPhase};
use dunlin_model::{Kind, Labels, Level, Metadata, Name, NetworkId};
use uuid::Uuid;

use super::definable::{self, Definable, Mode};
use super::guests::address;
use super::lists::{count, counted, first, passes_activation};
use crate::activation::Activation;
use crate::error::{Error, Result};
use crate::session::{SHORT_WAIT, Session};
use crate::state;
use crate::table::Table;
use crate::view::View;

pub(super) fn add(table: &mut Table) {
    table.read(|view, call: &ConnectListAllNetworks| {
        let listed =
            view.networks().filter(|network| passes_activation(call.flags, network.activation(view)));
        counted(call.need_results, listed.map(|network| reference(&network)))
    });
    table.read(|view, _: &ConnectNumOfNetworks| count(names(view, true)));
    table.read(|view, call: &ConnectListNetworks| first(call.max, names(view, true)));
    table.read(|view, _: &ConnectNumOfDefinedNetworks| count(names(view, false)));
    table.read(|view, call: &ConnectListDefinedNetworks| first(call.max, names(view, false)));
    table.read(|view, NetworkLookupByName { name }| {
        let found = view.network_named(name).map(|network| reference(&network));
        found.ok_or_else(|| Error::new(NO_NETWORK, format_args!("no network with matching name '{name}'")))
    });
    table.read(|view, call: &NetworkLookupByUuid| {
        // A project may have chosen the UUID of an older network that it cannot see.
        let matching = view.networks().filter(|network| network.uuid().into_bytes() == call.uuid);
        let oldest = matching.min_by_key(|network| network.metadata.created);
        oldest.map(|network| reference(&network)).ok_or_else(|| missing(call.uuid))
    });
    table.read(document);
    table.read(|view, call: &NetworkIsActive| Ok(activation(view, &call.network)?.is_active().into()));
    table
        .read(|view, call: &NetworkIsPersistent| Ok(activation(view, &call.network)?.is_persistent().into()));
    table.read(|view, call: &NetworkGetAutostart| Ok(activation(view, &call.network)?.autostart.into()));
    table.read(|view, call: &NetworkGetBridgeName| Ok(xml::bridge_name(&*find(view, &call.network)?)));
    table.read(leases);
    add_writes(table);
}

fn add_writes(table: &mut Table) {
    table.call(|session, NetworkDefineXml { xml }| define(session, xml, Mode::Define));
    table.call(|session, NetworkCreateXml { xml }| define(session, xml, Mode::Create));
    // Their only flag asks for validation, which every document gets.
    table.call(|session, NetworkDefineXmlFlags { xml, .. }| define(session, xml, Mode::Define));
    table.call(|session, NetworkCreateXmlFlags { xml, .. }| define(session, xml, Mode::Create));
    table.call(update::update);
    table.call(|session, NetworkCreate { network }| async move {
        definable::start(&session, &*find(&session.view()?, &network)?).await
    });
    table.call(|session, NetworkSetAutostart { network, autostart }| async move {
        definable::set_autostart(&session, &*find(&session.view()?, &network)?, autostart != 0).await
    });
    table.call(|session, NetworkDestroy { network }| async move {
        definable::destroy(&session, &released(&session, &network).await?).await
    });
    table.call(|session, NetworkUndefine { network }| async move {
        definable::undefine(&session, &released(&session, &network).await?).await
    });
}

impl Definable for Network {
    const KIND: Kind = Kind::Network;
    const NOUN: &'static str = "network";

    fn redefinable<'v>(view: &'v View<'_>) -> impl Iterator<Item = Cow<'v, Self>> {
        view.networks().filter(|network| !network.spec.host_defined)
    }

    fn identity(&self) -> (&Name, Uuid, &Labels) {
        (&self.metadata.name, self.metadata.uid.0, &self.metadata.labels)
    }

    fn labels_mut(&mut self) -> &mut Labels {
        &mut self.metadata.labels
    }

    fn is_used(&self, view: &View<'_>) -> bool {
        view.inventory.count_nics(self, state::is_active) > 0
    }

    /// Keeps what the XML cannot say, and the defaults that it spells out.
    fn redefined(&self, Self { spec: new, .. }: Self) -> Result<Self> {
        let (NetworkSpec { project, trunk, dns, filter, range, gateway, subnet6, .. }, shown) =
            (self.spec.clone(), self.effective());
        let range = if (new.subnet, new.assignable()) == (shown.subnet, shown.assignable()) {
            range
        } else {
            new.range
        };
        let gateway =
            if (new.subnet, new.router()) == (shown.subnet, shown.router()) { gateway } else { new.gateway };
        let subnet6 = if new.subnet6 == shown.subnet6 { subnet6 } else { new.subnet6 };
        Ok(Self {
            spec: NetworkSpec { project, trunk, subnet6, range, gateway, dns, filter, ..new },
            ..self.clone()
        })
    }
}

fn find<'v>(view: &'v View<'_>, handle: &wire::Network) -> Result<Cow<'v, Network>> {
    let found = view.network_named(&handle.name).filter(|network| network.uuid().into_bytes() == handle.uuid);
    found.ok_or_else(|| missing(handle.uuid))
}

fn missing(uuid: wire::Uuid) -> Error {
    Error::new(NO_NETWORK, format_args!("no network with matching uuid '{}'", Uuid::from_bytes(uuid)))
}

fn activation(view: &View<'_>, handle: &wire::Network) -> Result<Activation> {
    Ok(find(view, handle)?.activation(view))
}

fn reference(network: &Network) -> wire::Network {
    wire::Network { name: network.metadata.name.to_string(), uuid: network.uuid().into_bytes() }
}

fn names(view: &View<'_>, is_active: bool) -> impl Iterator<Item = String> {
    let listed = view.networks().filter(move |network| network.activation(view).is_active() == is_active);
    listed.map(|network| network.metadata.name.to_string())
}

/// Stopped domains count as connections, since they keep a network from being undefined. Vagrant goes by that number.
fn document(view: &View<'_>, call: &NetworkGetXml) -> Result<String> {
    const INACTIVE: u32 = 1;
    let network = find(view, &call.network)?;
    let nics =
        if call.flags & INACTIVE == 0 { view.inventory.count_nics(&network, state::exists) } else { 0 };
    Ok(xml::write(&network, NetworkId(network.uuid()), nics)?)
}

/// A network, once the domains that have just been removed from it are gone.
async fn released(session: &Session, handle: &wire::Network) -> Result<Network> {
    let network = find(&session.view()?, handle)?.into_owned();
    let is_leaving = |vm: &Vm| vm.status.phase == VmPhase::Deleting;
    session
        .until(SHORT_WAIT, |inventory| (inventory.count_nics(&network, is_leaving) == 0).then_some(()))
        .await?;
    Ok(network)
}

async fn define(session: Session, text: String, mode: Mode) -> Result<wire::Network> {
    let (name, uuid, mut spec) = xml::parse(&text)?;
    spec.project.clone_from(&session.options()?.project);
    if session.inventory()?.level() < Level::MORE_NETWORKING {
        // Release 0.4 accepted these, and left them out.
        (spec.no_dhcp, spec.no_dns, spec.domain, spec.authoritative) = Default::default();
        spec.xml.take_if(|xml| xml.metadata.is_empty());
    }
    if !session.inventory()?.is_strict() {
        read_leniently(&session.view()?, &name, &mut spec);
    }
    let metadata = Metadata::new(name.clone(), NetworkId(Uuid::nil()), Labels::new());
    let network = Network { metadata, spec, status: NetworkStatus::default() };
    let uuid = definable::define(&session, network, uuid.map(|uuid| uuid.0), mode).await?;
    Ok(wire::Network { name: name.to_string(), uuid: uuid.into_bytes() })
}

/// Release 0.4 served DHCP and DNS whatever a document said, so guests may depend on them. It ignored the name of an overlay's bridge.
fn read_leniently(view: &View<'_>, name: &Name, spec: &mut NetworkSpec) {
    let stored = view.network_named(name.as_str());
    spec.no_dhcp &= stored.as_ref().is_some_and(|stored| stored.spec.no_dhcp);
    spec.no_dns &= stored.as_ref().is_some_and(|stored| stored.spec.no_dns);
    if spec.validate_request().is_err()
        && let Some(xml) = &mut spec.xml
    {
        xml.bridge = None;
    }
}

/// Puts a NIC that names a bridge on the network with that bridge, among those that its VM's project may use.
pub(super) fn resolve_bridge(view: &View<'_>, project: &Name, nic: &mut Nic) -> Result<()> {
    let Some(name) = nic.network_name().filter(|name| view.network_named(name.as_str()).is_none()) else {
        return Ok(());
    };
    let has_bridge = |network: &Network| {
        network.spec.is_open_to(project)
            && network.spec.vlan.is_none()
            && xml::bridge_name(network) == name.as_str()
    };
    let found: Vec<_> = view
        .networks()
        .filter(|network| has_bridge(network))
        .map(|network| network.metadata.name.clone())
        .collect();
    match &found[..] {
        [] => {}
        [only] => nic.network = NicNetwork::Network(only.clone()),
        [one, other, ..] => {
            return Err(Error::argument(format_args!(
                "networks '{one}' and '{other}' both have the bridge {name}; name the network"
            )));
        }
    }
    Ok(())
}

/// Starts the networks of NICs that are about to be connected, and refuses those that were stopped.
pub(super) async fn start_for(session: &Session, nics: &[Nic]) -> Result<()> {
    for nic in nics {
        let view = session.view()?;
        if let Some(network) = nic.network_name().and_then(|name| view.network_named(name.as_str())) {
            Box::pin(definable::start_for_use(session, &*network)).await?;
        }
    }
    Ok(())
}

/// Why one of these NICs can be connected on no host.
pub(super) fn obstacle(view: &View<'_>, nics: &[Nic]) -> Option<String> {
    nics.iter().filter_map(Nic::network_name).find_map(|name| match view.network_named(name.as_str()) {
        Some(network) => Some(format!("network {name}: {}", view.inventory.network_problem(&network)?)),
        None => Some(format!(
            "if {name} is a bridge of the hosts, run `dunlin network create {name} --bridge {name}`"
        )),
    })
}

/// An address belongs to its VM for good, so no lease expires.
fn leases(view: &View<'_>, call: &NetworkGetDhcpLeases) -> Result<Counted<Lease>> {
    let (network, mac) = (find(view, &call.network)?, call.mac.as_deref().map(str::parse).transpose()?);
    let mut leases = Vec::new();
    for vm in view.vms().filter(|vm| state::is_active(vm)) {
        let ports =
            vm.status.ports.iter().filter(|port| {
                port.network == network.metadata.name && mac.is_none_or(|mac| port.mac == mac)
            });
        leases.extend(ports.filter_map(|port| {
            let Address { family, address, prefix } = address(view, &vm, port.ip?.into());
            let (mac, host_name) = (Some(port.mac.to_string()), Some(vm.metadata.name.to_string()));
            Some(Lease {
                interface: xml::bridge_name(&network),
                expiry_s: 0,
                family,
                mac,
                iaid: None,
                address,
                prefix,
                host_name,
                client_id: None,
            })
        }));
    }
    counted(call.need_results, leases)
}
