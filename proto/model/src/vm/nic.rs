//! Network cards of a VM, and the networks that they are connected to.

use core::net::{Ipv4Addr, Ipv6Addr};
use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fields::{self, FieldClass, Fields as _};
use super::{Mac, MachineType, NicLimits};
use crate::invalid::in_range;
use crate::network::{
    DNS_MAX, Floating, NetworkSpec, Port, PublishedPort, Ranges, Subnet, Transport, VXLAN_PORT,
    validate_vlans,
};
use crate::{Invalid, Level, Name};

/// Most security groups of a NIC: a new connection is compared with each.
const GROUPS_MAX: u64 = 16;
/// Most published ports of a NIC. A VM that needs more belongs on a LAN.
const PUBLISHED_MAX: u64 = 64;

/// One network card. The fields from `ip` to `dns` need a managed network, and those up to `floating` change at once while the VM runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = fields::annotate::<Self>)]
pub struct Nic {
    /// MAC address. Assigned when the VM is created, if it is not given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<Mac>,
    /// Model of the card.
    #[serde(default)]
    pub model: NicModel,
    /// Network that the card is connected to.
    #[serde(default)]
    pub network: NicNetwork,
    /// Limits of the throughput.
    #[serde(default, skip_serializing_if = "NicLimits::is_none")]
    pub limits: NicLimits,
    /// IPv4 address. By default the network assigns one, which is in `status.ports`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<Ipv4Addr>,
    /// IPv6 address, which has to be configured in the guest too. By default it follows from the MAC address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip6: Option<Ipv6Addr>,
    /// Security groups. Without any, all connections are allowed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<Name>,
    /// The guest may send with other addresses, as a router or keepalived does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_spoofing: bool,
    /// Ports of the VM's host that are forwarded to this card, on an overlay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<PublishedPort>,
    /// The VLAN of untagged frames, on a LAN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// VLANs that the guest gets with their tags, on a LAN.
    #[serde(default, skip_serializing_if = "Ranges::is_empty")]
    pub trunk: Ranges,
    /// An address on the hosts' LAN that leads to this card wherever the VM runs, on an overlay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating: Option<Floating>,
    /// The guest's default route is on this card. By default it is on the first one that can have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub default_route: bool,
    /// Makes `ip` a static address, on a network without a subnet. cloud-init sets it when the VM starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_len: Option<u8>,
    /// The router for a static address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<Ipv4Addr>,
    /// The DNS servers for a static address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<Ipv4Addr>,
    /// Its place in the boot order; lower numbers go first. None: the VM does not boot from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_order: Option<u32>,
    /// Its cable is unplugged. Changes at once while the VM runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub link_down: bool,
    /// In a backup or a recovered VM: the address that the network had assigned. The card gets it again if it is free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_ip: Option<Ipv4Addr>,
}

impl Nic {
    /// The card without the settings of its port, which are no concern of the hypervisor.
    #[must_use]
    pub fn card(&self) -> Self {
        let mut card = Self::default();
        card.copy_fields(self, |field| field.class != FieldClass::Live);
        card
    }

    /// The lowest feature level at which every controller and agent can read it.
    pub(super) fn level(&self) -> Level {
        let of_model = match self.model {
            NicModel::E1000e => Level::MORE_MACHINE,
            NicModel::Vmxnet3 => Level::MORE_DEVICES,
            NicModel::Virtio | NicModel::E1000 | NicModel::Rtl8139 => Level::OLDEST,
        };
        of_model.max(self.field_level())
    }

    /// Is it the same device to the guest, on the same network?
    #[must_use]
    pub fn is_same_device(&self, other: &Self) -> bool {
        (self.mac, self.model, &self.network) == (other.mac, other.model, &other.network)
    }

    /// Has it settings that need a managed network?
    #[must_use]
    pub fn needs_port(&self) -> bool {
        *self != Self { last_ip: self.last_ip, ..self.card() }
    }

    /// The name of its network, if that has one.
    #[must_use]
    pub const fn network_name(&self) -> Option<&Name> {
        match &self.network {
            NicNetwork::Network(name) => Some(name),
            NicNetwork::User | NicNetwork::Tap(_) => None,
        }
    }

    /// Is this its port, among those of its VM?
    #[must_use]
    pub fn has_port(&self, port: &Port) -> bool {
        self.mac == Some(port.mac) && self.network_name() == Some(&port.network)
    }

    fn validate_port(&self) -> Result<(), Invalid> {
        in_range("groups", self.groups.len() as u64, 0..=GROUPS_MAX)?;
        in_range("publish", self.publish.len() as u64, 0..=PUBLISHED_MAX)?;
        if self.network_name().is_none() && self.needs_port() {
            let problem = "addresses, security groups, published ports and VLANs need a managed network";
            return Err(Invalid::new("network", problem, "a network from `dunlin network create`"));
        }
        if self.publish.iter().any(|port| (port.transport, port.host) == (Transport::Udp, VXLAN_PORT)) {
            return Err(Invalid::new(
                "publish",
                format!("hosts need UDP port {VXLAN_PORT} for VXLAN"),
                "another port",
            ));
        }
        if !self.trunk.is_empty() && !self.groups.is_empty() {
            return Err(Invalid::new(
                "groups",
                "a trunk cannot have security groups",
                "none, or a NIC for each VLAN",
            ));
        }
        validate_vlans(self.vlan, &self.trunk)
    }

    pub(super) fn validate(&self, machine: MachineType) -> Result<(), Invalid> {
        if !machine.is_pc() && self.model != NicModel::Virtio {
            let problem = if machine == MachineType::Microvm {
                "microvm has no PCI bus"
            } else {
                "only a PC has this card"
            };
            return Err(Invalid::new("model", problem, "virtio"));
        }
        self.validate_port()?;
        self.validate_static()?;
        self.limits.validate().map_err(|e| e.under("limits"))?;
        match &self.network {
            NicNetwork::User if !self.limits.is_none() => {
                let problem = "a NIC behind the hypervisor's NAT cannot have limits";
                Err(Invalid::new("limits", problem, "none, or a network with a bridge"))
            }
            NicNetwork::Tap(name) if name.is_empty() || name.len() > 15 || name.contains(['/', ' ']) => {
                Err(Invalid::new(
                    "network.tap",
                    format!("{name:?} is not the name of an interface"),
                    "1 to 15 bytes without / or space",
                ))
            }
            _ => Ok(()),
        }
    }

    fn validate_static(&self) -> Result<(), Invalid> {
        in_range("dns", self.dns.len() as u64, 0..=DNS_MAX)?;
        if self.prefix_len.is_none() && self.gateway.is_none() && self.dns.is_empty() {
            return Ok(());
        }
        let allowed = "a host address with its prefix length, as in ip=10.0.0.50/24";
        let (ip, length) = self
            .ip
            .zip(self.prefix_len)
            .ok_or_else(|| Invalid::new("ip", "a static address needs ip and prefix_len", allowed))?;
        let subnet =
            Subnet::around(ip, length).filter(|subnet| length > 30 || (length > 0 && subnet.has_host(ip)));
        let subnet =
            subnet.ok_or_else(|| Invalid::new("ip", format!("{ip}/{length} cannot be used"), allowed))?;
        // Hosting providers give out single addresses, whose router is in no subnet of the guest.
        match self.gateway.filter(|gateway| *gateway == ip || (length < 32 && !subnet.contains(*gateway))) {
            Some(gateway) => Err(Invalid::new(
                "gateway",
                format!("{gateway} cannot be the router of {ip}"),
                format!("another address in {subnet}"),
            )),
            None => Ok(()),
        }
    }

    /// Removes the addresses that were chosen for it on its network.
    pub fn clear_addresses(&mut self) {
        (self.ip, self.ip6, self.last_ip, self.prefix_len, self.gateway, self.dns) = Default::default();
    }

    /// Can the guest have a router on it? Where others serve DHCP, that is assumed.
    #[must_use]
    pub fn may_route(&self, network: Option<&NetworkSpec>) -> bool {
        if self.prefix_len.is_some() {
            return self.gateway.is_some();
        }
        network.is_none_or(|network| network.is_forwarded() || !network.has_gateway())
    }

    /// The index of the card with a guest's default route, among all its cards with their networks.
    pub fn with_default_route<'a>(
        nics: impl Iterator<Item = (&'a Self, Option<&'a NetworkSpec>)>,
    ) -> Option<usize> {
        let routing = nics.enumerate().filter(|(_, (nic, network))| nic.may_route(*network));
        // Such a card is usually the inner side of a router.
        let is_inner = |nic: &Self, network: Option<&NetworkSpec>| {
            nic.gateway.is_none()
                && (!nic.trunk.is_empty()
                    || network
                        .is_some_and(|network| network.no_subnet || network.no_dhcp && nic.ip.is_none()))
        };
        routing
            .min_by_key(|(_, (nic, network))| (!nic.default_route, is_inner(nic, *network)))
            .map(|(index, _)| index)
    }
}

/// Model of a network card.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NicModel {
    /// Paravirtual.
    #[default]
    Virtio,
    /// Intel 82540EM.
    E1000,
    /// Realtek 8139.
    Rtl8139,
    /// Intel 82574L.
    E1000e,
    /// VMware's paravirtual card.
    Vmxnet3,
}

impl NicModel {
    /// QEMU's device for the model, on machines with a PCI bus.
    #[must_use]
    pub const fn device(self) -> &'static str {
        match self {
            Self::Virtio => "virtio-net-pci",
            Self::E1000 => "e1000",
            Self::Rtl8139 => "rtl8139",
            Self::E1000e => "e1000e",
            Self::Vmxnet3 => "vmxnet3",
        }
    }
}

/// Network that a card is connected to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NicNetwork {
    /// The hypervisor's own NAT: the guest can open connections, but cannot be reached from outside.
    #[default]
    User,
    /// A managed network, or one that the agent of each host defines.
    Network(Name),
    /// A tap interface with this name, created by the agent if it does not exist.
    Tap(String),
}
