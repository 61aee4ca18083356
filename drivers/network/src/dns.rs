//! Answers the DNS queries of guests on an overlay for `VM`, `VM.NETWORK.internal`, the projects' domains, its own domain and its
//! records. Pure; `server` has the sockets.

pub(crate) mod server;

use std::collections::BTreeSet;
use std::net::IpAddr;

use dunlin_model::Name;
use dunlin_model::network::{NetworkSpec, NetworkTable, Port, VmPorts};
use hickory_proto::op::{Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{self, RData, Record};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};

/// The top-level domain that ICANN has reserved for private use.
const DOMAIN: &str = "internal";
/// Has the domains of projects. Below `NETWORK.internal`, a VM with a dot in its name could pose as that of another project.
const PROJECTS_DOMAIN: &str = "dunlin.internal";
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

/// Resolves a query from the guest with this address on this network. None if it is no query.
#[must_use]
pub fn resolve(
    table: &NetworkTable,
    (network, client): (&Name, IpAddr),
    request: &[u8],
) -> Option<Resolution> {
    let mut response = empty_response(request)?;
    let spec = &table.networks.get(network)?.spec;
    let code = match response
        .queries
        .first()
        .map(|query| (query, View::of(table, network, client).lookup(&query.name)))
    {
        _ if response.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        _ if spec.no_dns => ResponseCode::Refused,
        None => ResponseCode::FormErr,
        // A resolver may allow its host to copy zones.
        Some((query, _)) if matches!(query.query_type, rr::RecordType::AXFR | rr::RecordType::IXFR) => {
            ResponseCode::Refused
        }
        Some((_, None)) if spec.is_forwarded() => ResponseCode::ServFail,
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

/// The names that one guest can look up.
struct View<'a> {
    table: &'a NetworkTable,
    /// All its networks, because its resolver may send every query to one gateway. That one comes first.
    networks: Vec<&'a Name>,
    project: Option<&'a Name>,
}

impl<'a> View<'a> {
    fn of(table: &'a NetworkTable, network: &'a Name, client: IpAddr) -> Self {
        let is_client = |port: &Port| port.network == *network && port.addresses().any(|own| own == client);
        let vm = table.vms.values().find(|vm| vm.ports.iter().any(is_client));
        let others = vm.iter().flat_map(|vm| &vm.ports).map(|port| &port.network);
        let others = others.filter(|other| {
            *other != network && table.networks.get(*other).is_some_and(|other| other.spec.has_gateway())
        });
        let project = vm
            .and_then(|vm| vm.project.as_ref())
            .or_else(|| table.networks.get(network)?.spec.project.as_ref());
        Self { table, networks: [network].into_iter().chain(others).collect(), project }
    }

    /// The records of a name. None if other servers are responsible for it.
    fn lookup(&self, name: &rr::Name) -> Option<Vec<RData>> {
        if let Ok(reverse) = name.parse_arpa_name() {
            return self.networks.iter().find_map(|network| self.pointer(network, reverse.addr()));
        }
        let text = name.to_ascii().to_ascii_lowercase();
        let (name, networks) = (text.trim_end_matches('.'), || self.networks.iter());
        let of_project = networks().find_map(|network| self.in_project_domain(network, name));
        let found = of_project.or_else(|| networks().find_map(|network| self.addresses(network, name)))?;
        let record = |address| match address {
            IpAddr::V4(address) => RData::A(address.into()),
            IpAddr::V6(address) => RData::AAAA(address.into()),
        };
        Some(found.into_iter().map(record).collect())
    }

    /// None if the network is not responsible for the name.
    fn addresses(&self, network: &Name, name: &str) -> Option<BTreeSet<IpAddr>> {
        let spec = &self.table.networks.get(network)?.spec;
        let below = |domain: &str| name.strip_suffix(domain)?.strip_suffix('.');
        let internal = below(&format!("{network}.{DOMAIN}").to_ascii_lowercase());
        let in_domain = spec.domain.as_ref().and_then(|domain| below(domain.as_str()));
        let host = internal.or(in_domain).or((!name.contains('.')).then_some(name));
        // The client's own project comes first, since another may have a VM of the same name.
        let own = matching(configured(spec), name).or_else(|| matching(self.entries(network, false), host?));
        // VMs of other projects must not hide the names of a domain that other servers have too.
        let local = internal.or(in_domain.filter(|_| spec.authoritative));
        own.or_else(|| Some(matching(self.entries(network, true), local?).unwrap_or_default()))
    }

    /// The same for `VM.PROJECT.NETWORK.dunlin.internal`, where only the VMs of that project answer.
    fn in_project_domain(&self, network: &Name, name: &str) -> Option<BTreeSet<IpAddr>> {
        let (host, wanted) =
            name.strip_suffix(&format!(".{}.{PROJECTS_DOMAIN}", label(network)))?.rsplit_once('.')?;
        let is_called = |vm: &&VmPorts| {
            vm.name_in_project.as_ref().unwrap_or(&vm.name).as_str().eq_ignore_ascii_case(host)
        };
        let others = self.table.vms.values().filter(is_called).filter_map(|vm| vm.project.as_ref());
        let project = self.project.into_iter().chain(others).find(|project| label(project) == wanted);
        let view = View { table: self.table, networks: Vec::new(), project };
        Some(matching(view.entries(network, false), host).unwrap_or_default())
    }

    fn pointer(&self, network: &Name, address: IpAddr) -> Option<Vec<RData>> {
        let spec = &self.table.networks.get(network)?.spec;
        spec.subnets().find(|subnet| subnet.contains(address))?;
        let qualified = configured(spec).find(|(name, own)| *own == address && name.contains('.'));
        let name = qualified.map(|(name, _)| format!("{name}.")).or_else(|| {
            let (host, _) = self.entries(network, false).find(|(_, own)| *own == address)?;
            Some(format!("{host}.{}.", search_domain(network, spec, None)))
        });
        let name = name.and_then(|name| rr::Name::from_ascii(name).ok());
        Some(name.map(|name| RData::PTR(PTR(name))).into_iter().collect())
    }

    /// The names and addresses of VMs, reservations and records.
    fn entries(&self, network: &Name, of_all_projects: bool) -> impl Iterator<Item = (&'a str, IpAddr)> {
        let is_visible = move |vm: &&VmPorts| {
            of_all_projects || vm.project.is_none() || vm.project.as_ref() == self.project
        };
        let vms = self.table.vms.values().filter(is_visible).flat_map(move |vm| {
            let name = vm.name_in_project.as_ref().filter(|_| !of_all_projects).unwrap_or(&vm.name);
            vm.ports
                .iter()
                .filter(move |port| port.network == *network)
                .flat_map(Port::addresses)
                .map(move |address| (name.as_str(), address))
        });
        vms.chain(self.table.networks.get(network).into_iter().flat_map(|network| configured(&network.spec)))
    }
}

/// The names in the spec of a network.
fn configured(spec: &NetworkSpec) -> impl Iterator<Item = (&str, IpAddr)> {
    let reserved =
        spec.reserved.iter().filter_map(|one| Some((one.name.as_ref()?.as_str(), IpAddr::V4(one.ip))));
    reserved.chain(spec.dns_records.iter().map(|record| (record.name.as_str(), record.address)))
}

/// The addresses of a name, if it has any.
fn matching<'a>(entries: impl Iterator<Item = (&'a str, IpAddr)>, name: &str) -> Option<BTreeSet<IpAddr>> {
    let found: BTreeSet<_> =
        entries.filter(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, address)| address).collect();
    (!found.is_empty()).then_some(found)
}

/// The domain that a project's guests on a network are told to search. `NETWORK.internal` has the VMs of all projects.
pub(crate) fn search_domain(network: &Name, spec: &NetworkSpec, project: Option<&Name>) -> String {
    match (&spec.domain, project.filter(|_| spec.project.is_none())) {
        (Some(domain), _) => domain.to_string(),
        (None, Some(project)) => format!("{}.{}.{PROJECTS_DOMAIN}", label(project), label(network)),
        (None, None) => format!("{network}.{DOMAIN}"),
    }
}

/// A name as one label of a domain. DHCP clients discard a domain that is not a valid host name.
fn label(name: &Name) -> String {
    name.as_str().replace(['.', '_'], "-").trim_matches('-').to_ascii_lowercase()
}
