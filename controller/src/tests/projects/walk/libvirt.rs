//! The same walk through every procedure for libvirt's clients. Arguments are made from the names and types of their fields.

use dunlin_libvirt_wire::calls::{ConnectClose, ConnectOpen, DomainCreate, DomainDefine};
use dunlin_libvirt_wire::frame::VERSION;

use dunlin_libvirt_wire::{self as wire, Call, Entry, Frame, Head, Status, Xdr, xdr};
use dunlin_model::{Kind, Object};
use dunlin_proto::v1;
use dunlin_state::rights::BUILT_IN_ROLES;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use uuid::Uuid;

use super::{LAST, SECRET, Site, intents};
use crate::testing::{keyring, soon};

struct Connection {
    output: mpsc::Sender<v1::ConsoleChunk>,
    input: tonic::Streaming<v1::ConsoleChunk>,
    bytes: Vec<u8>,
    serial: u32,
}

impl Connection {
    async fn open(site: &Site, user: &str) -> Self {
        let (output, chunks) = mpsc::channel(1);
        let mut request = tonic::Request::new(ReceiverStream::new(chunks));
        request
            .metadata_mut()
            .insert("authorization", format!("Bearer {}", site.client(1, user).await.token).parse().unwrap());
        let mut client = v1::libvirt_client::LibvirtClient::new(
            site.cluster.channel(1, &keyring(&site.cluster.authority, None)),
        );
        let input = client.tunnel(request).await.unwrap().into_inner();
        let mut connection = Self { output, input, bytes: Vec::new(), serial: 0 };
        connection.call(&ConnectOpen { name: None, flags: 0 }).await.unwrap();
        connection
    }

    async fn call<C: Call>(&mut self, call: &C) -> Result<C::Answer, String> {
        Ok(xdr::decode(&self.send(&C::ENTRY, encoded(call)).await?).unwrap())
    }

    async fn send(&mut self, entry: &Entry, body: Vec<u8>) -> Result<Vec<u8>, String> {
        self.serial += 1;
        let head = Head {
            program: entry.program,
            version: VERSION,
            procedure: entry.number,
            kind: wire::Kind::Call,
            serial: self.serial,
            status: Status::Ok,
        };
        let data = Frame { head, body }.encode().unwrap();
        self.output.send(v1::ConsoleChunk { data, ..Default::default() }).await.unwrap();
        loop {
            let Frame { head, body } = self.next().await;
            match (head.kind, head.status) {
                (wire::Kind::Reply, Status::Ok) => return Ok(body),
                (wire::Kind::Reply, _) => return Err(xdr::decode::<wire::Fault>(&body).unwrap().words()),
                _ => assert!(
                    !String::from_utf8_lossy(&body).contains(SECRET),
                    "an event shows the other project"
                ),
            }
        }
    }

    async fn next(&mut self) -> Frame {
        loop {
            if let Some((frame, length)) = Frame::decode(&self.bytes).unwrap() {
                self.bytes.drain(..length);
                return frame;
            }
            self.bytes.extend(soon("a frame", self.input.message()).await.unwrap().unwrap().data);
        }
    }

    /// The response as text, without what an error repeats of the request.
    async fn probe(&mut self, entry: &Entry, aim: &Aim) -> String {
        let body: Vec<u8> =
            entry.arguments.iter().flat_map(|(field, kind)| aim.argument(entry.name, field, kind)).collect();
        (entry.check_arguments)(&body).unwrap_or_else(|error| panic!("{}: {error}", entry.name));
        self.send(entry, body)
            .await
            .map_or_else(|error| aim.masked(&error), |answer| String::from_utf8_lossy(&answer).into_owned())
    }
}

fn encoded(value: &impl Xdr) -> Vec<u8> {
    xdr::encode(value).unwrap()
}

/// The objects that probes name: those of the other project, or twins that do not exist.
#[derive(Clone)]
struct Aim {
    prefix: &'static str,
    vm: Uuid,
    id: i32,
    network: Uuid,
}

impl Aim {
    fn pair(site: &Site) -> [Self; 2] {
        let Some(Object::Vm(vm)) = site.cluster.stored(1, Kind::Vm, "hush-vm") else { unreachable!() };
        let network = site.cluster.stored(1, Kind::Network, "hush-network").unwrap().uid();
        let id = vm.status.id.unwrap().cast_signed();
        [
            Self { prefix: SECRET, vm: vm.uuid(), id, network },
            Self { prefix: "xush", vm: Uuid::from_u128(1), id: 99, network: Uuid::from_u128(2) },
        ]
    }

    fn masked(&self, text: &str) -> String {
        let names = ["vm", "network", "volume", "image"].map(|kind| format!("{}-{kind}", self.prefix));
        let keys = [self.vm.to_string(), self.network.to_string(), format!("id {}", self.id)];
        names.iter().chain(&keys).fold(text.to_owned(), |text, part| text.replace(part, "@"))
    }

    fn argument(&self, procedure: &str, field: &str, kind: &str) -> Vec<u8> {
        let name = |kind: &str| format!("{}-{kind}", self.prefix);
        let path = format!("/dunlin/share/{}", name("volume"));
        let domain = wire::Domain { name: name("vm"), uuid: self.vm.into_bytes(), id: self.id };
        let network = wire::types::Network { name: name("network"), uuid: self.network.into_bytes() };
        match (field, kind.replace(' ', "").as_str(), procedure.split('_').next().unwrap()) {
            (_, "Domain", _) => encoded(&domain),
            ("domain" | "domains", ..) => encoded(&Some(domain)),
            (_, "Network", _) => encoded(&network),
            (_, "Snapshot", _) => encoded(&(name("snapshot"), domain)),
            (_, "Pool", _) => encoded(&("share".to_owned(), [0_u8; 16])),
            (_, "Volume", _) => {
                encoded(&wire::types::Volume { pool: "share".into(), name: name("volume"), key: path })
            }
            (_, "Cookie", _) => encoded(&xdr::Opaque::<16>(domain.uuid.to_vec())),
            (_, "Uuid", "NETWORK") => encoded(&network.uuid),
            (_, "Uuid", _) => encoded(&domain.uuid),
            ("id", ..) => encoded(&self.id),
            ("max" | "need_results", ..) => encoded(&100),
            ("name", "String", "DOMAIN") => encoded(&domain.name),
            ("name", "String", "NETWORK") => encoded(&network.name),
            ("name", "String", _) => encoded(&name("volume")),
            ("xml", "String", _) => encoded(&self.document(procedure)),
            (_, "String", _) => encoded(&path),
            (_, "u64" | "i64", _) => encoded(&0_u64),
            // Also no value, and an empty list.
            _ => encoded(&0),
        }
    }

    fn document(&self, procedure: &str) -> String {
        let prefix = self.prefix;
        match procedure {
            "NETWORK_CREATE_XML"
            | "NETWORK_CREATE_XML_FLAGS"
            | "NETWORK_DEFINE_XML"
            | "NETWORK_DEFINE_XML_FLAGS" => format!(
                "<network><name>{prefix}-network</name><ip address='10.3.0.1' prefix='24'/></network>"
            ),
            "STORAGE_POOL_DEFINE_XML" | "STORAGE_POOL_CREATE_XML" => {
                "<pool type='dir'><name>new</name><target><path>/srv/new</path></target></pool>".into()
            }
            "STORAGE_VOL_CREATE_XML" | "STORAGE_VOL_CREATE_XML_FROM" => format!(
                "<volume><name>new</name><backingStore><path>/dunlin/image/{prefix}-image</path></backingStore></volume>"
            ),
            "DOMAIN_CREATE_XML" => domain_with("new", &self.disk("disk")),
            "DOMAIN_DEFINE_XML" => domain_with("new", &self.disk("cdrom")),
            "DOMAIN_DEFINE_XML_FLAGS" => {
                domain_with("new", &self.disk("disk").replace("share", "image").replace("-volume", "-image"))
            }
            _ => self.disk("disk"),
        }
    }

    fn disk(&self, device: &str) -> String {
        format!(
            "<disk type='file' device='{device}'><source file='/dunlin/share/{}-volume'/><target dev='hdb'/></disk>",
            self.prefix
        )
    }
}

fn domain_with(name: &str, device: &str) -> String {
    format!(
        "<domain type='qemu'><name>{name}</name><memory>65536</memory><os><type>hvm</type></os><devices>{device}</devices></domain>"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_procedure_reaches_another_project() {
    let site = Site::start(1).await;
    site.fill().await;
    let entries: Vec<Entry> = dunlin_faces::libvirt::supported().flat_map(|(_, entries)| entries).collect();
    let ([secret, twin], before, mut faults) = (Aim::pair(&site), intents(&site), Vec::new());

    // The probes do find the other project, if they may.
    let (mut root, mut found) = (Connection::open(&site, "root").await, 0);
    for entry in
        entries.iter().filter(|entry| entry.right.ends_with(":read") || entry.right.ends_with(":getattr"))
    {
        found += usize::from(root.probe(entry, &secret).await != root.probe(entry, &twin).await);
    }
    assert!(found >= 45, "{found}");

    for role in BUILT_IN_ROLES {
        let (mut one, mut other) = (Connection::open(&site, role).await, Connection::open(&site, role).await);
        for entry in &entries {
            let (answer, missing) = (one.probe(entry, &secret).await, other.probe(entry, &twin).await);
            if answer != missing || answer.contains(SECRET) {
                faults.push(format!("{role}: {}: {answer:?}, and for a twin {missing:?}", entry.name));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(intents(&site), before);
    a_definition_gets_no_volume_at_its_start(&site, [secret, twin]).await;
    events_stay_in_their_project(&site).await;
}

/// A domain may be defined with a volume that does not exist yet.
async fn a_definition_gets_no_volume_at_its_start(site: &Site, aims: [Aim; 2]) {
    let (mut member, mut refusals) = (Connection::open(site, "operator").await, Vec::new());
    for aim in aims {
        let name = format!("new-{}", aim.id);
        let xml = domain_with(&name, &aim.disk("disk"));
        let domain = member.call(&DomainDefine { xml }).await.unwrap();
        refusals
            .push(aim.masked(&member.call(&DomainCreate { domain }).await.unwrap_err()).replace(&name, ""));
    }
    assert_eq!(refusals[0], refusals[1]);
}

async fn events_stay_in_their_project(site: &Site) {
    let mut member = Connection::open(site, "viewer").await;
    member.call(&wire::calls::RegisterDomainEvent { event: 0, domain: None }).await.unwrap();
    for vm in ["hush-vm", LAST] {
        let patch = serde_json::json!({"spec": {"title": "changed"}});
        site.root.must(reqwest::Method::PATCH, &format!("/v1/vms/{vm}"), Some(patch)).await;
    }
    assert!(String::from_utf8_lossy(&member.next().await.body).contains(LAST));
    member.call(&ConnectClose {}).await.unwrap();
}
