use std::path::{Path, PathBuf};

use dunlin_model::capabilities::Accel;
use dunlin_model::vm::{
    Arch, Boot, Clock, Disk, DiskAuth, DiskBus, DiskCache, DiskFormat, DiskSource, FileRef, MachineType, Nic,
    NicModel, NicNetwork, Topology, Uefi, VmSpec, Vnc, VncPort,
};
use dunlin_model::{Incarnation, Secret};

use super::{Access, HostResources, Machine, Queues, arguments, local_disks, nodes};
use crate::hypervisor::{Launch, LaunchDisk, LaunchMode, LaunchNic, NetworkSource, Terms};
use crate::qemu::block_nodes::FileKind;

fn launch() -> Launch {
    Launch {
        vm: "6ecd1b2e-0000-4000-8000-00000000a1b2".parse().expect("uid"),
        name: "web-1".parse().expect("name"),
        incarnation: Incarnation(3),
        spec: VmSpec::new(256),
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

fn disk(name: &str, path: &str, format: DiskFormat, bus: DiskBus) -> LaunchDisk {
    let disk = Disk::new(name.parse().expect("name"), DiskSource::EmptyMib(8));
    LaunchDisk::of(&Disk { format, bus, ..disk }, path.into())
}

/// The command line, with the paths of disks in place of the names of their sets.
fn line(launch: &Launch, accel: Accel, direct: &[bool]) -> String {
    let ports = super::PciPorts::of(launch).expect("no layout");
    let named = |path: &Path| Access::named(path.display().to_string());
    let is_direct = direct.iter().copied().chain(std::iter::repeat(false));
    let access =
        launch.disks.iter().zip(is_direct).map(|(disk, is_direct)| Access { is_direct, ..named(&disk.path) });
    let access: Vec<Access> = access.collect();
    let told = launch.spec.ignition.iter().map(|_| "opt/com.coreos/config".to_owned());
    let firmware_files: Vec<_> = told.chain(launch.spec.fw_cfg.keys().cloned()).zip(30..).collect();
    let tap = |nic: &LaunchNic| Queues {
        taps: Vec::from_iter(matches!(nic, LaunchNic::Tap { .. }).then_some(27)),
        vhosts: Vec::new(),
    };
    let machine = Machine {
        accel,
        cpu: crate::qemu::cpu::option(&launch.spec, accel),
        board: super::versioned_board(launch.spec.machine).to_owned(),
        io_threads: launch.spec.io_threads,
        has_scsi_thread: false,
        has_queue_reset: true,
        vhost_net: false,
    };
    let host = HostResources {
        machine: &machine,
        qmp_fd: 20,
        console_fd: 21,
        agent_fd: launch.spec.guest_agent.map(|_| 22),
        fd_sets: &["fd=19,set=0,opaque=/run/serial.log".to_owned()],
        flash: launch.spec.uefi.as_ref().map(|_| ("/code.fd", "/vars.fd")),
        tpm_fd: launch.spec.tpm.then_some(23),
        kernel_fd: launch.kernel.as_ref().map(|_| 25),
        initrd_fd: launch.initrd.as_ref().map(|_| 26),
        firmware_files: &firmware_files,
        taps: &launch.nics.iter().map(tap).collect::<Vec<_>>(),
        floppy: &launch.floppy.as_deref().map(named).unwrap_or_default(),
        token: &super::token(launch),
        serial_log: "/dev/fdset/0",
        access: &access,
        passwords: &[24],
        ports: &ports,
    };
    let words = arguments(launch, &host);
    // One option with its value per line.
    words.join(" ").replace(" -", "\n-")
}

fn check(launch: &Launch, accel: Accel, direct: &[bool], expect: &str) {
    let got = line(launch, accel, direct);
    assert_eq!(got, expect.trim(), "\n--- got:\n{got}\n");
}

/// The command line of a usual guest. It must be the same on both hosts of a migration.
#[test]
fn a_usual_guest() {
    let mut launch = launch();
    launch.spec.cpus = 2;
    let kernel = FileRef::Path("/k".into());
    launch.spec.boot = Boot::Kernel { kernel, initrd: None, cmdline: "console=ttyS0 a,b".into() };
    launch.kernel = Some("/boot/vm linux".into());
    launch.initrd = Some("/boot/initrd".into());
    launch.disks = vec![disk("vda", "/d/a,\"b.qcow2", DiskFormat::Qcow2, DiskBus::Virtio)];
    let network = NicNetwork::User;
    let mac = Some("52:54:00:12:34:56".parse().expect("mac"));
    launch.spec.nics = vec![
        Nic { mac, model: NicModel::Virtio, network: network.clone(), ..Default::default() },
        Nic { model: NicModel::E1000, network, ..Default::default() },
    ];
    launch.nics = vec![LaunchNic::User, LaunchNic::Tap { interface: "tap7".into(), mtu: None }];
    let password = Some(Secret::new("hunter2"));
    launch.spec.vnc = Some(Vnc { listen: String::new(), port: VncPort::Auto, password });
    check(&launch, Accel::Tcg, &[], include_str!("golden/usual.txt"));
    assert!(
        !line(&launch, Accel::Tcg, &[]).contains("hunter2"),
        "every user of the host can read a command line"
    );
}

/// The destination of a migration: vCPUs are stopped, read-only local disks can be written by the mirror, and
/// shared ones bypass the page cache.
#[test]
fn a_receiving_guest() {
    let mut launch = launch();
    launch.spec.machine = MachineType::Pc;
    launch.spec.vnc = Some(Vnc { listen: "2001:db8::1".into(), port: VncPort::Fixed(5907), password: None });
    launch.disks = vec![
        disk("hda", "/d/hda.raw", DiskFormat::Raw, DiskBus::Ide),
        LaunchDisk { read_only: true, ..disk("iso", "/d/cd.iso", DiskFormat::Raw, DiskBus::Ide) },
        LaunchDisk { shared: true, ..disk("vda", "/nfs/vda", DiskFormat::Vmdk, DiskBus::Virtio) },
    ];
    launch.mode = LaunchMode::Incoming { listen: "10.0.0.2".into(), terms: Terms::default() };
    check(&launch, Accel::Kvm, &[false, false, true], include_str!("golden/receiving.txt"));
    let mirrored: Vec<_> =
        local_disks(&launch).into_iter().map(|(node, name)| format!("{node}={name}")).collect();
    assert_eq!(mirrored, ["disk0=hda", "disk1=iso"]);
}

/// A guest with everything that can be tuned: caches, I/O threads and sectors of its disks, disks with several
/// writers, and files from the firmware.
#[test]
fn a_tuned_guest() {
    let mut launch = launch();
    (launch.spec.io_threads, launch.spec.ignition) = (2, Some(Secret::new("{geheim}")));
    launch.spec.fw_cfg = [("opt/org.example/name".to_owned(), Secret::new("geheim"))].into();
    launch.disks = vec![
        LaunchDisk { cache: DiskCache::None, ..disk("vda", "/d/a", DiskFormat::Raw, DiskBus::Virtio) },
        LaunchDisk { cache: DiskCache::Writethrough, ..disk("sda", "/d/b", DiskFormat::Raw, DiskBus::Sata) },
        LaunchDisk { cache: DiskCache::Unsafe, ..disk("vdb", "/d/c", DiskFormat::Raw, DiskBus::Virtio) },
        LaunchDisk {
            sector_bytes: Some(4_096),
            shareable: true,
            ..disk("vdc", "/d/d", DiskFormat::Raw, DiskBus::Virtio)
        },
    ];
    check(&launch, Accel::Kvm, &[], include_str!("golden/tuned.txt"));
}

/// A floppy disk is read-only and the last in the boot order. Of the boards, only q35 needs an extra controller for it.
#[test]
fn a_floppy_disk() {
    let mut launch = launch();
    launch.disks = vec![disk("vda", "/d/a", DiskFormat::Raw, DiskBus::Virtio)];
    launch.floppy = Some("/d/answers.img".into());
    for (machine, controllers) in [(MachineType::Q35, 1), (MachineType::Pc, 0)] {
        launch.spec.machine = machine;
        let got = line(&launch, Accel::Tcg, &[]);
        assert_eq!(got.matches("-device isa-fdc").count(), controllers, "{got}");
        for part in [
            "-global isa-fdc.bootindexA=2\n",
            r#"{"driver":"file","filename":"/d/answers.img","locking":"on","discard":"unmap","read-only":true,"#,
            r#"{"driver":"raw","node-name":"floppy","file":"floppy-file","discard":"unmap","read-only":true,"#,
            "\n-device floppy,drive=floppy",
        ] {
            assert!(got.contains(part), "{part} in {got}");
        }
    }
}

/// A disk on the network is opened by the driver for its protocol. If its server is gone, the guest is halted. The
/// password is passed in a pipe.
#[test]
fn a_disk_on_the_network() {
    let mut launch = launch();
    let auth = DiskAuth { user: "ada".into(), password: Some(Secret::new("geheim")) };
    let url = "iscsi://10.0.0.5/iqn.2026-01.org.example:tank/1";
    let network = Some(NetworkSource { disk: url.parse().expect("a URL"), auth: Some(auth) });
    let lun = disk("vdb", url, DiskFormat::Raw, DiskBus::Virtio);
    launch.disks = vec![
        disk("vda", "/d/a", DiskFormat::Raw, DiskBus::Virtio),
        LaunchDisk { network, shared: true, ..lun },
    ];
    let got = line(&launch, Accel::Kvm, &[]);
    for part in [
        "-object secret,id=disk1-password,format=raw,file=/proc/self/fd/24\n-blockdev",
        r#"{"driver":"iscsi","transport":"tcp","portal":"10.0.0.5:3260","target":"iqn.2026-01.org.example:tank","lun":1,"#,
        r#""discard":"unmap","read-only":false,"cache":{"direct":false,"no-flush":false},"node-name":"disk1-file"}"#,
        r#"{"driver":"raw","node-name":"disk1","file":"disk1-file","#,
        "drive=disk0,bootindex=1\n",
        "drive=disk1,bootindex=2,werror=stop,rerror=stop",
    ] {
        assert!(got.contains(part), "{part} in {got}");
    }
    assert!(!got.contains("geheim") && local_disks(&launch).len() == 1, "{got}");
}

/// A block device is opened by QEMU's driver for them. The driver for files would refuse it.
#[test]
fn block_devices_are_no_files() {
    let disk = disk("vda", "/dev/vg1/mail", DiskFormat::Raw, DiskBus::Virtio);
    for (kind, driver) in [(FileKind::Device, "host_device"), (FileKind::Regular, "file")] {
        let [file, format] = nodes(&disk, "disk0", false, &Access { kind, ..Access::default() });
        assert_eq!(file["driver"], driver);
        assert_eq!(format["driver"], "raw");
    }
}

/// Boards and buses that are rarely used.
#[test]
fn odd_boards() {
    let mut micro = launch();
    micro.spec.machine = MachineType::Microvm;
    micro.spec.cpu_model = "max,+avx2".into();
    micro.nics = vec![LaunchNic::User];
    micro.disks = vec![disk("vda", "/d/a", DiskFormat::Raw, DiskBus::Virtio)];
    let got = line(&micro, Accel::Tcg, &[]);
    for part in
        ["virtio-blk-device,drive=disk0,bootindex=1", "virtio-net-device,netdev=net0,mac=52:00:00:a1:b2:00"]
    {
        assert!(got.contains(part), "{part} in {got}");
    }
    assert!(got.contains("-cpu max,+avx2") && !got.contains("pvpanic") && !got.contains("pci"), "{got}");

    let mut modern = launch();
    (modern.spec.uefi, modern.spec.tpm) = (Some(Uefi::default()), true);
    (modern.spec.clock, modern.spec.rng) = (Clock::Local, true);
    (modern.spec.cpus, modern.spec.topology) = (8, Topology { sockets: 1, threads: 2 });
    let got = line(&modern, Accel::Tcg, &[]);
    for part in [
        "-machine pc-q35-7.2,pflash0=firmware,pflash1=vars",
        r#"{"driver":"file","node-name":"vars-file","filename":"/vars.fd","read-only":false}"#,
        "-rtc base=localtime,driftfix=slew",
        "-smp 8,sockets=1,cores=4,threads=2",
        "-object rng-builtin,id=rng0\n-device virtio-rng-pci,rng=rng0",
        "-chardev socket,id=tpm0,fd=23\n-tpmdev emulator,id=tpm0,chardev=tpm0\n-device tpm-crb,tpmdev=tpm0",
    ] {
        assert!(got.contains(part), "{part} in {got}");
    }

    let mut old = launch();
    old.spec.arch = Some(Arch::I686);
    old.disks = (0..8).map(|n| disk(&format!("sd{n}"), "/d", DiskFormat::Raw, DiskBus::Sata)).collect();
    old.mode = LaunchMode::Restore(PathBuf::from("/saved"));
    let got = line(&old, Accel::Kvm, &[]);
    assert!(got.contains("-cpu qemu32") && got.ends_with("-incoming defer"), "{got}");
    for part in
        ["bus=ide.5,drive=disk5", "ich9-ahci,id=ahci1", "bus=ahci1.0,drive=disk6", "bus=ahci1.1,drive=disk7"]
    {
        assert!(got.contains(part), "{part} in {got}");
    }
}

/// Each SCSI bus has its own controllers, and one of mptsas has eight disks. A controller stays in the layout without its disks.
#[test]
fn disks_on_scsi_have_their_places() {
    let mut launch = launch();
    let buses = [DiskBus::Pvscsi, DiskBus::Scsi].into_iter().chain([DiskBus::Mptsas; 9]).enumerate();
    launch.disks =
        buses.map(|(index, bus)| disk(bus.disk_name(index).as_str(), "/d", DiskFormat::Raw, bus)).collect();
    let controllers = "-device virtio-scsi-pci,id=scsi0\n-device pvscsi,id=pvscsi0\n\
                       -device mptsas1068,id=mptsas0\n-device mptsas1068,id=mptsas1\n";
    let second = "-device scsi-hd,id=seat100,bus=scsi0.0,scsi-id=0,";
    let got = line(&launch, Accel::Tcg, &[]);
    for part in
        [controllers, second, "bus=mptsas0.0,scsi-id=7,drive=disk9,", "bus=mptsas1.0,scsi-id=0,drive=disk10,"]
    {
        assert!(got.contains(part), "{part} in {got}");
    }
    let mut ports = super::PciPorts { moved: true, ..super::PciPorts::of(&launch).expect("no layout") };
    ports.taken.remove("disk:sda");
    launch.disks.remove(0);
    launch.layout = ports.layout();
    let got = line(&launch, Accel::Tcg, &[]);
    assert!(got.contains(controllers) && got.contains(second) && !got.contains("bus=pvscsi0.0"), "{got}");
}

/// Windows gets enlightenments only from KVM, and before the flags of its spec.
#[test]
fn a_guest_for_windows() {
    let mut launch = launch();
    launch.spec = launch.spec.for_windows();
    launch.spec.cpu_model = "X86-64-v2,hv-ipi=off".to_owned();
    launch.spec.uefi = Some(dunlin_model::vm::Uefi { secure_boot: true, ..Default::default() });
    launch.generation_id = Some(uuid::Uuid::from_u128(7));
    let got = line(&launch, Accel::Kvm, &[]);
    for part in [
        "-cpu qemu64,hv-relaxed,hv-vapic,hv-spinlocks=0x1fff,",
        ",hv-ipi,+popcnt,+pni,+sse4.1,+sse4.2,+ssse3,hv-ipi=off,enforce\n",
        "-machine smm=on\n-global driver=cfi.pflash01,property=secure,value=on\n",
        "-rtc base=localtime",
        "-device vmgenid,guid=00000000-0000-0000-0000-000000000007\n",
    ] {
        assert!(got.contains(part), "{part} in {got}");
    }
    assert!(!line(&launch, Accel::Tcg, &[]).contains("hv-relaxed"));
}
