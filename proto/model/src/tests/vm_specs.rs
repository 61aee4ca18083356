//! Tests of which VM specs are valid.

use crate::capabilities::DriverName;
use crate::vm::{
    AccelChoice, Boot, Cdrom, CloudInit, Disk, DiskBus, DiskFormat, DiskLimits, DiskSource, FileRef,
    MachineType, Nic, NicLimits, NicModel, NicNetwork, Power, VmSpec, Vnc, VncPort,
};
use crate::{Invalid, Level, Name, Secret};

fn disk(name: &str, bus: DiskBus, source: DiskSource) -> Disk {
    let name = name.parse().unwrap();
    Disk { bus, ..Disk::new(name, source) }
}

/// Every refusal of a VM spec names the field, in the form of YAML, and says what is allowed.
#[test]
fn bad_vm_specs_are_refused_by_field() {
    let kernel = |path: &str, cmdline: String| Boot::Kernel {
        kernel: FileRef::Path(path.to_owned()),
        initrd: None,
        cmdline,
    };
    let nic = |model, network| Nic { model, network, ..Default::default() };
    let vnc = |vnc: Vnc| VmSpec { vnc: Some(vnc), ..VmSpec::new(64) };
    let on = |machine| VmSpec { machine, ..VmSpec::new(64) };
    let table = [
        ("spec.cpus", VmSpec { cpus: 0, ..VmSpec::new(64) }),
        ("spec.cpus", VmSpec { cpus: 289, ..VmSpec::new(64) }),
        ("spec.mem_mib", VmSpec::new(15)),
        ("spec.mem_mib", VmSpec::new((4 << 20) + 1)),
        ("spec.cpu_model", VmSpec { cpu_model: "host;rm".into(), ..VmSpec::new(64) }),
        ("spec.boot", on(MachineType::Microvm)),
        ("spec.boot.kernel.path", VmSpec { boot: kernel("vmlinuz", String::new()), ..VmSpec::new(64) }),
        ("spec.boot.cmdline", VmSpec { boot: kernel("/k", "a\0".into()), ..VmSpec::new(64) }),
        ("spec.boot.cmdline (bytes)", VmSpec { boot: kernel("/k", "a".repeat(2048)), ..VmSpec::new(64) }),
        ("spec.cdroms[0]", VmSpec { cdroms: vec![drive("cd0")], ..on(MachineType::Microvm) }),
        ("spec.cdroms[1].name", VmSpec { cdroms: vec![drive("a"), drive("a")], ..VmSpec::new(64) }),
        ("spec.cdroms", VmSpec { cdroms: vec![drive("a"); 5], ..VmSpec::new(64) }),
        (
            "spec.nics[0].model",
            VmSpec {
                nics: vec![nic(NicModel::E1000, NicNetwork::User)],
                boot: kernel("/k", String::new()),
                ..on(MachineType::Microvm)
            },
        ),
        (
            "spec.nics[0].network.tap",
            VmSpec { nics: vec![nic(NicModel::E1000, NicNetwork::Tap("a b".into()))], ..VmSpec::new(64) },
        ),
        ("spec.vnc.listen", vnc(Vnc { listen: "localhost".into(), ..Vnc::default() })),
        ("spec.vnc.port", vnc(Vnc { port: VncPort::Fixed(80), ..Vnc::default() })),
        (
            "spec.vnc.password (bytes)",
            vnc(Vnc { password: Some(Secret::new("neun zwei")), ..Vnc::default() }),
        ),
        ("spec.cloud_init.user_data", seeded("echo hi", "")),
        ("spec.cloud_init.user_data (bytes)", seeded("", "")),
        ("spec.cloud_init.network_config (bytes)", seeded("#cloud-config", &"a".repeat(16 << 10 | 1))),
        ("spec.cloud_init.user", with_login("-oProxyCommand", "", "")),
        ("spec.cloud_init.user", with_login("a: b", "", "")),
        ("spec.cloud_init.ssh_keys (bytes)", with_login("", "", &"a".repeat(32 << 10))),
        ("spec.cloud_init.ssh_keys[0]", with_login("root", "restrict", "")),
        ("spec.cloud_init", VmSpec { driver: DriverName::Libvirt, ..seeded("#!/bin/sh", "") }),
        (
            "spec.disks[0].name",
            VmSpec {
                disks: vec![disk("cidata", DiskBus::Virtio, DiskSource::EmptyMib(8))],
                ..seeded("#!/bin/sh", "")
            },
        ),
    ];
    for (field, spec) in table {
        refuses(field, &spec);
    }
}

/// The same for the disks of a VM.
#[test]
fn bad_disks_are_refused_by_field() {
    let empty = || disk("vda", DiskBus::Virtio, DiskSource::EmptyMib(64));
    let disks = |disks| VmSpec { disks, ..VmSpec::new(64) };
    let volume = |name| disk(name, DiskBus::Virtio, DiskSource::Volume("data".parse().unwrap()));
    for (field, spec) in [
        ("spec.disks[1].source.volume", disks(vec![volume("vda"), volume("vdb")])),
        ("spec.disks", disks(vec![empty(); 65])),
        ("spec.disks[1].name", disks(vec![empty(); 2])),
        ("spec.disks[0].bus", disks(vec![disk("hda", DiskBus::Ide, DiskSource::EmptyMib(64))])),
        ("spec.disks[0].source.empty_mib", disks(vec![disk("a", DiskBus::Virtio, DiskSource::EmptyMib(0))])),
        (
            "spec.disks[0].source.path",
            disks(vec![disk("a", DiskBus::Sata, DiskSource::Path("/a/../b".into()))]),
        ),
        ("spec.disks[0].shared", disks(vec![Disk { shared: true, ..empty() }])),
        ("spec.disks[0].detect_format", disks(vec![Disk { detect_format: true, ..empty() }])),
        (
            "spec.disks[0].pool",
            disks(vec![Disk {
                pool: Some("fast".parse().unwrap()),
                ..disk("a", DiskBus::Virtio, DiskSource::Path("/a".into()))
            }]),
        ),
        ("spec.disks[0].size_mib", disks(vec![Disk { size_mib: Some(64), ..empty() }])),
    ] {
        refuses(field, &spec);
    }
}

fn refuses(field: &str, spec: &VmSpec) {
    let Invalid { field: named, problem, allowed, .. } = spec.validate().expect_err(field);
    assert_eq!(named, field);
    assert!(!problem.is_empty() && !allowed.is_empty(), "{field}");
}

/// Some values are refused only in new requests: specs that are already stored may have them.
#[test]
fn excess_is_refused_at_the_edge_only() {
    let ide = |number: usize| {
        let disk = |at| disk(&format!("hd{at}"), DiskBus::Ide, DiskSource::EmptyMib(64));
        VmSpec { machine: MachineType::Pc, disks: (0..number).map(disk).collect(), ..VmSpec::new(64) }
    };
    let tolerating = |bytes| {
        let mut spec = VmSpec::new(64);
        spec.placement.tolerates.insert("x".into(), "y".repeat(bytes));
        spec
    };
    let nic = |mac: &str| {
        let (mac, network) = (Some(mac.parse().unwrap()), NicNetwork::User);
        let nic = Nic { mac, network, ..Default::default() };
        VmSpec { nics: vec![nic], ..VmSpec::new(64) }
    };
    let sized = |cpus, gib: u64, tweak: fn(&mut VmSpec)| {
        let mut spec = VmSpec { cpus, ..VmSpec::new(gib << 10) };
        tweak(&mut spec);
        spec
    };
    let pc = |spec: &mut VmSpec| spec.machine = MachineType::Pc;
    let played = |spec: &mut VmSpec| spec.accel = AccelChoice::Tcg;
    let intel = |spec: &mut VmSpec| "Nehalem,+vmx".clone_into(&mut spec.cpu_model);
    let wide = |spec: &mut VmSpec| "EPYC,host-phys-bits=on".clone_into(&mut spec.cpu_model);
    sized(288, 2048, |_| {}).refuse_excess().expect("under KVM on q35");
    sized(1, 2048, wide).refuse_excess().expect("with all that its host's CPU addresses");
    for (field, right, wrong) in [
        ("spec.cpus", sized(255, 1, pc), sized(256, 1, pc)),
        ("spec.cpus", sized(255, 1, played), sized(256, 1, played)),
        ("spec.mem_mib", sized(1, 978, played), sized(1, 979, played)),
        ("spec.mem_mib", sized(1, 990, intel), sized(1, 991, intel)),
        ("spec.disks (on ide)", ide(4), ide(5)),
        ("spec.placement.tolerates (bytes of one)", tolerating(253), tolerating(1 << 20)),
        ("spec.nics[0].mac", nic("52:54:00:00:00:00"), nic("00:00:00:00:00:00")),
    ] {
        right.refuse_excess().expect(field);
        wrong.validate().expect(field);
        assert_eq!(wrong.refuse_excess().unwrap_err().field, field);
    }
}

/// Limits that contradict each other, and limits that nothing can enforce, are refused.
#[test]
fn bad_limits_are_refused_by_field() {
    let limits = DiskLimits { iops: 1, read_iops: 1, ..Default::default() };
    let twice = Disk { limits, ..disk("vda", DiskBus::Virtio, DiskSource::EmptyMib(64)) };
    let limits = NicLimits { in_mib_s: 1, out_mib_s: 0 };
    let nat = Nic { model: NicModel::Virtio, network: NicNetwork::User, limits, ..Default::default() };
    for (field, spec) in [
        ("spec.disks[0].limits.iops", VmSpec { disks: vec![twice], ..VmSpec::new(64) }),
        ("spec.nics[0].limits", VmSpec { nics: vec![nat], ..VmSpec::new(64) }),
    ] {
        assert_eq!(spec.validate().expect_err(field).field, field);
    }
}

fn seeded(user_data: &str, network_config: &str) -> VmSpec {
    let (user_data, network_config) = (Some(Secret::new(user_data)), network_config.to_owned());
    VmSpec {
        cloud_init: Some(CloudInit { user_data, network_config, ..CloudInit::default() }),
        ..VmSpec::new(64)
    }
}

/// A VM with one key, which has this text around it.
fn with_login(user: &str, options: &str, comment: &str) -> VmSpec {
    let key = format!(
        "{options} ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGEhbrnwhnd37TkeSZ5NoE1P/5QNzaEaMJhb+Rox0vBg {comment}"
    );
    let cloud_init =
        CloudInit { user: user.to_owned(), ssh_keys: vec![key.parse().unwrap()], ..CloudInit::default() };
    VmSpec { cloud_init: Some(cloud_init), ..VmSpec::new(64) }
}

fn drive(name: &str) -> Cdrom {
    Cdrom { name: name.parse().unwrap(), medium: None, boot_order: None }
}

/// Disks can grow in all ways to state their size, and a smaller size is refused. A disk with another source is a new disk.
#[test]
fn disks_do_not_shrink() {
    let image = |name: &str| DiskSource::Image(name.parse().unwrap());
    let of = |source: DiskSource, size_mib| {
        let disk = Disk { size_mib, ..Disk::new("vda".parse().unwrap(), source) };
        VmSpec { disks: vec![disk], ..VmSpec::new(64) }
    };
    let empty = |mib| of(DiskSource::EmptyMib(mib), None);
    let table = [
        (empty(8), empty(9), None),
        (empty(8), empty(7), Some("spec.disks[vda].source.empty_mib")),
        (of(image("a"), None), of(image("a"), Some(7)), None),
        (of(image("a"), Some(8)), of(image("a"), Some(7)), Some("spec.disks[vda].size_mib")),
        (of(image("a"), Some(8)), of(image("b"), Some(7)), None),
    ];
    for (before, after, refused) in table {
        let follows = after.can_follow(&before).map_err(|e| e.field);
        assert_eq!(follows.err().as_deref(), refused, "{before:?} to {after:?}");
    }
    let (eight, nine) = (&empty(8).disks[0], &empty(9).disks[0]);
    assert!(eight.grows_to(nine) && !eight.grows_to(eight));
    assert!(!eight.grows_to(&Disk { format: DiskFormat::Raw, ..nine.clone() }), "it is not the same disk");
}

/// A disk names its volume, is not local to a host, and may state the size of the volume.
#[test]
fn a_disk_is_a_volume() {
    let written = r#"{"name": "vdb", "source": {"volume": "data"}}"#;
    let disk: Disk = serde_json::from_str(written).unwrap();
    assert_eq!(disk.volume().map(Name::as_str), Some("data"));
    assert!(disk.is_shared());
    let spec = |disk| VmSpec { disks: vec![disk], ..VmSpec::new(64) };
    spec(Disk { size_mib: Some(8), read_only: true, ..disk.clone() }).validate().unwrap();
    let here = Disk { pool: Some("local".parse().unwrap()), ..disk.clone() };
    assert!(!here.is_shared() && spec(here).has_local_disks());
    let asked = spec(Disk { pool: Some("share".parse().unwrap()), ..disk });
    assert_eq!((asked.level(), asked.pools().len(), asked.own_pools().len()), (Level::VOLUMES, 1, 0));
}

/// Valid specs are accepted: each bus on a board that has it, and a path with a space.
#[test]
fn sound_vm_specs_are_taken() {
    let empty = disk("vda", DiskBus::Virtio, DiskSource::EmptyMib(64));
    let mut sound = VmSpec { power: Power::Running, disks: vec![empty], ..VmSpec::new(64) };
    sound.validate().unwrap();
    sound.disks[0] = disk("sda", DiskBus::Sata, DiskSource::Path("/srv/a b.qcow2".into()));
    sound.validate().unwrap();
    assert!(sound.has_local_disks());
    sound.disks[0].bus = DiskBus::Ide;
    sound.machine = MachineType::Pc;
    sound.disks[0].shared = true;
    sound.validate().unwrap();
    assert!(!sound.has_local_disks());
}
