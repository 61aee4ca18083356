//! The port of a display on the host's loopback. Guests with QEMU's NAT reach that loopback as 10.0.2.2, so QEMU does not listen there.
//! The driver does, refuses connections that a guest has made, and hands the others to QEMU. They go on when the agent ends.

mod client;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_model::vm::{Vnc, VncPort};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::command::{VNC_PORT_BASE, VNC_PORTS};
use super::fault::Fault;
use super::owner::{Owner, RECONNECT_EVERY};

/// The loopback address of a display. `None`: it is open to a network, and QEMU listens there.
pub(super) fn loopback(vnc: &Vnc) -> Option<IpAddr> {
    let address =
        if vnc.listen.is_empty() { Ipv4Addr::LOCALHOST.into() } else { vnc.listen.parse::<IpAddr>().ok()? };
    Some(address).filter(|address| address.to_canonical().is_loopback())
}

async fn bind(address: IpAddr, port: VncPort) -> io::Result<TcpListener> {
    let mut ports = match port {
        VncPort::Auto => VNC_PORT_BASE..=VNC_PORT_BASE + VNC_PORTS,
        VncPort::Fixed(port) => port..=port,
    };
    while let Some(port) = ports.next() {
        match TcpListener::bind((address, port)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && !ports.is_empty() => {}
            bound => {
                let at = SocketAddr::new(address, port);
                return bound.map_err(|error| io::Error::new(error.kind(), format!("{at}: {error}")));
            }
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// The next connection to a port. Never returns without one.
pub(super) async fn accept(listener: Option<&TcpListener>) -> TcpStream {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            // The agent may have run out of descriptors.
            Err(_) => sleep(RECONNECT_EVERY).await,
        }
    }
}

impl Owner {
    /// Listens for viewers, and records where.
    pub(super) async fn open_display_port(&mut self, address: IpAddr, port: VncPort) -> Result<(), Fault> {
        let refused = |error| Fault::Refused(format!("the display cannot listen on {error}"));
        let listener = bind(address, port).await.map_err(refused)?;
        self.record.vnc = Some(listener.local_addr().map_err(refused)?.to_string());
        self.display_port = Some(listener);
        Ok(())
    }

    /// Listens where the last agent did. An automatic port that was taken meanwhile is chosen anew.
    pub(super) async fn reopen_display_port(&mut self) -> Result<(), Fault> {
        let last = self.record.vnc.as_ref().and_then(|address| address.parse::<SocketAddr>().ok());
        let is_ours =
            |last: &SocketAddr| last.ip().to_canonical().is_loopback() && self.record.adopted.is_none();
        let Some(last) = last.filter(is_ours) else { return Ok(()) };
        let same = VncPort::Fixed(last.port());
        if self.record.display_port.is_none() {
            // An agent before release 0.5 has left the port to QEMU. Its viewers stay connected.
            self.qmp.run("display-update", json!({ "type": "vnc", "addresses": [] })).await?;
            self.record.display_port = Some(same);
            self.store(false).await?;
        }
        if self.open_display_port(last.ip(), same).await.is_err() {
            self.open_display_port(last.ip(), self.record.display_port.unwrap_or(same)).await?;
            self.store(false).await?;
        }
        Ok(())
    }

    /// Connects a client to the display, unless it is a guest.
    pub(super) async fn admit_viewer(&self, viewer: TcpStream) -> Result<(), Fault> {
        let failed = |error: io::Error| Fault::Refused(format!("a display client was refused: {error}"));
        if may_be_guest(&viewer).await.map_err(failed)? {
            // Not a warning: a guest could fill the log.
            tracing::debug!(vm = %self.record.vm, "refused a guest's connection to the display");
            return Ok(());
        }
        self.add_viewer(viewer.into_std().map_err(failed)?.into()).await
    }
}

/// May a guest with QEMU's NAT have made this connection to a loopback address? Whatever serves a display there has to refuse it.
pub async fn may_be_guest(connection: &TcpStream) -> io::Result<bool> {
    let (client, server) = (connection.peer_addr()?, connection.local_addr()?);
    Ok(!tokio::task::spawn_blocking(move || client::is_trusted(client, server)).await??)
}
