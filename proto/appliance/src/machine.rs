//! A VM as its file describes it, in terms that all formats share.

use dunlin_model::Labels;
use dunlin_model::invalid::shortened;
use dunlin_model::network::Ranges;
use dunlin_model::passthrough::{DeviceRequest, HostBus, REQUESTS_MAX};
use dunlin_model::vm::serial::is_smbios;
use dunlin_model::vm::{DiskBus, DiskFormat, Mac, MachineType, NicModel, Topology, VmSpec};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{Loss, Remark};

/// Longest text from a file that a remark repeats, bytes.
const SUBJECT_BYTES_MAX: usize = 120;
/// Longest message of a remark, bytes. It may contain a text from the file.
const MESSAGE_BYTES_MAX: usize = 600;

/// Remarks that several formats have.
pub(crate) const KEEPS_WRITES: &str =
    "the disk used to discard its changes at power-off, but is now persistent";
pub(crate) const NO_DISK_IDS: &str = "disks lose their serial numbers, and so their names in /dev/disk/by-id";
pub(crate) const NO_SMBIOS: &str =
    "the guest sees different SMBIOS data, which may affect licensing; `dunlin vm set --smbios` sets it";
pub(crate) const NESTED: &str = "the guest can run VMs only if its CPU model and its host allow it";
pub(crate) const NO_SHARES: &str = "CPU and memory limits and reservations are not supported";

/// A VM of another hypervisor.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// Its name there. Empty: it has none.
    pub(crate) name: String,
    pub(crate) labels: Labels,
    /// The settings that need no translation. Machine type, disks, drives and NICs are below.
    pub(crate) spec: VmSpec,
    /// None: the hypervisor has neither of QEMU's chipsets.
    pub(crate) chipset: Option<MachineType>,
    /// In boot order.
    pub(crate) disks: Vec<SourceDisk>,
    /// The disk with the UEFI variables.
    pub(crate) efi_disk: Option<DiskData>,
    pub(crate) cdroms: usize,
    pub(crate) nics: Vec<SourceNic>,
    /// The key of the card that is tried before the disks. If no card has it, that is the first.
    pub(crate) boot_nic: Option<String>,
    pub(crate) remarks: Vec<Remark>,
}

impl Machine {
    pub(crate) fn new(name: &str, mem_mib: u64) -> Self {
        Self {
            name: name.trim().to_owned(),
            labels: Labels::new(),
            spec: VmSpec::new(mem_mib),
            chipset: None,
            disks: Vec::new(),
            efi_disk: None,
            cdroms: 0,
            nics: Vec::new(),
            boot_nic: None,
            remarks: Vec::new(),
        }
    }

    pub(crate) fn remark(&mut self, loss: Loss, subject: &str, message: impl AsRef<str>) {
        let subject = shortened(subject.trim(), SUBJECT_BYTES_MAX).into_owned();
        let message = shortened(message.as_ref(), MESSAGE_BYTES_MAX).into_owned();
        self.remarks.push(Remark { loss, subject, message });
    }

    /// Sets the vCPUs. Each socket has `per_socket` of them, which counts `threads` for each core.
    pub(crate) fn set_cpus(&mut self, cpus: u32, per_socket: u32, threads: u32) {
        let topology = Topology { sockets: cpus.checked_div(per_socket).unwrap_or_default(), threads };
        self.spec.cpus = cpus;
        if topology.cores(cpus).is_some() && cpus.is_multiple_of(per_socket) {
            self.spec.topology = topology;
        } else if cpus > 0 {
            self.remark(
                Loss::Change,
                "CPU topology",
                format!("{cpus} vCPUs do not fit it, so they are placed in one socket"),
            );
        }
    }

    /// Keeps a text of SMBIOS, or lists it as lost.
    pub(crate) fn set_smbios(&mut self, subject: &str, key: &str, text: &str) {
        if is_smbios(key, text) {
            self.spec.smbios.insert(key.to_owned(), text.to_owned());
        } else {
            self.remark(Loss::Part, subject, NO_SMBIOS);
        }
    }

    /// Requests a device of a class that is named after `source`.
    pub(crate) fn add_host_device(&mut self, subject: &str, bus: HostBus, source: &str, mac: Option<Mac>) {
        let Some(request) =
            DeviceRequest::imported(bus, source).filter(|_| self.spec.devices.len() < REQUESTS_MAX)
        else {
            return self.remark(
                Loss::Part,
                subject,
                format!("add up to {REQUESTS_MAX} host devices with `dunlin vm set --device`"),
            );
        };
        let class = &request.class;
        let message = format!(
            "the VM starts once there is a device class {class}, or after `dunlin vm set --no-device {class}`"
        );
        self.remark(Loss::Change, subject, message);
        self.spec.devices.push(DeviceRequest { mac, ..request });
    }

    /// Adds a CD-ROM drive. Its medium is not imported.
    pub(crate) fn add_cdrom(&mut self, subject: &str, medium: Option<&str>) {
        self.cdroms += 1;
        if let Some(medium) = medium {
            let name = medium.rsplit(['/', '\\', ']']).next().unwrap_or_default().trim();
            self.remark(
                Loss::Detail,
                subject,
                format!("the drive is empty; import {name} with `dunlin image import`"),
            );
        }
    }

    /// The MAC address of a card. An invalid one is replaced, with a remark.
    pub(crate) fn mac(&mut self, subject: &str, text: Option<&str>) -> Option<Mac> {
        let text = text.filter(|text| !text.trim().is_empty())?;
        let mac = crate::text::mac(text);
        if mac.is_none() {
            self.remark(
                Loss::Change,
                subject,
                format!("{text:?} is not a valid MAC address, and is replaced"),
            );
        }
        mac
    }

    /// The model of a card, by the name that any hypervisor has for it.
    pub(crate) fn nic_model(&mut self, subject: &str, name: &str) -> NicModel {
        match name.trim().to_lowercase().as_str() {
            "virtio" | "virtio-net" | "virtio-net-pci" => NicModel::Virtio,
            "e1000" | "e1000-82540em" | "82540em" => NicModel::E1000,
            "e1000e" => NicModel::E1000e,
            "rtl8139" => NicModel::Rtl8139,
            "vmxnet3" => NicModel::Vmxnet3,
            _ => {
                self.remark(Loss::Change, subject, format!("the card is an e1000 instead of a {name}"));
                NicModel::E1000
            }
        }
    }
}

/// What a disk is attached to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Controller {
    Bus(DiskBus),
    /// A controller that VMs cannot have, by its name.
    Other(String),
}

impl Controller {
    /// A SCSI controller, by the name that any hypervisor has for it.
    pub(crate) fn scsi(name: &str) -> Self {
        match name.trim().to_lowercase().as_str() {
            "pvscsi" | "virtualscsi" => Self::Bus(DiskBus::Pvscsi),
            "lsisas1068" | "lsilogicsas" | "mptsas1068" => Self::Bus(DiskBus::Mptsas),
            name if name.starts_with("virtio") => Self::Bus(DiskBus::Scsi),
            "" => Self::Other("SCSI".to_owned()),
            name => Self::Other(format!("the SCSI controller {name}")),
        }
    }

    pub(crate) fn nvme() -> Self {
        Self::Other("NVMe".to_owned())
    }
}

/// A disk.
#[derive(Clone, Debug)]
pub(crate) struct SourceDisk {
    /// What the file calls it, such as `scsi0`.
    pub(crate) key: String,
    pub(crate) controller: Controller,
    /// None: the disk is empty.
    pub(crate) data: Option<DiskData>,
    /// None: only its data tell.
    pub(crate) size_bytes: Option<u64>,
    /// Name of the storage or datastore that it is in.
    pub(crate) storage: Option<String>,
    pub(crate) read_only: bool,
    pub(crate) serial: String,
}

impl SourceDisk {
    pub(crate) fn new(key: &str, controller: Controller, data: Option<DiskData>) -> Self {
        Self {
            key: key.to_owned(),
            controller,
            data,
            size_bytes: None,
            storage: None,
            read_only: false,
            serial: String::new(),
        }
    }
}

/// Where the data of a disk are. All of these are texts of the descriptor, which must not be trusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ImportDiskData")]
pub enum DiskData {
    /// A file, whose content tells its format. It may be compressed with gzip, and in chunks named `FILE.000000000` and so on.
    File(String),
    /// A volume of Proxmox VE.
    Volume {
        /// `STORAGE:NAME`, or a path.
        id: String,
        /// Its format. The content does not tell: a guest can write any header to a raw disk.
        format: DiskFormat,
    },
    /// The device with this name in the vzdump backup that the descriptor is from.
    Device(String),
}

/// A network card.
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceNic {
    /// What the file calls it, such as `net0`.
    pub(crate) key: String,
    pub(crate) model: NicModel,
    pub(crate) mac: Option<Mac>,
    /// Name of its port group, bridge or kind of connection.
    pub(crate) network: String,
    pub(crate) vlan: Option<u16>,
    pub(crate) trunk: Ranges,
    pub(crate) link_down: bool,
}
