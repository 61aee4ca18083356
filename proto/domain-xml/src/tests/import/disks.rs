//! Tests with disks and drives.

use dunlin_model::vm::*;

use super::{LENIENT, dump, read, remarked};
use crate::{Loss, Options, parse, parse_exact};

/// A disk is not lost because of its bus, the type of its file, or its pool.
#[test]
fn disks_come_to_the_nearest_bus() {
    let disk = |source: &str, dev: &str, bus: &str| {
        format!("<disk type='{source}/><target dev='{dev}' bus='{bus}'/></disk>")
    };
    let check = |machine: &str, devices: &str, expect: &[(&str, DiskBus, &str)], remarks: &[&str]| {
        let parsed = read(&dump(machine, "", "", devices));
        let disks = parsed.spec.disks.iter();
        let disks: Vec<_> = disks.map(|disk| (disk.name.as_str(), disk.bus, disk.path().unwrap())).collect();
        assert_eq!(disks, expect);
        remarked(&parsed, remarks);
    };
    let volume = disk("block'><source dev='/dev/vg1/mail'", "sda", "scsi");
    check("q35", &volume, &[("sda", DiskBus::Sata, "/dev/vg1/mail")], &["disk sda is on sata, not on scsi"]);
    check("pc", &volume, &[("sda", DiskBus::Ide, "/dev/vg1/mail")], &["disk sda is on ide, not on scsi"]);
    let pool = disk("volume'><source pool='default' volume='a.img'", "vda", "virtio");
    let path = "/var/lib/libvirt/images/a.img";
    check(
        "q35",
        &pool,
        &[("vda", DiskBus::Virtio, path)],
        &["read as the file /var/lib/libvirt/images/a.img"],
    );
    let many: String = (b'a'..=b'e')
        .map(|letter| disk("file'><source file='/d'", &format!("sd{}", char::from(letter)), "sata"))
        .collect();
    let drive = "<disk type='file' device='cdrom'><target dev='hdc' bus='ide'/></disk>";
    let parsed = read(&dump("pc", "", "", &format!("{many}{drive}")));
    let buses: Vec<DiskBus> = parsed.spec.disks.iter().map(|disk| disk.bus).collect();
    let (ide, virtio) = (DiskBus::Ide, DiskBus::Virtio);
    assert_eq!(buses, [ide, ide, ide, virtio, virtio], "four places are all that ide has");
}

/// A disk on SCSI is on the controller that its address names. With a model that VMs lack it comes to another bus.
#[test]
fn disks_on_scsi_keep_their_controllers() {
    let device = |(index, model): (usize, &str)| {
        let dev = DiskBus::Scsi.disk_name(index);
        format!(
            "<disk type='file'><source file='/{dev}'/><target dev='{dev}' bus='scsi'/><address type='drive' controller='{index}'/></disk>\
             <controller type='scsi' index='{index}' model='{model}'/>"
        )
    };
    let devices: String =
        ["lsisas1068", "lsilogic", "virtio-scsi", "vmpvscsi"].into_iter().enumerate().map(device).collect();
    let parsed = read(&dump("q35", "", "", &devices));
    let buses: Vec<DiskBus> = parsed.spec.disks.iter().map(|disk| disk.bus).collect();
    assert_eq!(buses, [DiskBus::Mptsas, DiskBus::Sata, DiskBus::Scsi, DiskBus::Pvscsi]);
    remarked(&parsed, &["disk sdb is on sata, not on scsi"]);
}

/// The cache mode is kept. An exact reading leaves it out.
#[test]
fn disks_are_cached_as_before() {
    let disk = |cache: &str| {
        let driver = format!("<driver name='qemu' type='raw'{cache} io='native'/>");
        format!("<disk type='file'>{driver}<source file='/a'/><target dev='vda' bus='virtio'/></disk>")
    };
    for (text, cache) in [
        ("", DiskCache::Default),
        (" cache='default'", DiskCache::Default),
        (" cache='none'", DiskCache::None),
        (" cache='writethrough'", DiskCache::Writethrough),
        (" cache='unsafe'", DiskCache::Unsafe),
    ] {
        let document = dump("q35", "", "", &disk(text));
        let parsed = read(&document);
        assert_eq!(parsed.spec.disks[0].cache, cache, "{text}");
        remarked(&parsed, &[]);
        assert!(parse_exact(document.as_bytes()).unwrap().spec.disks[0].cache.is_default());
    }
}

/// The sector size is kept, on virtio if it is not the default. The physical block size only causes a remark.
#[test]
fn disks_keep_their_sectors() {
    let check = |bus: &str, blocks: &str, expect: (DiskBus, Option<u32>), remarks: &[&str]| {
        let disk = format!(
            "<disk type='file'><source file='/a.raw'/><target dev='sda' bus='{bus}'/><blockio {blocks}/></disk>"
        );
        let parsed = read(&dump("q35", "", "", &disk));
        let disk = &parsed.spec.disks[0];
        assert_eq!((disk.bus, disk.sector_bytes), expect, "{bus} {blocks}");
        remarked(&parsed, remarks);
    };
    let large = "logical_block_size='4096' physical_block_size='4096'";
    check("virtio", large, (DiskBus::Virtio, Some(4_096)), &[]);
    check("scsi", large, (DiskBus::Virtio, Some(4_096)), &["disk sda is on virtio, not on scsi"]);
    let below = "logical_block_size='512' physical_block_size='4096'";
    check("sata", below, (DiskBus::Sata, None), &["the underlying device has larger sectors"]);
}

/// There is a remark on each disk and network card for which the VM has no room.
#[test]
fn what_has_no_room_is_named() {
    let disk = |number| {
        let target = format!("<target dev='disk{number}' bus='sata'/>");
        format!("<disk type='file'><source file='/{number}'/>{target}</disk>")
    };
    let disks: String = (0..66).map(disk).collect();
    let cards =
        "<interface type='network'><source network='lab'/><model type='virtio'/></interface>".repeat(17);
    let document = dump("q35", "", "", &format!("{disks}{cards}"));
    let parsed = parse(document.as_bytes(), LENIENT).unwrap();
    assert_eq!((parsed.spec.disks.len(), parsed.spec.nics.len()), (64, 16));
    remarked(&parsed, &["disk[65]", "disk[66]", "interface[17]"]);
}

/// Disks whose data a guest would see differently are left out, each with a remark that says what to do.
#[test]
fn disks_that_cannot_be_read_are_named() {
    let target = "<target dev='vdc' bus='virtio'/></disk>";
    for (disk, why) in [
        ("<disk type='network'><source protocol='nbd' name='a'/>", "its server is not HOST"),
        ("<disk type='network'><source protocol='gluster' name='a'/>", "mount its volume on the hosts"),
        ("<disk type='network'><source protocol='ssh' name='a'/>", "copy it, and add it with dunlin image"),
        ("<disk type='network'><source protocol='https' name='a'/>", "it names no server"),
        (
            "<disk type='network'><source protocol='http' name='a'><host name='nas'/><cookies/></source>",
            "download the file yourself",
        ),
        ("<disk type='dir'><source dir='/a'/>", "--disk path=PATH"),
        (
            "<disk type='network'><source protocol='nbd' name='a'><host transport='unix' socket='/s'/></source>",
            "does not use TCP",
        ),
        (
            "<disk type='network'><source protocol='nbd' name='a' tls='yes'><host name='nas'/></source>",
            "TLS is not supported",
        ),
        (
            "<disk type='network'><source protocol='rbd' name='vms/a'><snapshot name='old'/></source>",
            "it is a snapshot",
        ),
        ("<disk type='volume'><source pool='fast' volume='a'/>", "virsh vol-path a --pool fast"),
        ("<disk type='file'><driver type='vdi'/><source file='/a'/>", "qemu-img convert"),
        ("<disk type='file'><source file='/a'/><transient/>", "transient disks"),
        ("<disk type='file'><source file='/a'><encryption format='luks'/></source>", "encrypted"),
        ("<disk type='file'><source file='/a'><slices/></source>", "to a separate file"),
        (
            "<disk type='file'><source file='/a'/><blockio logical_block_size='2048'/>",
            "sector size of 2048 bytes",
        ),
        ("<disk type='file'>", "no source"),
    ] {
        let document = dump("q35", "", "", &format!("{disk}{target}"));
        let refused = parse(document.as_bytes(), Options::default()).unwrap_err().to_string();
        assert!(refused.contains("the VM has no disk vdc") && refused.contains(why), "{refused}");
        let parsed = parse(document.as_bytes(), LENIENT).unwrap();
        assert_eq!((parsed.spec.disks.len(), parsed.remarks[0].loss), (0, Loss::Disk));
    }
}

/// Unsupported drives are a loss only if they contain a medium.
#[test]
fn empty_drives_are_left_out() {
    let drive = |device: &str, number: usize, source: &str| {
        let target = format!("<target dev='dr{number}'/><readonly/>");
        format!("<disk type='file' device='{device}'>{source}{target}</disk>")
    };
    for source in ["", "<source/>", "<source file=''/>", "<source startupPolicy='optional'/>"] {
        let floppy = read(&dump("pc", "", "", &drive("floppy", 0, source)));
        remarked(&floppy, &["empty floppy drives"]);
        let cdroms: String = (0..5).map(|number| drive("cdrom", number, source)).collect();
        let cdroms = read(&dump("q35", "", "", &cdroms));
        remarked(&cdroms, &["at most 4 CD-ROM drives"]);
        assert_eq!((floppy.remarks[0].loss, cdroms.remarks[0].loss), (Loss::Detail, Loss::Detail));
    }
}

/// A floppy disk is kept. There is a remark on a second one, and on one that is made from a folder.
#[test]
fn floppy_disks_are_kept() {
    let floppy = |kind: &str, source: &str| {
        format!("<disk type='{kind}' device='floppy'><source {source}/><target dev='fda' bus='fdc'/></disk>")
    };
    let check = |machine: &str, os: &str, devices: &str, expect: Option<&str>, remarks: &[&str]| {
        let parsed = parse(dump(machine, os, "", devices).as_bytes(), LENIENT).unwrap();
        assert_eq!(parsed.spec.floppy, expect.map(|path| FileRef::Path(path.to_owned())), "{devices}");
        remarked(&parsed, remarks);
    };
    let answers = floppy("file", "file='/srv/answers.vfd'");
    let sealed = answers.replace("</disk>", "<readonly/></disk>");
    let kept = Some("/srv/answers.vfd");
    check("pc", "", &answers, kept, &["cannot write to the floppy disk"]);
    check("q35", "<boot dev='fd'/>", &sealed, kept, &["tried last"]);
    check("pc", "", &floppy("block", "dev='/dev/fd0'"), Some("/dev/fd0"), &["cannot write"]);
    check("pc", "", &format!("{sealed}{sealed}"), kept, &["put its files on an ISO image"]);
    check("microvm", "<kernel>/k</kernel>", &sealed, None, &["put its files on an ISO image"]);
    check("pc", "", &floppy("dir", "dir='/srv/a'"), None, &["it exposes a host folder"]);
    let exact = parse_exact(dump("pc", "", "", &sealed).as_bytes()).unwrap();
    assert_eq!(exact.spec.floppy, None, "controllers of level 2 read it");
}

/// A file on the web becomes one image with its name, however many drives use it.
#[test]
fn files_on_the_web_become_images() {
    let drive = |device: &str, dev: &str, source: &str| {
        let target = format!("<target dev='{dev}' bus='sata'/>");
        format!("<disk type='network' device='{device}'><driver type='raw'/>{source}{target}</disk>")
    };
    let source = |protocol: &str, name: &str, host: &str| {
        format!("<source protocol='{protocol}' name='{name}'><host {host}/></source>")
    };
    let devices = [
        drive(
            "cdrom",
            "sda",
            &source("https", "/iso/a b%2.iso' query='x=1&amp;y=2", "name='example.org' port='443'"),
        ),
        drive("cdrom", "sdb", &source("http", "other/a-b-2.iso", "name='::1' port='8080'")),
        drive("disk", "sdc", &source("http", "other/a-b-2.iso", "name='::1' port='8080'")),
        drive("disk", "sdd", &source("https", "", "name='example.org'")),
    ];
    let parsed = read(&dump("q35", "", "", &devices.concat()));
    let images: Vec<_> = parsed.images.iter().map(|(name, url)| (name.as_str(), url.as_str())).collect();
    let expect = [
        ("2-a-b-2.iso", "http://[::1]:8080/other/a-b-2.iso"),
        ("a-b-2.iso", "https://example.org/iso/a b%252.iso?x=1&y=2"),
        ("image", "https://example.org/"),
    ];
    assert_eq!(images, expect);
    let media = parsed.spec.cdroms.iter().map(|drive| drive.medium.as_ref().and_then(FileRef::image));
    let disks = parsed.spec.disks.iter().map(|disk| disk.source.image());
    let names: Vec<_> = media.chain(disks).flatten().map(ToString::to_string).collect();
    assert_eq!(names, ["a-b-2.iso", "2-a-b-2.iso", "2-a-b-2.iso", "image"]);
    assert!(
        parsed.spec.disks.iter().all(|disk| disk.format == DiskFormat::Qcow2),
        "each has a layer of its own"
    );
    assert_eq!(parsed.remarks.len(), 4);
    assert!(parsed.remarks[0].message.ends_with("becomes the image a-b-2.iso, which all hosts can read"));
}

/// A disk that passes SCSI commands through becomes an ordinary one, with a remark.
#[test]
fn whole_devices_become_disks() {
    let lun =
        "<disk type='block' device='lun'><source dev='/dev/sdb'/><target dev='vdb' bus='virtio'/></disk>";
    let parsed = read(&dump("q35", "", "", lun));
    assert_eq!(parsed.spec.disks[0].path(), Some("/dev/sdb"));
    remarked(&parsed, &["SCSI commands"]);
}

/// Disks on the network are kept, with the user of their login. A remark asks for the password.
#[test]
fn disks_stay_on_the_network() {
    let check = |source: &str, url: &str, user: Option<&str>, remarks: &[&str]| {
        let disk = format!(
            "<disk type='network' device='disk'><driver name='qemu' type='raw'/>{source}\
             <target dev='vda' bus='virtio'/><shareable/></disk>"
        );
        let document = dump("q35", "", "", &disk);
        let parsed = parse(document.as_bytes(), LENIENT).unwrap();
        remarked(&parsed, remarks);
        let auth = user.map(|user| DiskAuth { user: user.to_owned(), password: None });
        let source = DiskSource::Url(url.parse().expect(url));
        let disk = Disk { format: DiskFormat::Raw, auth, ..Disk::new("vda".parse().unwrap(), source) };
        assert_eq!(parsed.spec.disks, [disk]);
        let exact = parse_exact(document.as_bytes()).unwrap();
        assert!(exact.spec.disks.is_empty(), "controllers of level 2 read it");
    };
    let secret = "<secret type='iscsi' uuid='0b3f5dbe-1f6f-4a63-9f0e-6f0f6c0a1102'/></auth>";
    check(
        "<source protocol='iscsi' name='iqn.2026-01.org.example:tank/1'><host name='10.0.0.5' port='3260'/></source>",
        "iscsi://10.0.0.5/iqn.2026-01.org.example:tank/1",
        None,
        &[],
    );
    check(
        &format!(
            "<source protocol='iscsi' name='iqn.2026-01.org.example:tank'><host name='::1'/>\
             <initiator><iqn name='iqn.2026-01.org.example:web'/></initiator></source><auth username='ada'>{secret}"
        ),
        "iscsi://[::1]/iqn.2026-01.org.example:tank/0",
        None,
        &["the password of the user ada is in libvirt", "hosts log in as iqn.2008-11.org.linux-kvm:UID"],
    );
    check("<source protocol='nbd'><host name='nas' port='10810'/></source>", "nbd://nas:10810", None, &[]);
    check("<source protocol='rbd' name='vms/lab/data'/>", "rbd:vms/lab/data", None, &[]);
    check(
        &format!(
            "<source protocol='rbd' name='vms/data'><host name='a' port='6789'/><host name='b' port='3300'/>\
             <auth username='libvirt'>{secret}</source>"
        ),
        "rbd://a;b:3300/vms/data",
        Some("libvirt"),
        &["put it into /etc/ceph/ceph.client.libvirt.keyring on the hosts"],
    );
}

/// The number of threads for disks is kept, but not which thread serves which disk.
#[test]
fn disks_have_threads() {
    let disk = "<disk type='file'><driver name='qemu' type='raw' iothread='2'/><source file='/a'/>\
        <target dev='vda' bus='virtio'/></disk>";
    for (machine, domain, io_threads, remarks) in [
        ("q35", "<iothreads>2</iothreads>", 2, &[][..]),
        ("q35", "<iothreadids><iothread id='2'/><iothread id='4'/></iothreadids>", 2, &[]),
        ("q35", "<iothreads>40</iothreads>", 16, &["16 threads"]),
        ("microvm", "<iothreads>2</iothreads>", 0, &["no dedicated threads"]),
    ] {
        let os = if machine == "microvm" { "<kernel>/k</kernel>" } else { "" };
        let parsed = read(&dump(machine, os, domain, disk));
        assert_eq!(parsed.spec.io_threads, io_threads, "{domain}");
        remarked(&parsed, remarks);
    }
}
