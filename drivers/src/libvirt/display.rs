//! Connects to the VNC port of a domain.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use dunlin_model::VmId;
use tokio::net::TcpStream;

use super::fail;
use super::link::Site;
use crate::error::DriverErrorKind::{Refused, Transient};
use crate::hypervisor::{DriverResult, Duplex};

/// The port is on this machine, so it answers at once unless its hypervisor hangs.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// See [`crate::Hypervisor::display`].
pub(super) async fn connect(site: &Site, vm: VmId) -> DriverResult<Box<dyn Duplex>> {
    let verb = "display";
    site.guests.living(vm, verb)?;
    if !site.config.is_local() {
        return Err(fail(
            verb,
            Refused,
            "libvirt runs on a different machine from the agent; connect to its port there",
        ));
    }
    let address = site.guests.guest(vm).and_then(|guest| guest.vnc?.parse::<SocketAddr>().ok());
    let mut address = address.ok_or_else(|| fail(verb, Refused, "it has no VNC display on a TCP port"))?;
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let connected = async {
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        Ok::<_, std::io::Error>(stream)
    };
    let stream =
        connected.await.map_err(|e| fail(verb, Transient, format!("cannot connect to {address}: {e}")))?;
    Ok(Box::new(stream))
}
