//! Writes the disks and drives.

use dunlin_model::Name;
use dunlin_model::vm::{
    Cdrom, Disk, DiskBus, DiskLimits, DiskSource, FileRef, MachineType, NetworkDisk, Server,
};

use super::{Writer, escaped};
use crate::scsi::Controllers;
use crate::{XmlError, network_disk};

/// Names of pools in a document that stand for images and empty disks.
const OWN_POOLS: [&str; 2] = ["image", "empty"];

impl Writer<'_> {
    /// Writes the disks, and the SCSI controllers that they are on.
    pub(super) fn disks(&mut self, disks: &[Disk]) -> Result<(), XmlError> {
        let scsi = Controllers::of(disks);
        for (index, disk) in disks.iter().enumerate() {
            self.disk(disk, scsi.address(disk, &disks[..index]))?;
        }
        scsi.elements().for_each(|controller| self.line(2, format_args!("{controller}")));
        Ok(())
    }

    fn disk(&mut self, disk: &Disk, address: Option<String>) -> Result<(), XmlError> {
        let (kind, source) = match &disk.source {
            DiskSource::Path(path) => self.at_path("spec.disks.source", path)?,
            DiskSource::Image(name) => ("volume", format!("pool='image' volume='{name}'")),
            DiskSource::EmptyMib(mib) => ("volume", format!("pool='empty' volume='{mib}MiB'")),
            DiskSource::Volume(name) => {
                let pool = disk.pool.as_ref().map(Name::as_str).filter(|pool| !OWN_POOLS.contains(pool));
                ("volume", format!("pool='{}' volume='{name}'", pool.unwrap_or("volume")))
            }
            DiskSource::Url(disk) => ("network", network_disk::attributes(disk)),
            DiskSource::Backup(from) => ("volume", format!("pool='backup' volume='{from}'")),
        };
        self.line(2, format_args!("<disk type='{kind}' device='disk'>"));
        let cache = Some(disk.cache).filter(|cache| !cache.is_default());
        let cache = cache.map(|cache| format!(" cache='{}'", cache.as_str())).unwrap_or_default();
        // Storage that several hosts reach usually comes back after a failure, so the guest is paused until then.
        let is_halted = disk.is_shared() && self.host.is_some_and(|host| matches!(host.kind, "qemu" | "kvm"));
        let policy = if is_halted { " error_policy='stop' rerror_policy='stop'" } else { "" };
        self.line(3, format_args!("<driver name='qemu' type='{}'{cache}{policy}/>", disk.format.as_str()));
        self.disk_source(disk, &source);
        let is_xen = self.host.is_some_and(|host| host.kind == "xen") && disk.bus == DiskBus::Virtio;
        let bus = match disk.bus {
            _ if is_xen => "xen".to_owned(),
            bus if bus.is_scsi() => "scsi".to_owned(),
            bus => bus.to_string(),
        };
        self.line(3, format_args!("<target dev='{}' bus='{bus}'/>", disk.name));
        if disk.read_only {
            self.line(3, format_args!("<readonly/>"));
        }
        // In a document for users this also means that all hosts reach the disk. A hypervisor would not lock such a disk against other
        // writers.
        if disk.shareable || disk.shared && self.host.is_none() {
            self.line(3, format_args!("<shareable/>"));
        }
        if let Some(bytes) = disk.sector_bytes {
            self.line(
                3,
                format_args!("<blockio logical_block_size='{bytes}' physical_block_size='{bytes}'/>"),
            );
        }
        if !disk.serial.is_empty() {
            self.line(3, format_args!("<serial>{}</serial>", escaped("spec.disks.serial", &disk.serial)?));
        }
        self.boot_order(disk.boot_order);
        self.limits(&disk.limits);
        address.into_iter().for_each(|address| self.line(3, format_args!("{address}")));
        self.line(2, format_args!("</disk>"));
        Ok(())
    }

    /// Writes the `<source>` with these attributes, and the servers of a disk on the network.
    fn disk_source(&mut self, disk: &Disk, source: &str) {
        match disk.network().map(NetworkDisk::servers).unwrap_or_default() {
            [] => self.line(3, format_args!("<source {source}/>")),
            servers => {
                self.line(3, format_args!("<source {source}>"));
                for Server { host, port } in servers {
                    self.line(4, format_args!("<host name='{host}' port='{port}'/>"));
                }
                self.line(3, format_args!("</source>"));
            }
        }
    }

    fn limits(&mut self, limits: &DiskLimits) {
        if !limits.is_none() {
            self.line(3, format_args!("<iotune>"));
            for (name, rate) in rates(limits) {
                if rate > 0 {
                    self.line(4, format_args!("<{name}>{rate}</{name}>"));
                }
            }
            self.line(3, format_args!("</iotune>"));
        }
    }

    /// The type of a disk with that path, and the attribute of its `<source>`.
    fn at_path(&self, field: &'static str, path: &str) -> Result<(&'static str, String), XmlError> {
        let is_device = path.starts_with("/dev/") && !path.starts_with("/dev/shm/");
        let (kind, attribute) = match is_device && self.host.is_none_or(|host| host.devices) {
            true => ("block", "dev"),
            false => ("file", "file"),
        };
        Ok((kind, format!("{attribute}='{}'", escaped(field, path)?)))
    }

    /// For the medium in a drive: the type of its disk, and the attributes of its `<source>`.
    fn in_drive(&self, field: &'static str, medium: &FileRef) -> Result<(&'static str, String), XmlError> {
        match medium {
            FileRef::Path(path) => self.at_path(field, path),
            FileRef::Image(name) => Ok(("volume", format!("pool='image' volume='{name}'"))),
        }
    }

    pub(super) fn drive(&mut self, drive: &Cdrom, machine: MachineType) -> Result<(), XmlError> {
        let (kind, source) = match &drive.medium {
            None => ("file", None),
            Some(medium) => {
                let (kind, source) = self.in_drive("spec.cdroms.medium", medium)?;
                (kind, Some(source))
            }
        };
        self.line(2, format_args!("<disk type='{kind}' device='cdrom'>"));
        self.line(3, format_args!("<driver name='qemu' type='raw'/>"));
        if let Some(source) = source {
            self.line(3, format_args!("<source {source}/>"));
        }
        let bus = Cdrom::bus(machine).unwrap_or_default();
        self.line(3, format_args!("<target dev='{}' bus='{bus}'/>", drive.name));
        self.boot_order(drive.boot_order);
        self.line(3, format_args!("<readonly/>"));
        self.line(2, format_args!("</disk>"));
        Ok(())
    }

    pub(super) fn floppy(&mut self, disk: &FileRef) -> Result<(), XmlError> {
        let (kind, source) = self.in_drive("spec.floppy", disk)?;
        self.line(2, format_args!("<disk type='{kind}' device='floppy'>"));
        self.line(3, format_args!("<driver name='qemu' type='raw'/>"));
        self.line(3, format_args!("<source {source}/>"));
        self.line(3, format_args!("<target dev='fda' bus='fdc'/>"));
        self.line(3, format_args!("<readonly/>"));
        self.line(2, format_args!("</disk>"));
        Ok(())
    }
}

/// The limits of a disk, with libvirt's names and units.
fn rates(limits: &DiskLimits) -> [(&'static str, u64); 6] {
    [
        ("total_bytes_sec", limits.mib_s << 20),
        ("read_bytes_sec", limits.read_mib_s << 20),
        ("write_bytes_sec", limits.write_mib_s << 20),
        ("total_iops_sec", limits.iops),
        ("read_iops_sec", limits.read_iops),
        ("write_iops_sec", limits.write_iops),
    ]
}
