//! Keeps a published port from taking over a service of the host, such as its SSH server or a controller.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use dunlin_model::network::{PublishedPort, Transport};
use socket2::{Domain, Socket, Type};

use crate::plan::Topology;

/// Removes the ports on which the host itself listens. Returns a warning for each network with any, by its number.
pub(super) fn withhold_busy(topology: &mut Topology) -> BTreeMap<u32, String> {
    let mut warnings = BTreeMap::new();
    for attachment in topology.attachments.values_mut() {
        let is_busy = |port: &mut PublishedPort| {
            bind(*port).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        };
        for PublishedPort { host, transport, .. } in attachment.port.publish.extract_if(.., is_busy) {
            warnings.insert(
                attachment.network.vni,
                format!("port {host}/{transport} is not published, because the host uses it"),
            );
        }
    }
    warnings
}

fn bind(port: PublishedPort) -> io::Result<()> {
    let is_tcp = port.transport == Transport::Tcp;
    let socket = Socket::new(Domain::IPV4, if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    // Connections that have just ended do not count.
    socket.set_reuse_address(is_tcp)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port.host)).into())
}
