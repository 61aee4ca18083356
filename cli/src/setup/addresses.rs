//! Chooses the address of the first machine, and the subnet of the network `default`, by what `ip` shows.

use std::net::IpAddr;

use dunlin_model::network::Subnet;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::program::run;

/// Second numbers of the subnets 10.N.0.0/16 that are tried. The first is also that of `dunlin up`.
const SUBNETS: std::ops::RangeInclusive<u8> = 78..=99;

#[derive(Debug, Deserialize)]
pub(super) struct Route {
    dst: String,
    dev: Option<String>,
    gateway: Option<IpAddr>,
}

/// `ip` prints an empty object for each interface and address that its filter leaves out.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Interface {
    ifname: String,
    addr_info: Vec<Address>,
}

#[derive(Debug, Deserialize)]
struct Address {
    local: Option<IpAddr>,
}

/// None without `ip`, which the checks name.
pub(super) fn routes() -> Vec<Route> {
    ip(&["-json", "route", "show"])
}

pub(super) fn interfaces() -> Vec<Interface> {
    ip(&["-json", "address", "show", "up", "scope", "global"])
}

fn ip<T: DeserializeOwned>(arguments: &[&str]) -> Vec<T> {
    run("ip", arguments).ok().and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default()
}

/// The first address of each interface that has one; only that of the default route, if there is such a route.
pub(super) fn candidates(interfaces: &[Interface], routes: &[Route]) -> Vec<IpAddr> {
    let uplink = routes.iter().find(|route| route.dst == "default").and_then(|route| route.dev.as_ref());
    let chosen = interfaces.iter().filter(|interface| uplink.is_none_or(|name| *name == interface.ifname));
    chosen.filter_map(|interface| interface.addr_info.iter().find_map(|address| address.local)).collect()
}

/// The first subnet that this machine does not use. A wider route by a gateway, such as to 10.0.0.0/8, says nothing about that.
pub(super) fn free_subnet(routes: &[Route]) -> Option<Subnet> {
    let is_used = |subnet: Subnet| {
        routes.iter().any(|route| match route.dst.parse::<Subnet>() {
            Ok(to) => {
                to.overlaps(subnet) && (route.gateway.is_none() || to.prefix_len() >= subnet.prefix_len())
            }
            Err(_) => route.dst.parse::<IpAddr>().is_ok_and(|to| subnet.contains(to)),
        })
    };
    SUBNETS.filter_map(|second| format!("10.{second}.0.0/16").parse().ok()).find(|subnet| !is_used(*subnet))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_uplink_is_chosen_and_used_subnets_are_not() {
        let interfaces = r#"[{}, {"ifname": "docker0", "addr_info": [{"local": "172.17.0.1"}]},
            {"ifname": "eth0", "addr_info": [{}, {"local": "10.78.3.4"}, {"local": "fd00::4"}]}]"#;
        let routes = r#"[{"dst": "default", "dev": "eth0", "gateway": "10.78.3.1"}, {"dst": "10.78.3.0/24", "dev": "eth0"},
            {"dst": "10.79.0.9", "dev": "tun0"}, {"dst": "10.0.0.0/8", "dev": "eth0", "gateway": "10.78.3.2"}]"#;
        let interfaces: Vec<Interface> = serde_json::from_str(interfaces).unwrap();
        let routes: Vec<Route> = serde_json::from_str(routes).unwrap();
        assert_eq!(candidates(&interfaces, &routes), [IpAddr::from([10, 78, 3, 4])]);
        assert_eq!(candidates(&interfaces, &routes[1..]).len(), 2);
        assert_eq!(free_subnet(&routes).unwrap().to_string(), "10.80.0.0/16");
    }
}
