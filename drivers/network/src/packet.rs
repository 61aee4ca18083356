//! Ethernet frames on one interface, past its bridge and the firewall: packet(7).

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd as _;

use dunlin_model::vm::Mac;
use etherparse::{ArpEthIpv4Packet, ArpOperation, NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use socket2::{Domain, SockAddr, SockAddrStorage, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub(crate) const BROADCAST_MAC: Mac = Mac([0xff; 6]);
/// Where probes are sent. Nobody has this address, so switches flood them and guests ignore them.
pub(crate) const PROBE_MAC: Mac = Mac([0x02, 0x64, 0x6c, 0, 0, 2]);
const ALL_PROTOCOLS: u16 = 3;
const TIME_TO_LIVE: u8 = 64;

/// What a socket receives.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Frames {
    None,
    Arp,
    /// Requests of DHCP and DHCPv6, and router solicitations.
    Requests,
    All,
}

#[derive(Debug)]
pub(crate) struct PacketSocket(AsyncFd<Socket>);

impl PacketSocket {
    pub(crate) fn open(interface: &str, frames: Frames) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        socket.attach_filter(&filter(frames))?;
        ignore_outgoing(&socket)?;
        let index = rustix::net::netdevice::name_to_index(&socket, interface)?;
        socket.bind(&link_address(index.cast_signed()))?;
        // SAFETY: `Socket` owns its descriptor, and nothing here replaces it.
        Ok(Self(unsafe { AsyncFd::register(socket) }?))
    }

    pub(crate) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let count = self.0.async_io(Interest::READABLE, |mut socket| socket.read(buffer)).await?;
        Ok(&buffer[..count])
    }

    /// A frame that cannot be sent now is lost, as on a wire.
    pub(crate) fn send(&self, frame: &[u8]) {
        if let Err(error) = self.0.get_ref().send(frame) {
            tracing::debug!(%error, "a frame was not sent");
        }
    }
}

/// Classic BPF (filter.rst of the kernel), so that a guest's other traffic is not copied to this process.
fn filter(frames: Frames) -> Vec<SockFilter> {
    let statement = |code, operand| SockFilter::new(code, 0, 0, operand);
    let (half, byte, keep) =
        (|at| statement(0x28, at), |at| statement(0x30, at), |bytes| statement(0x06, bytes));
    let skip_if_equal = |value, equal, otherwise| SockFilter::new(0x15, equal, otherwise, value);
    match frames {
        Frames::None => vec![keep(0)],
        Frames::All => vec![keep(u32::MAX)],
        Frames::Arp => vec![half(12), skip_if_equal(0x0806, 0, 1), keep(u32::MAX), keep(0)],
        Frames::Requests => vec![
            half(12),
            skip_if_equal(0x0800, 0, 5), // IPv4
            byte(23),
            skip_if_equal(17, 0, 12), // UDP
            statement(0xb1, 14),      // the length of the IP header
            statement(0x48, 16),      // the destination port after it
            skip_if_equal(67, 8, 9),
            skip_if_equal(0x86dd, 0, 8), // IPv6
            byte(20),
            skip_if_equal(17, 0, 2), // UDP
            half(56),
            skip_if_equal(547, 3, 4),
            skip_if_equal(58, 0, 3), // ICMPv6
            byte(54),
            skip_if_equal(133, 0, 1), // router solicitation
            keep(u32::MAX),
            keep(0),
        ],
    }
}

/// Without this, the kernel clones every frame to the guest for the filter.
fn ignore_outgoing(socket: &Socket) -> io::Result<()> {
    let on = 1_i32;
    // SAFETY: the descriptor is open, and the pointer is valid for the four bytes that are given.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_IGNORE_OUTGOING,
            (&raw const on).cast(),
            4,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Only a socket for all protocols sees the frames of a port before its bridge takes them.
fn link_address(index: i32) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    let length = storage.size_of();
    // SAFETY: `sockaddr_ll` is a type of socket address, for which all zeros are valid.
    let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    (link.sll_family, link.sll_protocol, link.sll_ifindex) =
        (rustix::net::AddressFamily::PACKET.as_raw(), ALL_PROTOCOLS.to_be(), index);
    // SAFETY: all of the storage is initialised, and it holds an address of the family that it names.
    unsafe { SockAddr::new(storage, length) }
}

/// None if the payload is too large for UDP.
pub(crate) fn udp_frame(
    from: (Mac, SocketAddrV4),
    to: (Mac, SocketAddrV4),
    payload: &[u8],
) -> Option<Vec<u8>> {
    let ((from_mac, from), (to_mac, to)) = (from, to);
    let headers = PacketBuilder::ethernet2(from_mac.0, to_mac.0).ipv4(
        from.ip().octets(),
        to.ip().octets(),
        TIME_TO_LIVE,
    );
    let mut frame = Vec::new();
    headers.udp(from.port(), to.port()).write(&mut frame, payload).ok()?;
    Some(frame)
}

/// The payload, if the frame is UDP over IPv4 to this port. Checksums are ignored, because guests leave them to their NIC.
pub(crate) fn udp_payload(frame: &[u8], port: u16) -> Option<&[u8]> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    match (packet.net?, packet.transport?) {
        (NetSlice::Ipv4(_), TransportSlice::Udp(udp)) if udp.destination_port() == port => {
            Some(udp.payload())
        }
        _ => None,
    }
}

/// An ARP request for `target`.
pub(crate) fn arp_request((Mac(sender_mac), sender): (Mac, Ipv4Addr), to: Mac, target: Ipv4Addr) -> Vec<u8> {
    let request = ArpEthIpv4Packet {
        operation: ArpOperation::REQUEST,
        sender_mac,
        sender_ipv4: sender.octets(),
        target_mac: [0; 6],
        target_ipv4: target.octets(),
    };
    let mut frame = Vec::new();
    PacketBuilder::ethernet2(sender_mac, to.0)
        .arp(request.into())
        .write(&mut frame)
        .expect("it has a fixed size");
    frame
}

/// The frame's content, if it is an ARP reply.
pub(crate) fn arp_reply(frame: &[u8]) -> Option<ArpEthIpv4Packet> {
    let NetSlice::Arp(arp) = SlicedPacket::from_ethernet(frame).ok()?.net? else { return None };
    arp.to_packet().try_eth_ipv4().ok().filter(|arp| arp.operation == ArpOperation::REPLY)
}
