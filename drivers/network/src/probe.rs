//! One host's part in the check of a network. Probes enter the bridge as a guest's frames do, so they meet the same obstacles.

pub(crate) mod foreign_chains;
mod gateway;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use dunlin_model::network::{ETHERNET_MTU, NetworkOrder, ProbeRequest, ProbeResponse};
use dunlin_model::vm::Mac;
use tokio::time::{Instant, interval, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use self::foreign_chains::Event;
use self::gateway::GatewayProbe;
use crate::packet::{Frames, PROBE_MAC, PacketSocket, udp_frame, udp_payload};
use crate::servers::serve_port;
use crate::{Error, names};

/// How long a host sends. The others begin at slightly different times.
const PROBE_WINDOW: Duration = Duration::from_secs(5);
/// Time between rounds: with 250 hosts, each receives 3,000 frames a second.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Sizes below the full one that are tried, bytes: what the usual tunnels leave, and the least.
const SMALLER_SIZES_BYTES: [u16; 5] = [1_450, 1_400, 1_350, 1_280, 68];
/// The headers of IPv4 and UDP.
const HEADER_BYTES: u16 = 28;
/// The discard service (RFC 863).
const PORT: u16 = 9;

/// Sends and receives probes on the interface of this check, which has to be on its bridge. Without hosts, it tries only the gateway.
pub(crate) async fn run(
    request: &ProbeRequest,
    network: &NetworkOrder,
    neighbour: Option<Ipv4Addr>,
) -> Result<ProbeResponse, Error> {
    let [port, end] = names::probe(request.nonce);
    let open = |interface: &str, frames| {
        PacketSocket::open(interface, frames).map_err(Error::system(format!("send probes on {interface}")))
    };
    let (socket, mtu) = (open(&end, Frames::All)?, network.spec.mtu.unwrap_or(ETHERNET_MTU));
    let sizes =
        SMALLER_SIZES_BYTES.into_iter().filter(|size| *size < mtu).chain([mtu]).filter(|_| request.hosts > 0);
    let mut frames: Vec<_> = sizes.filter_map(|size| frame(request, size)).collect();
    let mut gateway = GatewayProbe::new(&request.network, network, request.nonce, neighbour);
    frames.extend(gateway.iter().flat_map(|gateway| gateway.frames.clone()));
    let guest = gateway.as_ref().map(|gateway| gateway.guest.clone());
    let _dhcp = AbortOnDropHandle::new(tokio::spawn(serve_port(open(&port, Frames::Requests)?, move || {
        guest.clone()
    })));
    let mut trace = foreign_chains::Trace::start()?;
    let (mut largest_bytes, mut dropping) = (vec![0; request.hosts.into()], BTreeSet::new());
    let (deadline, mut rounds, mut buffer) =
        (Instant::now() + PROBE_WINDOW, interval(ROUND_INTERVAL), vec![0; u16::MAX.into()]);
    while request.hosts > 0 || !gateway.as_ref().is_none_or(GatewayProbe::has_passed) {
        tokio::select! {
            () = sleep_until(deadline) => break,
            _ = rounds.tick() => frames.iter().for_each(|frame| socket.send(frame)),
            Some(event) = trace.next() => match event {
                Event::Dropped(chain) => drop(dropping.insert(chain)),
                Event::Forwarded { source, has_left } => gateway.iter_mut().for_each(|gateway| gateway.note_forwarded(source, has_left)),
            },
            Ok(frame) = socket.receive(&mut buffer) => match read(request, frame) {
                Some((position, size)) => largest_bytes.get_mut(position).into_iter().for_each(|largest| *largest = size.max(*largest)),
                None => gateway.iter_mut().for_each(|gateway| gateway.receive(frame)),
            },
        }
    }
    let blocked = gateway.as_ref().map(GatewayProbe::blocked).unwrap_or_default();
    let mut response = ProbeResponse { largest_bytes, blocked, ..ProbeResponse::default() };
    foreign_chains::explain(&dropping, &mut response).await?;
    Ok(response)
}

fn frame(request: &ProbeRequest, size_bytes: u16) -> Option<Vec<u8>> {
    let [high, low] = request.position.to_be_bytes();
    let mut payload = [&request.nonce.to_be_bytes()[..], &[high, low]].concat();
    payload.resize((size_bytes - HEADER_BYTES).into(), 0);
    // No router passes these addresses on. Each host has a source port of its own, or conntrack would take all for one connection.
    let from = (
        Mac([0x02, 0x64, 0x6c, 1, high, low]),
        SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, u16::MAX - request.position),
    );
    udp_frame(from, (PROBE_MAC, SocketAddrV4::new(Ipv4Addr::BROADCAST, PORT)), &payload)
}

/// The position of the sender and the size of a probe of this check.
fn read(request: &ProbeRequest, frame: &[u8]) -> Option<(usize, u16)> {
    let payload = udp_payload(frame, PORT)?;
    let position = payload.strip_prefix(&request.nonce.to_be_bytes())?.first_chunk()?;
    Some((
        u16::from_be_bytes(*position).into(),
        u16::try_from(payload.len()).ok()?.checked_add(HEADER_BYTES)?,
    ))
}
