//! One host's part in the check of a network. Probes enter the bridge as a guest's frames do, so they meet the same obstacles.

pub(crate) mod foreign_chains;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use dunlin_model::network::{ETHERNET_MTU, NetworkSpec, ProbeRequest, ProbeResponse};
use dunlin_model::vm::Mac;
use tokio::time::{Instant, interval, sleep_until};

use crate::packet::{PROBE_MAC, PacketSocket, udp_frame, udp_payload};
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

/// Sends and receives probes on the interface of this check, which has to be on its bridge.
pub(crate) async fn run(request: &ProbeRequest, spec: &NetworkSpec) -> Result<ProbeResponse, Error> {
    let [_, end] = names::probe(request.nonce);
    let socket = PacketSocket::open(&end, PORT).map_err(Error::system(format!("send probes on {end}")))?;
    let mtu = spec.mtu.unwrap_or(ETHERNET_MTU);
    let sizes = SMALLER_SIZES_BYTES.into_iter().filter(|size| *size < mtu).chain([mtu]);
    let frames: Vec<_> = sizes.filter_map(|size| frame(request, size)).collect();
    let mut trace = foreign_chains::Trace::start()?;
    let (mut largest_bytes, mut dropping) = (vec![0; request.hosts.into()], BTreeSet::new());
    let (deadline, mut rounds, mut buffer) =
        (Instant::now() + PROBE_WINDOW, interval(ROUND_INTERVAL), vec![0; u16::MAX.into()]);
    loop {
        tokio::select! {
            () = sleep_until(deadline) => break,
            _ = rounds.tick() => frames.iter().for_each(|frame| socket.send(frame)),
            Some(chain) = trace.next_drop() => drop(dropping.insert(chain)),
            Ok(frame) = socket.receive(&mut buffer) => {
                if let Some((position, size)) = read(request, frame) && let Some(largest) = largest_bytes.get_mut(position) {
                    *largest = size.max(*largest);
                }
            }
        }
    }
    Ok(ProbeResponse { largest_bytes, firewall: foreign_chains::describe(dropping, spec).await? })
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
