//! Reads and writes the connections of a guest in the kernel's table. All of it blocks.

use std::io;
use std::net::{IpAddr, SocketAddr};

use dunlin_model::network::{Flow, Transport};

use crate::netlink::{Attributes, CREATE, DUMP, Netfilter, attribute, nested};

/// Most connections that move with a guest: one message of 3 MiB. Further ones continue when the end that a rule allows sends.
const FLOWS_MAX: usize = 32_768;
/// How long an idle TCP connection is kept, as by the kernel's default.
const TCP_TIMEOUT_S: u32 = 432_000;
/// The same for UDP.
const UDP_TIMEOUT_S: u32 = 120;

/// The numbers of linux/netfilter/nfnetlink_conntrack.h, `nf_conntrack_common.h` and `nf_conntrack_tcp.h`.
mod uapi {
    pub(super) const NEW: u16 = 0x100;
    pub(super) const GET: u16 = 0x101;
    pub(super) const DELETE: u16 = 0x102;
    pub(super) const TUPLE_ORIG: u16 = 1;
    pub(super) const TUPLE_REPLY: u16 = 2;
    pub(super) const STATUS: u16 = 3;
    pub(super) const PROTOINFO: u16 = 4;
    pub(super) const TIMEOUT: u16 = 7;
    pub(super) const TUPLE_IP: u16 = 1;
    pub(super) const TUPLE_PROTO: u16 = 2;
    /// In each of these three, the destination has the next number.
    pub(super) const IP_V4_SRC: u16 = 1;
    pub(super) const IP_V6_SRC: u16 = 3;
    pub(super) const PROTO_SRC_PORT: u16 = 2;
    pub(super) const PROTO_NUM: u16 = 1;
    pub(super) const PROTOINFO_TCP: u16 = 1;
    pub(super) const TCP_STATE: u16 = 1;
    pub(super) const TCP_FLAGS: [u16; 2] = [4, 5];
    pub(super) const TCP_ESTABLISHED: u8 = 3;
    pub(super) const TCP_CLOSE_WAIT: u8 = 5;
    pub(super) const TCP_BE_LIBERAL: u8 = 0x8;
    pub(super) const SEEN_REPLY: u32 = 0x2;
    pub(super) const ASSURED_AND_CONFIRMED: u32 = 0xc;
    pub(super) const NAT: u32 = 0x30;
}

/// The open connections of these addresses, except those through NAT, which depend on the address of this host.
pub(crate) fn export(addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
    let mut flows = list(&Netfilter::open()?, addresses, |entry| {
        let status = entry.array(uapi::STATUS).map_or(0, u32::from_be_bytes);
        let tcp =
            entry.get(uapi::PROTOINFO).and_then(|info| info.get(uapi::PROTOINFO_TCP)?.array(uapi::TCP_STATE));
        status & (uapi::SEEN_REPLY | uapi::NAT) == uapi::SEEN_REPLY
            && tcp.is_none_or(|[state]| (uapi::TCP_ESTABLISHED..=uapi::TCP_CLOSE_WAIT).contains(&state))
    })?;
    flows.truncate(FLOWS_MAX);
    Ok(flows)
}

/// Adds those of the connections that belong to these addresses. One that fails does not keep the others out.
pub(crate) fn import(addresses: &[IpAddr], flows: &[Flow]) -> io::Result<()> {
    let (netfilter, mut result) = (Netfilter::open()?, Ok(()));
    for flow in flows.iter().filter(|flow| involves(flow, addresses)).take(FLOWS_MAX) {
        let is_tcp = flow.transport == Transport::Tcp;
        // This host has missed a part of the connection, also if it has an entry from an earlier stay. It cannot judge sequence numbers.
        let [original, reply] =
            uapi::TCP_FLAGS.map(|direction| attribute(direction, &[uapi::TCP_BE_LIBERAL; 2]));
        let tcp = nested(
            uapi::PROTOINFO_TCP,
            &[attribute(uapi::TCP_STATE, &[uapi::TCP_ESTABLISHED]), original, reply],
        );
        let entry = [
            write_tuple(uapi::TUPLE_ORIG, flow),
            write_tuple(uapi::TUPLE_REPLY, &Flow { client: flow.server, server: flow.client, ..*flow }),
            attribute(uapi::STATUS, &(uapi::SEEN_REPLY | uapi::ASSURED_AND_CONFIRMED).to_be_bytes()),
            attribute(uapi::TIMEOUT, &if is_tcp { TCP_TIMEOUT_S } else { UDP_TIMEOUT_S }.to_be_bytes()),
            if is_tcp { nested(uapi::PROTOINFO, &[tcp]) } else { Vec::new() },
        ];
        result = result.and(netfilter.request((uapi::NEW, CREATE, family(flow)), &entry.concat(), |_| ()));
    }
    result
}

/// Removes all connections of these addresses.
pub(crate) fn forget(addresses: &[IpAddr]) -> io::Result<()> {
    let netfilter = Netfilter::open()?;
    for flow in list(&netfilter, addresses, |_| true)? {
        match netfilter.request(
            (uapi::DELETE, 0, family(&flow)),
            &write_tuple(uapi::TUPLE_ORIG, &flow),
            |_| (),
        ) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            deleted => deleted?,
        }
    }
    Ok(())
}

fn list(
    netfilter: &Netfilter,
    addresses: &[IpAddr],
    selects: impl Fn(Attributes<'_>) -> bool,
) -> io::Result<Vec<Flow>> {
    let mut flows = Vec::new();
    netfilter.request((uapi::GET, DUMP, 0), &[], |entry| {
        let both = [uapi::TUPLE_ORIG, uapi::TUPLE_REPLY].map(|direction| read_tuple(entry.get(direction)?));
        if both.iter().flatten().any(|flow| involves(flow, addresses)) && selects(entry) {
            flows.extend(both[0]);
        }
    })?;
    Ok(flows)
}

fn involves(flow: &Flow, addresses: &[IpAddr]) -> bool {
    addresses.contains(&flow.client.ip()) || addresses.contains(&flow.server.ip())
}

/// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
const fn family(flow: &Flow) -> u8 {
    if flow.client.is_ipv4() { 2 } else { 10 }
}

const fn number(transport: Transport) -> u8 {
    match transport {
        Transport::Tcp => etherparse::IpNumber::TCP.0,
        Transport::Udp => etherparse::IpNumber::UDP.0,
    }
}

fn read_tuple(tuple: Attributes<'_>) -> Option<Flow> {
    let (ip, protocol) = (tuple.get(uapi::TUPLE_IP)?, tuple.get(uapi::TUPLE_PROTO)?);
    let end = |next: u16| {
        let v4 = ip.array::<4>(uapi::IP_V4_SRC + next).map(IpAddr::from);
        let address = v4.or_else(|| ip.array::<16>(uapi::IP_V6_SRC + next).map(IpAddr::from))?;
        Some(SocketAddr::new(address, u16::from_be_bytes(protocol.array(uapi::PROTO_SRC_PORT + next)?)))
    };
    let transport = [Transport::Tcp, Transport::Udp]
        .into_iter()
        .find(|known| protocol.array(uapi::PROTO_NUM) == Some([number(*known)]))?;
    Some(Flow { transport, client: end(0)?, server: end(1)? })
}

fn write_tuple(direction: u16, flow: &Flow) -> Vec<u8> {
    let ends = [(0, flow.client), (1, flow.server)];
    let addresses = ends.map(|(next, end)| match end.ip() {
        IpAddr::V4(address) => attribute(uapi::IP_V4_SRC + next, &address.octets()),
        IpAddr::V6(address) => attribute(uapi::IP_V6_SRC + next, &address.octets()),
    });
    let [source, destination] =
        ends.map(|(next, end)| attribute(uapi::PROTO_SRC_PORT + next, &end.port().to_be_bytes()));
    let protocol = [attribute(uapi::PROTO_NUM, &[number(flow.transport)]), source, destination];
    nested(direction, &[nested(uapi::TUPLE_IP, &addresses), nested(uapi::TUPLE_PROTO, &protocol)])
}
