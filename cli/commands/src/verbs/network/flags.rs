//! The settings of a network, as `network create` and `network set` take them.

use std::net::Ipv4Addr;

use clap::Args;
use dunlin_model::Invalid;
use dunlin_model::network::{AddressRange, NetworkSpec, Ranges, Subnet};

#[derive(Debug, Args)]
pub struct NetworkFlags {
    /// IPv4 subnet; on a LAN it switches DHCP on. Give an IPv6 /64 too in place of the unique local one of an overlay
    #[arg(long = "subnet", value_name = "ADDRESS/LENGTH", value_delimiter = ',')]
    subnets: Vec<Subnet>,
    /// Addresses for network cards that ask for none [default: the whole subnet]
    #[arg(long, value_name = "FIRST-LAST")]
    range: Option<AddressRange>,
    /// Address of the router [default: the first of the subnet]
    #[arg(long, value_name = "ADDRESS")]
    gateway: Option<Ipv4Addr>,
    /// MTU of the guests [default: 1450 on an overlay]
    #[arg(long, value_name = "BYTES")]
    mtu: Option<u16>,
    /// No way to the outside
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    isolated: Option<bool>,
    /// No IPv6
    #[arg(long, help_heading = "Overlay", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_ipv6: Option<bool>,
    /// An existing bridge of the hosts
    #[arg(long, help_heading = "LAN", conflicts_with = "uplink")]
    bridge: Option<String>,
    /// An interface of the hosts, on which they make a bridge
    #[arg(long, help_heading = "LAN", value_name = "INTERFACE")]
    uplink: Option<String>,
    /// VLAN of all network cards
    #[arg(long, help_heading = "LAN", conflicts_with = "trunk")]
    vlan: Option<u16>,
    /// VLANs that network cards may choose, as in 10,20-29 [default: any, with the right to operate hosts]
    #[arg(long, help_heading = "LAN", value_name = "VLANS")]
    trunk: Option<Ranges>,
    /// DNS servers that DHCP names
    #[arg(long, help_heading = "LAN", value_name = "ADDRESS", value_delimiter = ',')]
    dns: Option<Vec<Ipv4Addr>>,
    /// Guests can only send with their own addresses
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
        NetworkSpec {
            subnet: self.subnets(true).next().or(spec.subnet),
            subnet6: self.subnets(false).next().or(spec.subnet6),
            range: self.range.or(spec.range),
            gateway: self.gateway.or(spec.gateway),
            mtu: self.mtu.or(spec.mtu),
            isolated: self.isolated.unwrap_or(spec.isolated),
            no_ipv6: self.no_ipv6.unwrap_or(spec.no_ipv6),
            bridge: self.bridge.clone().or(spec.bridge).filter(|_| self.uplink.is_none()),
            uplink: self.uplink.clone().or(spec.uplink).filter(|_| self.bridge.is_none()),
            vlan: self.vlan.or(spec.vlan),
            trunk: self.trunk.clone().unwrap_or(spec.trunk),
            dns: self.dns.clone().unwrap_or(spec.dns),
            filter: self.filter.unwrap_or(spec.filter),
            ..spec
        }
    }

    fn subnets(&self, is_ipv4: bool) -> impl Iterator<Item = Subnet> {
        self.subnets.iter().copied().filter(move |subnet| subnet.address().is_ipv4() == is_ipv4)
    }
}
