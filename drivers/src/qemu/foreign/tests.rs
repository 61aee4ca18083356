use std::path::Path;

use dunlin_model::vm::{AccelChoice, Boot, DiskBus, DiskFormat, MachineType, NicModel, NicNetwork, VncPort};

use super::{CommandLine, ProcessContext, read};

fn told(line: &str) -> CommandLine {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    read(&words, &ProcessContext { cwd: Path::new("/home/ada"), format: &|_| "qcow2".to_owned() })
}

/// The board, vCPUs, memory and accelerator, in all ways to write them.
#[test]
fn machines_are_read() {
    let cases = [
        ("", (1, 128, MachineType::Pc, AccelChoice::Any)),
        ("-m 1.5G", (1, 1536, MachineType::Pc, AccelChoice::Any)),
        ("-m 0x200", (1, 512, MachineType::Pc, AccelChoice::Any)),
        ("-m 536870912B", (1, 512, MachineType::Pc, AccelChoice::Any)),
        ("-m 2G -smp 4 -M q35 -enable-kvm", (4, 2048, MachineType::Q35, AccelChoice::Kvm)),
        (
            "-m size=512M,slots=4,maxmem=1G -smp sockets=2,cores=3 -machine pc-q35-9.2,accel=kvm:tcg",
            (6, 512, MachineType::Q35, AccelChoice::Any),
        ),
        (
            "--accel tcg,thread=multi -smp cpus=2,maxcpus=8 -machine type=pc",
            (2, 128, MachineType::Pc, AccelChoice::Tcg),
        ),
    ];
    for (line, expect) in cases {
        let spec = told(&format!("qemu-system-x86_64 {line}")).spec.expect(line);
        assert_eq!((spec.cpus, spec.mem_mib, spec.machine, spec.accel), expect, "{line}");
    }
}

/// A disk is the same however it is spread over the command line. Each disk gets the name that Linux would give it.
#[test]
fn disks_and_cards_are_put_together() {
    let told = told(
        "/usr/bin/qemu-system-x86_64 -daemonize -M q35 root.img \
         -drive file=/d/a.raw,if=none,id=d0,format=raw -device virtio-blk-pci,drive=d0,bootindex=1 \
         -blockdev {\"driver\":\"file\",\"node-name\":\"f\",\"filename\":\"/d/b.vmdk\"} -blockdev driver=vmdk,node-name=b,file=f \
         -device virtio-blk-pci,drive=b -cdrom /d/i.iso \
         -netdev user,id=n0 -device e1000,netdev=n0,mac=52:54:00:12:34:56 -nic tap,ifname=tap3,model=virtio-net-pci \
         -nic bridge,br=br0 -device usb-tablet -vnc :7",
    );
    let spec = told.spec.expect("a spec");
    let disks: Vec<_> =
        spec.disks.iter().map(|disk| (disk.name.as_str(), disk.bus, disk.format, disk.read_only)).collect();
    let expect = [
        ("sda", DiskBus::Sata, DiskFormat::Qcow2, false),
        ("sdb", DiskBus::Sata, DiskFormat::Qcow2, true),
        ("vda", DiskBus::Virtio, DiskFormat::Raw, false),
        ("vdb", DiskBus::Virtio, DiskFormat::Vmdk, false),
    ];
    assert_eq!(disks, expect);
    assert_eq!(spec.disks[0].own_path(), Some("/home/ada/root.img"));
    let nics: Vec<_> =
        spec.nics.iter().map(|nic| (nic.model, nic.network.clone(), nic.mac.is_some())).collect();
    let tap = NicNetwork::Tap("tap3".to_owned());
    assert_eq!(nics, [(NicModel::E1000, NicNetwork::User, true), (NicModel::Virtio, tap, false)]);
    assert_eq!(spec.vnc.expect("a display").port, VncPort::Fixed(5907));
    assert_eq!(told.left_out, ["-device usb-tablet", "-nic bridge"]);
}

/// The NIC that QEMU adds by itself, and the default model of a NIC, depend on the board.
#[test]
fn unasked_nics_are_read() {
    let user = vec![(NicModel::E1000, NicNetwork::User)];
    let cases = [
        ("", user.clone(), None),
        ("-M q35", vec![], Some("-nic user,model=e1000e")),
        ("-M microvm", vec![], None),
        ("-nodefaults", vec![], None),
        ("-nic none", vec![], None),
        ("-nic user", user, None),
        ("-M q35 -nic tap,ifname=tap3", vec![], Some("-nic tap,model=e1000e")),
        ("-M q35 -nic user,model=rtl8139", vec![(NicModel::Rtl8139, NicNetwork::User)], None),
    ];
    for (line, nics, left_out) in cases {
        let told = told(&format!("qemu-system-x86_64 {line}"));
        let found: Vec<_> =
            told.spec.expect(line).nics.iter().map(|nic| (nic.model, nic.network.clone())).collect();
        assert_eq!((found, told.left_out.first().map(String::as_str)), (nics, left_out), "{line}");
    }
}

/// The sizes of sectors are read, so that they stay the same when the guest is started again.
#[test]
fn sectors_are_read() {
    let of = |more: &str| {
        let disk = "-drive file=/a,format=raw,if=none,id=a -device virtio-blk-pci,drive=a";
        let told = told(&format!("qemu-system-x86_64 {disk}{more}"));
        told.spec.expect(more).disks[0].sector_bytes
    };
    assert_eq!([of(""), of(",logical_block_size=4096")], [None, Some(4_096)]);
}

/// The monitor and the console are found, and whether the process stays when the guest powers off.
#[test]
fn monitors_are_found() {
    let short = told(
        "kvm -qmp unix:q.sock,server=on,wait=off -serial unix:/t,server,nowait -no-shutdown -name guest=a,process=b",
    );
    assert_eq!(short.monitor.as_deref(), Some(Path::new("/home/ada/q.sock")));
    assert_eq!(short.console.as_deref(), Some(Path::new("/t")));
    assert_eq!((short.name.as_deref(), short.stays_off), (Some("a"), true));
    let long = told(
        "qemu-system-x86_64 -chardev socket,id=m,path=/q,server=on -mon chardev=m,mode=control \
         -chardev socket,id=s,path=/s,server=on -serial chardev:s",
    );
    assert_eq!(
        (long.monitor.as_deref(), long.console.as_deref()),
        (Some(Path::new("/q")), Some(Path::new("/s")))
    );
    for none in [
        "-qmp stdio",
        "-qmp unix:/q",
        "-monitor unix:/q,server",
        "-chardev socket,id=m,fd=3 -mon chardev=m,mode=control",
    ] {
        assert_eq!(told(&format!("qemu-system-x86_64 {none}")).monitor, None, "{none}");
    }
}

/// What the guest would miss when it is started again, and what cannot be a VM of ours, is an error.
#[test]
fn what_cannot_be_said_is_refused() {
    let cases = [
        ("qemu-system-aarch64", "does not emulate a PC"),
        ("qemu-system-x86_64 -M isapc", "isapc"),
        ("qemu-system-x86_64 -drive file=/a,if=scsi", "if=scsi"),
        ("qemu-system-x86_64 -drive file=/a,if=none,id=a -device scsi-hd,drive=a", "scsi-hd"),
        ("qemu-system-x86_64 -drive file=nbd://host/a,if=virtio", "not a file"),
        ("qemu-system-x86_64 -drive file=/a,format=vdi", "vdi"),
        (
            "qemu-system-x86_64 -drive file=/a,if=none,id=a -device virtio-blk-pci,drive=a,logical_block_size=2048",
            "sectors of 2048 bytes",
        ),
        ("qemu-system-x86_64 -snapshot /a", "discard"),
        ("qemu-system-x86_64 -drive file=/a,snapshot=on", "discard"),
        (
            "qemu-system-x86_64 -drive file=/a,if=none,id=a,snapshot=on -device virtio-blk-pci,drive=a",
            "discard",
        ),
        ("qemu-system-x86_64 -m much", "-m much"),
        ("qemu-system-x86_64 -device virtio-blk-pci,drive=gone", "not a file"),
    ];
    for (line, why) in cases {
        let refused = told(line).spec.expect_err(line);
        assert!(refused.contains(why), "{line}: {refused}");
    }
}

/// Our own command lines can be read too.
#[test]
fn ours_are_read_back() {
    let line = include_str!("../golden/usual.txt");
    let words: Vec<String> = std::iter::once("qemu-system-x86_64".to_owned())
        .chain(
            line.trim().lines().flat_map(|pair| pair.splitn(2, ' ').map(str::to_owned).collect::<Vec<_>>()),
        )
        .collect();
    let process = tempfile::tempdir().unwrap();
    ["fd", "fdinfo"].iter().for_each(|folder| std::fs::create_dir(process.path().join(folder)).unwrap());
    std::os::unix::fs::symlink("/boot/vmlinuz", process.path().join("fd/25")).unwrap();
    std::fs::write(process.path().join("fdinfo/27"), "pos:\t0\niff:\ttap7\n").unwrap();
    let words = crate::qemu::foreign::descriptors::resolve(&words, process.path());
    assert!(words.iter().any(|word| word == "/boot/vmlinuz"));
    let told = read(&words, &ProcessContext { cwd: Path::new("/"), format: &|_| "raw".to_owned() });
    let spec = told.spec.expect("a spec");
    assert_eq!((spec.cpus, spec.mem_mib, spec.disks.len(), spec.nics.len()), (2, 256, 1, 2));
    assert_eq!(spec.disks[0].own_path(), Some("/d/a,\"b.qcow2"));
    assert!(matches!(spec.boot, Boot::Kernel { cmdline, .. } if cmdline == "console=ttyS0 a,b"));
    assert_eq!(told.uid.map(|vm| vm.to_string()).as_deref(), Some("6ecd1b2e-0000-4000-8000-00000000a1b2"));
    assert!(matches!(&spec.nics[1].network, NicNetwork::Tap(tap) if tap == "tap7"));
    assert_eq!(told.left_out, ["-vnc none,password=on"]);
}
