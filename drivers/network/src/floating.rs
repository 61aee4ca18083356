//! Answers for floating addresses on the hosts' LAN.
//!
//! The host does not take such an address for itself. It has a proxy ARP entry, which the kernel uses only while the address is routed
//! to another interface, and a route to the guest's tap, which counts only while the tap has a carrier. So the host falls silent as soon
//! as the guest's process ends, with or without an agent, and none of its own services can be reached there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use dunlin_model::network::{AddressRange, Subnet};
use dunlin_model::vm::Mac;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::desired::{Desired, Lan};
use crate::kernel::{Kernel, Link, Route};
use crate::packet::{BROADCAST_MAC, Frames, PacketSocket, arp_reply, arp_request};
use crate::plan::Topology;
use crate::tool::IP;
use crate::{Error, advert, names, sysctl};

/// Marks the routes and proxy entries of this module. No routing daemon has the number.
const PROTOCOL: &str = "157";
/// Probes for each address, as in RFC 5227.
const PROBES: usize = 3;
/// How long each waits for a reply. A machine on the same LAN takes milliseconds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// How soon a conflict or its end is noticed, and a neighbour that has missed a move is corrected.
const DEFEND_INTERVAL: Duration = Duration::from_secs(5);

/// The interface in whose subnet the range is. The name has to fit into scripts.
pub(crate) fn lan(kernel: &Kernel, range: AddressRange) -> Option<Lan> {
    let mut usable = kernel
        .links
        .values()
        .filter(|link| !names::is_ours(&link.ifname) && !link.ifname.contains(['"', '#']));
    usable.find_map(|link| {
        let (address, _) = link.global_prefixes().find(|(address, length)| {
            Subnet::around(*address, *length).is_some_and(|subnet| range.is_within(subnet))
        })?;
        Some(Lan { interface: link.ifname.clone(), mac: link.address.parse().ok()?, address })
    })
}

/// Brings proxy entries and routes to what is planned.
pub(crate) async fn converge(kernel: &Kernel, topology: &Topology) -> Result<(), Error> {
    let nics = topology.attachments.iter().filter(|(tap, _)| kernel.links.get(*tap).is_some_and(Link::is_up));
    let attached: BTreeMap<_, _> = nics.filter_map(|(tap, nic)| Some((nic.port.floating?, tap))).collect();
    let held: BTreeSet<_> = attached
        .iter()
        .filter(|(address, _)| topology.floating.contains(address))
        .map(|(address, tap)| (*address, *tap))
        .collect();
    let routes = own_entries(&kernel.routes);
    for (address, tap) in routes.difference(&held) {
        IP.run(&["route", "delete", &address.to_string(), "dev", tap], "").await?;
    }
    let Some(lan) = &topology.floating_lan else { return Ok(()) };
    let listed: Vec<Route> = IP.json(&["neighbour", "show", "proxy"]).await?;
    let (has, wanted) =
        (own_entries(&listed), attached.keys().map(|address| (*address, &lan.interface)).collect());
    for (address, interface) in has.difference(&wanted) {
        IP.run(&["neighbour", "delete", "proxy", &address.to_string(), "dev", interface], "").await?;
    }
    for (address, interface) in wanted.difference(&has) {
        // By default the kernel holds a proxy's reply back for up to 0.8 s.
        sysctl::write(&format!("ipv4/neigh/{interface}/proxy_delay"), "0")?;
        IP.run(
            &["neighbour", "replace", "proxy", &address.to_string(), "dev", interface, "protocol", PROTOCOL],
            "",
        )
        .await?;
    }
    for (address, tap) in held.difference(&routes) {
        take(lan, *address, tap).await?;
    }
    Ok(())
}

fn own_entries(all: &[Route]) -> BTreeSet<(Ipv4Addr, &String)> {
    all.iter()
        .filter(|entry| entry.protocol == PROTOCOL)
        .filter_map(|entry| Some((entry.dst.parse().ok()?, &entry.dev)))
        .collect()
}

/// Routes the address to a guest here, and tells the LAN.
pub(crate) async fn take(lan: &Lan, address: Ipv4Addr, tap: &str) -> Result<(), Error> {
    sysctl::write(&format!("ipv4/conf/{tap}/ignore_routes_with_linkdown"), "1")?;
    IP.run(
        &[
            "route",
            "replace",
            &address.to_string(),
            "dev",
            tap,
            "src",
            &lan.address.to_string(),
            "protocol",
            PROTOCOL,
        ],
        "",
    )
    .await?;
    open(lan, Frames::None)?.send(&advert::arp_announcement(lan.mac, address));
    Ok(())
}

fn open(lan: &Lan, frames: Frames) -> Result<PacketSocket, Error> {
    PacketSocket::open(&lan.interface, frames)
        .map_err(Error::system(format!("send ARP on {}", lan.interface)))
}

/// Keeps [`Desired::floating_conflicts`] current, and repeats the announcements.
pub(crate) async fn defend(desired: &watch::Sender<Desired>) {
    let wanted = |desired: &Desired| {
        (
            desired.floating_lan.clone(),
            desired.attachments.values().filter_map(|nic| nic.port.floating).collect::<BTreeSet<_>>(),
        )
    };
    let mut changes = desired.subscribe();
    loop {
        let current = wanted(&desired.borrow());
        let found = match &current {
            (Some(lan), addresses) if !addresses.is_empty() => probe_and_announce(lan, addresses).await,
            _ => Ok(BTreeMap::new()),
        };
        match found {
            Ok(found) => {
                desired.send_if_modified(|desired| {
                    std::mem::replace(&mut desired.floating_conflicts, found) != desired.floating_conflicts
                });
            }
            Err(error) => tracing::warn!(%error, "could not probe the floating addresses"),
        }
        tokio::select! {
            _ = changes.wait_for(|desired| wanted(desired) != current) => {}
            () = sleep(DEFEND_INTERVAL), if !current.1.is_empty() => {}
        }
    }
}

/// A proxy does not reply to a probe, which has no sender address. So a reply is never from the VM's previous host.
async fn probe_and_announce(
    lan: &Lan,
    addresses: &BTreeSet<Ipv4Addr>,
) -> Result<BTreeMap<Ipv4Addr, Option<Mac>>, Error> {
    let (socket, mut buffer) = (open(lan, Frames::Arp)?, [0; 64]);
    let mut conflicts: BTreeMap<_, _> = addresses.iter().map(|address| (*address, None)).collect();
    for _ in 0..PROBES {
        for address in addresses {
            socket.send(&arp_request((lan.mac, Ipv4Addr::UNSPECIFIED), BROADCAST_MAC, *address));
        }
        let deadline = Instant::now() + PROBE_TIMEOUT;
        while let Ok(Ok(frame)) = timeout_at(deadline, socket.receive(&mut buffer)).await {
            if let Some(reply) =
                arp_reply(frame).filter(|reply| [[0; 4], reply.sender_ipv4].contains(&reply.target_ipv4))
            {
                conflicts
                    .entry(reply.sender_ipv4.into())
                    .and_modify(|other| *other = Some(Mac(reply.sender_mac)));
            }
        }
    }
    // The kernel knows that a guest is gone before the agent of a host that was frozen does.
    let mut routes: Vec<Route> = IP.json(&["route", "show"]).await?;
    routes.retain(|route| route.flags.iter().all(|flag| flag != "linkdown"));
    for (address, _) in
        own_entries(&routes).into_iter().filter(|(address, _)| conflicts.get(address) == Some(&None))
    {
        socket.send(&advert::arp_announcement(lan.mac, address));
    }
    Ok(conflicts)
}
