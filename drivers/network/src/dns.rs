//! Answers the DNS queries of guests on an overlay for `VM.NETWORK.internal` and its addresses. Pure; `server` has the sockets.

pub(crate) mod server;

use std::net::IpAddr;

use dunlin_model::Name;
use dunlin_model::network::NetworkTable;
use hickory_proto::op::{Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{self, RData, Record};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};

/// The top-level domain that ICANN has reserved for private use.
pub(crate) const DOMAIN: &str = "internal";
/// Short, because a deleted VM's name and address can be used again at once.
const TTL_S: u32 = 5;

/// What to do with a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolution {
    /// Send this response.
    Respond(Vec<u8>),
    /// Pass the query on to the resolvers of the host, and send this response if none answers.
    Forward { failure: Vec<u8> },
}

/// Resolves a query from a guest on this network. None if it is no query.
#[must_use]
pub fn resolve(table: &NetworkTable, network: &Name, request: &[u8]) -> Option<Resolution> {
    let mut response = empty_response(request)?;
    let has_nat = table.networks.get(network)?.spec.has_nat();
    let code = match response.queries.first().map(|query| (query, lookup(table, network, &query.name))) {
        _ if response.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        None => ResponseCode::FormErr,
        // A resolver may allow its host to copy zones.
        Some((query, _)) if matches!(query.query_type, rr::RecordType::AXFR | rr::RecordType::IXFR) => {
            ResponseCode::Refused
        }
        Some((_, None)) if has_nat => ResponseCode::ServFail,
        Some((_, None)) => ResponseCode::Refused,
        Some((query, Some(found))) => {
            let selected = found
                .iter()
                .filter(|data| query.query_type.is_any() || data.record_type() == query.query_type);
            response.answers =
                selected.map(|data| Record::from_rdata(query.name.clone(), TTL_S, data.clone())).collect();
            response.metadata.authoritative = true;
            if found.is_empty() { ResponseCode::NXDomain } else { ResponseCode::NoError }
        }
    };
    response.metadata.response_code = code;
    let bytes = response.to_vec().ok()?;
    Some(if code == ResponseCode::ServFail {
        Resolution::Forward { failure: bytes }
    } else {
        Resolution::Respond(bytes)
    })
}

/// The response for when no resolver answers. None if the request is no query.
fn server_failure(request: &[u8]) -> Option<Vec<u8>> {
    let mut response = empty_response(request)?;
    response.metadata.response_code = ResponseCode::ServFail;
    response.to_vec().ok()
}

fn empty_response(request: &[u8]) -> Option<Message> {
    let mut decoder = BinDecoder::new(request);
    let header = Header::read(&mut decoder)
        .ok()
        .filter(|header| header.metadata.message_type == MessageType::Query)?;
    let mut response = Message::response(header.metadata.id, header.metadata.op_code);
    response.metadata = Metadata::response_from_request(&header.metadata);
    response.metadata.recursion_available = true;
    response.queries.extend(Query::read(&mut decoder).ok().filter(|_| header.counts.queries == 1));
    Some(response)
}

/// The records of a name. None if other servers are responsible for it.
fn lookup(table: &NetworkTable, network: &Name, name: &rr::Name) -> Option<Vec<RData>> {
    let ports = table.vms.values().flat_map(|vm| vm.ports.iter().map(move |port| (&vm.name, port)));
    let mut ports = ports.filter(|(_, port)| port.network == *network);
    if let Ok(address) = name.parse_arpa_name().map(|reverse| reverse.addr()) {
        table.networks.get(network)?.spec.subnets().find(|subnet| subnet.contains(address))?;
        let owner = ports.find(|(_, port)| port.addresses().any(|own| own == address));
        let name = owner.and_then(|(vm, _)| rr::Name::from_ascii(format!("{vm}.{network}.{DOMAIN}.")).ok());
        return Some(name.map(|name| RData::PTR(PTR(name))).into_iter().collect());
    }
    let text = name.to_ascii().to_ascii_lowercase();
    let host = text.strip_suffix(&format!(".{network}.{DOMAIN}.").to_ascii_lowercase())?;
    let addresses =
        ports.filter(|(vm, _)| vm.as_str().eq_ignore_ascii_case(host)).flat_map(|(_, port)| port.addresses());
    let record = |address| match address {
        IpAddr::V4(address) => RData::A(address.into()),
        IpAddr::V6(address) => RData::AAAA(address.into()),
    };
    Some(addresses.map(record).collect())
}
