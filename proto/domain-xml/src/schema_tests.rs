//! Validates written domains for each hypervisor behind libvirt against libvirt's schema, and reads them back.

use std::path::Path;
use std::process::Command;

use dunlin_model::capabilities::DriverName;
use dunlin_model::vm::*;
use dunlin_model::{Incarnation, Name, Secret};

use super::tests::vm;
use super::{Behind, OnHost, Options, parse, parse_exact, write, write_container, write_for_host};

/// libvirt's schema for domains. It is installed with its library.
const SCHEMA: &str = "/usr/share/libvirt/schemas/domain.rng";

const HOST: OnHost<'static> = OnHost {
    kind: "kvm",
    os_type: "hvm",
    incarnation: Incarnation(3),
    serial_log: None,
    spare: true,
    devices: true,
};

/// A spec with everything that the driver libvirt supports, with disks given by paths.
fn spec() -> VmSpec {
    let name = |text: &str| text.parse::<Name>().unwrap();
    let disk = |text: &str, path: &str| Disk::new(name(text), DiskSource::Path(path.to_owned()));
    let limits = DiskLimits { iops: 100, mib_s: 10, ..DiskLimits::default() };
    let mut spec = VmSpec::new(256);
    (spec.driver, spec.machine, spec.cpus) = (DriverName::Libvirt, MachineType::Pc, 2);
    spec.disks = vec![
        Disk { limits, ..disk("vda", "/d/a.qcow2") },
        Disk { bus: DiskBus::Ide, format: DiskFormat::Raw, read_only: true, ..disk("hda", "/d/b & c.raw") },
    ];
    spec.cdroms = vec![Cdrom {
        name: name("hdc"),
        medium: Some(FileRef::Path("/d/cd.iso".to_owned())),
        boot_order: None,
    }];
    let mac = Some("52:54:00:12:34:56".parse().unwrap());
    let network = NicNetwork::Tap("tap0".to_owned());
    spec.nics = vec![Nic { mac, model: NicModel::E1000, network, ..Default::default() }];
    spec.vnc = Some(Vnc { listen: "127.0.0.1".to_owned(), port: VncPort::Fixed(5901), password: None });
    spec
}

/// The errors of a document by libvirt's schema. Empty if it is valid.
fn complaints(document: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("domain.xml");
    std::fs::write(&file, document).unwrap();
    let told = Command::new("xmllint").args(["--noout", "--relaxng", SCHEMA]).arg(&file).output().unwrap();
    if told.status.success() { String::new() } else { String::from_utf8_lossy(&told.stderr).into_owned() }
}

/// The domain for each type of guest is valid, and is read back as the same VM.
#[test]
fn every_kind_of_domain_is_as_libvirt_has_it() {
    assert!(Path::new(SCHEMA).is_file(), "libvirt's library is installed for the tests");
    for (kind, os_type) in [
        ("qemu", "hvm"),
        ("kvm", "hvm"),
        ("xen", "hvm"),
        ("xen", "xen"),
        ("vbox", "hvm"),
        ("bhyve", "hvm"),
        ("test", "hvm"),
    ] {
        let spec = spec();
        let host = OnHost { kind, os_type, serial_log: Some("/var/log/serial log"), ..HOST };
        let name = "web-1".parse().unwrap();
        let vm = "6ecd1b2e-0000-4000-8000-000000000001".parse().unwrap();
        let document = write_for_host(&name, vm, &spec, &host).unwrap();
        assert_eq!(complaints(&document), "", "{kind} {os_type}\n{document}");
        let parsed = parse_exact(document.as_bytes()).unwrap();
        assert_eq!((&parsed.name, parsed.uuid), (&name, Some(vm)), "{kind}");
        let (has, asked) = (parsed.spec, spec);
        assert_eq!((has.disks, has.cdroms, has.nics), (asked.disks, asked.cdroms, asked.nics), "{kind}");
        assert_eq!((has.cpus, has.mem_mib, has.vnc), (asked.cpus, asked.mem_mib, asked.vnc), "{kind}");
    }
}

/// The same for a VM of the driver qemu with many settings.
#[test]
fn tuned_machines_are_as_libvirt_has_them() {
    let disk = Disk::new("vda".parse().unwrap(), DiskSource::Path("/d/a.qcow2".to_owned()));
    let spec = VmSpec {
        accel: AccelChoice::Kvm,
        cpus: 4,
        disks: vec![Disk { cache: DiskCache::Writethrough, sector_bytes: Some(4_096), ..disk }],
        clock: Clock::Local,
        rng: true,
        topology: Topology { sockets: 2, threads: 1 },
        io_threads: 2,
        cpu_affinity: "0-3,8".parse().unwrap(),
        ignition: Some(Secret::new("{\"ignition\": {\"version\": \"3.4.0\"}}\n")),
        fw_cfg: [("opt/org.example/name".to_owned(), Secret::new("web 1\r\n"))].into(),
        floppy: Some(FileRef::Path("/d/answers & drivers.img".to_owned())),
        ..VmSpec::new(256)
    };
    let document = write(&vm(spec.clone())).unwrap();
    assert_eq!(complaints(&document), "", "{document}");
    assert_eq!(parse(document.as_bytes(), Options::default()).unwrap().spec, spec);
}

/// The same for disks on the network. They pause a QEMU guest while their server does not answer.
#[test]
fn disks_on_the_network_are_as_libvirt_has_them() {
    let urls = [
        "iscsi://[::1]/iqn.2026-01.org.example:tank/1",
        "nbd://nas",
        "nbd://nas/data",
        "rbd:vms/data",
        "rbd://a;b:3300/vms/lab/data",
    ];
    let disk = |(letter, url): (char, &&str)| {
        let (name, source) = (format!("vd{letter}").parse().unwrap(), DiskSource::Url(url.parse().unwrap()));
        Disk { format: DiskFormat::Raw, ..Disk::new(name, source) }
    };
    let spec = VmSpec { disks: ('a'..).zip(&urls).map(disk).collect(), ..VmSpec::new(64) };
    let document = write(&vm(spec.clone())).unwrap();
    assert_eq!(complaints(&document), "", "{document}");
    assert_eq!(parse(document.as_bytes(), Options::default()).unwrap().spec, spec);
    let (name, uid) = ("web-1".parse().unwrap(), "6ecd1b2e-0000-4000-8000-000000000001".parse().unwrap());
    let document = write_for_host(&name, uid, &spec, &HOST).unwrap();
    assert_eq!(complaints(&document), "", "{document}");
    assert_eq!(document.matches("error_policy='stop' rerror_policy='stop'").count(), urls.len());
}

/// The same for disks that are devices of the host. They have type `block` unless `devices` is false.
#[test]
fn devices_are_as_libvirt_has_them() {
    let disk = |name: &str, path: &str| {
        let source = DiskSource::Path(path.to_owned());
        Disk { format: DiskFormat::Raw, ..Disk::new(name.parse().unwrap(), source) }
    };
    let disks = vec![disk("vda", "/dev/vg1/mail"), disk("vdb", "/dev/shm/a.raw")];
    let medium = Some(FileRef::Path("/dev/sr0".to_owned()));
    let drive = Cdrom { name: "sda".parse().unwrap(), medium, boot_order: None };
    let spec = VmSpec { disks, cdroms: vec![drive], ..VmSpec::new(64) };
    let document = write(&vm(spec.clone())).unwrap();
    assert_eq!(complaints(&document), "", "{document}");
    assert_eq!(parse(document.as_bytes(), Options::default()).unwrap().spec, spec);
    let (name, uid) = ("web-1".parse().unwrap(), "6ecd1b2e-0000-4000-8000-000000000001".parse().unwrap());
    let on_host = |devices| write_for_host(&name, uid, &spec, &OnHost { devices, ..HOST }).unwrap();
    for (document, count) in [(document, 1), (on_host(true), 1), (on_host(false), 0)] {
        for path in ["/dev/vg1/mail", "/dev/sr0"] {
            assert_eq!(document.matches(&format!("<source dev='{path}'/>")).count(), count, "{document}");
        }
        assert_eq!(document.matches("<disk type='block'").count(), 2 * count, "{document}");
        assert!(document.contains("<source file='/dev/shm/a.raw'/>"), "{document}");
    }
}

/// The same for containers with a folder or a file as their root, and with NICs for which libvirt creates the interfaces.
#[test]
fn containers_are_as_libvirt_has_them() {
    for (kind, folder) in [("lxc", false), ("lxc", true), ("openvz", true)] {
        let machine = spec();
        let mut spec = VmSpec::new(64);
        (spec.driver, spec.cpus) = (DriverName::Libvirt, 2);
        let root = Disk::new("root".parse().unwrap(), DiskSource::Path("/d/a & b".to_owned()));
        spec.disks = vec![Disk { format: DiskFormat::Raw, read_only: folder, ..root }];
        spec.nics = machine.nics.iter().cycle().take(2).cloned().collect();
        let host = OnHost { kind, os_type: "exe", spare: false, ..HOST };
        let behind = Behind { folder, bridges: &[None, Some("br0")] };
        let (name, vm) = ("web-1".parse().unwrap(), "6ecd1b2e-0000-4000-8000-000000000001".parse().unwrap());
        let document = write_container(&name, vm, &spec, &host, behind).unwrap();
        assert_eq!(complaints(&document), "", "{document}");
        let parsed = parse_exact(document.as_bytes()).unwrap();
        // The bridge of a NIC is not in the spec.
        let unread: Vec<&str> = parsed.remarks.iter().map(|remark| remark.path.as_str()).collect();
        assert_eq!((unread, parsed.spec.nics.len()), (vec!["/domain/devices/interface[2]"], 1));
        let nics = parsed.spec.nics.clone();
        // Dunlin restarts crashed guests, not the host's libvirt.
        assert_eq!(parsed.spec, VmSpec { nics, restart: RestartPolicy::Never, ..spec });
    }
}

/// Domains of other hypervisors are read as guests of the driver libvirt. What a spec has no field for is left out, with a remark.
#[test]
fn domains_of_other_hypervisors_are_read() {
    let domain = |kind: &str, os: &str, devices: &str| {
        format!(
            "<domain type='{kind}'><name>old</name><memory unit='MiB'>64</memory><os><type>{os}</type></os>\
             <devices>{devices}</devices></domain>"
        )
    };
    let disk = "<disk type='file' device='disk'><driver name='qemu' type='raw'/><source file='/d/a'/>\
                <target dev='hda' bus='ide'/></disk>";
    let check = |kind: &str, os: &str, devices: &str, disks: usize, left_out: &[&str]| {
        let document = domain(kind, os, devices);
        assert_eq!(complaints(&document), "", "{document}");
        let parsed = parse_exact(document.as_bytes()).unwrap();
        assert_eq!((parsed.spec.driver, parsed.spec.disks.len()), (DriverName::Libvirt, disks), "{kind}");
        let paths: Vec<&str> = parsed.remarks.iter().map(|remark| remark.path.as_str()).collect();
        assert_eq!(paths, left_out, "{kind}");
    };
    check("xen", "hvm", disk, 1, &[]);
    check("xen", "linux", "<console type='pty'><target type='xen' port='0'/></console>", 0, &[]);
    check("vbox", "hvm", disk, 1, &[]);
    let root = "<filesystem type='template'><source name='debian'/><target dir='/'/></filesystem>";
    check("openvz", "exe", root, 0, &["/domain/devices/filesystem"]);
}
