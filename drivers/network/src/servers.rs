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
use crate::packet::PacketSocket;
use crate::plan::Topology;
use crate::{advert, dhcp, names};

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
        for (interface, Attachment { network, port, .. }) in &topology.attachments {
            let mut keep =
                |interface: &str, address: Option<IpAddr>, start: &dyn Fn() -> io::Result<JoinHandle<()>>| {
                    let key = links.kernel.links.get(interface).map(|link| (link.ifindex, address));
                    let Some(key) = key.filter(|key| !self.0.contains_key(key)) else { return };
                    match before.remove(&key).map_or_else(|| start().map(AbortOnDropHandle::new), Ok) {
                        Ok(task) => drop(self.0.insert(key, task)),
                        Err(error) => {
                            let service = if address.is_some() { "DNS" } else { "DHCP" };
                            links.networks.entry(network.vni).or_default().warning =
                                format!("cannot serve {service} on {interface}: {error}");
                        }
                    }
                };
            if network.spec.subnet.is_some() {
                keep(interface, None, &|| {
                    let socket = PacketSocket::open(interface, dhcproto::v4::SERVER_PORT)?;
                    Ok(tokio::spawn(serve_port(socket, interface.clone(), desired.subscribe())))
                });
            }
            let bridge = names::bridge(network);
            for router in network
                .spec
                .routers()
                .filter(|router| network.spec.is_overlay() && (router.is_ipv4() || links.kernel.has_ipv6))
            {
                keep(&bridge, Some(router), &|| {
                    let server = Server::bind(
                        (&bridge, router),
                        port.network.clone(),
                        desired.subscribe(),
                        resolv_conf.to_owned(),
                    )?;
                    Ok(tokio::spawn(Arc::new(server).run()))
                });
            }
        }
    }
}

async fn serve_port(socket: PacketSocket, interface: String, desired: watch::Receiver<Desired>) {
    let (mut advertisements, mut buffer) =
        (tokio::time::interval(ADVERTISEMENT_INTERVAL), [0; FRAME_BYTES_MAX]);
    loop {
        let request = tokio::select! {
            // An interface that goes down reports an error once.
            frame = socket.receive(&mut buffer) => Some(frame.unwrap_or_default()),
            _ = advertisements.tick() => None,
        };
        let response = desired.borrow().attachments.get(&interface).and_then(|attachment| match request {
            Some(frame) if !advert::is_router_solicitation(frame) => dhcp::respond(attachment, frame),
            _ => advert::router_advertisement(&attachment.network.spec),
        });
        if let Some(response) = response {
            socket.send(&response);
        }
        tokio::time::sleep(FRAME_PAUSE).await;
    }
}
