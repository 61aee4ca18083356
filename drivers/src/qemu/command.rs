//! Builds the command line of QEMU for one guest. Pure: it depends only on the [`Launch`] and on what was found out about this host.
//!
//! The same spec gives the same devices in the same order on every host, because a migration needs that. The paths
//! of files, the ports and the accelerator may differ. The words are never passed to a shell.

use std::collections::BTreeSet;
use std::os::fd::RawFd;
use std::path::Path;

use dunlin_model::capabilities::Accel;
use dunlin_model::vm::addresses::{DRIVE_CONTROLLER, disk_key, nic_key};
use dunlin_model::vm::{Arch, Boot, Cdrom, Clock, DiskBus, Mac, MachineType, Topology, VmSpec, Vnc, VncPort};
use dunlin_model::{Name, VmId};
use serde_json::json;

use super::block_nodes::{Access, file_node, nodes};
use super::boot_order::{BootOrder, ROM_BYTES};
use super::machine::Machine;
use super::pci::{self, PciPorts};
use super::sockets::Memory;
use super::tap::Queues;
use super::{boot_file, disk_device, display_port, floppy, network_disk, numa, scsi, tuning};
use crate::hypervisor::{DeviceName, Launch, LaunchDisk, LaunchMode, LaunchNic};

/// Size of QEMU's cache of translated code, MiB. The default of up to 1 GiB suits a host with one guest. With 32
/// MiB, a small Linux was measured to boot as fast, and takes at least 20 MiB less memory.
const TCG_CACHE_MIB: u32 = 32;
/// A whole distribution overflows that cache, and spends a third of its boot on translating the same code again.
const LARGE_TCG_CACHE_MIB: u32 = 256;
/// Guests with this much memory are taken to run one.
const LARGE_GUEST_MIB: u64 = 512;
/// How many automatic VNC ports are tried above 5900: as many as there may be guests on a crowded host.
pub(super) const VNC_PORTS: u16 = 9999;
/// The port of VNC display 0.
pub(super) const VNC_PORT_BASE: u16 = 5900;
/// Number of SATA ports of an AHCI controller. The board q35 has one controller built in.
const AHCI_PORTS: usize = DiskBus::Sata.disks_per_controller();

/// The board for a new guest, with its version. The name without a version means another board in each release of QEMU, and memory
/// can only be restored on the same board. All releases since 7.2 have these two versions, so their guests can migrate to older and newer
/// ones. `microvm` has no versions: its guests stay within one release.
pub(super) const fn versioned_board(machine: MachineType) -> &'static str {
    match machine {
        MachineType::Q35 => "pc-q35-7.2",
        MachineType::Pc => "pc-i440fx-7.2",
        MachineType::Microvm => "microvm",
        // That of riscv64 has no versions, and is used under its plain name.
        MachineType::Virt => "virt-7.2",
        MachineType::Pseries => "pseries-7.2",
    }
}

/// The interrupt controller of an Arm board. The default serves only eight vCPUs, and KVM has only that of its host.
pub(super) fn arm_interrupts(accel: Accel) -> &'static str {
    if accel == Accel::Kvm { "gic-version=host" } else { "gic-version=3" }
}

/// What the command line needs besides the [`Launch`].
#[derive(Debug)]
pub(super) struct HostResources<'a> {
    pub(super) machine: &'a Machine,
    /// Listening unix sockets, which the process inherits.
    pub(super) qmp_fd: RawFd,
    pub(super) console_fd: RawFd,
    /// The same for the channel of the guest agent, if the VM has one.
    pub(super) agent_fd: Option<RawFd>,
    /// The values of `-add-fd`: the files that the process inherits and opens by the names of their sets.
    pub(super) fd_sets: &'a [String],
    /// The name of the UEFI firmware and that of its variables, if the VM has UEFI.
    pub(super) flash: Option<(&'a str, &'a str)>,
    /// The connection to the TPM, if the VM has one.
    pub(super) tpm_fd: Option<RawFd>,
    pub(super) kernel_fd: Option<RawFd>,
    pub(super) initrd_fd: Option<RawFd>,
    /// Files that the firmware hands to the guest, by their names in the guest.
    pub(super) firmware_files: &'a [(String, RawFd)],
    /// The tap interfaces, in the order of the NICs.
    pub(super) taps: &'a [Queues<RawFd>],
    /// See [`super::record::Record::token`].
    pub(super) token: &'a str,
    /// The name of the log of the serial console.
    pub(super) serial_log: &'a str,
    /// How the disks are opened, in their order.
    pub(super) access: &'a [Access],
    /// How the image of the floppy disk is opened.
    pub(super) floppy: &'a Access,
    /// Pipes with the passwords of disks on the network, in the order of these disks.
    pub(super) passwords: &'a [RawFd],
    /// The ports of the devices.
    pub(super) ports: &'a PciPorts,
}

/// The word by which the process of this incarnation is found: no other process has it in its command line.
pub(super) fn token(launch: &Launch) -> String {
    format!("dunlin.{}.{}", launch.vm, launch.incarnation)
}

/// Name of the block node of the disk with this index.
pub(super) fn node(index: usize) -> String {
    format!("disk{index}")
}

/// Name of the read-only view of a block node.
pub(super) fn view(node: &str) -> String {
    format!("{node}-view")
}

/// Name of the I/O thread that serves the disk in this port. `None` if the VM has no I/O threads.
pub(super) fn io_thread(threads: u32, port: u32) -> Option<String> {
    port.checked_rem(threads).map(|thread| format!("io{thread}"))
}

/// All arguments of the program.
pub(super) fn arguments(launch: &Launch, host: &HostResources<'_>) -> Vec<String> {
    let mut words = Words(Vec::new());
    board(&mut words, launch, host);
    buses(&mut words, &launch.spec, host);
    for set in host.fd_sets {
        words.pair("-add-fd", set);
    }
    boot(&mut words, launch, host);
    for (name, fd) in host.firmware_files {
        words.pair("-fw_cfg", format!("name={name},file={}", boot_file::path_of(*fd)));
    }
    channels(&mut words, launch, host);
    for thread in 0..host.machine.io_threads {
        words.pair("-object", format!("iothread,id=io{thread}"));
    }
    for secret in network_disk::secrets(&launch.disks, host.passwords) {
        words.pair("-object", secret);
    }
    for (index, (disk, access)) in launch.disks.iter().zip(host.access).enumerate() {
        drive(&mut words, launch, index, disk, access);
    }
    attach(&mut words, launch, host.ports, host.machine.io_threads);
    for (option, value) in floppy::options(launch, host.floppy) {
        words.pair(option, value);
    }
    for (index, nic) in launch.nics.iter().enumerate() {
        network(&mut words, launch, index, nic, host);
    }
    if let Some(vnc) = &launch.spec.vnc {
        display(&mut words, &launch.spec, vnc, host.ports);
    }
    if let Some(fd) = host.agent_fd {
        agent(&mut words, launch.spec.machine, fd, host.ports);
    }
    if let Some((fd, device)) = host.tpm_fd.zip(launch.spec.arch().facts().tpm) {
        tpm(&mut words, fd, device);
    }
    if launch.spec.rng {
        words.pair("-object", "rng-builtin,id=rng0");
        words.pair(
            "-device",
            format!("virtio-rng-{},rng=rng0{}", transport(launch.spec.machine), host.ports.slot("rng")),
        );
    }
    if launch.spec.watchdog {
        // What it does when it runs out is a reset by default.
        words.pair("-device", format!("i6300esb{}", host.ports.slot("watchdog")));
    }
    if host.ports.tablet {
        // After the older devices, so that they keep their addresses. USB, because every guest has a driver for it.
        words.pair("-device", format!("qemu-xhci,id=usb{}", host.ports.slot("usb")));
        words.pair("-device", "usb-tablet,bus=usb.0");
        if !launch.spec.machine.is_pc() {
            words.pair("-device", "usb-kbd,bus=usb.0");
        }
    }
    if host.ports.balloon {
        // It is never inflated. The host only takes back the pages that the guest reports as free.
        words.pair(
            "-device",
            format!("virtio-balloon-pci,free-page-reporting=on{}", host.ports.slot("balloon")),
        );
    }
    if launch.mode != LaunchMode::Boot {
        words.pair("-incoming", "defer");
    }
    words.0
}

struct Words(Vec<String>);

impl Words {
    fn word(&mut self, word: impl Into<String>) {
        self.0.push(word.into());
    }

    fn pair(&mut self, option: &str, value: impl Into<String>) {
        self.0.push(option.to_owned());
        self.0.push(value.into());
    }
}

/// A path as a value in a comma-separated option, where QEMU reads two commas as one.
pub(super) fn escaped(path: &Path) -> String {
    path.display().to_string().replace(',', ",,")
}

fn board(words: &mut Words, launch: &Launch, host: &HostResources<'_>) {
    let spec = &launch.spec;
    // By this name of the process, Debian's packages find that they have to keep its modules through an update.
    words.pair("-name", format!("guest={},process=qemu-system-{}", launch.name, spec.arch().family()));
    words.pair("-uuid", spec.uuid.unwrap_or(launch.vm.0).to_string());
    for (key, text) in &spec.smbios {
        words.pair("-smbios", format!("type=1,{key}={}", text.replace(',', ",,")));
    }
    // No configuration files and no default devices: the machine has only what is listed here.
    for word in ["-nodefaults", "-no-user-config"] {
        words.word(word);
    }
    words.pair("-display", "none");
    // When the guest powers off, the process stays, so that it can be asked for the reason or restart the machine.
    words.word("-no-shutdown");
    if !spec.on_reboot.is_restart() {
        words.word("-no-reboot");
    }
    // vCPUs wait until the VNC password is set and the start is recorded.
    words.word("-S");
    words.pair("-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny");
    match host.flash {
        Some((code, vars)) => flash(words, &host.machine.board, code, vars),
        None => words.pair("-machine", &host.machine.board),
    }
    if spec.has_secure_boot() {
        // Only the firmware, in system management mode, can write the flash chip with the keys.
        words.pair("-machine", "smm=on");
        words.pair("-global", "driver=cfi.pflash01,property=secure,value=on");
    }
    if spec.arch() == Arch::Aarch64 {
        words.pair("-machine", arm_interrupts(host.machine.accel));
    }
    words.pair("-accel", accel(host.machine.accel, spec, host.ports));
    words.pair("-cpu", &host.machine.cpu);
    size(words, launch, host.ports);
    if spec.clock == Clock::Local {
        // Windows counts ticks of the clock, and would lose time with each one that it misses.
        words.pair(
            "-rtc",
            if spec.arch().is_x86() { "base=localtime,driftfix=slew" } else { "base=localtime" },
        );
    }
    if spec.machine != MachineType::Microvm {
        // With this device a kernel reports a panic. Otherwise the guest would look as if it still ran.
        words.pair(
            "-device",
            if host.ports.isa_panic {
                pci::ISA_PANIC.to_owned()
            } else {
                pci::PCI_PANIC.to_owned() + &host.ports.slot("panic")
            },
        );
    }
    if let Some(id) = launch.generation_id {
        // QEMU does not migrate the id. It writes this one into memory that arrives, and tells the guest.
        words.pair("-device", format!("vmgenid,guid={id}"));
    }
}

/// The ports and SCSI controllers, and the defaults of the devices on them.
fn buses(words: &mut Words, spec: &VmSpec, host: &HostResources<'_>) {
    let Machine { accel, io_threads, has_scsi_thread, has_queue_reset, .. } = *host.machine;
    for (option, value) in
        host.ports.tuning.iter().flat_map(|tuning| tuning.options(spec, accel, has_queue_reset))
    {
        words.pair(option, value);
    }
    let scsi = host.ports.scsi.devices().flat_map(|(device, id)| {
        if let ("pvscsi", Some(slot)) = (device, host.ports.pvscsi_slot) {
            return scsi::pvscsi_functions(slot);
        }
        let thread = io_threads.checked_sub(1).filter(|_| has_scsi_thread && device.starts_with("virtio"));
        let thread = thread.map(|thread| format!(",iothread=io{thread}")).unwrap_or_default();
        vec![format!("{device},id={id}{}{thread}", host.ports.slot(&id))]
    });
    for device in pci::ports(spec.machine, host.ports).into_iter().chain(scsi) {
        words.pair("-device", device);
    }
}

fn size(words: &mut Words, Launch { spec, pinning, .. }: &Launch, ports: &PciPorts) {
    words.pair("-smp", ports.vcpus.as_ref().map_or_else(|| vcpus(spec), |vcpus| vcpus.option(spec.topology)));
    words.pair("-m", ports.memory.as_ref().map_or_else(|| format!("size={}M", spec.mem_mib), Memory::option));
    for (option, value) in ports.memory.iter().flat_map(Memory::devices).chain(numa::options(spec, pinning)) {
        words.pair(option, value);
    }
}

/// The number of vCPUs, and their topology if the spec has one.
fn vcpus(spec: &VmSpec) -> String {
    let (cpus, topology @ Topology { sockets, threads }) = (spec.cpus, spec.guest_topology());
    match topology.cores(cpus).filter(|_| !topology.is_flat()) {
        Some(cores) => format!("{cpus},sockets={sockets},cores={cores},threads={threads}"),
        None => cpus.to_string(),
    }
}

/// The options for UEFI: one flash chip with the firmware, and one with its variables.
fn flash(words: &mut Words, board: &str, code: &str, vars: &str) {
    words.pair("-machine", format!("{board},pflash0=firmware,pflash1=vars"));
    for (node, file, read_only) in [("firmware", code, true), ("vars", vars, false)] {
        let below = file_node(node);
        let bytes = json!({
            "driver": "file", "node-name": below, "filename": file, "read-only": read_only,
        });
        let whole = json!({ "driver": "raw", "node-name": node, "file": below, "read-only": read_only });
        [bytes, whole].iter().for_each(|part| words.pair("-blockdev", part.to_string()));
    }
}

fn tpm(words: &mut Words, fd: RawFd, device: &str) {
    words.pair("-chardev", format!("socket,id=tpm0,fd={fd}"));
    words.pair("-tpmdev", "emulator,id=tpm0,chardev=tpm0");
    words.pair("-device", format!("{device},tpmdev=tpm0"));
}

fn accel(accel: Accel, spec: &VmSpec, ports: &PciPorts) -> String {
    let cache_mib = if spec.mem_mib < LARGE_GUEST_MIB { TCG_CACHE_MIB } else { LARGE_TCG_CACHE_MIB };
    match accel {
        Accel::Kvm if ports.cpu.as_ref().is_some_and(|cpu| cpu.has_split_irqchip) => {
            "kvm,kernel-irqchip=split".to_owned()
        }
        Accel::Kvm => "kvm".to_owned(),
        // A new thread needs a free region of the cache, and QEMU aborts if there is none (its tcg/region.c).
        _ if ports.vcpus.is_some() => format!("tcg,tb-size={cache_mib},thread=single"),
        Accel::Tcg | Accel::Simulated | Accel::Container | Accel::Uml | Accel::Hypervisor => {
            format!("tcg,tb-size={cache_mib}")
        }
    }
}

fn boot(words: &mut Words, launch: &Launch, host: &HostResources<'_>) {
    if let Some(fd) = host.kernel_fd {
        words.pair("-kernel", boot_file::path_of(fd));
    }
    if let Some(fd) = host.initrd_fd {
        words.pair("-initrd", boot_file::path_of(fd));
    }
    if let Boot::Kernel { cmdline, .. } = &launch.spec.boot
        && !cmdline.is_empty()
    {
        words.pair("-append", cmdline.clone());
    }
}

fn channels(words: &mut Words, launch: &Launch, host: &HostResources<'_>) {
    let HostResources { token, qmp_fd, console_fd, serial_log: log, .. } = host;
    words.pair("-chardev", format!("socket,id={token},fd={qmp_fd},server=on,wait=off"));
    words.pair("-mon", format!("chardev={token},mode=control"));
    words.pair(
        "-chardev",
        format!("socket,id=serial0,fd={console_fd},server=on,wait=off,logfile={log},logappend=on"),
    );
    words.pair("-serial", "chardev:serial0");
    if launch.spec.machine == MachineType::Microvm {
        words.pair("-global", "virtio-mmio.force-legacy=false");
    }
}

/// Whether a migration has to write to this disk although the guest may only read it.
fn is_filled_read_only(launch: &Launch, disk: &LaunchDisk) -> bool {
    disk.read_only && !disk.shared && matches!(launch.mode, LaunchMode::Incoming { .. })
}

/// Whether the files of a disk are opened for reading only.
pub(super) fn is_read_only(launch: &Launch, disk: &LaunchDisk) -> bool {
    disk.read_only && !is_filled_read_only(launch, disk)
}

/// The block nodes of a disk: its file and its format. If a migration has to write to a read-only disk, a read-only
/// view for the guest is added.
fn drive(words: &mut Words, launch: &Launch, index: usize, disk: &LaunchDisk, access: &Access) {
    let node = node(index);
    for part in
        access.origin.clone().into_iter().chain(nodes(disk, &node, is_read_only(launch, disk), access))
    {
        words.pair("-blockdev", part.to_string());
    }
    if is_filled_read_only(launch, disk) {
        let view = json!({
            "driver": "raw", "node-name": view(&node), "file": node, "read-only": true,
        });
        words.pair("-blockdev", view.to_string());
    }
}

/// The options of a device that give its port, or else its slot.
fn port_options(machine: MachineType, ports: &PciPorts, device: &DeviceName) -> String {
    let Some(taken) = ports.taken.get(&pci::key(device)) else { return ports.slot(&pci::key(device)) };
    let (bus, addr) = pci::address(machine, taken.port);
    format!(",id={},bus={bus},addr={addr}", pci::id(taken.port))
}

/// The options of a SCSI disk that give its place.
fn scsi_options(ports: &PciPorts, disk: &LaunchDisk) -> String {
    let options = |taken: &pci::PciDevice| {
        let place = ports.scsi_place(taken.port)?;
        Some(format!(",id={},bus={},scsi-id={}", pci::id(taken.port), place.qemu_bus, place.target))
    };
    ports.taken.get(&pci::key(&DeviceName::Disk(disk.name.clone()))).and_then(options).unwrap_or_default()
}

/// The option of a disk that names its I/O thread. Empty if the VM has none.
fn thread(threads: u32, ports: &PciPorts, disk: &DeviceName) -> String {
    // There may be more disks than the board has ports. The others have none.
    let port = ports.taken.get(&pci::key(disk)).map_or(0, |taken| taken.port);
    io_thread(threads, port).map(|thread| format!(",iothread={thread}")).unwrap_or_default()
}

/// Assigns places on the IDE and SATA buses, which cannot change while a guest runs.
struct Ata<'a> {
    machine: MachineType,
    ports: &'a PciPorts,
    count: usize,
    controllers: BTreeSet<usize>,
}

impl Ata<'_> {
    /// The recorded place of a disk or drive, or else the next one. Adds its controller if that is missing.
    fn place(&mut self, words: &mut Words, name: &Name) -> String {
        let at = self.ports.ata.get(&disk_key(name)).map_or(self.count, |at| *at as usize);
        self.count += 1;
        match (self.machine, at / AHCI_PORTS) {
            (MachineType::Pc, _) => format!("bus=ide.{},unit={}", at / 2, at % 2),
            (_, 0) => format!("bus=ide.{at}"),
            (_, controller) => {
                let id = format!("ahci{controller}");
                if self.controllers.insert(controller) {
                    words.pair("-device", format!("ich9-ahci,id={id}{}", self.ports.slot(&id)));
                }
                format!("bus={id}.{}", at % AHCI_PORTS)
            }
        }
    }
}

/// How the device ids of CD-ROM drives begin.
pub(super) const DRIVE_PREFIX: &str = "drive-";

/// Device id of a CD-ROM drive.
pub(super) fn drive_id(name: &Name) -> String {
    format!("{DRIVE_PREFIX}{name}")
}

/// The devices of disks and CD-ROM drives, with their boot order. Drives are empty at first: discs are inserted
/// over the monitor, also later ones.
fn attach(words: &mut Words, launch: &Launch, ports: &PciPorts, threads: u32) {
    let mut ata = Ata { machine: launch.spec.machine, ports, count: 0, controllers: BTreeSet::new() };
    let order = BootOrder::of(launch);
    for (index, disk) in launch.disks.iter().enumerate() {
        let node = node(index);
        let drive = if is_filled_read_only(launch, disk) { view(&node) } else { node };
        let tail = format!(
            "drive={drive},bootindex={}{}",
            order.index(&disk_key(&disk.name)),
            disk_device::words(disk, launch.origins.contains_key(&disk.name))
        );
        // ATA has no read-only hard disks.
        let model = if disk.read_only { "ide-cd" } else { "ide-hd" };
        let device = match disk.bus {
            DiskBus::Virtio => {
                let name = DeviceName::Disk(disk.name.clone());
                let port = port_options(launch.spec.machine, ports, &name);
                let thread = thread(threads, ports, &name);
                format!("virtio-blk-{}{port}{thread},{tail}", transport(launch.spec.machine))
            }
            DiskBus::Ide | DiskBus::Sata => format!("{model},{},{tail}", ata.place(words, &disk.name)),
            DiskBus::Scsi | DiskBus::Pvscsi | DiskBus::Mptsas => {
                format!("scsi-hd{},{tail}", scsi_options(ports, disk))
            }
        };
        words.pair("-device", device);
    }
    let is_scsi = Cdrom::bus(launch.spec.machine) == Some(DiskBus::Scsi);
    if is_scsi && !launch.cdroms.is_empty() {
        words.pair(
            "-device",
            format!("virtio-scsi-pci,id={DRIVE_CONTROLLER}{}", ports.slot(DRIVE_CONTROLLER)),
        );
    }
    for (target, drive) in launch.cdroms.iter().enumerate() {
        let (model, place) = if is_scsi {
            ("scsi-cd", format!("bus={DRIVE_CONTROLLER}.0,scsi-id={target}"))
        } else {
            ("ide-cd", ata.place(words, &drive.name))
        };
        let is_first_once = BootOrder::once(launch) == Some(&drive.name);
        let (id, boot) =
            (drive_id(&drive.name), if is_first_once { 0 } else { order.index(&disk_key(&drive.name)) });
        words.pair("-device", format!("{model},id={id},{place},bootindex={boot}"));
    }
}

fn transport(machine: MachineType) -> &'static str {
    if machine == MachineType::Microvm { "device" } else { "pci" }
}

/// Name of the backend of the NIC with this index.
pub(super) fn netdev(index: usize) -> String {
    format!("net{index}")
}

fn network(words: &mut Words, launch: &Launch, index: usize, nic: &LaunchNic, host: &HostResources<'_>) {
    let queues = &host.taps[index];
    let backend = format!("{},id=net{index}", if queues.taps.is_empty() { "user" } else { "tap" });
    words
        .pair("-netdev", queues.properties().fold(backend, |all, (name, fds)| format!("{all},{name}={fds}")));
    let multiqueue = tuning::nic_vectors(queues.taps.len())
        .map(|vectors| format!(",mq=on,vectors={vectors}"))
        .unwrap_or_default();
    let asked = launch.spec.nics.get(index).cloned().unwrap_or_default();
    let mac = asked.mac.unwrap_or_else(|| mac_of(launch.vm, index));
    // Without a boot ROM the guest boots faster, and no ROM file has to be the same on both hosts of a migration.
    let device = match launch.spec.machine {
        MachineType::Microvm => "virtio-net-device".to_owned(),
        _ if asked.boot_order.is_some() => format!(
            "{},romsize={ROM_BYTES},bootindex={}",
            asked.model.device(),
            BootOrder::of(launch).index(&nic_key(index))
        ),
        _ => format!("{},romfile=", asked.model.device()),
    };
    let port = port_options(launch.spec.machine, host.ports, &DeviceName::Nic(index));
    let mtu = nic.announced_mtu(asked.model).map(|mtu| format!(",host_mtu={mtu}")).unwrap_or_default();
    words.pair("-device", format!("{device}{port},netdev=net{index},mac={mac}{mtu}{multiqueue}"));
}

/// The MAC address for a NIC without one in the spec. It is the same on every host.
pub(super) fn mac_of(vm: VmId, index: usize) -> Mac {
    let [.., a, b, c, d] = *vm.0.as_bytes();
    let low = u8::try_from(index % 256).expect("a remainder of 256");
    // 0x52 marks a unicast address that is administered locally.
    Mac([0x52, a, b, c, d, low])
}

fn display(words: &mut Words, spec: &VmSpec, vnc: &Vnc, ports: &PciPorts) {
    let port = match vnc.port {
        VncPort::Auto => format!("0,to={VNC_PORTS}"),
        VncPort::Fixed(port) => port.saturating_sub(VNC_PORT_BASE).to_string(),
    };
    let address = match vnc.listen.as_str() {
        _ if display_port::loopback(vnc).is_some() => "none".to_owned(),
        v6 if v6.contains(':') => format!("[{v6}]:{port}"),
        v4 => format!("{v4}:{port}"),
    };
    let password = if vnc.password.is_some() { ",password=on" } else { "" };
    words.pair("-vnc", format!("{address}{password}"));
    if spec.machine != MachineType::Microvm {
        words.pair("-device", format!("{}{}", spec.arch().facts().display, ports.slot("display")));
    }
}

/// Name of the character device for the guest agent's channel.
pub(super) const AGENT: &str = "agent0";

/// The serial port that every guest agent opens. It is added after all other devices, so that they have the same addresses without it.
fn agent(words: &mut Words, machine: MachineType, fd: RawFd, ports: &PciPorts) {
    words.pair("-chardev", format!("socket,id={AGENT},fd={fd},server=on,wait=off"));
    words.pair("-device", format!("virtio-serial-{},id=ports{}", transport(machine), ports.slot("agent")));
    // Without an id QEMU does not report that the guest has opened it.
    words.pair(
        "-device",
        format!("virtserialport,id=agent-port,bus=ports.0,chardev={AGENT},name=org.qemu.guest_agent.0"),
    );
}

/// Disks that a migration has to copy: block node and name of the export.
pub(super) fn local_disks(launch: &Launch) -> Vec<(String, Name)> {
    let all = launch.disks.iter().enumerate();
    all.filter(|(_, disk)| !disk.shared).map(|(index, disk)| (node(index), disk.name.clone())).collect()
}

/// The other disks: block node and name.
pub(super) fn shared_disks(launch: &Launch) -> Vec<(String, Name)> {
    let all = launch.disks.iter().enumerate();
    all.filter(|(_, disk)| disk.shared).map(|(index, disk)| (node(index), disk.name.clone())).collect()
}

/// The block nodes on which there is a read-only view.
pub(super) fn viewed(launch: &Launch) -> Vec<String> {
    let all = launch.disks.iter().enumerate();
    all.filter(|(_, disk)| is_filled_read_only(launch, disk)).map(|(index, _)| node(index)).collect()
}

#[cfg(test)]
#[path = "command_tests.rs"]
mod tests;
