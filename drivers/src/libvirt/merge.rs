//! Applies changes of a VM's spec to the definition of an adopted domain, which the cluster did not write.
//!
//! Three documents are compared: the definition as libvirt has it, the spec that it corresponds to, and our
//! document for the current spec. Where both specs say the same, the definition is not touched, including devices
//! and addresses that a spec cannot express. Where they differ, the part of our document replaces that of the
//! definition. The mark in the metadata is not handled here, since libvirt adds and removes it by itself.

use std::ops::Range;

use dunlin_model::Name;
use dunlin_model::vm::{Disk, DiskCache, Mac, VmSpec, Vnc};
use roxmltree::{Document, Node};

use crate::hypervisor::Launch;
use dunlin_domain_xml::parse_exact;

/// The changed definition. `theirs` is the definition as it is, `now` the current spec with files and interfaces of
/// this host, and `ours` the document that a new domain with this spec would get.
///
/// # Errors
/// Why the definition cannot be changed, as text for users.
pub(super) fn merge(theirs: &str, ours: &str, now: &VmSpec, launch: &Launch) -> Result<String, String> {
    let unread = |why: String| format!("cannot update the VM's definition in libvirt: {why}");
    // The definition has controllers of its own, which the addresses of our disks do not fit.
    if let Some(disk) = launch.disks.iter().find(|disk| disk.bus.is_scsi()) {
        return Err(unread(format!("disk {} is on {}; add disks on SCSI with virsh", disk.name, disk.bus)));
    }
    let was = parse_exact(theirs.as_bytes()).map_err(|e| unread(e.to_string()))?.spec;
    let read = |xml| Document::parse(xml).map_err(|e| unread(e.to_string()));
    let (old, new) = (read(theirs)?, read(ours)?);
    let mut merge = Merge {
        theirs,
        ours,
        old: old.root_element(),
        new: new.root_element(),
        cuts: Vec::new(),
        nowhere: false,
    };
    merge.machine(&was, now, &launch.spec);
    if was.boot != now.boot {
        for name in ["kernel", "initrd", "cmdline"] {
            merge.one("os", name);
        }
    }
    merge.disks(&was, now, launch);
    merge.drives(&was, now, launch);
    merge.nics(&was, &launch.spec);
    if !same_display(was.vnc.as_ref(), now.vnc.as_ref()) {
        let vnc =
            |node: &Node<'_, '_>| node.has_tag_name("graphics") && node.attribute("type") == Some("vnc");
        let (old, new) = (device(merge.old, vnc), device(merge.new, vnc));
        merge.put("devices", old, new);
    }
    if merge.nowhere {
        return Err(unread("a parent element is empty".to_owned()));
    }
    Ok(cut(theirs, merge.cuts))
}

/// Replaces parts of a text, the last one first.
pub(super) fn cut(text: &str, mut cuts: Vec<(Range<usize>, String)>) -> String {
    // The sort is stable: parts that are inserted at the same place keep their order.
    cuts.sort_by_key(|(range, _)| range.start);
    let mut done = text.to_owned();
    for (range, text) in cuts.into_iter().rev() {
        done.replace_range(range, &text);
    }
    done
}

/// Whether both displays are the same. A spec without a password keeps that of the definition.
fn same_display(was: Option<&Vnc>, now: Option<&Vnc>) -> bool {
    match (was, now) {
        (Some(was), Some(now)) => {
            let password = now.password.is_none() || now.password == was.password;
            password && was.listen == now.listen && was.port == now.port
        }
        (was, now) => was.is_none() && now.is_none(),
    }
}

fn child<'a, 'd>(node: Node<'a, 'd>, name: &str) -> Option<Node<'a, 'd>> {
    node.children().find(|child| child.has_tag_name(name))
}

/// The first device for which `is` is true.
fn device<'a, 'd>(domain: Node<'a, 'd>, is: impl Fn(&Node<'_, '_>) -> bool) -> Option<Node<'a, 'd>> {
    child(domain, "devices")?.children().find(|node| is(node))
}

/// The disk with this name of libvirt.
fn disk<'a, 'd>(domain: Node<'a, 'd>, dev: &Name) -> Option<Node<'a, 'd>> {
    let named = |target: Node<'_, '_>| target.attribute("dev") == Some(dev.as_str());
    let is_root = |target: Node<'_, '_>| target.attribute("dir") == Some("/");
    device(domain, |node| match child(*node, "target") {
        Some(target) if node.has_tag_name("disk") => named(target),
        // This is the only disk of a container.
        Some(target) => node.has_tag_name("filesystem") && is_root(target),
        None => false,
    })
}

/// The NIC with this MAC address.
fn nic<'a, 'd>(domain: Node<'a, 'd>, address: Mac) -> Option<Node<'a, 'd>> {
    let has = |mac: Node<'_, '_>| mac.attribute("address").and_then(|mac| mac.parse().ok()) == Some(address);
    device(domain, |node| node.has_tag_name("interface") && child(*node, "mac").is_some_and(has))
}

struct Merge<'a, 'd> {
    theirs: &'a str,
    ours: &'a str,
    old: Node<'a, 'd>,
    new: Node<'a, 'd>,
    cuts: Vec<(Range<usize>, String)>,
    /// Something was to be added to an element without an end tag.
    nowhere: bool,
}

impl<'a, 'd> Merge<'a, 'd> {
    /// Replaces `old` by `new`. Without `old`, `new` is added at the end of `parent`; without `new`, `old` is removed.
    fn put(&mut self, parent: &str, old: Option<Node<'a, 'd>>, new: Option<Node<'a, 'd>>) {
        let text = new.and_then(|new| self.ours.get(new.range())).unwrap_or_default().to_owned();
        match old {
            Some(old) => self.cuts.push((old.range(), text)),
            None if text.is_empty() => {}
            None => {
                let parent = if parent.is_empty() { Some(self.old) } else { child(self.old, parent) };
                self.append(parent, &text);
            }
        }
    }

    /// Adds text at the end of an element.
    fn append(&mut self, parent: Option<Node<'a, 'd>>, text: &str) {
        let end = parent.and_then(|parent| {
            let range = parent.range();
            Some(range.start + self.theirs.get(range)?.rfind("</")?)
        });
        match end {
            Some(end) => self.cuts.push((end..end, format!("{text}\n"))),
            None => self.nowhere = true,
        }
    }

    /// Replaces the only element with this name in `parent`; an empty `parent` is the domain itself.
    fn one(&mut self, parent: &str, name: &str) {
        let within = |domain| if parent.is_empty() { Some(domain) } else { child(domain, parent) };
        let old = within(self.old).and_then(|parent| child(parent, name));
        let new = within(self.new).and_then(|parent| child(parent, name));
        self.put(parent, old, new);
    }

    fn machine(&mut self, was: &VmSpec, now: &VmSpec, asked: &VmSpec) {
        if was.mem_mib != now.mem_mib {
            self.one("", "memory");
            // Our document has none: the guest gets all of its memory from the start.
            self.one("", "currentMemory");
        }
        if was.cpus != now.cpus {
            self.one("", "vcpu");
            if child(self.new, "cputune").is_some() {
                self.one("", "cputune");
            }
        }
        if was.cpu_model != now.cpu_model {
            self.one("", "cpu");
        } else if was.cpus != now.cpus {
            // The old topology would be for another number of vCPUs.
            let topology = child(self.old, "cpu").and_then(|cpu| child(cpu, "topology"));
            self.put("cpu", topology, None);
        }
        if (was.arch, was.machine) != (now.arch, now.machine) {
            self.one("os", "type");
        }
        if was.restart != now.restart {
            self.one("", "on_crash");
        }
        // An adopted guest keeps its accelerator unless the spec names another one.
        if was.accel != asked.accel {
            let kind = self.new.attribute("type").unwrap_or_default().to_owned();
            self.cuts.extend(self.old.attribute_node("type").map(|node| (node.range_value(), kind)));
        }
    }

    fn disks(&mut self, was: &VmSpec, now: &VmSpec, launch: &Launch) {
        for (asked, now) in launch.disks.iter().zip(&now.disks) {
            let before = was.disks.iter().find(|disk| disk.name == asked.name);
            // The disk as the definition would describe it. Its cache mode is not compared.
            let (shared, cache) = (now.shareable, DiskCache::default());
            let now_said = Disk { name: asked.name.clone(), shared, shareable: false, cache, ..now.clone() };
            if before == Some(&now_said) {
                continue;
            }
            let old = before.and_then(|before| disk(self.old, &before.name));
            self.put("devices", old, disk(self.new, &now.name));
        }
        for gone in &was.disks {
            if !launch.disks.iter().any(|disk| disk.name == gone.name) {
                self.put("devices", disk(self.old, &gone.name), None);
            }
        }
    }

    fn drives(&mut self, was: &VmSpec, now: &VmSpec, launch: &Launch) {
        for (asked, now) in launch.cdroms.iter().zip(&now.cdroms) {
            let before = was.cdroms.iter().find(|drive| drive.name == asked.name);
            if before.is_none_or(|before| before.medium != now.medium) {
                let old = before.and_then(|before| disk(self.old, &before.name));
                self.put("devices", old, disk(self.new, &now.name));
            }
        }
        for gone in &was.cdroms {
            if !launch.cdroms.iter().any(|drive| drive.name == gone.name) {
                self.put("devices", disk(self.old, &gone.name), None);
            }
        }
    }

    fn nics(&mut self, was: &VmSpec, asked: &VmSpec) {
        for (number, now) in asked.nics.iter().enumerate() {
            let before = was.nics.iter().find(|nic| nic.mac.is_some() && nic.mac == now.mac);
            if before == Some(now) {
                continue;
            }
            let old = before.and_then(|before| nic(self.old, before.mac?));
            let devices = child(self.new, "devices").into_iter().flat_map(|devices| devices.children());
            let new = devices.filter(|node| node.has_tag_name("interface")).nth(number);
            self.put("devices", old, new);
        }
        for gone in &was.nics {
            if !asked.nics.iter().any(|nic| nic.mac == gone.mac) {
                self.put("devices", gone.mac.and_then(|mac| nic(self.old, mac)), None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::vm::{Cdrom, DiskFormat, DiskSource, Nic, NicModel, NicNetwork};
    use dunlin_model::{Incarnation, VmId};

    use super::*;
    use crate::hypervisor::{LaunchCdrom, LaunchDisk, LaunchMode};
    use dunlin_domain_xml::{OnHost, write_for_host};

    const THEIRS: &str = "<domain type='qemu'>\n  <name>old-2</name>\n  <title>theirs</title>\n  \
        <uuid>00000000-0000-4000-9300-000000000001</uuid>\n  <memory unit='KiB'>131072</memory>\n  \
        <currentMemory unit='KiB'>131072</currentMemory>\n  <vcpu placement='static'>2</vcpu>\n  \
        <cputune><shares>99</shares></cputune>\n  <os>\n    <type arch='x86_64' machine='pc-i440fx-7.2'>hvm</type>\n    \
        <kernel>/k</kernel>\n    <boot dev='hd'/>\n  </os>\n  <cpu><topology sockets='1' cores='2' threads='1'/></cpu>\n  \
        <devices>\n    <disk type='file' device='disk'><driver name='qemu' type='raw' cache='unsafe'/>\
        <source file='/a.raw'/><target dev='vda' bus='virtio'/><serial>AB</serial></disk>\n    \
        <disk type='file' device='cdrom'><target dev='hdc' bus='ide'/></disk>\n    \
        <interface type='user'><mac address='52:54:00:00:00:01'/><model type='virtio'/><rom bar='off'/></interface>\n    \
        <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>\n  </devices>\n</domain>\n";

    /// Merges a definition with a spec that was read from it and then changed.
    fn merged(change: impl Fn(&mut VmSpec)) -> String {
        let mut spec = parse_exact(THEIRS.as_bytes()).expect("read").spec;
        change(&mut spec);
        let vm: VmId = "00000000-0000-4000-9300-000000000001".parse().expect("uid");
        let path = |disk: &Disk| match &disk.source {
            DiskSource::Path(path) => path.into(),
            other => panic!("{other:?}"),
        };
        let disk = |disk: &Disk| LaunchDisk {
            name: disk.name.clone(),
            path: path(disk),
            network: None,
            format: disk.format,
            bus: disk.bus,
            read_only: disk.read_only,
            shared: disk.shared,
            cache: disk.cache,
            sector_bytes: None,
            shareable: false,
            is_external: false,
            port: None,
            serial: String::new(),
        };
        let disks = spec.disks.iter().map(disk).collect();
        let drive = |drive: &Cdrom| LaunchCdrom { name: drive.name.clone(), medium: None };
        let cdroms = spec.cdroms.iter().map(drive).collect();
        let launch = Launch { vm, incarnation: Incarnation(7), disks, cdroms, ..launch_of(&spec) };
        let (incarnation, os_type) = (launch.incarnation, "hvm");
        let host =
            OnHost { kind: "qemu", os_type, incarnation, serial_log: None, spare: true, devices: false };
        let ours = write_for_host(&launch.name, vm, &launch.spec, &host).expect("written");
        merge(THEIRS, &ours, &launch.spec, &launch).expect("merged")
    }

    /// If the spec did not change, neither does the definition. Otherwise only what the spec changes is changed. Text
    /// that is no definition is refused.
    #[test]
    fn theirs_stays_but_for_what_was_asked() {
        assert_eq!(merged(|_| {}), THEIRS);

        let larger = merged(|spec| (spec.mem_mib, spec.cpus) = (256, 4));
        let expected = THEIRS
            .replace("<memory unit='KiB'>131072</memory>", "<memory unit='MiB'>256</memory>")
            .replace("<currentMemory unit='KiB'>131072</currentMemory>", "")
            .replace("<vcpu placement='static'>2</vcpu>", "<vcpu>4</vcpu>")
            .replace("<topology sockets='1' cores='2' threads='1'/>", "");
        assert_eq!(larger, expected);

        let other = merged(|spec| {
            spec.disks[0].source = DiskSource::Path("/b.raw".into());
            spec.disks.push(Disk {
                format: DiskFormat::Raw,
                ..Disk::new("vdb".parse().expect("name"), DiskSource::Path("/c.raw".into()))
            });
            let mac = Some("52:54:00:00:00:02".parse().expect("mac"));
            spec.nics =
                vec![Nic { mac, model: NicModel::Virtio, network: NicNetwork::User, ..Default::default() }];
        });
        for gone in ["/a.raw", "AB", "00:01", "<rom"] {
            assert!(!other.contains(gone), "{gone} in {other}");
        }
        for there in
            ["'/b.raw'", "'/c.raw'", "00:02", "device='cdrom'", "/dev/urandom", "<title>", "<shares>99"]
        {
            assert!(other.contains(there), "no {there} in {other}");
        }
        let read = parse_exact(other.as_bytes()).expect("read").spec;
        assert_eq!((read.disks.len(), read.nics.len()), (2, 1));
        assert!(merge("<domain", "<domain/>", &read, &launch_of(&read)).is_err());
    }

    fn launch_of(spec: &VmSpec) -> Launch {
        Launch {
            vm: VmId(uuid::Uuid::nil()),
            name: "older".parse().expect("name"),
            incarnation: Incarnation(1),
            spec: spec.clone(),
            disks: Vec::new(),
            cdroms: Vec::new(),
            floppy: None,
            kernel: None,
            initrd: None,
            nics: Vec::new(),
            layout: None,
            origins: Default::default(),
            cpu_features: String::new(),
            level: dunlin_model::Level::OLDEST,
            devices: Vec::new(),
            generation_id: None,
            pinning: Vec::new(),
            mode: LaunchMode::Boot,
            paused: false,
        }
    }
}
