//! Builds the domain document for a launch.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use dunlin_model::Name;
use dunlin_model::capabilities::{Accel, DriverName};
use dunlin_model::vm::{
    AccelChoice, Arch, Boot, Cdrom, Disk, DiskBus, DiskCache, DiskFormat, DiskSource, FileRef, NicNetwork,
    VmSpec,
};
use roxmltree::Document;

use super::offers::{Kind, Offers};
use super::{fail, merge};
use crate::error::DriverErrorKind;
use crate::hypervisor::{DriverResult, Launch, LaunchDisk, LaunchNic};
use dunlin_domain_xml::{Behind, CONTAINER, OnHost, parse_exact, write_container, write_for_host};

/// The document for a launch. `log` is the file for the output of the serial port. `theirs` is the definition of an
/// adopted domain, in which only what the spec changes is changed.
pub(super) fn domain_of(
    launch: &Launch,
    offers: &Offers,
    log: &str,
    theirs: Option<&str>,
) -> DriverResult<String> {
    let kind = kind(&launch.spec, offers, theirs.is_some())?;
    let emulated = matches!(kind.domain.as_str(), "qemu" | "kvm");
    let host = OnHost {
        kind: &kind.domain,
        os_type: &kind.os_type,
        incarnation: launch.incarnation,
        serial_log: emulated.then_some(log),
        spare: emulated,
        // In the definition of an adopted domain, default devices are left to libvirt.
        devices: emulated && theirs.is_none(),
    };
    let refused = |words: String| fail("start", DriverErrorKind::Refused, words);
    let on_network = launch.disks.iter().find(|disk| disk.network.is_some());
    if let Some(disk) = on_network.filter(|_| theirs.is_some() || kind.os_type == CONTAINER) {
        // The definition of an adopted domain may have disks on the network that a spec cannot express. This one could be one of them.
        let why = "only a machine that Dunlin has defined can have a network disk";
        return Err(refused(format!("disk {}: {why}", disk.name)));
    }
    let now = resolved(launch, offers, &shareable_in(theirs))?;
    let ours = if kind.os_type == CONTAINER {
        if let Some(index) = launch.nics.iter().position(|nic| matches!(nic, LaunchNic::User)) {
            return Err(refused(format!("spec.nics[{index}].network: a container has no NAT of its own")));
        }
        let bridges: Vec<Option<&str>> = launch.nics.iter().map(LaunchNic::bridge).collect();
        let folder = launch.disks.iter().any(|disk| disk.path.is_dir());
        write_container(&launch.name, launch.vm, &now, &host, Behind { folder, bridges: &bridges })
    } else {
        write_for_host(&launch.name, launch.vm, &now, &host)
    };
    let ours = ours.map_err(|e| refused(e.to_string()))?;
    match theirs {
        Some(theirs) => merge::merge(theirs, &ours, &now, launch).map_err(refused),
        None => Ok(ours),
    }
}

/// The kind of guest for a spec, among those that the hypervisor offers. An adopted domain may have settings that a spec cannot express.
fn kind<'a>(spec: &VmSpec, offers: &'a Offers, is_defined: bool) -> DriverResult<&'a Kind> {
    let kvm = offers.kvm.as_ref().is_some_and(|kvm| kvm.usable) && spec.arch().family() == Arch::NATIVE;
    let fits = |kind: &&Kind| {
        let wanted = match (spec.accel_choice(), kind.domain.as_str()) {
            (AccelChoice::Kvm, domain) => domain == "kvm" && kvm,
            (AccelChoice::Tcg, domain) => domain == "qemu",
            (_, "kvm") => kvm,
            (_, "qemu") => !kvm,
            (_, _) => true,
        };
        let boots = match kind.os_type.as_str() {
            "hvm" => is_defined || !spec.lacks_firmware(),
            // Xen without firmware boots only a kernel that supports it.
            "xen" => matches!(spec.boot, Boot::Kernel { .. }),
            CONTAINER => is_defined || spec.suits(DriverName::Lxc).is_ok(),
            _ => false,
        };
        wanted && boots && kind.arch == spec.arch().as_str()
    };
    let none = || {
        if offers.are_containers()
            && let Err(why) = spec.suits(DriverName::Lxc)
        {
            return fail("start", DriverErrorKind::Refused, format!("libvirt runs only containers: {why}"));
        }
        let all: BTreeSet<&str> = offers.kinds.iter().map(|kind| kind.domain.as_str()).collect();
        let offered: Vec<&str> = all.into_iter().collect();
        let words = format!("libvirt cannot run this VM here; it offers {}", offered.join(", "));
        fail("start", DriverErrorKind::Unsupported, words)
    };
    offers.kinds.iter().find(fits).ok_or_else(none)
}

/// The disks that are shareable by the definition of an adopted domain.
fn shareable_in(theirs: Option<&str>) -> BTreeSet<Name> {
    let defined = theirs.and_then(|theirs| parse_exact(theirs.as_bytes()).ok());
    let disks = defined.into_iter().flat_map(|defined| defined.spec.disks);
    disks.filter(|disk| disk.shared).map(|disk| disk.name).collect()
}

/// The spec with files and interfaces of this host, and with names of disks that libvirt accepts. `shareable` are
/// the disks that are so by the definition of an adopted domain.
fn resolved(launch: &Launch, offers: &Offers, shareable: &BTreeSet<Name>) -> DriverResult<VmSpec> {
    let mut spec = launch.spec.clone();
    if let Boot::Kernel { kernel, initrd, .. } = &mut spec.boot {
        if let Some(file) = &launch.kernel {
            *kernel = FileRef::Path(text(file)?);
        }
        *initrd = launch.initrd.as_deref().map(text).transpose()?.map(FileRef::Path);
    }
    if spec.cpu_model.is_empty() && !spec.arch().is_x86() && offers.is_qemu() {
        // libvirt's default for aarch64 has 32 bits.
        let accel = if kind(&spec, offers, true)?.domain == "kvm" { Accel::Kvm } else { Accel::Tcg };
        spec.cpu_model = spec.arch().default_cpu(accel).to_owned();
    }
    let drives = Cdrom::bus(spec.machine).unwrap_or_default();
    let disks = launch.disks.iter().map(|disk| (&disk.name, disk.bus));
    let disks = disks.chain(launch.cdroms.iter().map(|drive| (&drive.name, drives)));
    let mut names = targets(disks, offers).into_iter();
    spec.disks = Vec::new();
    for (disk, name) in launch.disks.iter().zip(names.by_ref()) {
        let asked = launch.spec.disks.iter().find(|asked| asked.name == disk.name);
        spec.disks.push(resolved_disk(disk, name, asked, shareable)?);
    }
    spec.cdroms = Vec::new();
    for (drive, name) in launch.cdroms.iter().zip(names) {
        let medium = drive.medium.as_deref().map(text).transpose()?.map(FileRef::Path);
        spec.cdroms.push(Cdrom { name, medium, boot_order: None });
    }
    for (nic, launch) in spec.nics.iter_mut().zip(&launch.nics) {
        *nic = nic.card();
        nic.network = match launch {
            LaunchNic::User => NicNetwork::User,
            LaunchNic::Tap { interface: tap, .. } | LaunchNic::Veth { interface: tap, .. } => {
                NicNetwork::Tap(tap.clone())
            }
        };
    }
    Ok(spec)
}

/// A disk with this name and with its file on this host. `asked` is the disk in the spec.
fn resolved_disk(
    disk: &LaunchDisk,
    name: Name,
    asked: Option<&Disk>,
    shareable: &BTreeSet<Name>,
) -> DriverResult<Disk> {
    let source = match &disk.network {
        Some(network) => DiskSource::Url(network.disk.clone()),
        None => DiskSource::Path(text(&disk.path)?),
    };
    let (bus, format, shared, read_only) = (disk.bus, disk.format, disk.shared, disk.read_only);
    let limits = asked.map(|asked| asked.limits).unwrap_or_default();
    // A spec says `shared` for a disk at a path that has several writers. With other formats than raw, libvirt accepts only one writer.
    let may_be = format == DiskFormat::Raw || shareable.contains(&disk.name);
    let shareable = disk.shareable || may_be && asked.is_some_and(|asked| asked.shared);
    // No cache of this host may hide what is written on another host, by other guests or after a migration.
    let is_written_elsewhere = disk.shareable || shared && !read_only && disk.network.is_none();
    let cache = if is_written_elsewhere { DiskCache::None } else { DiskCache::default() };
    let new = Disk { limits, cache, sector_bytes: disk.sector_bytes, ..Disk::new(name, source) };
    Ok(Disk { bus, format, shared, shareable, read_only, ..new })
}

/// A path as text, which libvirt needs.
fn text(path: &Path) -> DriverResult<String> {
    let refused = || {
        let words = format!("libvirt needs a path in UTF-8: {}", path.display());
        fail("start", DriverErrorKind::Refused, words)
    };
    path.to_str().map(str::to_owned).ok_or_else(refused)
}

/// Names of disks that libvirt accepts, by bus, such as `vda` and `sdb`. A disk that has such a name keeps it.
pub(super) fn targets<'a>(
    disks: impl Iterator<Item = (&'a Name, DiskBus)> + Clone,
    offers: &Offers,
) -> Vec<Name> {
    let is_xen = offers.offers("xen");
    let prefix = |bus| match bus {
        DiskBus::Virtio if is_xen => "xvd",
        bus => bus.prefix(),
    };
    let fits = |name: &Name, bus| {
        let rest = name.as_str().strip_prefix(prefix(bus)).unwrap_or_default();
        (1..=2).contains(&rest.len()) && rest.bytes().all(|byte| byte.is_ascii_lowercase())
    };
    let mut taken: BTreeSet<Name> =
        disks.clone().filter(|(name, bus)| fits(name, *bus)).map(|(name, _)| name.clone()).collect();
    let named = |(name, bus): (&Name, DiskBus)| {
        if fits(name, bus) {
            return name.clone();
        }
        let usual = (0..=taken.len()).map(|index| bus.disk_name(index));
        let mut names =
            usual.filter_map(|name| name.as_str().replacen(bus.prefix(), prefix(bus), 1).parse().ok());
        let free = names.find(|free| !taken.contains(free)).unwrap_or_else(|| name.clone());
        taken.insert(free.clone());
        free
    };
    disks.map(named).collect()
}

/// The address of a running domain's display.
pub(super) fn display_of(xml: &str) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let vnc = |node: &roxmltree::Node<'_, '_>| {
        node.has_tag_name("graphics") && node.attribute("type") == Some("vnc")
    };
    let graphics = document.descendants().find(vnc)?;
    let port: u16 = graphics.attribute("port")?.parse().ok()?;
    let listen = graphics.attribute("listen").unwrap_or("127.0.0.1");
    match listen.parse() {
        Ok(IpAddr::V6(address)) => Some(format!("[{address}]:{port}")),
        _ => Some(format!("{listen}:{port}")),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_model::{Incarnation, VmId};

    use super::*;
    use crate::hypervisor::LaunchMode;

    /// Disks get names that belong to their bus, keep names that do so already, and have no name twice.
    #[test]
    fn disks_have_names_libvirt_takes() {
        let names = ["root", "vda", "data", "sdb", "vd1"].map(|name| name.parse::<Name>().expect("name"));
        let buses = [DiskBus::Virtio, DiskBus::Virtio, DiskBus::Sata, DiskBus::Ide, DiskBus::Virtio];
        let found = targets(names.iter().zip(buses), &Offers::default());
        assert_eq!(found.iter().map(Name::as_str).collect::<Vec<_>>(), ["vdb", "vda", "sda", "hda", "vdc"]);
    }

    /// A launch whose spec has these disks at their paths.
    fn launch_with(disks: Vec<LaunchDisk>) -> Launch {
        let mut spec = VmSpec::new(64);
        let asked = |disk: &LaunchDisk| {
            let source = DiskSource::Path(disk.path.display().to_string());
            Disk::new(disk.name.clone(), source)
        };
        spec.disks = disks.iter().map(asked).collect();
        Launch {
            vm: VmId(uuid::Uuid::nil()),
            name: "web".parse().expect("name"),
            incarnation: Incarnation(1),
            spec,
            disks,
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

    /// Only a disk with several writers is shareable for libvirt. With any other disk, such as one in a storage pool,
    /// libvirt and QEMU refuse a second writer. No host caches a disk that all hosts reach.
    #[test]
    fn only_a_disk_of_several_writers_is_shareable() {
        let disk = |name: &str, [shared, shareable, read_only]: [bool; 3]| LaunchDisk {
            name: name.parse().expect("name"),
            path: format!("/srv/{name}.raw").into(),
            network: None,
            format: DiskFormat::Raw,
            bus: DiskBus::Virtio,
            read_only,
            shared,
            cache: DiskCache::default(),
            sector_bytes: None,
            shareable,
            is_external: false,
            port: None,
            serial: String::new(),
        };
        let disks = vec![
            disk("vda", [false, false, false]),
            disk("vdb", [true, false, false]),
            disk("vdc", [true, false, true]),
            disk("vdd", [true, true, false]),
        ];
        let mut launch = launch_with(disks);
        let host = OnHost {
            kind: "kvm",
            os_type: "hvm",
            incarnation: launch.incarnation,
            serial_log: None,
            spare: true,
            devices: true,
        };
        let check = |launch: &Launch, theirs: Option<&str>, shareable: [bool; 4]| {
            let spec = resolved(launch, &Offers::default(), &shareable_in(theirs)).expect("resolved");
            let document = write_for_host(&launch.name, launch.vm, &spec, &host).expect("written");
            let disks: Vec<&str> = document.split("</disk>").take(4).collect();
            let has = |part: &str| disks.iter().map(|disk| disk.contains(part)).collect::<Vec<_>>();
            assert_eq!(has("<shareable/>"), shareable, "{document}");
            assert_eq!(has("cache='none'"), [false, true, false, true], "{document}");
        };
        check(&launch, None, [false, false, false, true]);
        // The spec says that all hosts reach the files.
        for disk in &mut launch.spec.disks[1..] {
            disk.shared = true;
        }
        check(&launch, None, [false, true, true, true]);
        launch.disks[1].format = DiskFormat::Qcow2;
        check(&launch, None, [false, false, true, true]);
        // If the definition of an adopted domain has a shareable disk, it stays so.
        let theirs = "<domain type='kvm'><name>web</name><memory unit='MiB'>64</memory><os><type>hvm</type></os><devices>\
            <disk type='file' device='disk'><driver name='qemu' type='qcow2'/><source file='/srv/vdb.raw'/>\
            <target dev='vdb' bus='virtio'/><shareable/></disk></devices></domain>";
        check(&launch, Some(theirs), [false, true, true, true]);
    }

    /// The display of a running domain is found in its document.
    #[test]
    fn displays() {
        let xml =
            |graphics: &str| format!("<domain><devices><graphics type='vnc' {graphics}/></devices></domain>");
        assert_eq!(display_of(&xml("port='5901' listen='0.0.0.0'")).as_deref(), Some("0.0.0.0:5901"));
        assert_eq!(display_of(&xml("port='5901' listen='::1'")).as_deref(), Some("[::1]:5901"));
        assert_eq!(display_of(&xml("port='-1'")), None);
        assert_eq!(display_of("<"), None);
    }
}
