//! Answers the DHCP requests of one NIC (RFC 2131). Its address comes from its port, so there are no leases that could go stale. Pure.

use std::net::{Ipv4Addr, SocketAddrV4};

use dhcproto::Encodable as _;
use dhcproto::v4::{
    CLIENT_PORT, DhcpOption, Message, MessageType, Opcode, OptionCode, SERVER_PORT, borrowed,
};
use dunlin_model::network::GATEWAY_MAC;

use crate::desired::Attachment;
use crate::dns::search_domain;
use crate::packet::{BROADCAST_MAC, udp_frame, udp_payload};

/// Thirty days: a guest keeps its address however long its agent is away.
pub(crate) const LEASE_S: u32 = 30 * 24 * 3_600;
/// How soon a guest learns of changed settings.
pub(crate) const RENEWAL_S: u32 = 600;
/// Some clients drop messages that are shorter than those of BOOTP (RFC 1542, 2.1).
const MESSAGE_BYTES_MIN: usize = 300;
/// The longest option that is repeated to a client: what fits without being split.
const OPTION_BYTES_MAX: usize = 255;

/// The frame that answers one of the guest. None if it is no request of this NIC, or needs no answer.
#[must_use]
pub fn respond(attachment: &Attachment, frame: &[u8]) -> Option<Vec<u8>> {
    let (mac, ip, server) = (attachment.port.mac, attachment.port.ip?, attachment.network.spec.router()?);
    let request = borrowed::Message::new(udp_payload(frame, SERVER_PORT)?).ok()?;
    // `chaddr` trusts the length.
    if request.opcode() != Opcode::BootRequest || request.hlen() != 6 || request.chaddr() != mac.0 {
        return None;
    }
    let (kind, is_lease) = decide(&request, ip, server)?;
    let none = Ipv4Addr::UNSPECIFIED;
    let client = if kind == MessageType::Ack { request.ciaddr() } else { none };
    let mut response =
        Message::new_with_id(request.xid(), client, if is_lease { ip } else { none }, none, none, &mac.0);
    response.set_opcode(Opcode::BootReply).set_flags(request.flags());
    let mut options = vec![DhcpOption::MessageType(kind), DhcpOption::ServerIdentifier(server)];
    options.extend(option(&request, OptionCode::ClientIdentifier).map(DhcpOption::ClientIdentifier));
    if is_lease {
        options.extend([
            DhcpOption::AddressLeaseTime(LEASE_S),
            DhcpOption::Renewal(RENEWAL_S),
            DhcpOption::Rebinding(2 * RENEWAL_S),
        ]);
    }
    if kind != MessageType::Nak {
        options.extend(settings(attachment, server));
    }
    let mut payload = response.set_opts(options.into_iter().collect()).to_vec().ok()?;
    payload.resize(payload.len().max(MESSAGE_BYTES_MIN), 0);
    // Even a broadcast reaches only this guest.
    let (to_mac, to) = if client == none { (BROADCAST_MAC, Ipv4Addr::BROADCAST) } else { (mac, client) };
    udp_frame(
        (GATEWAY_MAC, SocketAddrV4::new(server, SERVER_PORT)),
        (to_mac, SocketAddrV4::new(to, CLIENT_PORT)),
        &payload,
    )
}

/// The type of the response, and whether it assigns the address.
fn decide(request: &borrowed::Message<'_>, ip: Ipv4Addr, server: Ipv4Addr) -> Option<(MessageType, bool)> {
    let address = |code| Some(Ipv4Addr::from(<[u8; 4]>::try_from(option(request, code)?).ok()?));
    match MessageType::from(*option(request, OptionCode::MessageType)?.first()?) {
        MessageType::Discover => Some((MessageType::Offer, true)),
        MessageType::Inform => Some((MessageType::Ack, false)),
        MessageType::Request
            if address(OptionCode::ServerIdentifier).is_some_and(|chosen| chosen != server) =>
        {
            None
        }
        MessageType::Request if address(OptionCode::RequestedIpAddress).unwrap_or(request.ciaddr()) == ip => {
            Some((MessageType::Ack, true))
        }
        MessageType::Request => Some((MessageType::Nak, false)),
        _ => None,
    }
}

fn option(request: &borrowed::Message<'_>, code: OptionCode) -> Option<Vec<u8>> {
    let found = request.opts().find(|option| option.code() == code)?;
    (1..=OPTION_BYTES_MAX).contains(&found.len()).then(|| found.data().to_vec())
}

fn settings(
    Attachment { name, project, port, network, .. }: &Attachment,
    router: Ipv4Addr,
) -> impl Iterator<Item = DhcpOption> {
    let spec = &network.spec;
    let dns = if spec.advertises_gateway_dns() { vec![router] } else { spec.dns.clone() };
    let reservation = spec.reserved.iter().find(|one| one.mac == Some(port.mac));
    let name = reservation.and_then(|one| one.name.as_ref()).unwrap_or(name);
    let all = [
        spec.subnet
            .map(|subnet| DhcpOption::SubnetMask(Ipv4Addr::from_bits(!(u32::MAX >> subnet.prefix_len())))),
        (!spec.isolated && port.has_router()).then(|| DhcpOption::Router(vec![router])),
        (!dns.is_empty()).then_some(DhcpOption::DomainNameServer(dns)),
        (spec.is_overlay() || spec.domain.is_some())
            .then(|| DhcpOption::DomainName(search_domain(&port.network, spec, project.as_ref()))),
        spec.mtu.map(DhcpOption::InterfaceMtu),
        Some(DhcpOption::Hostname(name.to_string())),
    ];
    all.into_iter().flatten()
}
