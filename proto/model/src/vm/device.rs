//! Disks of a VM.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fields::{self, Fields as _};
use super::{BackupDisk, DiskAuth, DiskCache, DiskLimits, MachineType, NetworkDisk};
use crate::image::ImageFormat;
use crate::invalid::in_range;
use crate::local_pool::is_local;
use crate::{Incarnation, Invalid, Level, Name};

/// Allowed size of an empty disk, MiB: up to 64 TiB.
pub const DISK_MIB: std::ops::RangeInclusive<u64> = 1..=64 << 20;
/// Longest path on a host, bytes: Linux's PATH_MAX.
pub const PATH_MAX: usize = 4095;

/// One disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(transform = fields::annotate::<Self>)]
pub struct Disk {
    /// Name of the disk, as the guest would call it: `vda`, `sda`, `hda`.
    pub name: Name,
    /// Bus that the disk is attached to.
    #[serde(default)]
    pub bus: DiskBus,
    /// Format of the disk on the host.
    #[serde(default)]
    pub format: DiskFormat,
    /// Where the data of the disk comes from.
    pub source: DiskSource,
    /// Every host reaches the same file under this path, so that migrations do not copy it. Only for a path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The guest cannot write to the disk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Size that the disk is grown to, MiB. None: the size of its source. The size of an empty disk is set in its
    /// source, that of a volume in the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u64>,
    /// Limits of the throughput.
    #[serde(default, skip_serializing_if = "DiskLimits::is_none")]
    pub limits: DiskLimits,
    /// The file at the path tells its format itself, and `format` does not count. A file that builds on others is refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub detect_format: bool,
    /// Storage pool that the disk is kept in, so that the VM can run on every host that has the pool. None: on the host
    /// itself, or in the pool of its volume. Not for a path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Name>,
    /// How the host caches the disk.
    #[serde(default, skip_serializing_if = "DiskCache::is_default")]
    pub cache: DiskCache,
    /// How hosts log in to the server of a disk on the network. None: without a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<DiskAuth>,
    /// The disk contains only what differs from its image. It reads the rest from a copy of the image that its storage pool keeps for all
    /// such disks. Only for an image in a pool, in the format qcow2; a volume sets it itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub linked: bool,
    /// Size of the sectors that the guest sees, bytes: 512 or 4096. None: 512, or that of its volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sector_bytes: Option<u32>,
    /// Other VMs may write to the disk at the same time. A volume sets it itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shareable: bool,
    /// Serial number that the guest sees, up to 36 characters; virtio, SATA and IDE show the first 20.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub serial: String,
    /// Its place in the boot order; lower numbers go first. None: after those that have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_order: Option<u32>,
}

impl Disk {
    /// A disk with default settings: on virtio, in qcow2, not shared.
    #[must_use]
    pub fn new(name: Name, source: DiskSource) -> Self {
        let (bus, format) = (DiskBus::default(), DiskFormat::default());
        Self {
            name,
            bus,
            format,
            source,
            shared: false,
            read_only: false,
            size_mib: None,
            limits: DiskLimits::default(),
            detect_format: false,
            pool: None,
            cache: DiskCache::default(),
            auth: None,
            linked: false,
            sector_bytes: None,
            shareable: false,
            serial: String::new(),
            boot_order: None,
        }
    }

    /// The lowest feature level at which every controller and agent can read it.
    pub(super) fn level(&self) -> Level {
        let of_uid = self.backup().and_then(|from| from.uid).map(|_| Level::BACKUP_UIDS);
        let of_bus = self.bus.is_scsi().then_some(Level::MORE_DEVICES);
        of_uid.max(of_bus).unwrap_or_default().max(self.source.level()).max(self.field_level())
    }

    /// Can other hosts reach the same data, so that a migration does not copy it?
    #[must_use]
    pub fn is_shared(&self) -> bool {
        let is_pooled = self.pool.is_some() || self.volume().is_some();
        self.shared || self.network().is_some() || is_pooled && !self.is_local_volume()
    }

    /// Is it a volume in the pool `local`, which only one host has? For a disk that is no volume this says nothing about its place.
    #[must_use]
    pub fn is_local_volume(&self) -> bool {
        self.pool.as_ref().is_some_and(is_local)
    }

    /// The requested size, MiB. It is in the source of an empty disk, and in `size_mib` of others.
    #[must_use]
    pub fn asked_mib(&self) -> Option<u64> {
        match self.source {
            DiskSource::EmptyMib(mib) => Some(mib),
            DiskSource::Image(_)
            | DiskSource::Path(_)
            | DiskSource::Volume(_)
            | DiskSource::Url(_)
            | DiskSource::Backup(_) => self.size_mib,
        }
    }

    /// The disk with this requested size.
    #[must_use]
    pub fn sized(&self, mib: Option<u64>) -> Self {
        match (&self.source, mib) {
            (DiskSource::EmptyMib(_), Some(mib)) => {
                Self { source: DiskSource::EmptyMib(mib), ..self.clone() }
            }
            _ => Self { size_mib: mib, ..self.clone() },
        }
    }

    /// Is `wanted` the same disk with another size, and perhaps other limits?
    #[must_use]
    pub fn grows_to(&self, wanted: &Self) -> bool {
        self.asked_mib() != wanted.asked_mib() && self.becomes(wanted)
    }

    /// Is `wanted` the same disk, so that its size and limits can change in place?
    #[must_use]
    pub fn becomes(&self, wanted: &Self) -> bool {
        Self {
            limits: wanted.limits,
            serial: wanted.serial.clone(),
            boot_order: wanted.boot_order,
            ..self.sized(wanted.asked_mib())
        } == *wanted
    }

    /// Refuses another storage pool for an existing disk, because changing the spec does not move its data.
    pub(super) fn refuse_moving(&self, before: &Self) -> Result<(), Invalid> {
        if self.pool == before.pool {
            return self.refuse_relinking(before);
        }
        let place = |disk: &Self| {
            disk.pool.as_ref().map_or_else(|| "the VM's host".to_owned(), |pool| format!("pool {pool}"))
        };
        let problem = format!("the disk is on {}, and cannot be moved to {}", place(before), place(self));
        Err(Invalid::new("pool", problem, "its current place; `dunlin vm migrate --pool` moves it"))
    }

    /// Refuses a smaller size for the same data, because the guest's file system extends to the end of the disk.
    pub(super) fn refuse_shrinking(&self, before: &Self) -> Result<(), Invalid> {
        let (Some(asked), Some(had)) = (self.asked_mib(), before.asked_mib()) else { return Ok(()) };
        if asked == had || self.sized(Some(had)).source != before.source {
            return Ok(());
        }
        if asked < had {
            let problem = format!("{asked} MiB is less than the {had} MiB it has, and disks cannot shrink");
            return Err(Invalid::new(self.size_field(), problem, format!("{had} and more")));
        }
        self.refuse_fixed()
    }

    fn size_field(&self) -> &'static str {
        if matches!(self.source, DiskSource::EmptyMib(_)) { "source.empty_mib" } else { "size_mib" }
    }

    fn refuse_fixed(&self) -> Result<(), Invalid> {
        let refuse = |problem| Err(Invalid::new(self.size_field(), problem, "its current size"));
        match self {
            Self { format: DiskFormat::Vmdk, .. } => refuse("a vmdk cannot be grown"),
            Self { read_only: true, .. } => refuse("a read-only disk cannot be grown"),
            _ => Ok(()),
        }
    }

    /// Is the disk a file that is made for its VM, and deleted with it?
    #[must_use]
    pub const fn is_own(&self) -> bool {
        matches!(self.source, DiskSource::Image(_) | DiskSource::EmptyMib(_) | DiskSource::Backup(_))
    }

    /// Have both disks the same source? The size of an empty disk does not count.
    #[must_use]
    pub fn has_source_of(&self, other: &Self) -> bool {
        let is_empty = |disk: &Self| matches!(disk.source, DiskSource::EmptyMib(_));
        self.source == other.source || is_empty(self) && is_empty(other)
    }

    /// The volume, if the disk is one.
    #[must_use]
    pub fn volume(&self) -> Option<&Name> {
        if let DiskSource::Volume(name) = &self.source { Some(name) } else { None }
    }

    /// The disk in a backup from which this one is made, if there is one.
    #[must_use]
    pub fn backup(&self) -> Option<&BackupDisk> {
        if let DiskSource::Backup(from) = &self.source { Some(from) } else { None }
    }

    /// Path of the disk's file, if the spec names it by a path.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        if let DiskSource::Path(path) = &self.source { Some(path) } else { None }
    }

    /// Path of the disk's file, if the guest can write to it and it is on one host only.
    #[must_use]
    pub fn own_path(&self) -> Option<&str> {
        match &self.source {
            DiskSource::Path(path) if !self.shared && !self.read_only => Some(path),
            _ => None,
        }
    }

    /// The name that the file at `path` gets when `vm` runs on another host after this one ran it as `incarnation`. The file is out of date
    /// then, and must not be used as the disk.
    #[must_use]
    pub fn left_behind(path: &str, vm: &Name, incarnation: Incarnation) -> String {
        format!("{path}.stale-{vm}-{incarnation}")
    }

    pub(super) fn validate(&self, machine: MachineType) -> Result<(), Invalid> {
        self.validate_bus(machine)?;
        if self.shared && !matches!(self.source, DiskSource::Path(_)) {
            return Err(Invalid::new(
                "shared",
                "only a path can be shared",
                "source.path on storage that every host sees",
            ));
        }
        if self.detect_format && self.path().is_none() {
            return Err(Invalid::new(
                "detect_format",
                "only the file of a path has a format",
                "a source.path",
            ));
        }
        if self.pool.is_some() && self.path().is_some() {
            return Err(Invalid::new("pool", "a path is in no pool", "an image or an empty disk"));
        }
        self.validate_linked()?;
        self.validate_sectors()?;
        self.validate_shareable()?;
        self.validate_network()?;
        self.limits.validate().map_err(|e| e.under("limits"))?;
        self.validate_size()?;
        match &self.source {
            DiskSource::Image(_) | DiskSource::Volume(_) | DiskSource::Url(_) | DiskSource::Backup(_) => {
                Ok(())
            }
            DiskSource::Path(path) => validate_path("source.path", path),
            DiskSource::EmptyMib(size) => in_range("source.empty_mib", *size, DISK_MIB),
        }
    }

    fn validate_bus(&self, machine: MachineType) -> Result<(), Invalid> {
        if !machine.has_bus(self.bus) {
            let problem = format!("machine {} has no {} bus", machine.as_str(), self.bus);
            return Err(Invalid::new(
                "bus",
                problem,
                match machine {
                    MachineType::Virt | MachineType::Pseries => "virtio or scsi",
                    _ => "virtio everywhere, sata on q35, ide on pc; scsi, pvscsi and mptsas on both",
                },
            ));
        }
        Ok(())
    }

    fn validate_size(&self) -> Result<(), Invalid> {
        let Some(mib) = self.size_mib else { return Ok(()) };
        if matches!(self.source, DiskSource::EmptyMib(_)) {
            return Err(Invalid::new(
                "size_mib",
                "the size of an empty disk is set by its source",
                "source.empty_mib",
            ));
        }
        in_range("size_mib", mib, DISK_MIB)?;
        // For a volume `size_mib` only states its size, and requests nothing.
        if self.volume().is_none() {
            self.refuse_fixed()?;
        }
        Ok(())
    }
}

/// Bus of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskBus {
    /// Paravirtual.
    #[default]
    Virtio,
    /// AHCI, on q35.
    Sata,
    /// Parallel ATA, on pc: at most four.
    Ide,
    /// SCSI with a paravirtual controller (virtio-scsi).
    Scsi,
    /// SCSI with VMware's paravirtual controller.
    Pvscsi,
    /// SCSI with an LSI SAS1068 controller, which VMware calls LSI Logic SAS.
    Mptsas,
}

impl DiskBus {
    /// The buses whose disks are on a SCSI controller.
    pub const SCSI: [Self; 3] = [Self::Scsi, Self::Pvscsi, Self::Mptsas];

    /// Are its disks on a SCSI controller?
    #[must_use]
    pub fn is_scsi(self) -> bool {
        Self::SCSI.contains(&self)
    }

    /// Can its disks be added to a running guest, and removed from it? On SCSI the guest needs the controller already.
    #[must_use]
    pub const fn is_hot_pluggable(self) -> bool {
        matches!(self, Self::Virtio | Self::Scsi | Self::Pvscsi)
    }

    /// How the names of its disks begin in Linux.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Virtio => "vd",
            Self::Ide => "hd",
            Self::Sata | Self::Scsi | Self::Pvscsi | Self::Mptsas => "sd",
        }
    }

    /// The usual name of the disk with this index: `sda` to `sdz`, then `sdaa`.
    #[must_use]
    pub fn disk_name(self, index: usize) -> Name {
        format!("{}{}", self.prefix(), letters(index)).parse().expect("at most 16 letters")
    }
}

/// Counts `a` to `z`, then `aa`.
fn letters(index: usize) -> String {
    let mut text = (index / 26).checked_sub(1).map(letters).unwrap_or_default();
    text.extend(('a'..='z').nth(index % 26));
    text
}

impl fmt::Display for DiskBus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Virtio => "virtio",
            Self::Sata => "sata",
            Self::Ide => "ide",
            Self::Scsi => "scsi",
            Self::Pvscsi => "pvscsi",
            Self::Mptsas => "mptsas",
        })
    }
}

/// Format of a disk on the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskFormat {
    /// QEMU copy-on-write.
    #[default]
    Qcow2,
    /// Raw: byte for byte.
    Raw,
    /// VMware.
    Vmdk,
}

impl DiskFormat {
    /// QEMU's name of the format.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Qcow2 => "qcow2",
            Self::Raw => "raw",
            Self::Vmdk => "vmdk",
        }
    }
}

impl From<ImageFormat> for DiskFormat {
    fn from(format: ImageFormat) -> Self {
        match format {
            ImageFormat::Raw => Self::Raw,
            ImageFormat::Qcow2 => Self::Qcow2,
            ImageFormat::Vmdk => Self::Vmdk,
        }
    }
}

/// Where the data of a disk comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskSource {
    /// A copy of an imported image, created on the host at the first start.
    Image(Name),
    /// An existing file: an absolute path on the host. Never deleted with the VM.
    Path(String),
    /// An empty disk of this size in MiB, created on the host at the first start.
    EmptyMib(u64),
    /// A volume, by name. It stays when the VM is deleted. Size, format and pool are those of the volume.
    Volume(Name),
    /// A disk on the network, which every host reaches: `iscsi://HOST[:PORT]/TARGET/LUN`, `nbd://HOST[:PORT]/EXPORT`,
    /// `rbd:POOL/IMAGE` or `rbd://HOST[:PORT][;HOST...]/POOL/IMAGE`. Never deleted with the VM.
    Url(NetworkDisk),
    /// What was on a disk when a backup was made, written to a disk of the VM's own at the first start.
    Backup(BackupDisk),
}

impl DiskSource {
    pub(crate) const fn level(&self) -> Level {
        match self {
            Self::Image(_) | Self::Path(_) | Self::EmptyMib(_) => Level::OLDEST,
            Self::Volume(_) => Level::VOLUMES,
            Self::Url(_) => Level::NETWORK_DISKS,
            Self::Backup(_) => Level::BACKUPS,
        }
    }
    /// The image, if the source is one.
    #[must_use]
    pub fn image(&self) -> Option<&Name> {
        match self {
            Self::Image(name) => Some(name),
            Self::Path(_) | Self::EmptyMib(_) | Self::Volume(_) | Self::Url(_) | Self::Backup(_) => None,
        }
    }
}

pub(crate) fn validate_path(field: &str, path: &str) -> Result<(), Invalid> {
    let sound = path.starts_with('/') && path.len() <= PATH_MAX && !path.contains('\0');
    if sound && !path.split('/').any(|part| part == "..") {
        return Ok(());
    }
    Err(Invalid::new(
        field,
        format!("{path:?} is not a valid path"),
        "an absolute path without .. of at most 4095 bytes",
    ))
}
