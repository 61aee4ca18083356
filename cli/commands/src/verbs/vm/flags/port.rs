//! Parses the settings that a network card has on a managed network: in `--nic`, in `--set-nic`, and as flags for the first such card.

use std::str::FromStr;

use clap::Args;
use dunlin_model::network::{PublishedPort, Subnet};
use dunlin_model::vm::{Nic, NicNetwork, Vm};
use dunlin_model::{Invalid, Name};

use super::devices::{parts, set_model};

/// The keys of those settings.
pub(super) const KEYS: [&str; 13] = [
    "ip",
    "ip6",
    "groups",
    "publish",
    "vlan",
    "trunk",
    "allow-spoofing",
    "link",
    "floating",
    "gateway",
    "dns",
    "default-route",
    "network",
];

#[derive(Debug, Args)]
pub(crate) struct PortFlags {
    /// Forward a host port to the VM's first network card on a named network, e.g. 8080:80 or 5353:53/udp
    #[arg(long, value_name = "HOST:GUEST", value_delimiter = ',')]
    publish: Vec<PublishedPort>,
    /// Put all network cards on named networks into this security group
    #[arg(long = "security-group", value_name = "NAME", value_delimiter = ',')]
    security_groups: Vec<Name>,
    /// Assign a floating address on the hosts' LAN to the VM's first network card on a named network: auto, an address, or none
    #[arg(long, value_name = "ADDRESS")]
    floating: Option<String>,
}

impl PortFlags {
    pub(crate) fn apply(&self, nics: &mut [Nic]) -> Result<(), Invalid> {
        if self.publish.is_empty() && self.security_groups.is_empty() && self.floating.is_none() {
            return Ok(());
        }
        let mut named: Vec<_> = nics.iter_mut().filter(|nic| nic.network_name().is_some()).collect();
        named.iter_mut().for_each(|nic| nic.groups.extend(self.security_groups.iter().cloned()));
        let first = named.first_mut().ok_or_else(|| {
            Invalid::new(
                "--publish, --security-group, --floating",
                "the VM has no network card on a named network",
                "a VM with --nic network=NAME",
            )
        })?;
        first.publish.retain(|had| {
            self.publish.iter().all(|new| (new.transport, new.host) != (had.transport, had.host))
        });
        first.publish.extend(&self.publish);
        self.floating.iter().try_for_each(|value| set(first, "--floating", "floating", value))
    }
}

/// Carries out `INDEX,KEY=VALUE,...`.
pub(crate) fn set_nic(nics: &mut [Nic], text: &str) -> Result<(), Invalid> {
    let ((index, settings), count) = (text.split_once(',').unwrap_or((text, "")), nics.len());
    let nic = index.trim().parse().ok().and_then(|index: usize| nics.get_mut(index));
    let nic = nic.ok_or_else(|| {
        Invalid::new(
            "--set-nic",
            format!("there is no network card {index:?}"),
            format!("an index below {count}"),
        )
    })?;
    let mut settings = parts("--set-nic", settings, &[])?;
    // A new network removes the addresses of the old one.
    settings.sort_by_key(|(key, _)| *key != "network");
    settings.into_iter().try_for_each(|(key, value)| match key {
        "model" => set_model(nic, "--set-nic", value),
        _ => set(nic, "--set-nic", key, value),
    })
}

/// Sets one of [`KEYS`]. The value `none` removes the setting, and `+` separates the items of a list.
pub(super) fn set(nic: &mut Nic, flag: &str, key: &str, value: &str) -> Result<(), Invalid> {
    let given = Some(value)
        .filter(|value| *value != "none" && (key == "groups" || !value.eq_ignore_ascii_case("none")));
    let items = given.into_iter().flat_map(|value| value.split('+'));
    let result = match key {
        "network" => parse(value).map(|name| set_network(nic, name)),
        "ip" => set_ip(nic, given),
        "gateway" => given.map(parse).transpose().map(|gateway| nic.gateway = gateway),
        "dns" => items.map(parse).collect::<Result<_, _>>().map(|servers| nic.dns = servers),
        "floating" => given.map(parse).transpose().map(|floating| nic.floating = floating),
        "default-route" => switch(value).map(|is_on| nic.default_route = is_on),
        "ip6" => given.map(parse).transpose().map(|ip| nic.ip6 = ip),
        "vlan" => given.map(parse).transpose().map(|vlan| nic.vlan = vlan),
        "trunk" => given.map(parse).transpose().map(|trunk| nic.trunk = trunk.unwrap_or_default()),
        "groups" => items.map(parse).collect::<Result<_, _>>().map(|groups| nic.groups = groups),
        "publish" => items.map(parse).collect::<Result<_, _>>().map(|ports| nic.publish = ports),
        "link" if ["up", "down"].iter().any(|word| value.eq_ignore_ascii_case(word)) => {
            nic.link_down = value.eq_ignore_ascii_case("down");
            Ok(())
        }
        "link" => {
            return Err(Invalid::new(format!("{flag} link"), format!("{value:?} is invalid"), "up or down"));
        }
        "allow-spoofing" => switch(value).map(|is_on| nic.allow_spoofing = is_on),
        _ => {
            return Err(Invalid::new(
                flag,
                format!("{key:?} is not known"),
                format!("model, {}", KEYS.join(", ")),
            ));
        }
    };
    let allowed = "as in ip=10.90.0.7, ip=10.0.0.50/24, ip6=fd00::7, floating=auto, groups=web+ssh, publish=8080:80+5353:53/udp, vlan=20, trunk=10+20-29; or none";
    result.map_err(|wrong| Invalid::new(format!("{flag} {key}"), format!("{wrong:?} is invalid"), allowed))
}

fn set_network(nic: &mut Nic, name: Name) {
    if nic.network_name() != Some(&name) {
        nic.clear_addresses();
        (nic.vlan, nic.trunk) = Default::default();
        nic.network = NicNetwork::Network(name);
    }
}

/// Reads `ADDRESS`, or `ADDRESS/LENGTH` and `ADDRESS/NETMASK` for a static one.
fn set_ip<'a>(nic: &mut Nic, given: Option<&'a str>) -> Result<(), &'a str> {
    match given.map(|text| (text, text.split_once('/'))) {
        None => (nic.ip, nic.prefix_len, nic.gateway, nic.dns) = Default::default(),
        Some((text, None)) => nic.ip = Some(parse(text)?),
        Some((text, Some((ip, mask)))) => {
            let mask: Subnet = format!("0.0.0.0/{mask}").parse().map_err(|_| text)?;
            (nic.ip, nic.prefix_len) = (Some(parse(ip)?), Some(mask.prefix_len()));
        }
    }
    Ok(())
}

/// What a running guest does not notice of a change of its NICs.
pub(crate) fn unnoticed(before: &Vm, after: &Vm) -> Vec<String> {
    let ip =
        |vm: &Vm, nic: &Nic| vm.status.ports.iter().find(|port| nic.has_port(port)).and_then(|port| port.ip);
    let settings =
        |vm: &Vm, nic: &Nic| (ip(vm, nic), nic.prefix_len, nic.gateway, nic.dns.clone(), nic.default_route);
    let remark = |(index, nic): (usize, &Nic)| {
        let had = before.spec.nics.iter().find(|had| had.is_same_device(nic));
        let when = match had {
            Some(had) if settings(before, had) == settings(after, nic) => return None,
            _ if nic.prefix_len.or(had.and_then(|had| had.prefix_len)).is_some() => {
                "after it is stopped and started"
            }
            Some(_) => "when it renews its lease, within ten minutes",
            None => return None,
        };
        Some(format!(
            "vm {} gets the new settings of network card {index} {when}; the card may not work until then",
            after.metadata.name
        ))
    };
    after.spec.nics.iter().enumerate().filter(|_| after.status.host.is_some()).filter_map(remark).collect()
}

fn parse<T: FromStr>(text: &str) -> Result<T, &str> {
    text.trim().parse().ok().filter(|_| !text.is_empty()).ok_or(text)
}

fn switch(text: &str) -> Result<bool, &str> {
    match text.to_ascii_lowercase().as_str() {
        "" | "yes" | "true" | "on" => Ok(true),
        "no" | "false" | "off" | "none" => Ok(false),
        _ => Err(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::verbs::vm::flags::devices::nic;

    #[test]
    fn settings_are_given_and_taken_away() {
        let mut nics =
            [nic("network=blue,ip=10.90.0.7,groups=web+ssh,publish=8080:80+53/UDP,allow-spoofing").unwrap()];
        set_nic(&mut nics, "0,ip=none,allow-spoofing=no,trunk=20-29+10").unwrap();
        let expected = json!({
            "model": "virtio", "network": {"network": "blue"}, "groups": ["ssh", "web"], "publish": ["8080:80/tcp", "53:53/udp"],
            "trunk": "10,20-29",
        });
        assert_eq!(json!(nics[0]), expected);
        for wrong in ["0", "1,vlan=2", "0,trunk", "0,ip=10.90.0", "0,mac=none", "0,publish=0:80"] {
            assert!(set_nic(&mut nics, wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn another_network_drops_the_addresses_of_the_old_one() {
        let mut nics = [nic("gateway=10.0.0.1,network=lan,ip=10.0.0.50/255.255.255.0,vlan=7").unwrap()];
        assert_eq!(nics[0].prefix_len, Some(24));
        set_nic(&mut nics, "0,ip=10.90.0.7,floating=Auto,network=blue").unwrap();
        assert_eq!(nics[0], nic("network=blue,ip=10.90.0.7,floating=auto").unwrap());
    }
}
