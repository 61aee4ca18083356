//! Switches IP forwarding on for guests, and off again. A machine that did not route before routes only for them.
//!
//! The kernel takes any value but 0 as on. Others write 1 and this module writes 2, so the switch itself records who needs it: that
//! outlives agents and firewalls, ends with a reboot, and is overwritten by a router or by Docker that comes later.

use std::collections::{BTreeMap, BTreeSet};

use crate::kernel::Link;
use crate::tool::IP;
use crate::{Error, sysctl};

/// The link group of the bridges that are routed for. By it, an agent and local clusters on one machine know of each other.
pub(crate) const GROUP: &str = "25708";
/// The name and type of the set that [`Guard::rules`] need.
pub(crate) const BRIDGES_SET: (&str, &str) = ("bridges", "ifname . ifname; flags dynamic");
/// After the chains that decide what guests may reach.
pub(crate) const GUARD_HOOK: &str = "filter hook forward priority -5";

const FOR_GUESTS: &str = "2";
const IPV4: &str = "ipv4/ip_forward";
const IPV6: &str = "ipv6/conf/all/forwarding";

/// Whom a machine routes for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    Nobody,
    Guests,
    Everybody,
}

impl Routing {
    /// For IPv4 and IPv6.
    pub(crate) fn read() -> [Self; 2] {
        [IPV4, IPV6].map(|key| match sysctl::read(key).as_deref() {
            None | Some("0") => Self::Nobody,
            Some(FOR_GUESTS) => Self::Guests,
            Some(_) => Self::Everybody,
        })
    }
}

/// What keeps a machine from routing for others. It has to be in force before [`enable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Guard {
    pub(crate) routing: [Routing; 2],
    /// For IPv4 and IPv6, the interfaces on which an admin has switched forwarding on singly.
    exempt: [BTreeSet<String>; 2],
}

impl Guard {
    pub(crate) fn read() -> Self {
        let exempt = [("ipv4", "forwarding"), ("ipv6", "force_forwarding")].map(|(version, setting)| {
            let is_on = |name: &String| sysctl::has(&format!("{version}/conf/{name}/{setting}"), "1");
            sysctl::interfaces(version).filter(is_on).collect()
        });
        Self { routing: Routing::read(), exempt }
    }

    /// The rules of a chain at [`GUARD_HOOK`]. None on a machine that routes anyway.
    pub(crate) fn rules(&self) -> Vec<String> {
        let mut drops = Vec::new();
        for ((version, routing), exempt) in ["ipv4", "ipv6"].into_iter().zip(self.routing).zip(&self.exempt) {
            if routing != Routing::Everybody {
                // A quote cannot be written in a rule.
                let exempt = exempt.iter().filter(|name| !name.contains('"'));
                drops.extend(exempt.map(|name| format!("meta nfproto {version} iifname \"{name}\" accept")));
                drops.push(format!("meta nfproto {version} drop"));
            }
        }
        if drops.is_empty() {
            return drops;
        }
        let (bridges, _) = BRIDGES_SET;
        let accepts = [
            format!("iifgroup {GROUP} accept"),
            format!("oifgroup {GROUP} accept"),
            // br_netfilter shows the frames of every bridge here, with the bridge as both interfaces. Only a set can compare the two.
            format!("meta iifkind \"bridge\" add @{bridges} {{ iifname . iifname }}"),
            format!("iifname . oifname @{bridges} accept"),
        ];
        accepts.into_iter().chain(drops).collect()
    }
}

/// Switches forwarding on for a bridge in [`GROUP`], unless it is on.
pub(crate) fn enable(bridge: &str, has_ipv6: bool) -> Result<(), Error> {
    if sysctl::has(IPV4, "0") {
        switch_ipv4(FOR_GUESTS)?;
    }
    if has_ipv6 && sysctl::has(IPV6, "0") {
        switch_ipv6(FOR_GUESTS)?;
    }
    // Guests drop a gateway that does not call itself a router in its neighbour advertisements.
    let is_router = format!("ipv6/conf/{bridge}/forwarding");
    if has_ipv6 && sysctl::has(&is_router, "0") {
        keeping_advertised_routes(|| sysctl::write(&is_router, FOR_GUESTS))?;
    }
    Ok(())
}

/// Undoes [`enable`], unless a bridge that is not the caller's still needs it.
pub(crate) async fn release(is_own: impl Fn(&str) -> bool) -> Result<(), Error> {
    let [ipv4, ipv6] = Routing::read().map(|routing| routing == Routing::Guests);
    if !ipv4 && !ipv6 {
        return Ok(());
    }
    let links: Vec<Link> = IP.json(&["link", "show", "group", GROUP]).await?;
    if links.iter().any(|link| link.group == GROUP && !is_own(&link.ifname)) {
        return Ok(());
    }
    if ipv4 {
        switch_ipv4("0")?;
    }
    if ipv6 {
        switch_ipv6("0")?;
    }
    Ok(())
}

/// The kernel copies the value to every interface, and resets `accept_redirects`.
fn switch_ipv4(value: &str) -> Result<(), Error> {
    let mut kept = settings("ipv4", "forwarding");
    kept.retain(|_, value| value == "1");
    let redirects = "ipv4/conf/all/accept_redirects";
    kept.extend(sysctl::read(redirects).map(|value| (redirects.to_owned(), value)));
    sysctl::write(IPV4, value).and_then(|()| restore(&kept))
}

/// Only the switch for all decides whether packets are forwarded. That of an interface makes it act as a router, which ignores router
/// advertisements, so each gets its value back.
fn switch_ipv6(value: &str) -> Result<(), Error> {
    let mut kept = settings("ipv6", "forwarding");
    kept.extend(settings("ipv6", "force_forwarding"));
    keeping_advertised_routes(|| sysctl::write(IPV6, value).and_then(|()| restore(&kept)))
}

/// Whenever any switch of IPv6 is set, the kernel drops the default routes that it has from advertisements, except on interfaces whose
/// `accept_ra` is 2.
fn keeping_advertised_routes(change: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    let mut kept = settings("ipv6", "accept_ra");
    kept.retain(|_, value| value == "1");
    let changed = kept.keys().try_for_each(|key| sysctl::write(key, "2")).and_then(|()| change());
    changed.and(restore(&kept))
}

/// One setting of every interface, and of future ones, by its key.
fn settings(version: &str, setting: &str) -> BTreeMap<String, String> {
    let interfaces = sysctl::interfaces(version).chain(["default".to_owned()]);
    let keys = interfaces.map(|interface| format!("{version}/conf/{interface}/{setting}"));
    keys.filter_map(|key| sysctl::read(&key).map(|value| (key, value))).collect()
}

fn restore(settings: &BTreeMap<String, String>) -> Result<(), Error> {
    let mut changed = settings.iter().filter(|(key, value)| !sysctl::has(key, value));
    changed.try_for_each(|(key, value)| sysctl::write(key, value))
}

#[cfg(test)]
mod tests {
    use super::Routing::{Everybody, Guests, Nobody};
    use super::*;

    #[test]
    fn only_what_was_not_routed_before_is_dropped() {
        let last_rules = |routing| {
            let rules = Guard { routing, exempt: [["eth1".to_owned()].into(), [].into()] }.rules();
            rules.into_iter().filter(|rule| rule.starts_with("meta nfproto")).collect::<Vec<_>>()
        };
        assert_eq!(
            last_rules([Guests, Nobody]),
            ["meta nfproto ipv4 iifname \"eth1\" accept", "meta nfproto ipv4 drop", "meta nfproto ipv6 drop"]
        );
        assert_eq!(last_rules([Everybody, Guests]), ["meta nfproto ipv6 drop"]);
        assert!(Guard { routing: [Everybody; 2], exempt: Default::default() }.rules().is_empty());
    }
}
