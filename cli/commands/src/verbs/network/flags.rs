//! The settings of a network, as `network create` and `network set` take them, and the ranges of `cluster set`.

use std::net::Ipv4Addr;
use std::str::FromStr;

use clap::Args;
use dunlin_model::Invalid;
use dunlin_model::network::{
    AddressRange, DnsName, DnsRecord, NetworkSpec, Networking, Ranges, Reservation, Subnet,
};

#[derive(Debug, Args)]
pub struct NetworkFlags {
    /// IPv4 subnet; on a LAN this enables DHCP. Add an IPv6 /64 to replace an overlay's unique local prefix
    #[arg(long = "subnet", value_name = "ADDRESS/LENGTH", value_delimiter = ',')]
    subnets: Vec<Subnet>,
    /// Address range for automatic assignment [default: the whole subnet]
    #[arg(long, value_name = "FIRST-LAST")]
    range: Option<OrNone<AddressRange>>,
    /// Gateway address [default: the first address in the subnet]
    #[arg(long, value_name = "ADDRESS")]
    gateway: Option<OrNone<Ipv4Addr>>,
    /// Guest MTU [default: 1450 on an overlay]
    #[arg(long, value_name = "BYTES")]
    mtu: Option<OrNone<u16>>,
    /// DNS servers advertised by DHCP, or none [default: the gateway, on an overlay]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    dns: Option<Vec<OrNone<Ipv4Addr>>>,
    /// Reserve an address, optionally for the network card with this MAC address
    #[arg(long, value_name = "ADDRESS[=MAC][=NAME]", value_delimiter = ',')]
    reserve: Vec<Reservation>,
    /// Remove a reservation
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    unreserve: Vec<Ipv4Addr>,
    /// Search domain of the guests, or none [default on an overlay: PROJECT.NETWORK.dunlin.internal, or NETWORK.internal on a private one]
    #[arg(long)]
    domain: Option<OrNone<DnsName>>,
    /// Do not forward queries for unknown names in the domain
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    authoritative: Option<bool>,
    /// Set the addresses of a DNS name
    #[arg(long, help_heading = "Overlay", value_name = "NAME=ADDRESS", value_delimiter = ',')]
    dns_record: Vec<DnsRecord>,
    /// Remove the DNS records of a name
    #[arg(long, help_heading = "Overlay", value_name = "NAME", value_delimiter = ',')]
    remove_dns_record: Vec<DnsName>,
    /// Disable the gateway's DNS server
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_dns: Option<bool>,
    /// Assign no IPv4 addresses; guests without a fixed or reserved one may use any
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_dhcp: Option<bool>,
    /// Route without NAT; other machines need a route to each guest through its host
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    routed: Option<bool>,
    /// Disable external connectivity
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    isolated: Option<bool>,
    /// Disable IPv6
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_ipv6: Option<bool>,
    /// Layer 2 only, with no gateway, DHCP, DNS or filtering; for router VMs and restore drills
    #[arg(long, help_heading = "Overlay", conflicts_with = "subnets")]
    no_subnet: bool,
    /// Assign IPv6 addresses by DHCPv6; with false, guests derive them from their MAC address [default: true]
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dhcp6: Option<bool>,
    /// Encrypt the traffic between hosts with WireGuard
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypted: Option<bool>,
    /// Existing bridge on the hosts
    #[arg(long, help_heading = "LAN", conflicts_with = "uplink")]
    bridge: Option<String>,
    /// Host interface on which to create a bridge
    #[arg(long, help_heading = "LAN", value_name = "INTERFACE")]
    uplink: Option<String>,
    /// VLAN ID for all network cards
    #[arg(long, help_heading = "LAN", conflicts_with = "trunk")]
    vlan: Option<OrNone<u16>>,
    /// VLANs that network cards may use, e.g. 10,20-29 [default: any, given permission to operate hosts]
    #[arg(long, help_heading = "LAN", value_name = "VLANS")]
    trunk: Option<Ranges>,

    /// Prevent guests from spoofing source addresses
    #[arg(long, help_heading = "LAN", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    filter: Option<bool>,
}

impl NetworkFlags {
    pub(super) fn check(&self) -> Result<(), Invalid> {
        match self.subnets(true).nth(1).or_else(|| self.subnets(false).nth(1)) {
            Some(second) => Err(Invalid::new(
                "--subnet",
                format!("{second} is a second subnet"),
                "one for IPv4, and one for IPv6",
            )),
            None => Ok(()),
        }
    }

    /// The spec with the settings that were given.
    pub(super) fn onto(&self, spec: NetworkSpec) -> NetworkSpec {
        let stays = |had: &Reservation| {
            !self.unreserve.contains(&had.ip) && self.reserve.iter().all(|new| new.ip != had.ip)
        };
        let record_stays = |had: &DnsRecord| {
            !self.remove_dns_record.contains(&had.name)
                && self.dns_record.iter().all(|new| new.name != had.name)
        };
        let domain = given_or(self.domain.clone(), spec.domain);
        NetworkSpec {
            subnet: self.subnets(true).next().or(spec.subnet),
            subnet6: self.subnets(false).next().or(spec.subnet6.filter(|_| self.no_ipv6 != Some(true))),
            range: given_or(self.range, spec.range),
            gateway: given_or(self.gateway, spec.gateway),
            mtu: given_or(self.mtu, spec.mtu),
            isolated: self.isolated.unwrap_or(spec.isolated),
            no_ipv6: self.no_ipv6.unwrap_or(spec.no_ipv6),
            bridge: self.bridge.clone().or(spec.bridge).filter(|_| self.uplink.is_none()),
            uplink: self.uplink.clone().or(spec.uplink).filter(|_| self.bridge.is_none()),
            vlan: given_or(self.vlan, spec.vlan),
            trunk: self.trunk.clone().unwrap_or(spec.trunk),
            dns: self.dns.as_ref().map_or(spec.dns, |all| all.iter().filter_map(|server| server.0).collect()),
            no_subnet: self.no_subnet || spec.no_subnet,
            dhcp6: self.dhcp6.or(spec.dhcp6),
            encrypted: self.encrypted.or(spec.encrypted),
            reserved: spec.reserved.into_iter().filter(stays).chain(self.reserve.iter().cloned()).collect(),
            filter: self.filter.unwrap_or(spec.filter),
            routed: self.routed.unwrap_or(spec.routed),
            no_dhcp: self.no_dhcp.unwrap_or(spec.no_dhcp),
            no_dns: self.no_dns.unwrap_or(spec.no_dns),
            authoritative: self.authoritative.unwrap_or(spec.authoritative && domain.is_some()),
            domain,
            dns_records: spec
                .dns_records
                .into_iter()
                .filter(record_stays)
                .chain(self.dns_record.iter().cloned())
                .collect(),
            ..spec
        }
    }

    fn subnets(&self, is_ipv4: bool) -> impl Iterator<Item = Subnet> {
        self.subnets.iter().copied().filter(move |subnet| subnet.address().is_ipv4() == is_ipv4)
    }

    pub(super) const fn changes_leases(&self) -> bool {
        !self.subnets.is_empty() || self.dns.is_some() || self.domain.is_some()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct RangeFlags {
    /// Unused addresses on the hosts' LAN that VMs can use as floating addresses, or none
    #[arg(long, value_name = "FIRST-LAST")]
    floating_range: Option<OrNone<AddressRange>>,
    /// Let members create overlays with subnets from this range, or none
    #[arg(long, value_name = "SUBNET")]
    project_range: Option<OrNone<Subnet>>,
}

impl RangeFlags {
    pub(crate) fn onto(self, had: Networking) -> Networking {
        Networking {
            floating_range: given_or(self.floating_range, had.floating_range),
            project_range: given_or(self.project_range, had.project_range),
        }
    }
}

/// A value, or `none` to remove the setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OrNone<T>(Option<T>);

impl<T: FromStr> FromStr for OrNone<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        Some(text.trim())
            .filter(|text| !text.eq_ignore_ascii_case("none"))
            .map(str::parse)
            .transpose()
            .map(Self)
    }
}

fn given_or<T>(flag: Option<OrNone<T>>, had: Option<T>) -> Option<T> {
    flag.map_or(had, |given| given.0)
}
