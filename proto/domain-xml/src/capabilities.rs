//! Writes what the cluster can run, as libvirt's capabilities of a host and of its domains.

use dunlin_model::ClusterId;
use dunlin_model::capabilities::DriverPower;
use dunlin_model::host::HostSummary;
use dunlin_model::vm::MachineType;

use super::escape::escaped_note;
use super::write::Writer;

/// The machine types, with libvirt's default first.
pub const MACHINES: [MachineType; 3] = [MachineType::Pc, MachineType::Q35, MachineType::Microvm];
/// The architectures of guests, with their word sizes.
pub const ARCHITECTURES: [(&str, u32); 2] = [("x86_64", 64), ("i686", 32)];
/// Most vCPUs that every machine type can have, with and without KVM.
pub const CPUS_MAX: u8 = 255;
/// Clients need the path of an emulator. Each host chooses its own, whatever a domain says.
const EMULATOR: &str = "/usr/bin/qemu-system-x86_64";

/// The capabilities of the cluster as one host.
#[must_use]
pub fn of_cluster(uid: ClusterId, hosts: &HostSummary) -> String {
    let mut out = Writer::default();
    out.line(0, format_args!("<capabilities>"));
    out.line(1, format_args!("<host>"));
    out.line(2, format_args!("<uuid>{uid}</uuid>"));
    out.line(2, format_args!("<cpu><arch>x86_64</arch></cpu>"));
    out.line(2, format_args!("<migration_features><live/></migration_features>"));
    out.line(1, format_args!("</host>"));
    for (arch, bits) in ARCHITECTURES {
        out.line(1, format_args!("<guest>"));
        out.line(2, format_args!("<os_type>hvm</os_type>"));
        out.line(2, format_args!("<arch name='{arch}'>"));
        out.line(3, format_args!("<wordsize>{bits}</wordsize>"));
        out.line(3, format_args!("<emulator>{EMULATOR}</emulator>"));
        for machine in MACHINES {
            out.line(3, format_args!("<machine maxCpus='{CPUS_MAX}'>{}</machine>", machine.as_str()));
        }
        out.line(3, format_args!("<domain type='qemu'/>"));
        if hosts.has_kvm {
            out.line(3, format_args!("<domain type='kvm'/>"));
        }
        out.line(2, format_args!("</arch>"));
        out.line(2, format_args!("<features><acpi default='on' toggle='no'/><apic default='on' toggle='no'/><cpuselection/><deviceboot/></features>"));
        out.line(1, format_args!("</guest>"));
    }
    out.line(0, format_args!("</capabilities>"));
    out.text
}

/// The capabilities of domains. They leave out the modes of CPUs that tie a VM to hosts of one kind, so that clients choose none.
#[must_use]
pub fn of_domains(hosts: &HostSummary, is_kvm: bool, arch: &str, machine: MachineType) -> String {
    let mut out = Writer::default();
    out.line(0, format_args!("<domainCapabilities>"));
    out.line(1, format_args!("<path>{EMULATOR}</path>"));
    out.line(1, format_args!("<domain>{}</domain>", if is_kvm { "kvm" } else { "qemu" }));
    out.line(1, format_args!("<machine>{}</machine>", machine.as_str()));
    out.line(1, format_args!("<arch>{}</arch>", escaped_note(arch)));
    out.line(1, format_args!("<vcpu max='{CPUS_MAX}'/>"));
    let firmware = if hosts.powers.contains(&DriverPower::Uefi) { "efi" } else { "" };
    out.feature(1, "os", &[("firmware", firmware)]);
    out.line(1, format_args!("<cpu>"));
    out.line(2, format_args!("<mode name='custom' supported='yes'>"));
    hosts
        .cpu_models
        .iter()
        .for_each(|model| out.line(3, format_args!("<model usable='yes'>{}</model>", escaped_note(model))));
    out.line(2, format_args!("</mode>"));
    out.line(1, format_args!("</cpu>"));
    out.line(1, format_args!("<devices>"));
    let buses = match machine {
        MachineType::Pc => "virtio ide scsi",
        MachineType::Q35 => "virtio sata scsi",
        MachineType::Microvm => "virtio",
    };
    out.feature(2, "disk", &[("diskDevice", "disk cdrom floppy"), ("bus", buses)]);
    out.feature(2, "graphics", &[("type", "vnc")]);
    out.feature(2, "video", &[("modelType", "vga")]);
    out.feature(2, "rng", &[("model", "virtio"), ("backendModel", "random")]);
    if hosts.powers.contains(&DriverPower::Tpm) {
        out.feature(
            2,
            "tpm",
            &[("model", "tpm-crb"), ("backendModel", "emulator"), ("backendVersion", "2.0")],
        );
    }
    out.line(1, format_args!("</devices>"));
    out.line(0, format_args!("</domainCapabilities>"));
    out.text
}

impl Writer<'_> {
    /// Writes a supported feature, with the values that each of its settings takes.
    fn feature(&mut self, depth: usize, name: &str, settings: &[(&str, &str)]) {
        self.line(depth, format_args!("<{name} supported='yes'>"));
        for (setting, values) in settings {
            let values: String =
                values.split_whitespace().flat_map(|value| ["<value>", value, "</value>"]).collect();
            self.line(depth + 1, format_args!("<enum name='{setting}'>{values}</enum>"));
        }
        self.line(depth, format_args!("</{name}>"));
    }
}
