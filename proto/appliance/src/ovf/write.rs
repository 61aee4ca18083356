//! Writes the descriptor of a VM, as OVF 1.0 with VMware's extensions, which most hypervisors read.
//!
//! These have no virtio devices. The standard items name SATA and e1000 in their place, and optional elements what the VM really has.

use std::fmt::{Display, Write as _};

use dunlin_domain_xml::escaped_note;
use dunlin_model::vm::{Clock, DiskBus, DiskFormat, GuestOs, Nic, NicModel, Vm, VmSpec};

use super::hardware::{CD, CPU, DISK, IDE, MEMORY, NIC, OTHER, OTHER_STORAGE, SCSI};

const ENVELOPE: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
    xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
    xmlns:vssd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_VirtualSystemSettingData"
    xmlns:vbox="http://www.virtualbox.org/ovf/machine"
    xmlns:vmw="http://www.vmware.com/schema/ovf" xmlns:dunlin="https://dunlin.dev/xmlns/ovf/1">
"#;
const VMDK: &str = "http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized";
const QCOW2: &str = "http://www.gnome.org/~markmc/qcow-image-format.html";
/// The unit of a SCSI bus that its controller has itself.
const SCSI_OWN_UNIT: usize = 7;

/// A disk of the VM in the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedDisk {
    /// Size that the guest sees, bytes.
    pub capacity_bytes: u64,
    /// Name, format and size in bytes of its file. None: the disk is empty.
    pub file: Option<(String, DiskFormat, u64)>,
}

/// The descriptor. `disks` has an entry for each disk of the spec.
#[must_use]
pub fn write(vm: &Vm, disks: &[ExportedDisk]) -> String {
    let (name, spec) = (&vm.metadata.name, &*vm.spec);
    let mut xml = Xml { text: ENVELOPE.to_owned(), items: 0 };
    xml.disk_sections(disks);
    xml.line(1, "<NetworkSection><Info>Networks</Info>");
    for network in spec.nics.iter().map(network_of).collect::<std::collections::BTreeSet<_>>() {
        xml.line(
            2,
            format_args!(r#"<Network ovf:name="{network}"><Description>{network}</Description></Network>"#),
        );
    }
    xml.line(1, "</NetworkSection>");
    xml.line(
        1,
        format_args!(r#"<VirtualSystem ovf:id="{name}"><Info>A virtual machine</Info><Name>{name}</Name>"#),
    );
    xml.operating_system(spec.os);
    xml.line(2, "<VirtualHardwareSection><Info>Hardware</Info>");
    xml.line(3, "<System><vssd:ElementName>Virtual Hardware Family</vssd:ElementName><vssd:InstanceID>0</vssd:InstanceID>");
    xml.line(4, format_args!("<vssd:VirtualSystemIdentifier>{name}</vssd:VirtualSystemIdentifier>"));
    xml.line(4, "<vssd:VirtualSystemType>vmx-14</vssd:VirtualSystemType></System>");
    xml.cpus_and_memory(spec);
    xml.drives(spec);
    spec.nics.iter().zip(1..).for_each(|(nic, number)| xml.nic(nic, number));
    xml.settings(vm);
    xml.line(2, "</VirtualHardwareSection>");
    if !spec.description.is_empty() {
        let notes = escaped_note(&spec.description);
        xml.line(
            2,
            format_args!(
                "<AnnotationSection><Info>Notes</Info><Annotation>{notes}</Annotation></AnnotationSection>"
            ),
        );
    }
    xml.line(1, "</VirtualSystem>");
    xml.line(0, "</Envelope>");
    xml.text
}

fn network_of(nic: &Nic) -> &str {
    nic.network_name().map_or("nat", dunlin_model::Name::as_str)
}

/// An optional setting of a vendor.
fn config(vendor: &str, key: &str, value: impl Display) -> String {
    let [key, value] = [key, &value.to_string()].map(|text| escaped_note(text).replace('"', "&quot;"));
    format!(r#"<{vendor}:Config ovf:required="false" {vendor}:key="{key}" {vendor}:value="{value}"/>"#)
}

/// Type and subtype of the controller for a bus, and how many drives VMware allows on one.
const fn controller_of(bus: DiskBus) -> (u32, &'static str, usize) {
    match bus {
        DiskBus::Ide => (IDE, "PIIX4", 2),
        DiskBus::Virtio | DiskBus::Scsi | DiskBus::Sata => (OTHER_STORAGE, "vmware.sata.ahci", 30),
        DiskBus::Pvscsi => (SCSI, "VirtualSCSI", 15),
        DiskBus::Mptsas => (SCSI, "lsilogicsas", 15),
    }
}

struct Xml {
    text: String,
    /// The number of items so far, which is the id of the last.
    items: usize,
}

/// A controller that has been written.
struct Written {
    kind: u32,
    subtype: &'static str,
    id: usize,
    drives: usize,
}

impl Xml {
    fn line(&mut self, depth: usize, line: impl Display) {
        writeln!(self.text, "{:indent$}{line}", "", indent = 2 * depth).expect("a String takes any text");
    }

    /// Writes an item, and returns its id. The schema wants its fields in the order of the alphabet.
    fn item(
        &mut self,
        kind: u32,
        name: &str,
        fields: &[(&str, &dyn Display)],
        extensions: &[String],
    ) -> usize {
        self.items += 1;
        let id = self.items;
        let mut fields = fields.to_vec();
        fields.extend([("ElementName", &name as &dyn Display), ("InstanceID", &id), ("ResourceType", &kind)]);
        fields.sort_by_key(|(field, _)| *field);
        self.line(3, if kind == OTHER { r#"<Item ovf:required="false">"# } else { "<Item>" });
        fields
            .iter()
            .for_each(|(field, value)| self.line(4, format_args!("<rasd:{field}>{value}</rasd:{field}>")));
        extensions.iter().for_each(|extension| self.line(4, extension));
        self.line(3, "</Item>");
        id
    }

    fn disk_sections(&mut self, disks: &[ExportedDisk]) {
        self.line(1, "<References>");
        for (disk, number) in disks.iter().zip(1..) {
            if let Some((name, _, bytes)) = &disk.file {
                self.line(
                    2,
                    format_args!(r#"<File ovf:id="file{number}" ovf:href="{name}" ovf:size="{bytes}"/>"#),
                );
            }
        }
        self.line(1, "</References>");
        self.line(1, "<DiskSection><Info>Disks</Info>");
        for (ExportedDisk { capacity_bytes, file }, number) in disks.iter().zip(1..) {
            let format = if matches!(file, Some((_, DiskFormat::Qcow2, _))) { QCOW2 } else { VMDK };
            let file = file.as_ref().map(|_| format!(r#" ovf:fileRef="file{number}""#)).unwrap_or_default();
            self.line(2, format_args!(r#"<Disk ovf:diskId="disk{number}" ovf:capacity="{capacity_bytes}"{file} ovf:format="{format}"/>"#));
        }
        self.line(1, "</DiskSection>");
    }

    /// CIM has no number for a 64-bit Windows in general. 103 is Server 2008 R2, which old readers know too.
    fn operating_system(&mut self, os: GuestOs) {
        let (id, vmware, vbox, name) = match os {
            GuestOs::Windows => (103, "windows9Server64Guest", "Windows2016_64", "Microsoft Windows"),
            GuestOs::Other => (102, "otherGuest64", "Other_64", "Other"),
        };
        self.line(2, format_args!(r#"<OperatingSystemSection ovf:id="{id}" vmw:osType="{vmware}">"#));
        self.line(3, format_args!("<Info>Guest</Info><Description>{name} (64-bit)</Description>"));
        self.line(3, format_args!(r#"<vbox:OSType ovf:required="false">{vbox}</vbox:OSType>"#));
        self.line(2, "</OperatingSystemSection>");
    }

    fn cpus_and_memory(&mut self, spec: &VmSpec) {
        let topology = spec.filled_topology();
        let (per_socket, threads) = (spec.cpus / topology.sockets, topology.threads);
        let topology = [
            format!(r#"<vmw:CoresPerSocket ovf:required="false">{per_socket}</vmw:CoresPerSocket>"#),
            format!(r#"<dunlin:ThreadsPerCore ovf:required="false">{threads}</dunlin:ThreadsPerCore>"#),
        ];
        self.item(
            CPU,
            "vCPUs",
            &[("AllocationUnits", &"hertz * 10^6"), ("VirtualQuantity", &spec.cpus)],
            &topology,
        );
        self.item(
            MEMORY,
            "Memory",
            &[("AllocationUnits", &"byte * 2^20"), ("VirtualQuantity", &spec.mem_mib)],
            &[],
        );
    }

    fn drives(&mut self, spec: &VmSpec) {
        let mut controllers = Vec::new();
        for (disk, number) in spec.disks.iter().zip(1..) {
            let (parent, unit) = self.attach(&mut controllers, disk.bus);
            let resource = format!("ovf:/disk/disk{number}");
            let fields: [(_, &dyn Display); 3] =
                [("AddressOnParent", &unit), ("HostResource", &resource), ("Parent", &parent)];
            self.item(DISK, disk.name.as_str(), &fields, &[config("dunlin", "dunlin.bus", disk.bus)]);
        }
        for drive in &spec.cdroms {
            let bus = dunlin_model::vm::Cdrom::bus(spec.machine).unwrap_or(DiskBus::Sata);
            let (parent, unit) = self.attach(&mut controllers, bus);
            let fields: [(_, &dyn Display); 3] =
                [("AddressOnParent", &unit), ("AutomaticAllocation", &false), ("Parent", &parent)];
            self.item(CD, drive.name.as_str(), &fields, &[]);
        }
    }

    /// The controller and the unit for the next drive on a bus. Writes a controller if none has room.
    fn attach(&mut self, controllers: &mut Vec<Written>, bus: DiskBus) -> (usize, usize) {
        let (kind, subtype, drives_max) = controller_of(bus);
        let found =
            controllers.iter().position(|written| written.subtype == subtype && written.drives < drives_max);
        let index = found.unwrap_or_else(|| {
            let address = controllers.iter().filter(|written| written.kind == kind).count();
            let id =
                self.item(kind, "Controller", &[("Address", &address), ("ResourceSubType", &subtype)], &[]);
            controllers.push(Written { kind, subtype, id, drives: 0 });
            controllers.len() - 1
        });
        let Written { id, drives, .. } = &mut controllers[index];
        let unit = *drives + usize::from(kind == SCSI && *drives >= SCSI_OWN_UNIT);
        *drives += 1;
        (*id, unit)
    }

    fn nic(&mut self, nic: &Nic, number: usize) {
        let (subtype, model) = match nic.model {
            NicModel::Virtio => ("E1000", "virtio"),
            NicModel::Rtl8139 => ("E1000", "rtl8139"),
            NicModel::E1000 => ("E1000", "e1000"),
            NicModel::E1000e => ("E1000e", "e1000e"),
            NicModel::Vmxnet3 => ("VmxNet3", "vmxnet3"),
        };
        let network = network_of(nic);
        let mut fields: Vec<(_, &dyn Display)> =
            vec![("AutomaticAllocation", &true), ("Connection", &network), ("ResourceSubType", &subtype)];
        fields.extend(nic.mac.as_ref().map(|mac| ("Address", mac as &dyn Display)));
        let mut extensions = vec![config("dunlin", "dunlin.model", model)];
        extensions.extend(nic.vlan.map(|vlan| config("dunlin", "dunlin.vlan", vlan)));
        extensions.extend((!nic.trunk.is_empty()).then(|| config("dunlin", "dunlin.trunk", &nic.trunk)));
        self.item(NIC, &format!("Network adapter {number}"), &fields, &extensions);
    }

    fn settings(&mut self, vm: &Vm) {
        let spec = &*vm.spec;
        if spec.tpm {
            self.item(OTHER, "TPM", &[("ResourceSubType", &"vmware.vtpm")], &[]);
        }
        let secure_boot = spec.uefi.as_ref().is_some_and(|uefi| uefi.secure_boot);
        for setting in [
            config("vmw", "firmware", if spec.uefi.is_some() { "efi" } else { "bios" }),
            config("vmw", "bootOptions.efiSecureBootEnabled", secure_boot),
            config("vmw", "uuid", spec.uuid.unwrap_or(vm.metadata.uid.0)),
            config("dunlin", "dunlin.arch", spec.arch()),
            config("dunlin", "dunlin.machine", spec.machine.as_str()),
            config("dunlin", "dunlin.ascending_slots", spec.addresses.ascending),
            config("dunlin", "dunlin.cpu_model", &spec.cpu_model),
            config("dunlin", "dunlin.local_clock", spec.clock == Clock::Local),
            config("dunlin", "dunlin.guest_agent", spec.guest_agent.is_some()),
            config("dunlin", "dunlin.generation_id", spec.generation_id),
            config("dunlin", "dunlin.rng", spec.rng),
            config("dunlin", "dunlin.watchdog", spec.watchdog),
            config("dunlin", "dunlin.title", &spec.title),
            config("dunlin", "dunlin.autostart", spec.autostart),
            config("dunlin", "dunlin.protected", spec.protected),
        ] {
            self.line(3, setting);
        }
        if let Some(start) = spec.start_order {
            self.line(3, config("dunlin", "dunlin.start_order", start.order));
            self.line(3, config("dunlin", "dunlin.start_delay_s", start.delay_s));
        }
        for (key, value) in &vm.metadata.labels {
            self.line(3, config("dunlin", &format!("dunlin.label.{key}"), value));
        }
    }
}
