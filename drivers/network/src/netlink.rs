//! The little of netlink(7) for which starting a program would be too slow: noticing changes, and requests to netfilter.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with,
};

use crate::Error;

/// Flags and types of linux/netlink.h.
const REQUEST_WITH_ACK: u16 = 0x5;
pub(crate) const DUMP: u16 = 0x300;
pub(crate) const CREATE: u16 = 0x400;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const NESTED: u16 = 0x8000;
/// `RTMGRP_LINK`, `RTMGRP_IPV4_IFADDR` and `RTMGRP_IPV6_IFADDR`.
const LINKS_AND_ADDRESSES: u32 = 0x111;
/// `NFT_MSG_GETGEN` and `NFTA_GEN_ID` of linux/netfilter/nf_tables.h.
const GET_GENERATION: u16 = 10 << 8 | 16;
const GENERATION_ID: u16 = 1;
/// `nlmsghdr` and `nfgenmsg`.
const HEADER_BYTES: usize = 20;
/// The kernel sends a dump in pieces of at most this size.
const RECEIVE_BYTES: usize = 32 << 10;
/// The kernel responds within the system call, so this never passes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Notices changes of links and addresses.
#[derive(Debug)]
pub(crate) struct LinkEvents(OwnedFd);

impl LinkEvents {
    pub(crate) fn open() -> io::Result<Self> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        bind(&socket, &SocketAddrNetlink::new(0, LINKS_AND_ADDRESSES))?;
        Ok(Self(socket))
    }

    /// Has there been any since the last call?
    pub(crate) fn take(&self) -> bool {
        let events = std::iter::repeat_with(|| recv(&self.0, &mut [0_u8; 1], RecvFlags::empty()).map(drop));
        events.take_while(|event| matches!(event, Ok(()) | Err(Errno::NOBUFS))).count() > 0
    }
}

#[derive(Debug)]
pub(crate) struct Netfilter(OwnedFd);

impl Netfilter {
    pub(crate) fn open() -> io::Result<Self> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(netlink::NETFILTER),
        )?;
        set_socket_timeout(&socket, Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
        Ok(Self(socket))
    }

    /// The kernel's count of transactions in nftables.
    pub(crate) fn generation(&self) -> Result<u32, Error> {
        let mut generation = 0;
        let read = |response: Attributes<'_>| {
            generation = response.array(GENERATION_ID).map_or(0, u32::from_be_bytes);
        };
        self.request((GET_GENERATION, 0, 0), &[], read).map_err(Error::system("query nftables"))?;
        Ok(generation)
    }

    /// Sends a request, and passes each response to `read`.
    pub(crate) fn request(
        &self,
        (kind, flags, family): (u16, u16, u8),
        attributes: &[u8],
        mut read: impl FnMut(Attributes<'_>),
    ) -> io::Result<()> {
        let length = u32::try_from(HEADER_BYTES + attributes.len()).map_err(io::Error::other)?;
        let flags = flags | REQUEST_WITH_ACK;
        let request = [
            &length.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            &[0; 8],
            &[family, 0, 0, 0],
            attributes,
        ];
        send(&self.0, &request.concat(), SendFlags::empty())?;
        let mut buffer = vec![0; RECEIVE_BYTES];
        loop {
            let (count, _) = recv(&self.0, &mut buffer[..], RecvFlags::empty())?;
            let mut rest = &buffer[..count];
            while let Some(&[l0, l1, l2, l3, k0, k1, .., e0, e1, e2, e3]) = rest.first_chunk::<HEADER_BYTES>()
            {
                if matches!(u16::from_ne_bytes([k0, k1]), ERROR | DONE) {
                    let error = i32::from_ne_bytes([e0, e1, e2, e3]);
                    return if error < 0 { Err(io::Error::from_raw_os_error(-error)) } else { Ok(()) };
                }
                let length = u32::from_ne_bytes([l0, l1, l2, l3]) as usize;
                read(Attributes(rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?));
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

/// The attributes of a message, or those nested in another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attributes<'a>(pub(crate) &'a [u8]);

impl Attributes<'_> {
    pub(crate) fn get(self, kind: u16) -> Option<Self> {
        let mut rest = self.0;
        loop {
            let &[l0, l1, k0, k1] = rest.first_chunk()?;
            let length = usize::from(u16::from_ne_bytes([l0, l1]));
            let value = rest.get(4..length)?;
            if u16::from_ne_bytes([k0, k1]) & !NESTED == kind {
                return Some(Self(value));
            }
            rest = rest.get(length.next_multiple_of(4)..)?;
        }
    }

    pub(crate) fn array<const N: usize>(self, kind: u16) -> Option<[u8; N]> {
        self.get(kind)?.0.try_into().ok()
    }
}

pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("attributes hold a few addresses");
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

pub(crate) fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &attributes.concat())
}
