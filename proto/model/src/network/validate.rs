//! Refuses specs of networks that contradict themselves.

use core::net::{IpAddr, Ipv4Addr};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::{NetworkSpec, Ranges, Subnet};
use crate::Invalid;
use crate::invalid::in_range;
use crate::project::default_project;

/// 0 and 4095 are reserved (IEEE 802.1Q).
const VLANS: RangeInclusive<u64> = 1..=4094;
/// From the least that IPv6 works with (RFC 8200) to the largest jumbo frames.
const MTUS: RangeInclusive<u64> = 1280..=9216;
/// Most DNS servers: the C library of a guest uses three.
pub(crate) const DNS_MAX: u64 = 3;
/// Most reservations of a network: all of a /22. Every host is sent them.
const RESERVED_MAX: u64 = 1_024;
/// Most DNS records of a network. Every host is sent them, and searches them for each query.
const RECORDS_MAX: u64 = 1_024;
/// Most metadata that libvirt's clients can store with a network. Their markers take a few hundred bytes.
const XML_METADATA_BYTES_MAX: u64 = 32 << 10;

impl NetworkSpec {
    /// Like [`Self::validate`], before a member's network has got its project, and with that a subnet.
    pub fn validate_request(&self) -> Result<(), Invalid> {
        self.validate().or_else(|invalid| {
            Self { project: Some(default_project()), ..self.clone() }.validate().map_err(|_| invalid)
        })
    }

    /// Refuses settings of the other kind of network, and addresses that do not fit together.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.host_defined {
            let has_settings = *self != Self { host_defined: true, ..Self::default() };
            return refuse_set(&[("host_defined", has_settings)], "a network without other settings");
        }
        if self.is_lan() {
            self.validate_lan()?;
        } else {
            self.validate_overlay()?;
        }
        self.mtu.map_or(Ok(()), |mtu| in_range("spec.mtu", mtu.into(), MTUS))?;
        in_range("spec.dns", self.dns.len() as u64, 0..=DNS_MAX)?;
        self.validate_reserved()?;
        self.validate_services()?;
        self.validate_xml()?;
        match self.subnet {
            Some(subnet) => self.validate_addresses(subnet),
            // The cluster chooses one, and validates again.
            None if self.has_gateway() => Ok(()),
            None => refuse_set(
                &[
                    ("range", self.range.is_some()),
                    ("gateway", self.gateway.is_some()),
                    ("reserved", !self.reserved.is_empty()),
                    ("dns", !self.dns.is_empty()),
                ],
                "a network with a subnet",
            ),
        }
    }

    fn validate_lan(&self) -> Result<(), Invalid> {
        refuse_set(
            &[
                ("subnet6", self.subnet6.is_some()),
                ("no_ipv6", self.no_ipv6),
                ("isolated", self.isolated),
                ("no_subnet", self.no_subnet),
                ("dhcp6", self.has_dhcp6()),
                ("encrypted", self.is_encrypted()),
            ],
            "an overlay",
        )?;
        refuse_set(&[("uplink", self.bridge.is_some() && self.uplink.is_some())], "a LAN without a bridge")?;
        refuse_set(
            &[("trunk", self.vlan.is_some() && !self.trunk.is_empty())],
            "a LAN without a VLAN of its own",
        )?;
        validate_interface("spec.bridge", self.bridge.as_deref())?;
        validate_interface("spec.uplink", self.uplink.as_deref())?;
        validate_vlans(self.vlan, &self.trunk).map_err(|e| e.under("spec"))
    }

    fn validate_overlay(&self) -> Result<(), Invalid> {
        refuse_set(
            &[("vlan", self.vlan.is_some()), ("trunk", !self.trunk.is_empty()), ("filter", self.filter)],
            "a network with a bridge or an uplink",
        )?;
        if self.no_subnet {
            return refuse_set(
                &[("no_subnet", self.subnets().next().is_some() || self.has_dhcp6())],
                "an overlay without subnets and DHCPv6",
            );
        }
        if self.subnet.is_none() && self.project.is_none() {
            let allowed = "a subnet such as 10.90.0.0/24 or no_subnet for an overlay, or a bridge or an uplink for a LAN";
            return Err(Invalid::new("spec.subnet", "is missing", allowed));
        }
        let Some(subnet) = self.subnet6 else { return Ok(()) };
        refuse_set(&[("subnet6", self.no_ipv6)], "an overlay with IPv6")?;
        if subnet.address().is_ipv6() && subnet.prefix_len() == 64 && is_unicast(subnet) {
            return Ok(());
        }
        Err(Invalid::new(
            "spec.subnet6",
            format!("{subnet} cannot be used"),
            "a global or unique local /64, such as fd00:90::/64",
        ))
    }

    fn validate_services(&self) -> Result<(), Invalid> {
        if !self.has_gateway() {
            refuse_set(
                &[
                    ("routed", self.routed),
                    ("no_dhcp", self.no_dhcp),
                    ("no_dns", self.no_dns),
                    ("dns_records", !self.dns_records.is_empty()),
                ],
                "an overlay with a subnet",
            )?;
        }
        refuse_set(&[("routed", self.routed && self.isolated)], "an overlay that is not isolated")?;
        refuse_set(&[("dns_records", self.no_dns && !self.dns_records.is_empty())], "an overlay with DNS")?;
        refuse_set(
            &[("authoritative", self.authoritative && self.domain.is_none())],
            "a network with a domain",
        )?;
        in_range("spec.dns_records", self.dns_records.len() as u64, 0..=RECORDS_MAX)
    }

    fn validate_xml(&self) -> Result<(), Invalid> {
        let Some(xml) = &self.xml else { return Ok(()) };
        validate_interface("spec.xml.bridge", xml.bridge.as_deref())?;
        let bytes: usize =
            xml.metadata.iter().map(|(namespace, element)| namespace.len() + element.len()).sum();
        in_range("spec.xml.metadata (bytes)", bytes as u64, 0..=XML_METADATA_BYTES_MAX)
    }

    fn validate_addresses(&self, subnet: Subnet) -> Result<(), Invalid> {
        let Some(hosts) = subnet.hosts().filter(|_| subnet.prefix_len() >= 8 && is_unicast(subnet)) else {
            let allowed = "an IPv4 subnet from /8 to /30 that is not loopback, link-local or multicast";
            return Err(Invalid::new("spec.subnet", format!("{subnet} cannot be used"), allowed));
        };
        let inside = |field, address: Ipv4Addr| match hosts.contains(&address) {
            true => Ok(()),
            false => Err(Invalid::new(
                field,
                format!("{address} is no host address in {subnet}"),
                format!("{} to {}", hosts.start(), hosts.end()),
            )),
        };
        self.gateway.map_or(Ok(()), |gateway| inside("spec.gateway", gateway))?;
        self.reserved.iter().try_for_each(|reservation| inside("spec.reserved", reservation.ip))?;
        self.range
            .iter()
            .flat_map(|range| [range.first, range.last])
            .try_for_each(|end| inside("spec.range", end))
    }

    fn validate_reserved(&self) -> Result<(), Invalid> {
        in_range("spec.reserved", self.reserved.len() as u64, 0..=RESERVED_MAX)?;
        let (mut ips, mut macs) = (BTreeSet::from_iter(self.router()), BTreeSet::new());
        match self
            .reserved
            .iter()
            .find(|one| !ips.insert(one.ip) || one.mac.is_some_and(|mac| !macs.insert(mac)))
        {
            Some(twice) => Err(Invalid::new(
                "spec.reserved",
                format!("{twice} clashes with the gateway or another reservation"),
                "each address and MAC address once",
            )),
            None => Ok(()),
        }
    }
}

/// Refuses numbers that are no VLANs.
pub(crate) fn validate_vlans(vlan: Option<u16>, trunk: &Ranges) -> Result<(), Invalid> {
    vlan.map_or(Ok(()), |vlan| in_range("vlan", vlan.into(), VLANS))?;
    trunk
        .iter()
        .flat_map(|range| [*range.start(), *range.end()])
        .try_for_each(|end| in_range("trunk", end.into(), VLANS))
}

fn refuse_set(fields: &[(&str, bool)], only_for: &str) -> Result<(), Invalid> {
    match fields.iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => {
            Err(Invalid::new(format!("spec.{field}"), format!("is only for {only_for}"), "none"))
        }
        None => Ok(()),
    }
}

fn validate_interface(field: &str, name: Option<&str>) -> Result<(), Invalid> {
    let Some(name) = name.filter(|name| !is_interface(name)) else { return Ok(()) };
    let allowed = "1 to 15 letters, digits, dots, dashes and underscores";
    Err(Invalid::new(field, format!("{name:?} is not the name of an interface"), allowed))
}

/// Stricter than Linux, because these names stand in scripts for `ip` and `nft`.
fn is_interface(name: &str) -> bool {
    name.len() <= 15
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

pub(super) fn is_unicast(subnet: Subnet) -> bool {
    match subnet.address() {
        IpAddr::V4(address) => {
            (1..224).contains(&address.octets()[0]) && !address.is_loopback() && !address.is_link_local()
        }
        IpAddr::V6(address) => address.is_unique_local() || address.segments()[0] >> 13 == 1,
    }
}
