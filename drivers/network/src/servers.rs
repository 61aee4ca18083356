//! Runs a task for DHCP and router advertisements on each port, and one for DNS on each gateway address.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::desired::{Attachment, Desired};
use crate::dns::server::Server;
use crate::links::Links;
use crate::packet::{Frames, PacketSocket};
use crate::plan::Topology;
use crate::{advert, dhcp, dhcp6, names};

/// Time between router advertisements, within the defaults of RFC 4861.
const ADVERTISEMENT_INTERVAL: Duration = Duration::from_secs(300);
/// Pause after each frame of a guest. The kernel drops what a flooding one sends beyond that.
const FRAME_PAUSE: Duration = Duration::from_millis(10);
/// DHCP clients send no more than an ordinary frame.
const FRAME_BYTES_MAX: usize = 1_514;

/// The index of an interface, which changes when it is made again, and the address of a DNS server.
type Key = (i32, Option<IpAddr>);

#[derive(Debug, Default)]
pub(crate) struct Servers(BTreeMap<Key, AbortOnDropHandle<()>>);

impl Servers {
    /// Starts and stops tasks. One that cannot be started becomes a warning about its network.
    pub(crate) fn converge(
        &mut self,
        topology: &Topology,
        links: &mut Links,
        desired: &watch::Sender<Desired>,
        resolv_conf: &Path,
    ) {
        let mut before = std::mem::take(&mut self.0);
        let mut keep = |vni: u32,
                        interface: &str,
                        address: Option<IpAddr>,
                        start: &dyn Fn() -> io::Result<JoinHandle<()>>| {
            let Some(key) = links.kernel.links.get(interface).map(|link| (link.ifindex, address)) else {
                return;
            };
            match before.remove(&key).map_or_else(|| start().map(AbortOnDropHandle::new), Ok) {
                Ok(task) => drop(self.0.insert(key, task)),
                Err(error) => {
                    let (service, state) = (
                        if address.is_some() { "DNS" } else { "DHCP" },
                        links.networks.entry(vni).or_default(),
                    );
                    (state.warning, state.degraded) =
                        (format!("cannot serve {service} on {interface}: {error}"), true);
                }
            }
        };
        for (interface, nic) in
            topology.attachments.iter().filter(|(_, nic)| nic.network.spec.subnet.is_some())
        {
            keep(nic.network.vni, interface, None, &|| {
                let (socket, interface, desired) = (
                    PacketSocket::open(interface, Frames::Requests)?,
                    interface.clone(),
                    desired.subscribe(),
                );
                Ok(tokio::spawn(serve_port(socket, move || {
                    desired.borrow().attachments.get(&interface).cloned()
                })))
            });
        }
        for (name, network) in topology.networks.iter().filter(|(_, network)| network.spec.has_gateway()) {
            let bridge = names::bridge(network);
            for router in network.spec.routers().filter(|router| router.is_ipv4() || links.kernel.has_ipv6) {
                keep(network.vni, &bridge, Some(router), &|| {
                    let server = Server::bind(
                        (&bridge, router),
                        name.clone(),
                        desired.subscribe(),
                        resolv_conf.to_owned(),
                    )?;
                    Ok(tokio::spawn(Arc::new(server).run()))
                });
            }
        }
    }
}

pub(crate) async fn serve_port(socket: PacketSocket, attachment: impl Fn() -> Option<Attachment>) {
    let (mut advertisements, mut buffer) =
        (tokio::time::interval(ADVERTISEMENT_INTERVAL), [0; FRAME_BYTES_MAX]);
    loop {
        let request = tokio::select! {
            // An interface that goes down reports an error once.
            frame = socket.receive(&mut buffer) => Some(frame.unwrap_or_default()),
            _ = advertisements.tick() => None,
        };
        let response = attachment().and_then(|nic| match request {
            Some(frame) if !advert::is_router_solicitation(frame) => {
                dhcp::respond(&nic, frame).or_else(|| dhcp6::respond(&nic, frame))
            }
            _ => advert::router_advertisement(&nic.network.spec, &nic.port),
        });
        if let Some(response) = response {
            socket.send(&response);
        }
        tokio::time::sleep(FRAME_PAUSE).await;
    }
}
