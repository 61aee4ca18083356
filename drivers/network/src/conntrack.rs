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
    pub(super) const NAT_SRC: u16 = 6;
    pub(super) const NAT_DST: u16 = 13;
    pub(super) const NAT_V4_ADDRESS: u16 = 1;
    pub(super) const NAT_PROTO: u16 = 3;
    pub(super) const NAT_PORT: u16 = 1;
}

/// One direction of a connection. A protocol without ports has no transport, and ports of 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tuple {
    pub(crate) transport: Option<Transport>,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

/// A tracked connection. NAT shows in a reply that is not the reverse of the original.
#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) original: Tuple,
    pub(crate) reply: Tuple,
    attributes: Attributes<'a>,
}

impl Entry<'_> {
    /// Is one of its ends among these addresses?
    pub(crate) fn involves(&self, addresses: &[IpAddr]) -> bool {
        addresses.contains(&self.original.from.ip()) || addresses.contains(&self.reply.from.ip())
    }

    fn is_open(&self) -> bool {
        let status = self.attributes.array(uapi::STATUS).map_or(0, u32::from_be_bytes);
        let tcp = self
            .attributes
            .get(uapi::PROTOINFO)
            .and_then(|info| info.get(uapi::PROTOINFO_TCP)?.array(uapi::TCP_STATE));
        status & uapi::SEEN_REPLY != 0
            && tcp.is_none_or(|[state]| (uapi::TCP_ESTABLISHED..=uapi::TCP_CLOSE_WAIT).contains(&state))
    }

    fn flow(&self) -> Option<Flow> {
        let (Tuple { transport, from: client, to: server }, reply) = (self.original, self.reply);
        Some(Flow {
            transport: transport?,
            client,
            server,
            nat_client: (reply.to != client).then_some(reply.to),
            nat_server: (reply.from != server).then_some(reply.from),
        })
    }
}

/// The open connections of a guest with these addresses, floating ones included.
pub(crate) fn export(addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
    let mut flows = Vec::new();
    list(|entry| flows.extend(entry.flow().filter(|flow| moves_with(flow, addresses) && entry.is_open())))?;
    flows.truncate(FLOWS_MAX);
    Ok(flows)
}

/// A connection whose NAT uses the address of a host cannot move.
fn moves_with(flow: &Flow, addresses: &[IpAddr]) -> bool {
    let is_own = |end: SocketAddr| addresses.contains(&end.ip());
    match (flow.nat_client, flow.nat_server) {
        (None, None) => is_own(flow.client) || is_own(flow.server),
        (Some(floating), None) => is_own(flow.client) && is_own(floating),
        (_, Some(guest)) => is_own(flow.server) && is_own(guest),
    }
}

/// Adds those of the connections that belong to these addresses. One that fails does not keep the others out.
pub(crate) fn import(addresses: &[IpAddr], flows: &[Flow]) -> io::Result<()> {
    let (netfilter, mut result) = (Netfilter::open()?, Ok(()));
    for flow in flows.iter().filter(|flow| moves_with(flow, addresses)).take(FLOWS_MAX) {
        let request = |flags, parts: &[Vec<u8>]| {
            netfilter.request((uapi::NEW, flags, family(flow.client)), &parts.concat(), |_| ())
        };
        let mut parts = write_state(flow);
        // The NAT of an entry that exists cannot be set.
        result = result.and(request(0, &parts).or_else(|_| {
            parts.push(write_tuple(
                uapi::TUPLE_REPLY,
                &Flow { client: flow.server, server: flow.client, ..*flow },
            ));
            parts.extend(
                write_nat(uapi::NAT_SRC, flow.nat_client)
                    .into_iter()
                    .chain(write_nat(uapi::NAT_DST, flow.nat_server)),
            );
            request(CREATE, &parts)
        }));
    }
    result
}

fn write_state(flow: &Flow) -> Vec<Vec<u8>> {
    let is_tcp = flow.transport == Transport::Tcp;
    // This host has missed a part of the connection, also if it has an entry from an earlier stay. It cannot judge sequence numbers.
    let [original, reply] = uapi::TCP_FLAGS.map(|direction| attribute(direction, &[uapi::TCP_BE_LIBERAL; 2]));
    let tcp =
        nested(uapi::PROTOINFO_TCP, &[attribute(uapi::TCP_STATE, &[uapi::TCP_ESTABLISHED]), original, reply]);
    vec![
        write_tuple(uapi::TUPLE_ORIG, flow),
        attribute(uapi::STATUS, &(uapi::SEEN_REPLY | uapi::ASSURED_AND_CONFIRMED).to_be_bytes()),
        attribute(uapi::TIMEOUT, &if is_tcp { TCP_TIMEOUT_S } else { UDP_TIMEOUT_S }.to_be_bytes()),
        if is_tcp { nested(uapi::PROTOINFO, &[tcp]) } else { Vec::new() },
    ]
}

fn write_nat(kind: u16, to: Option<SocketAddr>) -> Option<Vec<u8>> {
    let SocketAddr::V4(to) = to? else { return None };
    let port = nested(uapi::NAT_PROTO, &[attribute(uapi::NAT_PORT, &to.port().to_be_bytes())]);
    Some(nested(kind, &[attribute(uapi::NAT_V4_ADDRESS, &to.ip().octets()), port]))
}

/// Removes connections.
pub(crate) fn forget(selects: impl Fn(&Entry<'_>) -> bool) -> io::Result<()> {
    let (netfilter, mut selected) = (Netfilter::open()?, Vec::new());
    list(|entry| {
        let tuple = entry.attributes.get(uapi::TUPLE_ORIG).filter(|_| selects(entry));
        selected.extend(
            tuple.map(|tuple| (family(entry.original.from), nested(uapi::TUPLE_ORIG, &[tuple.0.to_vec()]))),
        );
    })?;
    for (family, tuple) in selected {
        match netfilter.request((uapi::DELETE, 0, family), &tuple, |_| ()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            deleted => deleted?,
        }
    }
    Ok(())
}

pub(crate) fn list(mut read: impl FnMut(&Entry<'_>)) -> io::Result<()> {
    Netfilter::open()?.request((uapi::GET, DUMP, 0), &[], |attributes| {
        if let [Some(original), Some(reply)] =
            [uapi::TUPLE_ORIG, uapi::TUPLE_REPLY].map(|direction| read_tuple(attributes.get(direction)?))
        {
            read(&Entry { original, reply, attributes });
        }
    })
}

/// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
const fn family(end: SocketAddr) -> u8 {
    if end.is_ipv4() { 2 } else { 10 }
}

const fn number(transport: Transport) -> u8 {
    match transport {
        Transport::Tcp => etherparse::IpNumber::TCP.0,
        Transport::Udp => etherparse::IpNumber::UDP.0,
    }
}

fn read_tuple(tuple: Attributes<'_>) -> Option<Tuple> {
    let (ip, protocol) = (tuple.get(uapi::TUPLE_IP)?, tuple.get(uapi::TUPLE_PROTO)?);
    let end = |next: u16| {
        let v4 = ip.array::<4>(uapi::IP_V4_SRC + next).map(IpAddr::from);
        let address = v4.or_else(|| ip.array::<16>(uapi::IP_V6_SRC + next).map(IpAddr::from))?;
        Some(SocketAddr::new(
            address,
            protocol.array(uapi::PROTO_SRC_PORT + next).map_or(0, u16::from_be_bytes),
        ))
    };
    let transport = [Transport::Tcp, Transport::Udp]
        .into_iter()
        .find(|known| protocol.array(uapi::PROTO_NUM) == Some([number(*known)]));
    Some(Tuple { transport, from: end(0)?, to: end(1)? })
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
