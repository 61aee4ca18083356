//! Reads the disks and NICs of a command line. Each of them may be spread over two or three options. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use dunlin_model::vm::sector::LARGE_SECTOR_BYTES;
use dunlin_model::vm::{Disk, DiskBus, DiskFormat, DiskSource, MachineType, Nic, NicModel, NicNetwork};

use super::command_line::ProcessContext;
use super::options::Options;

/// Devices that this driver adds to each guest by itself.
const DEFAULT_DEVICES: &[&str] = &["pcie-root-port", "pvpanic-pci", "VGA"];
/// Block drivers that read a file or device as it is.
const FILE_DRIVERS: &[&str] = &["file", "host_device", "host_cdrom"];
/// Maximum number of block nodes above each other: a format on a file, with a view or filter between them.
const NODES_DEEP: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Devices {
    /// `-drive` and its short forms, in order.
    drives: Vec<Options>,
    /// `-blockdev`, by name.
    nodes: BTreeMap<String, Options>,
    /// `-netdev`, by id.
    ends: BTreeMap<String, Options>,
    /// `-device`, in order.
    devices: Vec<Options>,
    /// `-nic`, in order.
    nics: Vec<Options>,
    /// Whether an option is about the network or disables default devices. Otherwise QEMU adds a NIC.
    has_said_network: bool,
    /// Devices that a spec cannot express.
    pub(super) left_out: Vec<String>,
}

/// The content of a disk.
struct Bytes {
    path: String,
    format: Option<String>,
    read_only: bool,
}

impl Devices {
    /// Reads an option if it is about a device. Returns whether it was.
    pub(super) fn take(&mut self, option: &str, value: &str) -> bool {
        self.has_said_network |= matches!(option, "net" | "netdev" | "nic" | "nodefaults");
        match option {
            "drive" => self.drives.push(Options::read(value)),
            "hda" | "hdb" | "hdc" | "hdd" => {
                self.drive(value, "");
            }
            "cdrom" => self.drive(value, "media=cdrom,"),
            "blockdev" => {
                let node = Options::read(value);
                self.nodes.insert(node.get("node-name").unwrap_or_default().to_owned(), node);
            }
            "netdev" => {
                let end = Options::read(value);
                self.ends.insert(end.get("id").unwrap_or_default().to_owned(), end);
            }
            "device" => self.devices.push(Options::read(value)),
            "nic" => self.nics.push(Options::read(value)),
            _ => return false,
        }
        true
    }

    /// Reads a short form, which only has a path. `more` has the options that it stands for.
    pub(super) fn drive(&mut self, path: &str, more: &str) {
        self.drives.push(Options::read(&format!("{more}file={}", path.replace(',', ",,"))));
    }

    /// All disks. One that a spec cannot express is an error, since the guest would miss it when it is started again.
    pub(super) fn disks(
        &mut self,
        machine: MachineType,
        context: &ProcessContext<'_>,
    ) -> Result<Vec<Disk>, String> {
        let ata = if machine == MachineType::Q35 { DiskBus::Sata } else { DiskBus::Ide };
        let mut found = Vec::new();
        for drive in &self.drives {
            let bus = match drive.get("if") {
                None | Some("ide") => ata,
                Some("virtio") => DiskBus::Virtio,
                Some("none") => continue,
                Some(other) => return Err(format!("it has a disk with if={other}, which is not supported")),
            };
            found.push((bus, bytes_of_drive(drive)?, None));
        }
        for device in &self.devices {
            let Some(name) = device.get("drive") else { continue };
            let bus = match device.first_or("driver") {
                driver if driver.starts_with("virtio-blk") => DiskBus::Virtio,
                "ide-hd" | "ide-cd" | "ide-drive" => ata,
                "scsi-hd" => self.scsi_bus(device)?,
                other => return Err(format!("it has a disk on {other}, which is not supported")),
            };
            let drive = self.drives.iter().find(|drive| drive.get("id") == Some(name));
            let bytes = drive.map(bytes_of_drive).transpose()?.or_else(|| self.bytes_of_node(name));
            let is_cd = device.first_or("driver") == "ide-cd";
            let bytes = bytes.map(|bytes| Bytes { read_only: bytes.read_only || is_cd, ..bytes });
            let bytes = bytes.ok_or_else(|| format!("its disk {name} is not a file"))?;
            found.push((bus, bytes, sectors(device)?));
        }
        let mut counts = BTreeMap::new();
        let disk = |(bus, bytes, sector_bytes)| {
            disk(bus, bytes, &mut counts, context).map(|disk| Disk { sector_bytes, ..disk })
        };
        found.into_iter().map(disk).collect()
    }

    /// The bus of a SCSI disk: that of the controller which it names, or of the first one.
    fn scsi_bus(&self, disk: &Options) -> Result<DiskBus, String> {
        let named = disk.get("bus").map(|bus| bus.strip_suffix(".0").unwrap_or(bus));
        let mut controllers =
            self.devices.iter().filter(|device| named.is_none() || device.get("id") == named);
        let bus = controllers.find_map(|device| controller(device.first_or("driver")));
        bus.ok_or_else(|| "it has a disk on scsi-hd whose controller is not supported".to_owned())
    }

    /// Follows a block node down to its file. The first format on the way is that of the disk.
    fn bytes_of_node(&self, name: &str) -> Option<Bytes> {
        let (mut name, mut format, mut read_only) = (name, None, false);
        for _ in 0..NODES_DEEP {
            let node = self.nodes.get(name)?;
            let driver = node.get("driver")?;
            read_only |= node.is_on("read-only");
            if FILE_DRIVERS.contains(&driver) {
                let path = node.get("filename")?.to_owned();
                return Some(Bytes { path, format: format.or(Some("raw".to_owned())), read_only });
            }
            // `raw` may be a view of another format.
            format = Some(driver.to_owned()).filter(|driver| driver != "raw").or(format);
            if let Some(path) = node.get("file.filename") {
                return Some(Bytes {
                    path: path.to_owned(),
                    format: format.or(Some("raw".to_owned())),
                    read_only,
                });
            }
            name = node.get("file")?;
        }
        None
    }

    /// All NICs that a spec can express. The others are added to `left_out`.
    pub(super) fn nics(&mut self, machine: MachineType) -> Vec<Nic> {
        // QEMU's `default_nic` of each board. A microvm has none.
        let usual = if machine == MachineType::Q35 { "e1000e" } else { "e1000" };
        if !self.has_said_network && machine != MachineType::Microvm {
            self.nics.push(Options::read("user"));
        }
        let mut found = Vec::new();
        for device in &self.devices {
            let driver = device.first_or("driver");
            let end = device.get("netdev").and_then(|id| self.ends.get(id));
            match (end, model(driver), end.and_then(network)) {
                (_, Some(model), Some(network)) => found.push(nic(device, model, network)),
                (None, _, _) if device.get("drive").is_some() || DEFAULT_DEVICES.contains(&driver) => {}
                _ => self.left_out.push(format!("-device {driver}")),
            }
        }
        for told in self.nics.iter().filter(|told| told.first != "none") {
            let name = told.get("model").unwrap_or(usual);
            match (model(name), network(told)) {
                (Some(model), Some(network)) => found.push(nic(told, model, network)),
                (None, Some(_)) => self.left_out.push(format!("-nic {},model={name}", told.first)),
                _ => self.left_out.push(format!("-nic {}", told.first)),
            }
        }
        found
    }
}

/// The size of its sectors, bytes. `None`: 512, as on nearly all disks.
fn sectors(device: &Options) -> Result<Option<u32>, String> {
    match device.get("logical_block_size") {
        None | Some("0" | "512") => Ok(None),
        Some("4096" | "4k" | "4K") => Ok(Some(LARGE_SECTOR_BYTES)),
        Some(other) => Err(format!("it has a disk with sectors of {other} bytes, which is not supported")),
    }
}

fn bytes_of_drive(drive: &Options) -> Result<Bytes, String> {
    let path = drive.get("file").unwrap_or_default();
    if drive.is_on("snapshot") {
        return Err(format!("its disk {path} discards all changes (snapshot=on)"));
    }
    Ok(Bytes {
        path: path.to_owned(),
        format: drive.get("format").map(str::to_owned),
        read_only: drive.is_on("readonly") || drive.is_on("read-only") || drive.get("media") == Some("cdrom"),
    })
}

/// A disk with the name that Linux would give it.
fn disk(
    bus: DiskBus,
    bytes: Bytes,
    counts: &mut BTreeMap<&'static str, usize>,
    context: &ProcessContext<'_>,
) -> Result<Disk, String> {
    let name = bus.disk_name(*counts.entry(bus.prefix()).and_modify(|count| *count += 1).or_default());
    let Bytes { path, format, read_only } = bytes;
    if path.is_empty() {
        return Err(format!("its drive {name} is empty"));
    }
    if path.contains("://") || path.starts_with("nbd:") || path.starts_with("json:") {
        return Err(format!("its disk {name} is not a file: {path}"));
    }
    let path = context.cwd.join(path.strip_prefix("file:").unwrap_or(&path));
    let format = disk_format(&format.unwrap_or_else(|| (context.format)(&path)), &path)?;
    let source = DiskSource::Path(path.display().to_string());
    Ok(Disk { bus, format, read_only, ..Disk::new(name, source) })
}

fn disk_format(name: &str, path: &Path) -> Result<DiskFormat, String> {
    let all = [DiskFormat::Qcow2, DiskFormat::Raw, DiskFormat::Vmdk];
    let found = all.into_iter().find(|format| format.as_str() == name);
    found.ok_or_else(|| format!("{} has the unsupported format {name}", path.display()))
}

fn controller(driver: &str) -> Option<DiskBus> {
    match driver {
        driver if driver.starts_with("virtio-scsi") => Some(DiskBus::Scsi),
        "pvscsi" => Some(DiskBus::Pvscsi),
        "mptsas1068" => Some(DiskBus::Mptsas),
        _ => None,
    }
}

fn model(driver: &str) -> Option<NicModel> {
    match driver {
        driver if driver.starts_with("virtio-net") || driver == "virtio" => Some(NicModel::Virtio),
        "e1000" | "e1000-82540em" => Some(NicModel::E1000),
        "rtl8139" => Some(NicModel::Rtl8139),
        "vmxnet3" => Some(NicModel::Vmxnet3),
        _ => None,
    }
}

fn network(end: &Options) -> Option<NicNetwork> {
    match end.first_or("type") {
        "user" => Some(NicNetwork::User),
        "tap" => end.get("ifname").map(|name| NicNetwork::Tap(name.to_owned())),
        _ => None,
    }
}

fn nic(told: &Options, model: NicModel, network: NicNetwork) -> Nic {
    Nic { mac: told.get("mac").and_then(|mac| mac.parse().ok()), model, network, ..Default::default() }
}
