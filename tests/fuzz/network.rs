//! What guests send to the DHCP and DNS servers of their host, and the texts of rules and addresses.

use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::sync::LazyLock;

use dunlin_model::network::{
    AddressRange, Floating, NetworkTable, PublishedPort, Ranges, Reservation, SecurityRule, Subnet, VmPorts,
};
use dunlin_network::dns::{self, Resolution};
use dunlin_network::{Attachment, dhcp, dhcp6};
use serde_json::json;

use crate::Target;

static NIC: LazyLock<Attachment> = LazyLock::new(|| {
    let port = json!({"network": "blue", "mac": "52:54:00:00:00:02", "ip": "10.90.0.2", "ip6": "fd00::2"});
    let network =
        json!({"vni": 1, "spec": {"subnet": "10.90.0.0/24", "subnet6": "fd00::/64", "dhcp6": true}});
    serde_json::from_value(json!({"vm": uuid::Uuid::nil(), "name": "web", "port": port, "network": network}))
        .expect("it is valid")
});

/// Where a DHCP message begins in its frame.
const HEADER_BYTES: usize = 42;

/// A discover and a request. No response assigns another address than that of the NIC.
pub(crate) const DHCP: Target = Target {
    name: "dhcp",
    seeds: &[include_bytes!("seeds/dhcp-discover.bin"), include_bytes!("seeds/dhcp-request.bin")],
    words: &[
        "\x35\x01\x03",
        "\x35\x01\x08",
        "\x35\0",
        "\x32\x04",
        "\x36\x04",
        "\x3d\x7f",
        "\x50\x01",
        "\x51\0",
        "\x34\x01\x03",
    ],
    run: |frame| {
        let responses = [
            dhcp::respond(&NIC, frame),
            with_true_lengths(frame).and_then(|frame| dhcp::respond(&NIC, &frame)),
        ];
        for response in responses.iter().flatten() {
            assert!(
                response.len() < 1_280
                    && matches!(response[HEADER_BYTES + 16..][..4], [10, 90, 0, 2] | [0, 0, 0, 0])
            );
        }
        responses.iter().any(Option::is_some)
    },
};

/// A solicit and a renewal, without the headers. A response has the id of its request, and fits into any MTU.
pub(crate) const DHCP6: Target = Target {
    name: "dhcp6",
    seeds: &[
        b"\x01xid\0\x01\0\x04duid\0\x0e\0\0\0\x03\0\x0ciaid\0\0\0\0\0\0\0\0",
        b"\x05xid\0\x01\0\x04duid\0\x03\0\x28iaidT1T1T2T2\0\x05\0\x18sixteen bytes...lifetime",
    ],
    words: &["\0\x01", "\0\x02\0\x0a", "\0\x03", "\0\x05\0\0", "\0\x0e\0\0", "\x04", "\x0b"],
    run: |message| {
        let Ok(length) = u16::try_from(message.len() + 8).map(u16::to_be_bytes) else { return false };
        let ip = [&[0x86, 0xdd, 0x60, 0, 0, 0][..], &length, &[17, 1], &[0xfe; 32]].concat();
        let headers = [&[0x33; 6][..], &NIC.port.mac.0, &ip, &[2, 0x22, 2, 0x23], &length, &[0, 0]].concat();
        let response = dhcp6::respond(&NIC, &[&headers, message].concat());
        response
            .inspect(|response| {
                assert!(response.len() < 1_280 && response[headers.len()..][1..4] == message[1..4]);
            })
            .is_some()
    },
};

/// Most mutations change the length, and would not get past the headers of IP and UDP.
fn with_true_lengths(frame: &[u8]) -> Option<Vec<u8>> {
    let (mut frame, payload) = (frame.to_vec(), frame.len().checked_sub(HEADER_BYTES)?);
    for (at, headers) in [(16, 28), (38, 8)] {
        frame[at..at + 2].copy_from_slice(&u16::try_from(payload + headers).ok()?.to_be_bytes());
    }
    Some(frame)
}

/// A response has the id of its query, fits into a datagram, and is not answered in turn.
pub(crate) const DNS: Target = Target {
    name: "dns",
    seeds: &[
        b"id\x01\0\0\x01\0\0\0\0\0\0\x03web\x04blue\x08internal\0\0\x01\0\x01",
        b"id\x01\0\0\x01\0\0\0\0\0\0\x012\x010\x0290\x0210\x07in-addr\x04arpa\0\0\x0c\0\x01",
        b"id\x01\0\0\x01\0\0\0\0\0\0\x01d\x01f\x03ip6\x04arpa\0\0\x0c\0\x01",
    ],
    words: &["\x04blue", "\x08internal", "\x03ip6", "\x010", "\x03256", "\x3f", "\0", "\x01."],
    run: |query| {
        let Attachment { vm, name, port, network, project } = NIC.clone();
        let networks = [(port.network.clone(), network)].into();
        let table = NetworkTable {
            networks,
            vms: [(
                vm,
                VmPorts { name_in_project: None, name, ports: vec![port], project, has_project_domain: true },
            )]
            .into(),
            ..NetworkTable::default()
        };
        let resolve =
            |message: &[u8]| dns::resolve(&table, (&NIC.port.network, [10, 90, 0, 2].into()), message);
        let Some(Resolution::Respond(response) | Resolution::Forward { failure: response }) = resolve(query)
        else {
            return false;
        };
        assert!(response[..2] == query[..2] && response.len() <= 512 && resolve(&response).is_none());
        true
    },
};

/// What is accepted reads back as it is written.
pub(crate) const TEXTS: Target = Target {
    name: "network-texts",
    seeds: &[
        b"tcp/22,80-89 from 10.0.0.0/8",
        b"any to group web",
        b"fd00::/64",
        b"10.0.0.1-10.0.0.9",
        b"8080:80/udp",
        b"1,5-9",
        b"proto/112",
        b"auto",
        b"10.0.0.5=52:54:00:00:00:05=vip",
    ],
    words: &[" from ", " to ", "group ", "/", "-", ",", ":", "65535", "0", "anywhere"],
    run: |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let readers = [
            reads_back::<SecurityRule>,
            reads_back::<Subnet>,
            reads_back::<AddressRange>,
            reads_back::<PublishedPort>,
            reads_back::<Ranges>,
            reads_back::<Floating>,
            reads_back::<Reservation>,
        ];
        readers.map(|reader| reader(&text)).contains(&true)
    },
};

fn reads_back<T: FromStr + Display + PartialEq + Debug>(text: &str) -> bool {
    text.parse::<T>().map(|value| assert_eq!(value.to_string().parse().ok(), Some(value))).is_ok()
}
