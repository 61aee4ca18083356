//! Clones of VMs: the request, and the spec of the clone.
//!
//! The clone is an independent machine. What only one VM can have is not copied from its spec: MAC addresses, a fixed port of the display,
//! and files at paths on a host.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::device::DISK_MIB;
use super::{Disk, DiskFormat, DiskSource, Power, VmSpec, VmStatus, VncPort};
use crate::image::ImageSpec;
use crate::local_pool::is_local;
use crate::{HostId, Invalid, Labels, Name};

/// A new VM that is to be a copy of another one, the original.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VmClone {
    /// Name of the new VM.
    pub name: Name,
    /// Project of the new VM. None: that of the original.
    #[serde(default)]
    pub project: Option<Name>,
    /// Labels of the new VM, besides those of the original.
    #[serde(default)]
    pub labels: Labels,
    /// Whether the new VM should run.
    #[serde(default)]
    pub power: Power,
    /// Snapshot of the original that is copied. None: the original as it is now.
    #[serde(default)]
    pub snapshot: Option<Name>,
    /// What the disks are made from, by their names. Every disk that is not left out is needed, unless the original was never started.
    #[serde(default)]
    pub disks: BTreeMap<Name, ClonedDisk>,
    /// Disks that the new VM does not get. Disks on the network are never copied.
    #[serde(default)]
    pub without_disks: BTreeSet<Name>,
    /// Storage pool for the disks of the new VM. None: each is where the original has it.
    #[serde(default)]
    pub pool: Option<Name>,
    /// The disks of the new VM contain only what differs from the images that they are made from. This needs a storage pool.
    #[serde(default)]
    pub linked: bool,
}

impl VmClone {
    /// A request for a stopped clone of the VM as it is now, with all disks, each in the same place as the original.
    #[must_use]
    pub fn new(name: Name) -> Self {
        Self {
            name,
            project: None,
            labels: Labels::new(),
            power: Power::default(),
            snapshot: None,
            disks: BTreeMap::new(),
            without_disks: BTreeSet::new(),
            pool: None,
            linked: false,
        }
    }
}

/// What a disk of a new VM is made from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClonedDisk {
    /// Image that was created from this disk of the snapshot. It can be deleted as soon as the new VM exists, unless that is linked.
    pub image: Name,
    /// Size of the disk, MiB. Needed only for a full disk that the original has under a path.
    #[serde(default)]
    pub size_mib: Option<u64>,
}

impl VmStatus {
    /// The host that alone has the copies from which the disks of a clone are yet to be made.
    #[must_use]
    pub fn copies_on(&self) -> Option<HostId> {
        self.disk_copies.values().find_map(ImageSpec::host)
    }
}

impl VmSpec {
    /// The spec of a clone of this VM.
    ///
    /// # Errors
    /// Names the disk that cannot be copied.
    pub fn cloned(&self, asked: &VmClone) -> Result<Self, Invalid> {
        let named = |name: &Name| self.disks.iter().any(|disk| disk.name == *name);
        if let Some(name) = asked.without_disks.iter().find(|name| !named(name)) {
            let names: Vec<&str> = self.disks.iter().map(|disk| disk.name.as_str()).collect();
            let allowed = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            return Err(Invalid::new("without_disks", format!("the VM has no disk {name}"), allowed));
        }
        let copied = self.disks.iter().filter(|disk| !asked.without_disks.contains(&disk.name));
        let disks = copied.map(|disk| own(disk, asked)).collect::<Result<_, _>>()?;
        let mut spec = Self {
            power: asked.power,
            disks,
            uuid: None,
            transient: false,
            protected: false,
            next: None,
            boot_once: None,
            uefi_reset: None,
            tpm_reset: None,
            enrol_keys: false,
            ..self.clone()
        };
        if let Some(project) = &asked.project {
            spec.project.clone_from(project);
        }
        for (index, nic) in spec.nics.iter_mut().enumerate() {
            if let Some((seed, mac)) = spec.cloud_init.as_mut().zip(nic.mac.take()) {
                seed.replace_mac(index, mac);
            }
            nic.default_route &= nic.prefix_len.is_none();
            nic.clear_addresses();
            (nic.publish, nic.floating) = Default::default();
        }
        spec.devices.iter_mut().for_each(|request| request.mac = None);
        spec.clear_places();
        Ok(spec)
    }

    /// Clears settings that only one VM can have: a fixed port of the display, and the path of the UEFI variables.
    pub fn clear_places(&mut self) {
        if let Some(vnc) = &mut self.vnc {
            vnc.port = VncPort::Auto;
        }
        if let Some(uefi) = &mut self.uefi {
            uefi.vars.clear();
        }
    }
}

/// The disk of the clone. It belongs to the clone alone, also if the original is a volume.
fn own(disk: &Disk, asked: &VmClone) -> Result<Disk, Invalid> {
    let of_others = match &disk.source {
        DiskSource::Url(url) => Some(format!("is {url} on the network")),
        DiskSource::Volume(volume) if disk.shareable => {
            Some(format!("is volume {volume}, to which several VMs write"))
        }
        _ => None,
    };
    if let Some(what) = of_others {
        let (field, name) = (format!("spec.disks[{}]", disk.name), &disk.name);
        let allowed = format!("a copy of the VM without this disk: --without-disk {name}");
        return Err(Invalid::new(field, format!("{what}, which is not copied"), allowed));
    }
    let pool = asked.pool.as_ref().or(disk.pool.as_ref()).filter(|pool| !is_local(pool)).cloned();
    let (disk, from) = (Disk { pool, ..disk.clone() }, asked.disks.get(&disk.name));
    if asked.linked { linked(disk, from) } else { full(disk, from) }
}

/// A disk with all of its data.
fn full(disk: Disk, from: Option<&ClonedDisk>) -> Result<Disk, Invalid> {
    let made_from = match &disk.source {
        // Without a copy the original was never started, so both VMs make their disk from the backup.
        DiskSource::Backup(_) if from.is_none() => return Ok(disk),
        DiskSource::Backup(backup) => format!("from backup {backup}"),
        DiskSource::Path(path) => format!("the file {path}"),
        DiskSource::Volume(volume) => format!("volume {volume}"),
        // The copy contains all data of the disk, so it does not build on an image.
        _ => return Ok(Disk { linked: disk.linked && from.is_none(), ..disk }),
    };
    // For a volume, the disk states the size.
    let volume_mib = disk.size_mib.filter(|_| disk.volume().is_some());
    let size_mib = match from {
        Some(from) => from.size_mib.or(volume_mib).ok_or_else(|| {
            let problem = format!("is missing, and the disk is {made_from}");
            Invalid::new(format!("disks[{}].size_mib", disk.name), problem, "its size, MiB")
        })?,
        // A dry run, before there is a copy.
        None => disk.size_mib.unwrap_or(*DISK_MIB.start()),
    };
    Ok(Disk {
        source: DiskSource::EmptyMib(size_mib),
        size_mib: None,
        // Snapshots are possible only in qcow2.
        format: DiskFormat::Qcow2,
        shared: false,
        detect_format: false,
        linked: false,
        ..disk
    })
}

/// A linked disk, which contains only what differs from its image.
fn linked(disk: Disk, from: Option<&ClonedDisk>) -> Result<Disk, Invalid> {
    if disk.pool.is_none() {
        let (field, problem) = (format!("spec.disks[{}]", disk.name), "a linked disk is in a storage pool");
        return Err(Invalid::new(field, problem, "a storage pool for the disks of the copy: --pool"));
    }
    let Some(from) = from else {
        // There is no image yet, or this is a dry run. An empty disk has no image to build on.
        let has_image = disk.source.image().is_some() && disk.format == DiskFormat::Qcow2;
        return full(Disk { linked: has_image, ..disk }, None);
    };
    let size_mib = disk.asked_mib().filter(|_| !disk.read_only);
    Ok(Disk {
        source: DiskSource::Image(from.image.clone()),
        size_mib,
        format: DiskFormat::Qcow2,
        shared: false,
        detect_format: false,
        linked: true,
        ..disk
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::{Mac, Nic, NicModel, NicNetwork, Uefi, Vnc};

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn disk(text: &str, source: DiskSource) -> Disk {
        Disk::new(name(text), source)
    }

    fn asked() -> VmClone {
        VmClone::new(name("web-2"))
    }

    /// In JSON a name is enough, and gives the same request as `new`.
    #[test]
    fn a_name_is_enough() {
        let read: VmClone = serde_json::from_str(r#"{"name": "web-2"}"#).unwrap();
        assert_eq!(read, asked());
    }

    /// The clone has the same machine, but nothing that only one VM can have.
    #[test]
    fn a_copy_shares_nothing() {
        let nic = |mac| Nic {
            mac,
            model: NicModel::E1000,
            network: NicNetwork::Network(name("lan")),
            ..Default::default()
        };
        let vnc = |port| Some(Vnc { listen: "10.0.0.1".to_owned(), port, password: None });
        let uefi = |vars: &str| Some(Uefi { vars: vars.to_owned(), ..Uefi::default() });
        let root = Disk {
            size_mib: Some(64),
            pool: Some(name("nfs")),
            ..disk("vda", DiskSource::Image(name("debian")))
        };
        let spec = VmSpec {
            power: Power::Running,
            cpus: 3,
            disks: vec![root.clone(), disk("vdb", DiskSource::EmptyMib(8))],
            nics: vec![nic(Some(Mac([2, 0, 0, 0, 0, 1])))],
            vnc: vnc(VncPort::Fixed(5901)),
            uefi: uefi("/srv/web.vars"),
            ..VmSpec::new(512)
        };
        let asked = VmClone { project: Some(name("lab")), without_disks: [name("vdb")].into(), ..asked() };
        let expected = VmSpec {
            project: name("lab"),
            power: Power::Stopped,
            disks: vec![root],
            nics: vec![nic(None)],
            vnc: vnc(VncPort::Auto),
            uefi: uefi(""),
            ..spec.clone()
        };
        assert_eq!(spec.cloned(&asked), Ok(expected));
    }

    /// The clone of a linked disk is linked too, unless the original was written to: then all of its data is copied.
    #[test]
    fn a_linked_disk_is_copied_whole() {
        let pool = Some(name("nfs"));
        let root = Disk { pool, linked: true, ..disk("vda", DiskSource::Image(name("debian"))) };
        let spec = VmSpec { disks: vec![root], ..VmSpec::new(64) };
        let from = ClonedDisk { image: name("copy"), size_mib: Some(8) };
        let copied = VmClone { disks: [(name("vda"), from)].into(), ..asked() };
        assert!(spec.cloned(&asked()).unwrap().disks[0].linked);
        assert!(!spec.cloned(&copied).unwrap().disks[0].linked);
    }

    /// The disks of a linked clone build on the images that were made for it, and keep their size, wherever the original has them. Before
    /// these images exist, they build on the images of the original.
    #[test]
    fn a_linked_copy_builds_on_images() {
        let from = ClonedDisk { image: name("copy"), size_mib: None };
        let linked = VmClone { pool: Some(name("nfs")), linked: true, ..asked() };
        let copied = VmClone { disks: [(name("vda"), from)].into(), ..linked.clone() };
        let check = |source, asked: &VmClone, expected: DiskSource, size_mib, is_linked| {
            let spec = VmSpec { disks: vec![disk("vda", source)], ..VmSpec::new(64) };
            let made = spec.cloned(asked).unwrap();
            let pool = Some(name("nfs"));
            let expected = Disk { pool, size_mib, linked: is_linked, ..disk("vda", expected) };
            assert_eq!(made.disks, [expected]);
            made.validate().unwrap();
        };
        let image = |text| DiskSource::Image(name(text));
        let path = || DiskSource::Path("/srv/web.qcow2".to_owned());
        check(image("debian"), &copied, image("copy"), None, true);
        check(DiskSource::EmptyMib(8), &copied, image("copy"), Some(8), true);
        check(path(), &copied, image("copy"), None, true);
        check(image("debian"), &linked, image("debian"), None, true);
        check(DiskSource::EmptyMib(8), &linked, DiskSource::EmptyMib(8), None, false);

        let spec = VmSpec { disks: vec![disk("vda", image("debian"))], ..VmSpec::new(64) };
        for pool in [None, Some(name("local"))] {
            let refused = spec.cloned(&VmClone { pool, ..copied.clone() }).unwrap_err();
            assert_eq!(refused.field, "spec.disks[vda]");
        }
    }

    /// A file at a path becomes a disk of the clone with the same size. A disk that cannot be copied is refused, unless it is left out.
    #[test]
    fn disks_of_others_are_not_shared() {
        let with = |source| VmSpec { disks: vec![disk("vda", source)], ..VmSpec::new(64) };
        let told = |source, asked: &VmClone| match with(source).cloned(asked) {
            Ok(spec) => format!("{:?}", spec.disks.iter().map(|disk| &disk.source).collect::<Vec<_>>()),
            Err(refused) => refused.to_string(),
        };
        let sized = |size_mib| {
            let from = ClonedDisk { image: name("copy"), size_mib };
            VmClone { disks: [(name("vda"), from)].into(), ..asked() }
        };
        let path = || DiskSource::Path("/srv/web.qcow2".to_owned());
        assert_eq!(told(path(), &asked()), "[EmptyMib(1)]");
        assert_eq!(told(path(), &sized(Some(20))), "[EmptyMib(20)]");
        assert!(told(path(), &sized(None)).starts_with("disks[vda].size_mib: is missing"));

        let url = || DiskSource::Url("nbd://nas/data".parse().unwrap());
        let refused = "spec.disks[vda]: is nbd://nas/data on the network, which is not copied; allowed: a copy of the VM without this disk: --without-disk vda";
        assert_eq!(told(url(), &asked()), refused);
        assert_eq!(told(url(), &VmClone { without_disks: [name("vda")].into(), ..asked() }), "[]");
        let several = Disk { shareable: true, ..disk("vda", DiskSource::Volume(name("data"))) };
        let refused = VmSpec { disks: vec![several], ..VmSpec::new(64) }.cloned(&asked()).unwrap_err();
        assert_eq!(refused.problem, "is volume data, to which several VMs write, which is not copied");
        let other = VmClone { without_disks: [name("vdc")].into(), ..asked() };
        assert_eq!(told(url(), &other), "without_disks: the VM has no disk vdc; allowed: vda");
    }

    /// A volume becomes a disk of the clone with the same size, in the same pool unless another one is requested.
    #[test]
    fn a_volume_becomes_a_disk() {
        let check = |(pool, linked): (&str, bool), asked: &VmClone, expected: Disk| {
            let volume = disk("vda", DiskSource::Volume(name("data")));
            let volume = Disk { size_mib: Some(8), pool: Some(name(pool)), linked, ..volume };
            let spec = VmSpec { disks: vec![volume], ..VmSpec::new(64) };
            let made = spec.cloned(asked).unwrap();
            assert_eq!(made.disks, [expected]);
            made.validate().unwrap();
        };
        let copied = |size_mib, linked| {
            let from = ClonedDisk { image: name("copy"), size_mib };
            VmClone { disks: [(name("vda"), from)].into(), linked, ..asked() }
        };
        let own =
            |mib, pool: Option<&str>| Disk { pool: pool.map(name), ..disk("vda", DiskSource::EmptyMib(mib)) };
        check(("nfs", false), &copied(None, false), own(8, Some("nfs")));
        check(("nfs", true), &copied(Some(12), false), own(12, Some("nfs")));
        check(("local", false), &copied(None, false), own(8, None));
        check(("nfs", true), &asked(), own(8, Some("nfs")));
        check(
            ("nfs", false),
            &VmClone { pool: Some(name("fast")), ..copied(None, false) },
            own(8, Some("fast")),
        );
        let linked = Disk {
            pool: Some(name("nfs")),
            size_mib: Some(8),
            linked: true,
            ..disk("vda", DiskSource::Image(name("copy")))
        };
        check(("nfs", false), &copied(None, true), linked);
    }
}
