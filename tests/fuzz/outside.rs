//! Readers for data from other programs: documents, request bodies, domains, disks, libvirt's frames, and output of the kernel, QEMU and
//! guests.

use std::io::Write as _;

use dunlin_commands::text::yaml;
use dunlin_domain_xml as domain_xml;
use dunlin_drivers::disk_file::references::references;
use dunlin_drivers::disk_file::versions::{Version, differences, versions};
use dunlin_drivers::disk_file::{self, Kind};
use dunlin_drivers::guest_agent::wire as guest;
use dunlin_drivers::libvirt::wire::events::{EVENTS, Event};
use dunlin_drivers::libvirt::wire::{Frame, TABLE};
use dunlin_drivers::qemu::wire as qmp;
use dunlin_model::image::ImageFormat;
use dunlin_model::san::SanLun;
use dunlin_model::vm::{DiskAuth, Vm, VmStatus};
use dunlin_model::{
    Generation, Labels, Metadata, Object, Revision, Secret, Timestamp, VmId, ceph, document, object,
};
use dunlin_storage::mounts;
use dunlin_storage::pool_kinds::iscsi::protocol as iscsi;
use dunlin_storage::pools::pool_record::{self, PoolRecord};
use serde::Deserialize as _;
use serde_json::Value;

use crate::Target;

/// Domains. Accepted ones are written and read again with the same result.
pub(crate) const DOMAIN_XML: Target = Target {
    name: "domain-xml",
    seeds: &[include_bytes!("../../proto/domain-xml/src/listing1.xml"), include_bytes!("seeds/domain.xml")],
    words: &[
        "<",
        "/>",
        "</domain>",
        "<disk type='file'>",
        "<!--",
        "-->",
        "<![CDATA[",
        "&amp;",
        "&#x0;",
        "&x;",
        "<!DOCTYPE a [<!ENTITY x 'y'>]>",
        " unit='KiB'",
        "xmlns:qemu=''",
        "'",
        "\u{feff}",
        "<metadata>",
    ],
    run: |bytes| {
        let lenient = domain_xml::Options { ignore_unsupported: true, ..Default::default() };
        let strict = domain_xml::parse(bytes, domain_xml::Options::default());
        let Ok(parsed) = domain_xml::parse(bytes, lenient) else {
            assert!(strict.is_err(), "strict took what lenient refused");
            return false;
        };
        let metadata = Metadata {
            name: parsed.name.clone(),
            uid: parsed.uuid.unwrap_or(VmId(uuid::Uuid::nil())),
            labels: Labels::new(),
            generation: Generation(1),
            revision: Revision(1),
            created: Timestamp(0),
        };
        let vm = Vm { metadata, spec: parsed.spec.clone().into(), status: VmStatus::default() };
        if let Ok(written) = domain_xml::write(&vm) {
            let again = domain_xml::parse(written.as_bytes(), lenient).expect("what was written can be read");
            assert_eq!((again.name, again.spec), (parsed.name, parsed.spec));
        }
        true
    },
};

/// Disk files. Their size and tables are checked against the actual file, whatever they claim.
pub(crate) const DISK_FILE: Target = Target {
    name: "disk-file",
    seeds: &[include_bytes!("seeds/disk.qcow2")],
    words: &[
        "KDMV",
        "conectix",
        "QED\0",
        "\0\0\0\0",
        "\u{7f}\u{7f}\u{7f}\u{7f}",
        "\0\0\u{2}\0",
        "\nRW 1 FLAT \"a\"",
        "DATA",
    ],
    run: |bytes| {
        let mut file = tempfile::tempfile().expect("a temporary file");
        file.write_all(bytes).expect("it takes some bytes");
        let kind = Kind::of(&file).expect("it can be read");
        let flaw = disk_file::flaw(&file, kind).expect("it can be read");
        for version in
            versions(&file).unwrap_or_default().iter().filter(|one| one.size_bytes < 1 << 30).take(2)
        {
            let _ = differences(&file, (&Version::default(), version), |range, _| {
                assert!(!range.is_empty() && range.end <= version.size_bytes);
                Ok(())
            });
        }
        for format in ["qcow2", "vmdk"] {
            let found = references(&file, format).expect("it can be read");
            let renamed = found.descriptor.map(|text| text.with_extents(|_| Ok::<_, ()>(String::new())));
            assert!(renamed.is_none_or(|text| text.is_ok_and(|text| text.len() <= bytes.len())));
        }
        kind != Kind::Disk(ImageFormat::Raw) && flaw.is_none()
    },
};

/// The kernel's table of mounts. All accepted paths are absolute, and all accepted NFS servers are addresses.
pub(crate) const MOUNTS: Target = Target {
    name: "mounts",
    seeds: &[
        b"90 28 0:57 / /srv/a\\040b rw,nosuid shared:45 - nfs4 nas:/export/vms rw,vers=4.2\n",
        b"nas:/export/vms /srv/vms nfs4 rw,vers=4.2,port=3049,addr=fe80::5%eth0 0 0\n",
    ],
    words: &[" - ", "\\134", "\\777", "\\", " ", "\n", "/", ",addr=", ",port=", " nfs "],
    run: |bytes| {
        let found = mounts::read(bytes);
        assert!(found.iter().all(|mount| mount.path.is_absolute()), "{found:?}");
        let servers = dunlin_network::mounted_servers(&String::from_utf8_lossy(bytes));
        assert!(servers.iter().all(|server| server.address().is_some() && server.port > 0), "{servers:?}");
        !found.is_empty() || !servers.is_empty()
    },
};

/// The address of a Ceph pool, and a keyring. An accepted address is written and read again with the same result.
pub(crate) const CEPH: Target = Target {
    name: "ceph",
    seeds: &[b"10.0.0.1,[::1]:3300/vms/lab", b"[client.ada]\n\tkey = QUJD==\n"],
    words: &["/", ",", ";", "v2:", "rbd://", "[client.", "]", "key = ", "\n", "--"],
    run: |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let Ok(pool) = text.parse::<ceph::CephPool>() else { return ceph::parse_keyring(&text).is_ok() };
        assert_eq!(pool.to_string().parse(), Ok(pool));
        true
    },
};

/// The WWID of a LUN as it is typed. Its canonical form stays as it is.
pub(crate) const WWID: Target = Target {
    name: "wwid",
    seeds: &[b"naa.600A098038303053453f463045727a41"],
    words: &["/dev/mapper/", "wwn-", "0x", ":", " "],
    run: |bytes| {
        let wwid = SanLun::canonical_wwid(&String::from_utf8_lossy(bytes));
        assert_eq!(SanLun::canonical_wwid(&wwid), wwid);
        SanLun { wwid, wipe: false }.validate().is_ok()
    },
};

/// Everything that an iSCSI target sends, from the login to the size of its LUN.
pub(crate) const ISCSI: Target = Target {
    name: "iscsi",
    seeds: &[include_bytes!("seeds/iscsi.bin")],
    words: &["CHAP_I=", "CHAP_C=0x", "AuthMethod=", "\0", "=", "\u{1}", "%", "\u{7f}"],
    run: |bytes| {
        let auth = DiskAuth { user: "ada".to_owned(), password: Some(Secret::new("geheim")) };
        let login = iscsi::Login { initiator: "iqn.us", target: "iqn.them", auth: Some(&auth) };
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let stream = tokio::io::join(bytes, tokio::io::sink());
        runtime.block_on(iscsi::luns(stream, &login)).is_ok_and(|luns| !luns.is_empty())
    },
};

/// Descriptions beside the disks in a storage pool. Accepted ones can be written to the log and read again.
pub(crate) const POOL_RECORD: Target = Target {
    name: "pool-record",
    seeds: &[
        br#"{"version":1,"release":"0.3.0","cluster":"00000000-0000-0000-0000-000000000001","revision":7,"pool":"share","owner":{"vm":{
            "uid":"00000000-0000-0000-0000-000000000002","name":"web","labels":{"a":"b"},"spec":{"mem_mib":64,"disks":[
            {"name":"vda","source":{"volume":"data"},"pool":"share"}]},"volumes":{"data":"00000000-0000-0000-0000-000000000003"}}}}"#,
        br#"{"version":1,"release":"0.3.0","cluster":"00000000-0000-0000-0000-000000000001","revision":7,"pool":"share","owner":{
            "volume":{"uid":"00000000-0000-0000-0000-000000000003","name":"data","spec":{"pool":"share","size_mib":8,"format":"raw"}}}}"#,
        br#"{"version":1,"release":"0.3.0","cluster":"00000000-0000-0000-0000-000000000001","revision":7,"pool":"share","owner":{
            "template":{"uid":"00000000-0000-0000-0000-000000000004","name":"site","spec":{"versions":[{"number":1,"vm":{"mem_mib":64},
            "images":["disk"]}]},"last_number":2}}}"#,
    ],
    words: &["{", "}", "\"vm\":", "\"owner\":", "null", "[", "]", ",", "18446744073709551615", "\"\\u0000\""],
    run: |bytes| {
        let Ok(record) = pool_record::read(bytes) else { return false };
        let written = serde_json::to_string(&record).expect("it has string keys");
        assert_eq!(serde_json::from_str::<PoolRecord>(&written).expect("what was written can be read"), record);
        true
    },
};

const CALL: &[u8] = b"\0\0\0\x38\x20\0\x80\x86\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\
    \0\0\0\x01\0\0\0\x0eqemu:///system\0\0\0\0\0\0";
const EVENT: &[u8] = b"\0\0\0\x44\x20\0\x80\x86\0\0\0\x01\0\0\x01\x3e\0\0\0\x02\0\0\0\0\0\0\0\0\
    \0\0\0\x07\0\0\0\x03vm1\x000123456789abcdef\0\0\0\x05\0\0\0\x02\0\0\0\0";

/// Frames of libvirt's protocol. An accepted one is encoded to the same bytes again. Its payload is read as everything it may be: arguments
/// or answer of its procedure, or its event.
pub(crate) const LIBVIRT_FRAME: Target = Target {
    name: "libvirt-frame",
    seeds: &[CALL, EVENT],
    words: &["\0\0\0\0", "\0\0\0\u{1}", "\0\0\u{1}>", "\u{7f}\0\0\0", "\0\0\u{10}\0"],
    run: |bytes| {
        let Ok(Some((frame, length))) = Frame::decode(bytes) else { return false };
        assert_eq!(frame.encode().expect("it was a frame"), bytes.get(..length).unwrap_or_default());
        let mut understood = 0;
        for entry in TABLE {
            understood += u32::from((entry.check_arguments)(&frame.body).is_ok());
            understood += u32::from((entry.check_answer)(&frame.body).is_ok());
        }
        for (number, _) in EVENTS {
            understood += u32::from(matches!(Event::decode(*number, &frame.body), Ok(Some(_))));
        }
        understood > 0
    },
};

/// Answers of a guest agent, which can contain anything. Accepted parts are within their limits and have no control characters.
pub(crate) const GUEST_AGENT: Target = Target {
    name: "guest-agent",
    seeds: &[include_bytes!("seeds/guest-agent.txt"), include_bytes!("seeds/guest-interfaces.json")],
    words: &[
        "{\"return\": ",
        "{\"error\": {\"class\": \"CommandNotFound\"",
        "\"ip-addresses\": [",
        "\\u001b[2J",
        "\n",
        "[[[[[[[[",
        "}",
        "-1",
        "1e999",
        "\u{ff}",
    ],
    run: |bytes| {
        let (mut lines, mut understood) = (guest::Lines::default(), 0);
        for piece in bytes.chunks(97) {
            lines.push(piece);
            while let Ok(Some(line)) = lines.next_line() {
                understood += u32::from(guest::read::<u32>("sync", &line).is_ok());
                understood += u32::from(is_sound(&line));
                let status = guest::read::<guest::ExecStatus>("guest-exec-status", &line);
                understood +=
                    u32::from(status.is_ok_and(|status| guest::ran(&status).is_ok_and(|ran| ran.is_some())));
            }
        }
        understood > 0
    },
};

/// Reads a line as each kind of answer from a guest.
fn is_sound(line: &[u8]) -> bool {
    let info = guest::read::<guest::Info>("guest-info", line);
    let name = guest::read::<guest::HostName>("guest-get-host-name", line);
    let os = guest::read::<guest::OsInfo>("guest-get-osinfo", line);
    let interfaces = guest::read::<Vec<guest::Interface>>("guest-network-get-interfaces", line);
    let any = info.is_ok() || name.is_ok() || interfaces.is_ok();
    let interfaces = interfaces.unwrap_or_default();
    let facts = guest::facts(
        &info.unwrap_or_default(),
        &name.unwrap_or_default(),
        &os.unwrap_or_default(),
        &interfaces,
    );
    facts.validate().expect("facts are within their bounds");
    let names = facts.interfaces.iter().map(|interface| &interface.name);
    let words = [&facts.agent, &facts.host_name, &facts.os].into_iter().chain(names);
    assert!(words.into_iter().all(|word| !word.chars().any(char::is_control)), "{facts:?}");
    any
}

/// Output of QEMU's monitor.
pub(crate) const QMP: Target = Target {
    name: "qmp",
    seeds: &[include_bytes!("seeds/qmp.txt")],
    words: &[
        "{\"return\": ",
        "\"event\": ",
        "\"id\": ",
        "\"timestamp\": {\"seconds\": ",
        "\r\n",
        "null",
        "-1",
        "[",
        "}",
    ],
    run: |bytes| {
        let (mut lines, mut understood) = (qmp::Lines::default(), 0);
        for piece in bytes.chunks(97) {
            lines.push(piece);
            while let Ok(Some(line)) = lines.next_line() {
                understood += u32::from(qmp::parse(&line).is_ok());
            }
        }
        // The recording has about fifteen lines. With most of them missing it does not count as accepted.
        understood > 7
    },
};

fn as_object(value: &Value) -> Option<Object> {
    let kind = document::kind(value).ok()?;
    let object = document::object(kind, value).ok()?;
    assert_eq!(object.kind(), kind);
    if let Object::Vm(vm) = &object {
        drop(vm.spec.validate());
    }
    Some(object)
}

/// Documents of any kind, several in one text.
pub(crate) const DOCUMENTS: Target = Target {
    name: "documents",
    seeds: &[include_bytes!("seeds/documents.yaml")],
    words: &[
        "---\n",
        "kind: ",
        "spec:",
        "  ",
        "- ",
        "&a ",
        "*a",
        "!!binary ",
        "<<: ",
        "|\n",
        "? ",
        "{",
        "}",
        "\t",
        "''",
        "~",
    ],
    run: |bytes| {
        let mut taken = false;
        let text = String::from_utf8_lossy(bytes);
        if yaml::refuse_excess(&text, "-").is_err() {
            return false;
        }
        let documents = || serde_norway::Deserializer::from_str(&text);
        for (one, again) in documents().zip(documents()) {
            let Ok(value) = serde_norway::Value::deserialize(one) else { return false };
            let Ok(value) = yaml::typed(&value, again, None) else { return false };
            taken |= as_object(&value).is_some();
        }
        taken
    },
};

/// Request bodies, read as every kind.
pub(crate) const BODY: Target = Target {
    name: "body",
    seeds: &[
        br#"{"kind":"Vm","metadata":{"name":"web-1","labels":{"app":"web"}},"spec":{"cpus":2,"mem_mib":2048}}"#,
        br#"{"kind":"Host","metadata":{"name":"h1","revision":7},"spec":{"cordoned":true}}"#,
    ],
    words: &["{", "}", "[", "]", "\"kind\":", "\"spec\":", "null", "\"\\ud800\"", "1e999", ",", "\"\\u0000\""],
    run: |bytes| {
        let Ok(value) = serde_json::from_slice::<Value>(bytes) else { return false };
        for kind in object::Kind::ALL {
            drop(document::object(kind, &value));
        }
        as_object(&value).is_some()
    },
};
