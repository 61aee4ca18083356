//! Answers the DHCPv6 requests of one NIC (RFC 8415). Its tap identifies the client, so there are no leases. Pure.

use std::net::Ipv6Addr;

use dunlin_model::network::{GATEWAY_MAC, link_local};
use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use hickory_proto::serialize::binary::BinEncodable as _;

use crate::desired::Attachment;
use crate::dhcp::{LEASE_S, RENEWAL_S};
use crate::dns::search_domain;

const CLIENT_PORT: u16 = 546;
const SERVER_PORT: u16 = 547;
/// The longest identifier of a client (section 11.1).
const DUID_BYTES_MAX: usize = 130;
/// Outdated addresses that one response withdraws. A client has one.
const WITHDRAWN_MAX: usize = 4;

/// The numbers of sections 7.3 and 21, and of RFC 3646.
mod code {
    pub(super) const SOLICIT: u8 = 1;
    pub(super) const ADVERTISE: u8 = 2;
    pub(super) const REQUEST: u8 = 3;
    pub(super) const CONFIRM: u8 = 4;
    pub(super) const RENEW: u8 = 5;
    pub(super) const REBIND: u8 = 6;
    pub(super) const REPLY: u8 = 7;
    pub(super) const RELEASE: u8 = 8;
    pub(super) const DECLINE: u8 = 9;
    pub(super) const INFORMATION_REQUEST: u8 = 11;

    pub(super) const CLIENT_ID: u16 = 1;
    pub(super) const SERVER_ID: u16 = 2;
    pub(super) const IA_NA: u16 = 3;
    pub(super) const IA_ADDRESS: u16 = 5;
    pub(super) const PREFERENCE: u16 = 7;
    pub(super) const STATUS: u16 = 13;
    pub(super) const RAPID_COMMIT: u16 = 14;
    pub(super) const DNS_SERVERS: u16 = 23;
    pub(super) const DOMAIN_LIST: u16 = 24;

    pub(super) const SUCCESS: [u8; 2] = [0, 0];
    pub(super) const NOT_ON_LINK: [u8; 2] = [0, 4];
}

/// The frame that answers one of the guest. None if it is no request, or needs no answer.
#[must_use]
pub fn respond(attachment: &Attachment, frame: &[u8]) -> Option<Vec<u8>> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    let (NetSlice::Ipv6(ip), TransportSlice::Udp(udp)) = (packet.net?, packet.transport?) else {
        return None;
    };
    // A container behind the guest's bridge must not get the guest's address.
    if udp.destination_port() != SERVER_PORT
        || frame[6..12] != attachment.port.mac.0
        || !attachment.network.spec.has_dhcp6()
    {
        return None;
    }
    let (message, mut response) = (answer(attachment, udp.payload())?, Vec::new());
    let headers = PacketBuilder::ethernet2(GATEWAY_MAC.0, attachment.port.mac.0).ipv6(
        link_local(GATEWAY_MAC).octets(),
        ip.header().source(),
        1,
    );
    headers.udp(SERVER_PORT, CLIENT_PORT).write(&mut response, &message).ok()?;
    Some(response)
}

fn answer(attachment: &Attachment, request: &[u8]) -> Option<Vec<u8>> {
    let (&[kind, transaction @ ..], rest) = request.split_first_chunk::<4>()?;
    let (all, ip) = (options(rest)?, attachment.port.ip6?);
    let find = |wanted| all.iter().find(|(code, _)| *code == wanted).map(|(_, value)| *value);
    // DUID-LL. Every host has the same, so that a guest can renew after a migration.
    let server = [&[0, 3, 0, 1][..], &GATEWAY_MAC.0].concat();
    let client = find(code::CLIENT_ID).filter(|duid| duid.len() <= DUID_BYTES_MAX);
    if find(code::SERVER_ID).is_some_and(|chosen| chosen != server)
        || (client.is_none() && kind != code::INFORMATION_REQUEST)
    {
        return None;
    }
    let association = || Association::read(find(code::IA_NA)?);
    let lease = || Some(association()?.lease(ip));
    let (kind, result) = match kind {
        code::SOLICIT if find(code::RAPID_COMMIT).is_some() => {
            (code::REPLY, vec![lease()?, option(code::RAPID_COMMIT, &[])])
        }
        // With the highest preference the client does not wait for other servers.
        code::SOLICIT => (code::ADVERTISE, vec![lease()?, option(code::PREFERENCE, &[u8::MAX])]),
        code::REQUEST | code::RENEW | code::REBIND => (code::REPLY, vec![lease()?]),
        code::CONFIRM if association()?.addresses != [ip] => {
            (code::REPLY, vec![option(code::STATUS, &code::NOT_ON_LINK)])
        }
        code::CONFIRM | code::RELEASE | code::DECLINE => {
            (code::REPLY, vec![option(code::STATUS, &code::SUCCESS)])
        }
        code::INFORMATION_REQUEST => (code::REPLY, Vec::new()),
        _ => return None,
    };
    let client = client.map(|duid| option(code::CLIENT_ID, duid)).unwrap_or_default();
    Some(
        [
            vec![kind],
            transaction.to_vec(),
            client,
            option(code::SERVER_ID, &server),
            result.concat(),
            settings(attachment).unwrap_or_default(),
        ]
        .concat(),
    )
}

/// None if the network has DNS servers of its own, or none.
fn settings(Attachment { project, port, network, .. }: &Attachment) -> Option<Vec<u8>> {
    let router = network.spec.router6().filter(|_| network.spec.advertises_gateway_dns())?;
    let domain = hickory_proto::rr::Name::from_ascii(
        search_domain(&port.network, &network.spec, project.as_ref()) + ".",
    )
    .ok()?
    .to_bytes()
    .ok()?;
    Some([option(code::DNS_SERVERS, &router.octets()), option(code::DOMAIN_LIST, &domain)].concat())
}

/// An `IA_NA` of the client.
struct Association {
    id: [u8; 4],
    addresses: Vec<Ipv6Addr>,
}

impl Association {
    fn read(value: &[u8]) -> Option<Self> {
        let addresses = options(value.get(12..)?)?.into_iter().filter(|(code, _)| *code == code::IA_ADDRESS);
        let addresses = addresses
            .map(|(_, value)| value.first_chunk::<16>().copied().map(Ipv6Addr::from))
            .collect::<Option<_>>()?;
        Some(Self { id: *value.first_chunk()?, addresses })
    }

    /// Assigns `ip`, and withdraws the others, such as that of a clone's original.
    fn lease(&self, ip: Ipv6Addr) -> Vec<u8> {
        let address = |ip: Ipv6Addr, lifetime_s: u32| {
            option(code::IA_ADDRESS, &[&ip.octets()[..], &lifetime_s.to_be_bytes().repeat(2)].concat())
        };
        let mut value = [self.id, RENEWAL_S.to_be_bytes(), (2 * RENEWAL_S).to_be_bytes()].concat();
        value.extend(address(ip, LEASE_S));
        value.extend(
            self.addresses
                .iter()
                .filter(|other| **other != ip && !other.is_unspecified())
                .take(WITHDRAWN_MAX)
                .flat_map(|other| address(*other, 0)),
        );
        option(code::IA_NA, &value)
    }
}

/// The codes and values of one level of options. None if one is cut off.
fn options(mut rest: &[u8]) -> Option<Vec<(u16, &[u8])>> {
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (&[c0, c1, l0, l1], tail) = rest.split_first_chunk()?;
        let (value, tail) = tail.split_at_checked(u16::from_be_bytes([l0, l1]).into())?;
        all.push((u16::from_be_bytes([c0, c1]), value));
        rest = tail;
    }
    Some(all)
}

fn option(code: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len()).expect("what is repeated from a request is bounded");
    [&code.to_be_bytes(), &length.to_be_bytes(), value].concat()
}
