//! The destination of a migration, as an [`Endpoint`]: the URI of its daemon, its address, and the paths of the guest's files there.
//!
//! `memory` is the URI at which the source's agent reaches the daemon, and `disks` contains the rest as JSON. The
//! guest keeps its domain document, with the addresses of devices. Only what differs on the destination is replaced.

use std::collections::BTreeMap;
use std::ops::Range;

use dunlin_model::Incarnation;
use dunlin_model::migration::Endpoint;
use roxmltree::{Document, Node};
use serde::{Deserialize, Serialize};

use super::client::Uri;
use super::offers::Offers;
use super::{launch, merge};
use crate::hypervisor::{Launch, LaunchNic};
use dunlin_domain_xml::{NAMESPACE, parse_exact};

/// What the destination has prepared for a guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Destination {
    /// Address on which it receives memory and disks.
    pub(super) address: String,
    pub(super) incarnation: Incarnation,
    /// Files of the disks, by libvirt's names of disks.
    pub(super) disks: BTreeMap<String, String>,
    pub(super) kernel: Option<String>,
    pub(super) initrd: Option<String>,
    pub(super) log: String,
    /// Interfaces of the NICs, in their order. `None`: the hypervisor's own network.
    pub(super) taps: Vec<Option<String>>,
}

impl Destination {
    /// For a launch that waits for a migration.
    pub(super) fn of(launch: &Launch, offers: &Offers, address: &str, log: &str) -> Self {
        let text = |path: &std::path::PathBuf| path.to_string_lossy().into_owned();
        let names = launch::targets(launch.disks.iter().map(|disk| (&disk.name, disk.bus)), offers);
        let disks = names.iter().zip(&launch.disks).map(|(name, disk)| (name.to_string(), text(&disk.path)));
        let tap = |nic: &LaunchNic| match nic {
            LaunchNic::Tap { interface: tap, .. } | LaunchNic::Veth { interface: tap, .. } => {
                Some(tap.clone())
            }
            LaunchNic::User => None,
        };
        Self {
            address: address.to_owned(),
            incarnation: launch.incarnation,
            disks: disks.collect(),
            kernel: launch.kernel.as_ref().map(text),
            initrd: launch.initrd.as_ref().map(text),
            log: log.to_owned(),
            taps: launch.nics.iter().map(tap).collect(),
        }
    }

    /// The endpoint that is sent to the source.
    pub(super) fn endpoint(&self, peer: &str) -> Endpoint {
        let disks = serde_json::to_string(self).expect("texts and maps of texts serialise");
        Endpoint { memory: peer.to_owned(), disks, blank_disks: Default::default() }
    }

    /// Reads the endpoint of a destination.
    pub(super) fn read(endpoint: &Endpoint) -> Result<(Uri, Self), String> {
        let uri = endpoint.memory.parse().map_err(|e: dunlin_model::Invalid| e.to_string())?;
        let destination =
            serde_json::from_str(&endpoint.disks).map_err(|e| format!("invalid endpoint: {e}"))?;
        Ok((uri, destination))
    }

    /// Changes the document of a domain for the destination.
    pub(super) fn domain_xml(&self, xml: &str) -> Result<String, String> {
        let document = Document::parse(xml).map_err(|e| format!("cannot parse libvirt's domain XML: {e}"))?;
        let mut cuts: Vec<(Range<usize>, String)> = Vec::new();
        let domain = document.root_element();
        let child = |node: Node<'_, '_>, name: &str| {
            node.children().find(|child| child.has_tag_name(name)).map(|child| child.id())
        };
        let node = |id| document.get_node(id).expect("the id is of this document");
        for (name, path) in [("kernel", &self.kernel), ("initrd", &self.initrd)] {
            let found = child(domain, "os").and_then(|os| child(node(os), name)).map(node);
            if let (Some(text), Some(path)) = (found.and_then(|file| file.first_child()), path) {
                cuts.push((text.range(), escaped(path)));
            }
        }
        if let Some(mark) = domain.descendants().find(|node| node.has_tag_name((NAMESPACE, "guest"))) {
            cuts.extend(attribute(mark, "incarnation", &self.incarnation.0.to_string()));
        }
        let mut taps = self.taps.iter();
        for device in child(domain, "devices").map(node).iter().flat_map(Node::children) {
            let part = |name: &str| child(device, name).map(node);
            match device.tag_name().name() {
                "disk" => {
                    let dev = part("target").and_then(|target| target.attribute("dev")).unwrap_or_default();
                    if let (Some(path), Some(source)) = (self.disks.get(dev), part("source")) {
                        cuts.extend(attribute(source, "file", path));
                    }
                    // The backing file may have another path there. libvirt finds it by itself.
                    cuts.extend(part("backingStore").map(|chain| (chain.range(), String::new())));
                }
                "serial" | "console" => {
                    cuts.extend(part("log").and_then(|log| attribute(log, "file", &self.log)));
                }
                "interface" => {
                    if let (Some(Some(tap)), Some(target)) = (taps.next(), part("target")) {
                        cuts.extend(attribute(target, "dev", tap));
                    }
                }
                _ => {}
            }
        }
        Ok(merge::cut(xml, cuts))
    }
}

/// The incarnation in the metadata of a domain.
pub(super) fn incarnation_of(xml: &str) -> Option<Incarnation> {
    let document = Document::parse(xml).ok()?;
    let mark = document.descendants().find(|node| node.has_tag_name((NAMESPACE, "guest")))?;
    mark.attribute("incarnation")?.parse().ok().map(Incarnation)
}

/// Whether the metadata of a domain says that it was adopted.
pub(super) fn is_adopted(xml: &str) -> bool {
    let Ok(document) = Document::parse(xml) else { return false };
    let mark = document.descendants().find(|node| node.has_tag_name((NAMESPACE, "guest")));
    mark.is_some_and(|mark| mark.attribute("adopted") == Some("yes"))
}

/// Finds a disk that prevents a migration: the guest writes to it, only this host reaches it, and our spec cannot express it. It would
/// not be copied, and a file with the same path on the destination would be used instead. `shared` are the disks that other hosts reach.
pub(super) fn unmigratable_disk(xml: &str, shared: &[String]) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let known = parse_exact(xml.as_bytes()).ok()?.spec.disks;
    let disks = document.descendants().filter(|node| node.has_tag_name("disk"));
    let ours = disks.filter(|disk| {
        let has = |name: &str| disk.children().any(|child| child.has_tag_name(name));
        let written = !matches!(disk.attribute("device"), Some("cdrom" | "floppy"));
        let here = matches!(disk.attribute("type"), Some("file" | "block" | "dir"));
        written && here && !has("readonly") && !has("shareable")
    });
    let names = ours.filter_map(|disk| {
        disk.children().find(|child| child.has_tag_name("target"))?.attribute("dev").map(str::to_owned)
    });
    names
        .into_iter()
        .find(|name| !shared.contains(name) && known.iter().all(|disk| disk.name.as_str() != name))
}

/// The name in the document of a domain, and where it is in the text.
fn name(xml: &str) -> Option<(Range<usize>, String)> {
    let document = Document::parse(xml).ok()?;
    let name = document.root_element().children().find(|child| child.has_tag_name("name"))?.first_child()?;
    Some((name.range(), name.text()?.trim().to_owned()))
}

/// The name in the document of a domain.
pub(super) fn name_of(xml: &str) -> Option<String> {
    name(xml).map(|(_, name)| name)
}

/// The document with another name.
pub(super) fn renamed(xml: &str, to: &str) -> String {
    merge::cut(xml, name(xml).map(|(range, _)| (range, escaped(to))).into_iter().collect())
}

fn attribute(node: Node<'_, '_>, name: &str, value: &str) -> Option<(Range<usize>, String)> {
    let found = node.attribute_node(name)?;
    Some((found.range_value(), escaped(value)))
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('\'', "&apos;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only files, interfaces, the log and the incarnation change, and only where the document has them.
    #[test]
    fn a_domain_is_what_its_destination_has() {
        let xml = |[kernel, disk, tap, log, mark, chain]: [&str; 6]| {
            format!(
                "<domain type='qemu'><metadata><d:guest xmlns:d='{NAMESPACE}' incarnation='{mark}'/></metadata><os>\
                 <kernel>{kernel}</kernel><initrd>/i</initrd></os><devices><disk><source file='{disk}' index='1'/>{chain}\
                 <target dev='vda'/></disk><disk><source file='/cd'/><target dev='sda'/></disk><interface><target \
                 dev='{tap}'/><address slot='3'/></interface><serial type='pty'><log file='{log}'/></serial></devices>\
                 </domain>"
            )
        };
        let destination = Destination {
            address: "10.0.0.2".into(),
            incarnation: Incarnation(4),
            disks: BTreeMap::from([("vda".into(), "/b/it's".into())]),
            kernel: Some("/b/kernel".into()),
            initrd: None,
            log: "/b/log".into(),
            taps: vec![Some("tap9".into())],
        };
        assert_eq!(incarnation_of("<domain/>"), None);
        let adopted = format!(
            "<domain><name>a&amp;b</name><d:guest xmlns:d='{NAMESPACE}' incarnation='3' adopted='yes'/></domain>"
        );
        assert!(
            is_adopted(&adopted) && !is_adopted(&adopted.replace("yes", "no")) && !is_adopted("<domain/>")
        );
        assert_eq!(name_of(&adopted).as_deref(), Some("a&b"));
        assert_eq!(name_of(&renamed(&adopted, "c")).as_deref(), Some("c"));
        let here = xml([
            "/a/kernel",
            "/a/disk",
            "tap0",
            "/a/log",
            "3",
            "<backingStore><source file='/a/x'/></backingStore>",
        ]);
        let there = xml(["/b/kernel", "/b/it&apos;s", "tap9", "/b/log", "4", ""]);
        assert_eq!(incarnation_of(&here), Some(Incarnation(3)));
        assert_eq!(destination.domain_xml(&here), Ok(there));
        assert_eq!(destination.domain_xml("<domain/>"), Ok("<domain/>".to_owned()));
        assert!(destination.domain_xml("<domain").is_err());
        let endpoint = destination.endpoint("qemu+tls://b/system");
        assert_eq!(Destination::read(&endpoint).map(|(_, destination)| destination), Ok(destination));
        assert!(
            Destination::read(&Endpoint {
                memory: "tcp:1.2.3.4:5".into(),
                disks: String::new(),
                blank_disks: Default::default()
            })
            .is_err()
        );
    }

    /// Agents of release 0.2 send and read the same endpoint.
    #[test]
    fn an_endpoint_is_that_of_release_0_2() {
        let then = serde_json::json!({
            "address": "10.0.0.2",
            "incarnation": 4,
            "disks": {"vda": "/b/disk"},
            "kernel": "/b/kernel",
            "initrd": null,
            "log": "/b/log",
            "taps": ["tap9", null],
        });
        let destination = Destination::deserialize(&then).expect("release 0.2");
        assert_eq!(serde_json::to_value(&destination).expect("valid JSON"), then);
    }
}
