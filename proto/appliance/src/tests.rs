//! Reads each format, also as other programs would have saved it, and reads back what is written.

use dunlin_model::cluster::ImportTarget;
use dunlin_model::network::{Network, NetworkSpec};
use dunlin_model::numa::PageSize;
use dunlin_model::vm::{
    Clock, DiskBus, DiskFormat, DiskSource, GuestOs, MachineType, NicModel, StartOrder, Vm, VmStatus,
};
use dunlin_model::{Labels, Metadata, Name, NetworkId, VmId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::{DiskData, Loss, Options, Plan, ovf, plan};

const OVF: &str = include_str!("tests/shop.ovf");
const VMX: &str = include_str!("tests/shop.vmx");
const PROXMOX: &str = include_str!("tests/shop.conf");

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn read_with(text: &str, options: &Options, networks: &[Network]) -> Plan {
    plan(text.as_bytes(), "file", options, networks).unwrap().remove(0)
}

fn read(text: &str) -> Plan {
    read_with(text, &Options::default(), &[])
}

fn buses(plan: &Plan) -> Vec<DiskBus> {
    plan.spec.disks.iter().map(|disk| disk.bus).collect()
}

#[test]
fn numa_settings_are_taken_where_they_fit() {
    let wishes = |text: &str| {
        let spec = read(text).spec;
        (spec.dedicated_cpus, spec.huge_pages.map_or(0, PageSize::mib), spec.numa_nodes)
    };
    assert_eq!(wishes("memory: 2048\nsockets: 2\nnuma: 1\nhugepages: 1024"), (false, 1024, 2));
    assert_eq!(wishes("memory: 1000\nnuma: 1\nhugepages: 1024"), (false, 0, 0));
    assert_eq!(wishes("cores: 2\nnuma: 1\nnuma0: cpus=0\nnuma1: cpus=1\nhugepages: any"), (false, 2, 2));
    let vmx =
        "memsize = 2048\nnumvcpus = 4\nsched.cpu.latencySensitivity = High\nnuma.vcpu.maxPerVirtualNode = 2";
    assert_eq!(wishes(&format!("{vmx}\nsched.mem.lpage.enable1GPage = TRUE")), (true, 1024, 2));
}

#[test]
fn an_ovf() {
    let plan = read(OVF);
    let spec = &plan.spec;
    assert_eq!((plan.name.as_str(), spec.title.as_str()), ("Cafe-shop", "Café shop"));
    assert_eq!((spec.cpus, spec.topology.sockets, spec.mem_mib), (4, 2, 2_048));
    assert_eq!(
        (spec.os, spec.clock, spec.tpm, spec.uefi.is_some()),
        (GuestOs::Windows, Clock::Local, true, true)
    );
    assert_eq!(buses(&plan), [DiskBus::Sata, DiskBus::Mptsas]);
    assert_eq!(
        (&plan.disks[0].data, plan.disks[0].size_bytes),
        (&DiskData::File("shop-1.vmdk".into()), Some(8 << 30))
    );
    assert_eq!(spec.disks[1].source, DiskSource::EmptyMib(100));
    assert_eq!((spec.nics[0].model, spec.nics[0].mac), (NicModel::Vmxnet3, "00:50:56:01:02:03".parse().ok()));
    assert_eq!(plan.remarks[0].loss, Loss::Nic);
    let large = Options { configuration: Some("Large".into()), ..Options::default() };
    assert_eq!(read_with(OVF, &large, &[]).spec.mem_mib, 8_192);
}

#[test]
fn the_extensions_of_virtualbox_and_ovirt() {
    let with = |settings: &str| {
        read(
            &OVF.replace(r#"<vmw:Config vmw:key="firmware" vmw:value="efi"/>"#, "")
                .replace("</VirtualSystem>", &format!("{settings}</VirtualSystem>")),
        )
        .spec
    };
    let vbox = with(
        "<Machine><Firmware type='EFI64'/><RTC localOrUTC='UTC'/><Adapter/><Adapter enabled='true' MACAddress='080027010203' type='virtio'/></Machine>",
    );
    assert_eq!((vbox.uefi.is_some(), vbox.clock), (true, Clock::Utc));
    assert_eq!((vbox.nics[0].model, vbox.nics[0].mac), (NicModel::Virtio, "08:00:27:01:02:03".parse().ok()));
    let firmware = |bios: u8| with(&format!("<BiosType>{bios}</BiosType>")).uefi.map(|uefi| uefi.secure_boot);
    assert_eq!([0, 1, 2, 3].map(firmware), [None, None, Some(false), Some(true)]);
}

#[test]
fn a_vmx() {
    let options = Options {
        pool: Some(name("share")),
        map: [("SSD".to_owned(), name("fast"))].into(),
        ..Options::default()
    };
    let plan = read_with(VMX, &options, &[]);
    let spec = &plan.spec;
    assert_eq!((spec.cpus, spec.topology.sockets, spec.mem_mib, spec.cdroms.len()), (4, 2, 4_096, 1));
    assert_eq!(spec.description, "Orders\nand \"bills\"");
    assert_eq!(spec.uuid, "564d0102-0304-0506-0708-090a0b0c0d0e".parse().ok());
    assert_eq!(buses(&plan), [DiskBus::Pvscsi, DiskBus::Sata]);
    assert_eq!(
        plan.disks.iter().map(|disk| disk.pool.clone()).collect::<Vec<_>>(),
        [Some(name("share")), Some(name("fast"))]
    );
    assert!(plan.remarks.iter().any(|remark| remark.subject == "nvme0:0" && remark.loss == Loss::Change));
}

#[test]
fn a_vmx_in_the_code_page_that_it_declares() {
    let text = VMX.replace("UTF-8", "windows-949-2000").replace("Café", "상점");
    let bytes = encoding_rs::EUC_KR.encode(&text).0;
    assert_eq!(plan(&bytes, "file", &Options::default(), &[]).unwrap()[0].spec.title, "상점 shop");
}

#[test]
fn a_configuration_of_proxmox() {
    let plan = read(PROXMOX);
    let spec = &plan.spec;
    assert_eq!(
        (spec.cpus, spec.topology.sockets, spec.mem_mib, spec.cpu_model.as_str()),
        (4, 2, 4_096, "x86-64-v2-aes")
    );
    assert_eq!(
        (spec.machine, spec.uefi.as_ref().map(|uefi| uefi.secure_boot)),
        (MachineType::Q35, Some(true))
    );
    assert_eq!(
        (spec.description.as_str(), spec.start_order),
        ("Café shop: orders", Some(StartOrder { order: 2, delay_s: 30 }))
    );
    let disks: Vec<_> = plan.disks.iter().map(|disk| (disk.data.clone(), disk.size_bytes)).collect();
    let volume = |id: &str, format| DiskData::Volume { id: id.to_owned(), format };
    let boot = (volume("local-lvm:vm-100-disk-1", DiskFormat::Raw), Some(32 << 30));
    assert_eq!(disks, [boot, (volume("nas:100/vm-100-disk-0.qcow2", DiskFormat::Qcow2), Some(3 << 29))]);
    assert_eq!((spec.nics[0].vlan, spec.nics[1].trunk.to_string()), (Some(20), "10,30-39".to_owned()));
    assert_eq!((plan.labels.len(), plan.spec.devices[0].class.as_str()), (2, "pci-0000-00-02-0"));
}

#[test]
fn a_disk_that_a_backup_lacks_is_the_first_remark() {
    let plan = read(&format!("{PROXMOX}#qmdump#map:scsi1:drive-scsi1:local-lvm:raw:\n"));
    assert_eq!(
        plan.disks.iter().map(|disk| &disk.data).collect::<Vec<_>>(),
        [&DiskData::Device("drive-scsi1".into())]
    );
    assert_eq!((plan.remarks[0].loss, plan.remarks[0].subject.as_str()), (Loss::Disk, "scsi0"));
}

#[test]
fn an_arm_vm_gets_the_devices_of_its_board() {
    let proxmox = "arch: aarch64\nmemory: 64\nsata0: a:b\nnet0: e1000=52:54:00:00:00:01\nvmgenid: 1";
    for text in [
        proxmox,
        &VMX.replace("ubuntu-64", "arm-ubuntu-64"),
        &OVF.replace("windows9_64Guest", "Windows11_arm64"),
    ] {
        let plan = read(text);
        assert_eq!((plan.spec.machine, buses(&plan)[0]), (MachineType::Virt, DiskBus::Scsi));
        assert!(plan.spec.uefi.is_some() && plan.spec.nics[0].model == NicModel::Virtio);
    }
}

#[test]
fn ide_needs_the_machine_pc_and_sata_q35() {
    let check = |disks: &str, machine, expected: &[DiskBus]| {
        let plan = read(&format!("memory: 64\n{disks}"));
        assert_eq!((plan.spec.machine, buses(&plan).as_slice()), (machine, expected), "{disks}");
    };
    check("ide0: a:b\nvirtio0: a:c", MachineType::Pc, &[DiskBus::Ide, DiskBus::Virtio]);
    check("ide0: a:b\nsata0: a:c", MachineType::Q35, &[DiskBus::Sata, DiskBus::Sata]);
    check("scsi0: a:b", MachineType::Q35, &[DiskBus::Sata]);
    check("scsi0: a:b\nscsihw: pvscsi", MachineType::Pc, &[DiskBus::Pvscsi]);
}

#[test]
fn cards_find_their_networks() {
    let network = |called: &str, bridge: Option<&str>, vlan| {
        let spec = NetworkSpec { bridge: bridge.map(str::to_owned), vlan, ..NetworkSpec::default() };
        Network {
            metadata: Metadata::new(name(called), NetworkId(uuid::Uuid::nil()), Labels::new()),
            spec,
            status: Default::default(),
        }
    };
    let networks = [
        network("default", None, None),
        network("lan", Some("vmbr0"), None),
        network("office", Some("vmbr0"), Some(20)),
    ];
    let check = |card: &str, map: &[(&str, &str)], expected: (&str, Option<u16>, bool)| {
        let options = Options {
            map: map.iter().map(|(old, new)| ((*old).to_owned(), name(new))).collect(),
            ..Options::default()
        };
        let plan = read_with(&format!("memory: 64\nnet0: virtio,{card}"), &options, &networks);
        let nic = &plan.spec.nics[0];
        assert_eq!(
            (nic.network_name().unwrap().as_str(), nic.vlan, !plan.remarks.is_empty()),
            expected,
            "{card}"
        );
    };
    check("bridge=vmbr0", &[], ("lan", None, false));
    check("bridge=vmbr0,tag=20", &[], ("office", None, false));
    check("bridge=vmbr0,tag=30", &[], ("lan", Some(30), false));
    check("bridge=vmbr1", &[], ("default", None, true));
    check("bridge=vmbr1,tag=30", &[], ("vmbr1", Some(30), false));
    check("bridge=vmbr1,tag=30", &[("VMBR1", "lan")], ("lan", Some(30), false));
    check("bridge=vmbr1,tag=30", &[("vmbr1", "lan"), ("vmbr1.30", "office")], ("office", None, true));
}

#[test]
fn names_in_any_script_are_spelled_in_ascii() {
    let names = ["Büro", "Bu\u{308}ro", "Сервер 1", "База 1", "数据库"]
        .map(|name| read(&VMX.replace("Café shop", name)).name);
    assert_eq!(names, ["Buro", "Buro", "Server-1", "Baza-1", "Shu-Ju-Ku"].map(name));
}

#[test]
fn a_guest_of_vmware_keeps_the_uuid_that_it_saw() {
    let uuid =
        |version: u8| read(&format!("{VMX}virtualHW.version = \"{version}\"")).spec.uuid.unwrap().to_string();
    assert_eq!(
        [11, 13].map(uuid),
        ["564d0102-0304-0506-0708-090a0b0c0d0e", "02014d56-0403-0605-0708-090a0b0c0d0e"]
    );
}

#[test]
fn a_setting_that_is_lost_is_listed() {
    let check = |text: &str, before: &str, added: &str, subject: &str| {
        let is_listed = |text: &str| read(text).remarks.iter().any(|remark| remark.subject == subject);
        assert!(
            !is_listed(text) && is_listed(&text.replacen(before, &format!("{added}{before}"), 1)),
            "{added}"
        );
    };
    for (key, value) in
        [("scsi0:0.mode", "independent-nonpersistent"), ("bios.bootorder", "cdrom,hdd"), ("board-id", "42")]
    {
        check(VMX, "memSize", &format!("{key} = \"{value}\"\n"), key);
    }
    check(VMX, ".vmdk", "-000002", "scsi0:0.filename");
    check(PROXMOX, "size=32G", "serial=A%2FB,", "serial of scsi1");
    check(PROXMOX, "size=1.5G", "mbps=5,", "options of scsi0");
    check(PROXMOX, "tag=20", "mtu=9000,", "options of net0");
    check(PROXMOX, "uuid=", "asset=A,", "smbios1");
    check(PROXMOX, "cores", "of-next-year: 1\n", "other settings");
}

#[test]
fn the_boot_disk_of_an_ovf_comes_first() {
    let text = OVF.replace("data</rasd:HostResource>", "data</rasd:HostResource><InstanceID>9</InstanceID>");
    let text =
        text.replace("</VirtualSystem>", "<BootOrderSection instanceId='9' type='disk'/></VirtualSystem>");
    assert_eq!(read(&text).spec.disks[0].source, DiskSource::EmptyMib(100));
}

#[test]
fn an_export_names_its_system_and_what_it_leaves_out() {
    let spec = dunlin_model::vm::VmSpec { io_threads: 2, ..read(OVF).spec };
    let subjects: Vec<_> = ovf::left_out(&spec).into_iter().map(|remark| remark.subject).collect();
    assert_eq!(subjects, ["UEFI variables", "contents of the TPM", "settings"]);
    assert_eq!(ovf::left_out(&read(VMX).spec), []);
    let metadata = Metadata::new(name("web"), VmId(uuid::Uuid::nil()), Labels::new());
    let descriptor = ovf::write(&Vm { metadata, spec: spec.into(), status: VmStatus::default() }, &[]);
    assert!(descriptor.contains(r#"ovf:id="103""#) && descriptor.contains(">Windows2016_64<"));
}

#[test]
fn refusals_name_the_place() {
    let check = |text: &str, expected: &str| {
        let refusal = plan(text.as_bytes(), "file", &Options::default(), &[]).unwrap_err().to_string();
        assert!(refusal.starts_with(expected), "{refusal}");
    };
    check("", "file: is empty");
    check("hello", "file: describes no VM");
    check("<domain/>", "file: is a libvirt domain");
    check(&OVF.replace(">2048<", ">lots<"), "file: <VirtualQuantity> in line 14:");
    check(&OVF.replace("disk/data", "disk/other"), "file: <Item> in line 18: refers to the disk");
    check(&VMX.replace("4096", "4 GB"), "file: memsize:");
    check("encryption.data = \"abc\"", "file: is encrypted");
    check(&PROXMOX.replace("32G", "32X"), "file: scsi1: size:");
    check("memory: 512\nrootfs: local:subvol-1", "file: describes a Proxmox VE container");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(40), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn how_a_file_was_saved_does_not_matter(
        text in prop::sample::select(&[OVF, VMX, PROXMOX][..]),
        ending in prop::sample::select(&["\n", "\r\n", "\r", "\n\n", "\n\t"][..]),
        encoding in 0..5,
        has_upper_keys: bool,
    ) {
        let upper = |line: &str| match line.find([' ', '#', '<']) {
            Some(end) if has_upper_keys => line[..end].to_uppercase() + &line[end..],
            _ => line.to_owned(),
        };
        let saved: String = text.lines().map(|line| upper(line) + ending).collect();
        let bytes = match encoding {
            0 => format!("\u{feff}{saved}").into_bytes(),
            1 => format!("\u{feff}{saved}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            2 => saved.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            3 => encoding_rs::WINDOWS_1252.encode(&saved).0.into_owned(),
            _ => saved.into_bytes(),
        };
        prop_assert_eq!(plan(&bytes, "file", &Options::default(), &[]), Ok(vec![read(text)]));
    }

    #[test]
    fn a_vm_comes_back_from_its_ovf(
        buses in prop::collection::vec(prop::sample::select(&["virtio", "scsi", "sata"][..]), 0..12),
        (sockets, cores) in (1..4_u32, 1..4_u32),
        model in prop::sample::select(&["virtio", "e1000", "e1000e", "rtl8139", "vmxnet3"][..]),
        (os, bios) in (prop::sample::select(&["l26", "win10"][..]), prop::sample::select(&["seabios", "ovmf"][..])),
        ascending: bool,
        notes in "[a-z][ -~é\n]{0,20}[a-z]",
    ) {
        let disks: String = buses.iter().zip(0..).map(|(bus, number)| format!("{bus}{number}: a:b\n")).collect();
        let system = format!("name: web\nsockets: {sockets}\ncores: {cores}\nostype: {os}\nbios: {bios}\nscsihw: virtio-scsi-pci\nagent: 1\nonboot: 1\nprotection: 1\nstartup: 3,up=9\n");
        let mut spec = read(&format!("{system}{disks}ide2: none,media=cdrom\nnet0: {model}=BC:24:11:01:02:03,bridge=lan,tag=7\n")).spec;
        // An export lists the ids of SCSI disks as left out.
        spec.clear_device_settings();
        spec.addresses.ascending = ascending;
        (spec.description, spec.uuid) = (notes, Some(uuid::Uuid::from_u128(7)));
        let files = vec![ovf::ExportedDisk { capacity_bytes: 1 << 30, file: Some(("disk.vmdk".into(), DiskFormat::Vmdk, 1)) }; buses.len()];
        let metadata = Metadata::new(name("web"), VmId(uuid::Uuid::nil()), Labels::from([("tier".into(), "web".into())]));
        let vm = Vm { metadata, spec: spec.clone().into(), status: VmStatus::default() };
        let back = read(&ovf::write(&vm, &files));
        prop_assert_eq!((back.spec, back.labels), (spec, vm.metadata.labels));
    }
}

#[test]
fn serials_links_and_network_boot_are_kept() {
    let ovf =
        OVF.replace("<rasd:Connection>", "<AutomaticAllocation>false</AutomaticAllocation><rasd:Connection>");
    let nic = read(&ovf.replace("</VirtualSystem>", "<BootOrderSection type='net'/></VirtualSystem>"))
        .spec
        .nics
        .remove(0);
    assert_eq!((nic.link_down, nic.boot_order), (true, Some(1)));
    let conf = "memory: 64\nscsihw: virtio-scsi-pci\nscsi0: a:b\nscsi1: a:c,serial=DATA%201\nsmbios1: base64=1,serial=TElDNDI=\n\
                boot: order=net1;scsi0\nnet0: virtio=BC:24:11:00:00:01,link_down=1\nnet1: virtio=BC:24:11:00:00:02";
    let vmx = "memsize = 64\nserialNumber = LIC42\nbios.bootOrder = ethernet1,hdd\nethernet0.present = TRUE\n\
               ethernet0.startConnected = FALSE\nethernet1.present = TRUE";
    for (text, serials) in [(conf, &["drive-scsi0", "DATA 1"][..]), (vmx, &[])] {
        let plan = crate::plan(text.as_bytes(), "web", &Options::default(), &[]).unwrap().remove(0);
        let spec = &plan.spec;
        assert_eq!(spec.disks.iter().map(|disk| &disk.serial).collect::<Vec<_>>(), serials);
        assert_eq!(
            (&*spec.smbios["serial"], spec.nics[0].link_down, spec.boot_order()),
            ("LIC42", true, vec!["nic:1".to_owned()])
        );
        let older = plan.clone().at(ImportTarget { level: dunlin_model::Level(4), keeps_pinning: false });
        assert_eq!((older.spec.device_setting(), older.remarks.len()), (None, plan.remarks.len() + 1));
    }
}

#[test]
fn huge_pages_are_left_out_unless_the_cluster_keeps_pinning() {
    let plan = crate::plan(b"memory: 64\ncores: 1\nhugepages: 2", "web.conf", &Options::default(), &[])
        .unwrap()
        .remove(0);
    assert!(plan.clone().at(ImportTarget::NEW).spec.huge_pages.is_some());
    let upgraded = plan.at(ImportTarget { keeps_pinning: false, ..ImportTarget::NEW });
    assert_eq!(upgraded.spec.huge_pages, None);
    assert!(upgraded.remarks.iter().any(|remark| remark.message.contains("--import-pinning")));
}
