//! libvirt's network XML, to and from the model.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use dunlin_model::vm::Mac;

use dunlin_model::network::{Network, NetworkSpec, Reservation, Subnet};
use dunlin_model::{Invalid, Name};

use super::XmlError;
use super::document::with_root;
use super::element::Element;
use super::escape::escaped;
use super::write::Writer;

/// Reads a network. One with NAT or without forwarding becomes an overlay, and one on a bridge becomes a LAN.
pub fn parse(text: &str) -> Result<(Name, NetworkSpec), XmlError> {
    with_root(text.as_bytes(), |mut root, _| {
        root.expect("network")?;
        let (name, mut spec) = (root.own_name()?, NetworkSpec::default());
        match root.child("forward") {
            Some(forward) => read_forward(forward, root.peek(Some("bridge"), "name"), &mut spec)?,
            None => spec.isolated = true,
        }
        root.all("ip").into_iter().try_for_each(|ip| read_ip(ip, &mut spec))?;
        spec.no_subnet = spec.isolated && spec.subnets().next().is_none();
        spec.isolated &= !spec.no_subnet;
        spec.no_ipv6 = spec.has_gateway() && spec.subnet6.is_none();
        if let Some(mut mtu) = root.child("mtu") {
            spec.mtu = mtu.parsed("size", "a number")?;
        }
        if let Some(mut vlan) = root.child("vlan") {
            spec.vlan = vlan.child("tag").map_or(Ok(None), |mut tag| tag.parsed("id", "1 to 4094"))?;
            vlan.refuse_rest(&[])?;
        }
        root.child("dns").iter().try_for_each(|dns| dns.refuse_rest(&[]))?;
        root.refuse_rest(&["uuid", "bridge", "mac", "domain"])?;
        Ok((name, spec))
    })
}

fn read_forward(
    mut forward: Element<'_>,
    bridge: Option<&str>,
    spec: &mut NetworkSpec,
) -> Result<(), XmlError> {
    match forward.attr("mode").unwrap_or("nat") {
        "nat" => Ok(()),
        "bridge" => {
            spec.bridge = bridge.map(str::to_owned);
            spec.uplink = forward.attr("dev").or(forward.peek(Some("interface"), "dev")).map(str::to_owned);
            if spec.is_lan() {
                Ok(())
            } else {
                Err(forward.value("", "leads nowhere", "a <bridge name=...>, or an <interface dev=...>"))
            }
        }
        other => {
            Err(forward.value("@mode", format!("{other:?} is not supported"), "nat, bridge, or no <forward>"))
        }
    }
}

fn read_ip(mut ip: Element<'_>, spec: &mut NetworkSpec) -> Result<(), XmlError> {
    let address: IpAddr = ip
        .parsed("address", "an IP address")?
        .ok_or_else(|| ip.value("@address", "is missing", "an IP address"))?;
    let of_mask = ip.parsed::<Ipv4Addr>("netmask", "a netmask")?.map(|mask| mask.to_bits().leading_ones());
    let prefix = ip
        .parsed("prefix", "a number")?
        .or(of_mask)
        .ok_or_else(|| ip.value("@prefix", "is missing", "a prefix or a netmask"))?;
    let first: IpAddr = match address {
        IpAddr::V4(address) => {
            Ipv4Addr::from_bits(address.to_bits() & !u32::MAX.unbounded_shr(prefix)).into()
        }
        IpAddr::V6(address) => {
            Ipv6Addr::from_bits(address.to_bits() & !u128::MAX.unbounded_shr(prefix)).into()
        }
    };
    let subnet: Subnet =
        format!("{first}/{prefix}").parse().map_err(|e: Invalid| ip.value("", e.problem, &e.allowed))?;
    let of_family = if address.is_ipv4() { &mut spec.subnet } else { &mut spec.subnet6 };
    if of_family.replace(subnet).is_some() {
        return Err(ip.value("", "is a second subnet of its family", "one for IPv4, and one for IPv6"));
    }
    if let IpAddr::V4(address) = address
        && spec.router() != Some(address)
    {
        spec.gateway = Some(address);
    }
    if let Some(mut dhcp) = ip.child("dhcp") {
        if let Some(mut range) = dhcp.child("range").filter(|_| address.is_ipv4()) {
            let [start, end] = ["start", "end"].map(|name| range.attr(name).unwrap_or_default());
            spec.range = Some(
                format!("{start}-{end}")
                    .parse()
                    .map_err(|e: Invalid| range.value("", e.problem, &e.allowed))?,
            );
        }
        for mut host in dhcp.all("host") {
            spec.reserved.push(
                DhcpHost::read(&mut host)?
                    .reservation()
                    .map_err(|e| host.value("@ip", e.problem, &e.allowed))?,
            );
        }
        dhcp.refuse_rest(&[])?;
    }
    ip.refuse_rest(&[])
}

/// A `<host>` of DHCP. One that is to be deleted needs only one of its attributes.
#[derive(Clone, Debug)]
pub struct DhcpHost {
    ip: Option<Ipv4Addr>,
    mac: Option<Mac>,
    name: Option<Name>,
}

impl DhcpHost {
    /// Reads the element by itself.
    pub fn parse(text: &str) -> Result<Self, XmlError> {
        with_root(text.as_bytes(), |mut root, _| root.expect("host").and_then(|()| Self::read(&mut root)))
    }

    fn read(element: &mut Element<'_>) -> Result<Self, XmlError> {
        let host = Self {
            ip: element.parsed("ip", "an IPv4 address")?,
            mac: element.parsed("mac", "a MAC address")?,
            name: element.parsed("name", "a host name")?,
        };
        match host {
            Self { ip: None, mac: None, name: None } => {
                Err(element.value("", "names no host", "mac, name or ip"))
            }
            host => Ok(host),
        }
    }

    /// What it reserves.
    pub fn reservation(&self) -> Result<Reservation, Invalid> {
        let ip = self.ip.ok_or_else(|| Invalid::new("ip", "is missing", "an IPv4 address"))?;
        Ok(Reservation { ip, mac: self.mac, name: self.name.clone() })
    }

    /// For each attribute that it has, whether the reservation has the same.
    pub fn compare(&self, other: &Reservation) -> impl Iterator<Item = bool> + use<> {
        [
            self.ip.map(|ip| ip == other.ip),
            self.mac.map(|_| self.mac == other.mac),
            self.name.as_ref().map(|_| self.name == other.name),
        ]
        .into_iter()
        .flatten()
    }
}

/// Writes a network.
pub fn write(network: &Network) -> Result<String, XmlError> {
    let (mut out, spec) = (Writer::default(), network.effective());
    out.line(0, format_args!("<network>"));
    out.line(1, format_args!("<name>{}</name>", network.metadata.name));
    out.line(1, format_args!("<uuid>{}</uuid>", network.metadata.uid));
    if let Some(bridge) = &spec.bridge {
        out.line(1, format_args!("<forward mode='bridge'/>"));
        out.line(1, format_args!("<bridge name='{}'/>", escaped("spec.bridge", bridge)?));
    } else if let Some(uplink) = &spec.uplink {
        out.line(1, format_args!("<forward mode='bridge' dev='{}'/>", escaped("spec.uplink", uplink)?));
    } else if spec.has_nat() {
        out.line(1, format_args!("<forward mode='nat'/>"));
    }
    if spec.is_overlay() {
        out.line(1, format_args!("<bridge name='{}'/>", spec.bridge_name(network.status.vni)));
    }
    network.spec.mtu.iter().for_each(|mtu| out.line(1, format_args!("<mtu size='{mtu}'/>")));
    spec.vlan.iter().for_each(|id| out.line(1, format_args!("<vlan><tag id='{id}'/></vlan>")));
    if let Some((subnet, router)) = spec.subnet.zip(spec.router()) {
        let mask = Ipv4Addr::from_bits(!u32::MAX.unbounded_shr(subnet.prefix_len().into()));
        out.line(1, format_args!("<ip address='{router}' netmask='{mask}'>"));
        if let Some(range) = spec.assignable() {
            out.line(2, format_args!("<dhcp>"));
            out.line(3, format_args!("<range start='{}' end='{}'/>", range.start(), range.end()));
            for Reservation { ip, mac, name } in &spec.reserved {
                let mac = mac.map(|mac| format!("mac='{mac}' ")).unwrap_or_default();
                let name = name.as_ref().map(|name| format!("name='{name}' ")).unwrap_or_default();
                out.line(3, format_args!("<host {mac}{name}ip='{ip}'/>"));
            }
            out.line(2, format_args!("</dhcp>"));
        }
        out.line(1, format_args!("</ip>"));
    }
    if let Some((subnet, router)) = spec.subnet6.zip(spec.router6()) {
        out.line(1, format_args!("<ip family='ipv6' address='{router}' prefix='{}'/>", subnet.prefix_len()));
    }
    out.line(0, format_args!("</network>"));
    Ok(out.text)
}
