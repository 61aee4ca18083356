//! What drivers are given: what a guest is started with, changes of its devices, the parts of a snapshot, and the terms of a migration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_model::migration::MigrationLimits;
use dunlin_model::numa::PinnedNode;
use dunlin_model::vm::{
    CpuTune, Disk, DiskAuth, DiskBus, DiskCache, DiskFormat, DiskLimits, DiskSource, NetworkDisk, Nic,
    NicModel, VmSpec,
};
use dunlin_model::{Incarnation, Level, Name, Secret, VmId};
use serde::{Deserialize, Serialize};

/// Everything that is needed to start a process for a VM. The agent has fetched its images, and all paths exist.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The uid of the VM.
    pub vm: VmId,
    /// The name of the VM, also used as the name of its process.
    pub name: Name,
    /// The incarnation of the new process. A driver refuses one that is lower than that of a process it knows.
    pub incarnation: Incarnation,
    /// The spec of the VM. Its disks and boot files are below, as files of this host.
    pub spec: VmSpec,
    /// Disks in the order of the spec.
    pub disks: Vec<LaunchDisk>,
    /// The origins of those disks that are not filled yet.
    pub origins: std::collections::BTreeMap<Name, super::SharedOrigin>,
    /// CD-ROM drives in the order of the spec.
    pub cdroms: Vec<LaunchCdrom>,
    /// File of the floppy disk. `None`: the drive is empty if the spec has one.
    pub floppy: Option<PathBuf>,
    /// File of the kernel, if the spec boots one.
    pub kernel: Option<PathBuf>,
    /// File of the initial RAM disk, if the spec names one.
    pub initrd: Option<PathBuf>,
    /// NICs in the order of the spec.
    pub nics: Vec<LaunchNic>,
    /// On which ports its devices have to be, as in [`Guest::layout`](super::Guest::layout). `None`: the driver chooses.
    pub layout: Option<String>,
    /// The CPU features that its memory was used with, as in [`Guest::cpu_features`](super::Guest::cpu_features).
    pub cpu_features: String,
    /// The feature level of the cluster. A guest that boots gets only hardware that all hosts at this level can receive.
    pub level: Level,
    /// Devices of the host in the order of the spec, which the host has let go of.
    pub devices: Vec<LaunchDevice>,
    /// The generation id that the guest sees. `None`: it has none.
    pub generation_id: Option<uuid::Uuid>,
    /// The NUMA nodes of the host from which it gets its memory. Empty: any.
    pub pinning: Vec<PinnedNode>,
    /// Where its memory comes from.
    pub mode: LaunchMode,
    /// Start with stopped vCPUs. `Incoming` always does.
    pub paused: bool,
}

/// A disk of a guest: a file, or a disk on the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchDisk {
    /// Name of the disk, and of its export in a migration.
    pub name: Name,
    /// Its file. For a disk on the network its URL, which is the path of no file.
    pub path: PathBuf,
    /// The disk on the network. `None`: it is a file.
    pub network: Option<NetworkSource>,
    /// Format of the file.
    pub format: DiskFormat,
    /// The bus to which it is attached.
    pub bus: DiskBus,
    /// Whether the guest may only read it.
    pub read_only: bool,
    /// Whether all hosts reach the same data. A migration copies only disks that are not shared.
    pub shared: bool,
    /// How this host caches it.
    pub cache: DiskCache,
    /// Size of the sectors that the guest sees, bytes. `None`: 512, as on nearly all disks.
    pub sector_bytes: Option<u32>,
    /// Whether other guests may write to it at the same time.
    pub shareable: bool,
    /// Whether its spec names it by a path. Only then may it refer to files outside of its folder.
    pub is_external: bool,
    /// Its serial number. Empty: the default of its bus.
    pub serial: String,
    /// For a hot-plug: the port or SCSI target that it will have after a restart.
    pub port: Option<u32>,
}

impl LaunchDisk {
    /// A disk of a spec whose file is `path`.
    #[must_use]
    pub fn of(disk: &Disk, path: PathBuf) -> Self {
        Self {
            name: disk.name.clone(),
            path,
            network: None,
            format: disk.format,
            bus: disk.bus,
            read_only: disk.read_only,
            shared: disk.is_shared(),
            cache: disk.cache,
            sector_bytes: disk.sector_bytes,
            shareable: disk.shareable,
            is_external: matches!(disk.source, DiskSource::Path(_)),
            serial: disk.serial.clone(),
            port: None,
        }
    }

    /// Whether snapshots can be stored inside its file.
    #[must_use]
    pub fn keeps_snapshots(&self) -> bool {
        self.network.is_none() && self.format == DiskFormat::Qcow2
    }
}

/// A disk on the network, and how to log in to its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkSource {
    /// The disk.
    pub disk: NetworkDisk,
    /// User and password for the server, if it needs them.
    pub auth: Option<DiskAuth>,
}

impl NetworkSource {
    /// The disk on the network that a spec names. `None` if the disk is a file.
    #[must_use]
    pub fn of(disk: &Disk) -> Option<Self> {
        Some(Self { disk: disk.network()?.clone(), auth: disk.auth.clone() })
    }
}

/// A CD-ROM drive and the disc in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchCdrom {
    /// The name of the drive.
    pub name: Name,
    /// File of the disc, a raw image. `None`: the drive is empty.
    pub medium: Option<PathBuf>,
}

/// What a NIC of a guest is connected to.
#[derive(Clone, Debug)]
pub enum LaunchNic {
    /// The hypervisor's own NAT.
    User,
    /// A tap interface, which exists.
    Tap {
        /// Its name.
        interface: String,
        /// The MTU that the guest is to use, if its network has one.
        mtu: Option<u16>,
    },
    /// A pair of veth interfaces, one of them in the container. The driver creates it with the guest, and it disappears with it.
    Veth {
        /// Name of the interface on the host.
        interface: String,
        /// The bridge to which that interface is attached, if any.
        bridge: Option<String>,
        /// The MTU that the guest is to use, if its network has one.
        mtu: Option<u16>,
    },
}

impl LaunchNic {
    /// The MTU that a card of this model tells its guest. Only virtio can.
    pub(crate) fn announced_mtu(&self, model: NicModel) -> Option<u16> {
        match self {
            Self::Tap { mtu, .. } if model == NicModel::Virtio => *mtu,
            _ => None,
        }
    }

    /// The bridge to which the driver has to attach the interface on the host.
    pub(crate) fn bridge(&self) -> Option<&str> {
        match self {
            Self::Veth { bridge, .. } => bridge.as_deref(),
            Self::User | Self::Tap { .. } => None,
        }
    }
}

/// A device of the host that a guest gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaunchDevice {
    /// PCI functions or a vGPU.
    Vfio {
        /// The node of their IOMMU group.
        group: PathBuf,
        /// Their folders in sysfs.
        functions: Vec<PathBuf>,
    },
    /// A USB device.
    Usb {
        /// Its node.
        node: PathBuf,
    },
}

/// A device that can be added to a running guest.
#[derive(Clone, Debug)]
pub enum Device {
    /// A disk.
    Disk(LaunchDisk),
    /// A NIC.
    Nic {
        /// Its index among the guest's NICs.
        index: usize,
        /// The card that the guest sees.
        card: Nic,
        /// What the card is connected to.
        end: LaunchNic,
        /// The port that it will have after a restart.
        port: Option<u32>,
    },
}

impl Device {
    /// The name by which the device is removed again.
    #[must_use]
    pub fn name(&self) -> DeviceName {
        match self {
            Self::Disk(disk) => DeviceName::Disk(disk.name.clone()),
            Self::Nic { index, .. } => DeviceName::Nic(*index),
        }
    }
}

/// Identifies a device of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceName {
    /// A disk, by its name.
    Disk(Name),
    /// A NIC, by its index among the guest's NICs.
    Nic(usize),
}

/// The parts of a snapshot of a VM, and where each of them is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotParts {
    /// The name of the snapshot inside the files of the disks.
    pub tag: String,
    /// The disks that store the snapshot in their own files, with these files.
    pub disks: BTreeMap<Name, PathBuf>,
    /// Those of them that are images in Ceph. This has keys, and is needed only without a process, so it is not stored.
    #[serde(skip)]
    pub in_ceph: BTreeMap<Name, NetworkSource>,
    /// The other disks, with their files or URLs. Before the guest overwrites something there, its process copies the old data. These
    /// copies are lost when the process ends, and when another snapshot of these disks is taken or deleted. For a VM without a process
    /// nothing is copied.
    #[serde(default, rename = "asides", skip_serializing_if = "BTreeMap::is_empty")]
    pub copy_before_write: BTreeMap<Name, PathBuf>,
    /// The file for the memory. `None`: memory is not part of the snapshot.
    pub memory: Option<PathBuf>,
    /// Name of the change logs that begin with this snapshot: the disks that can do so record where they are written to from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_log: Option<String>,
    /// Where the firmware state of the VM is stored. `None`: it is not part of the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firmware: Option<SnapshotFirmware>,
}

/// The firmware state of a VM in a snapshot: its UEFI variables and the data of its TPM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFirmware {
    /// The file that contains both. It does not exist if the VM has neither.
    pub file: PathBuf,
    /// The file that the VM's spec names for its UEFI variables, or empty.
    pub vars: String,
}

/// A change log of a disk: a record of where the disk was written to since a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeLog {
    /// Higher than the numbers of all logs that the disk had when this one began.
    pub number: u64,
    /// The name of the log, as in [`SnapshotParts::change_log`].
    pub name: String,
    /// The name that the disk had when the log began.
    pub disk: Name,
    /// Whether the log is complete. It is not if a process that had the disk open was killed.
    pub is_whole: bool,
}

/// A disk in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotDisk {
    /// The name of the snapshot, as in [`SnapshotParts::tag`].
    pub tag: String,
    /// The name of the disk.
    pub name: Name,
    /// The file of the disk, or its URL.
    pub path: PathBuf,
    /// Where its content at the time of the snapshot is read.
    pub source: SnapshotSource,
}

/// Where the content of a disk at the time of a snapshot is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotSource {
    /// From the snapshot inside the disk's own file.
    Disk,
    /// From the snapshot of its image in Ceph.
    Ceph(Box<NetworkSource>),
    /// From the process of its VM, which has copied everything that was overwritten since: [`SnapshotParts::copy_before_write`].
    Process,
    /// From the disk itself, which has not changed: its VM has been off since the snapshot.
    Offline(Box<LaunchDisk>),
}

/// A function that is called with the progress of an operation, percent.
#[derive(Clone)]
pub struct OnPercent(pub Arc<dyn Fn(u64) + Send + Sync>);

impl std::fmt::Debug for OnPercent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OnPercent")
    }
}

/// A change of a device that the guest keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adjustment {
    /// This disk grows to this size, bytes.
    DiskBytes(Name, u64),
    /// This CD-ROM drive gets this disc, or none. `Busy` if the guest has locked the drive; it was asked to unlock it.
    Medium(LaunchCdrom),
    /// This disk gets these limits for its operations and its speed.
    DiskLimits(Name, DiskLimits),
    /// Whether the link of the NIC with this index is up.
    Link(usize, bool),
    /// The guest gets or releases vCPUs until it has so many. `Busy` if it keeps one.
    Cpus(u32),
    /// The same for its memory.
    MemoryMib(u64),
    /// The guest gets these shares and this limit of CPU time.
    CpuTune(CpuTune),
}

/// Where a new process gets its memory from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaunchMode {
    /// None: the machine boots.
    Boot,
    /// From this file, in which it was saved.
    Restore(PathBuf),
    /// From another host, in a migration. The files of disks that are not shared exist and have the right size.
    Incoming {
        /// Address of this host on which the process waits for the migration.
        listen: String,
        /// The terms of the migration. Some settings must be the same on both hosts.
        terms: Terms,
    },
}

/// The terms of a migration. Both hosts get the same limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// Limits for its speed and downtime, and what is done if the guest writes too fast.
    pub limits: MigrationLimits,
    /// Certificates for TLS. `None`: it is not encrypted.
    pub tls: Option<Credentials>,
}

impl From<MigrationLimits> for Terms {
    fn from(limits: MigrationLimits) -> Self {
        Self { limits, tls: None }
    }
}

/// What one end of a migration needs for TLS. It is made for that migration only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// Certificates of the trusted authorities, PEM.
    pub authorities: String,
    /// The certificate of this end, and the chain from it to an authority, PEM.
    pub certificate: String,
    /// The private key of this end, PKCS #8 in PEM.
    pub key: Secret,
    /// The name in the certificate of this end.
    pub name: String,
    /// The name that the certificate of the other end must have.
    pub peer: String,
}
