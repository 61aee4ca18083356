//! Probes what a guest needs of its host: DHCP, DNS and the way out. None of these frames leaves the host. Pure.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use dhcproto::Encodable as _;
use dhcproto::v4::{CLIENT_PORT, DhcpOption, Message, MessageType, SERVER_PORT};
use dunlin_model::network::{GATEWAY_MAC, NetworkOrder, Port};
use dunlin_model::vm::Mac;
use dunlin_model::{Name, VmId};
use etherparse::PacketBuilder;
use hickory_proto::op::{self, Query};
use hickory_proto::rr::RecordType;

use crate::desired::Attachment;
use crate::packet::{arp_reply, arp_request, udp_frame, udp_payload};

/// Stands for whatever lies behind the default route (RFC 5737).
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// A guest with the address of the subnet itself, which no real one has.
#[derive(Debug)]
pub(super) struct GatewayProbe {
    pub(super) guest: Attachment,
    pub(super) frames: Vec<Vec<u8>>,
    /// New each time, or a firewall would pass the probe as part of an earlier connection.
    source_port: u16,
    has_lease: bool,
    /// None: the gateway does not even reply to ARP. Before Linux 5.14 the address is one for broadcasts.
    has_dns: Option<bool>,
    /// None: the host has no route for the probes.
    has_way_out: Option<bool>,
}

impl GatewayProbe {
    /// `neighbour` is a machine that the host has a route to. None: the network has no gateway.
    pub(super) fn new(
        name: &Name,
        network: &NetworkOrder,
        nonce: u64,
        neighbour: Option<Ipv4Addr>,
    ) -> Option<Self> {
        let (spec, [.., high, low]) = (&network.spec, nonce.to_be_bytes());
        let IpAddr::V4(ip) = spec.subnet.filter(|_| spec.has_gateway())?.address() else { return None };
        let (mac, router, none) =
            (Mac([0x02, 0x64, 0x6c, 2, high, low]), spec.router()?, Ipv4Addr::UNSPECIFIED);
        let source_port = u16::from_be_bytes([high | 0x80, low]);
        let to_gateway = |from, port, payload: Vec<u8>| {
            udp_frame((mac, from), (GATEWAY_MAC, SocketAddrV4::new(router, port)), &payload)
        };
        let mut discover = Message::new_with_id(1, none, none, none, none, &mac.0);
        discover.opts_mut().insert(DhcpOption::MessageType(MessageType::Discover));
        let mut query = op::Message::new(1, op::MessageType::Query, op::OpCode::Query);
        query.add_query(Query::query(router.into(), RecordType::PTR));
        let mut frames = vec![
            arp_request((mac, ip), GATEWAY_MAC, router),
            to_gateway(SocketAddrV4::new(none, CLIENT_PORT), SERVER_PORT, discover.to_vec().ok()?)?,
            to_gateway(SocketAddrV4::new(ip, source_port), 53, query.to_vec().ok()?)?,
        ];
        for target in neighbour.into_iter().chain([OUTSIDE]).filter(|_| spec.is_forwarded()) {
            let (headers, mut frame) = (
                PacketBuilder::ethernet2(mac.0, GATEWAY_MAC.0).ipv4(ip.octets(), target.octets(), 2),
                Vec::new(),
            );
            headers.tcp(source_port, 443, 1, u16::MAX).syn().write(&mut frame, &[]).ok()?;
            frames.push(frame);
        }
        let port: Port =
            serde_json::from_value(serde_json::json!({ "network": name, "mac": mac, "ip": ip })).ok()?;
        let guest = Attachment {
            vm: VmId(Default::default()),
            name: name.clone(),
            project: None,
            port,
            network: network.clone(),
        };
        Some(Self {
            guest,
            frames,
            source_port,
            has_lease: false,
            has_dns: None,
            has_way_out: (!spec.is_forwarded()).then_some(true),
        })
    }

    pub(super) fn receive(&mut self, frame: &[u8]) {
        self.has_lease |= udp_payload(frame, CLIENT_PORT).is_some();
        let dns =
            udp_payload(frame, self.source_port).map(|_| true).or_else(|| arp_reply(frame).map(|_| false));
        self.has_dns = self.has_dns.max(dns.filter(|_| frame.starts_with(&self.guest.port.mac.0)));
    }

    pub(super) fn note_forwarded(&mut self, source: Ipv4Addr, has_left: bool) {
        self.has_way_out = self.has_way_out.max((self.guest.port.ip == Some(source)).then_some(has_left));
    }

    pub(super) fn blocked(&self) -> Vec<String> {
        let results = [("DHCP", Some(self.has_lease)), ("DNS", self.has_dns), ("NAT", self.has_way_out)];
        results
            .into_iter()
            .filter(|(_, works)| *works == Some(false))
            .map(|(service, _)| service.to_owned())
            .collect()
    }

    pub(super) fn has_passed(&self) -> bool {
        self.has_lease && [self.has_dns, self.has_way_out] == [Some(true); 2]
    }
}
