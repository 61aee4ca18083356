//! What a host can do. Everything here was tried on the host, not assumed, and says how it was found out.

mod emulator;
mod pool;
mod problem;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::emulator::Emulator;
pub use self::pool::{FREE_MIN_PERCENT, HostPool, Lun};
pub use self::problem::HostProblem;
use crate::local_pool::is_local;
use crate::network::{HostNetwork, HostNetworking};
use crate::numa::HostTopology;
use crate::passthrough::HostDevice;
use crate::{Level, Name};

/// What an agent reports about its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCapabilities {
    /// Host name.
    #[serde(default)]
    pub hostname: String,
    /// UUID of the machine, from its firmware. None: it has none that tells it from others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_uuid: Option<Uuid>,
    /// Architecture as `uname -m` prints it, such as `x86_64`.
    #[serde(default)]
    pub arch: String,
    /// Kernel release.
    #[serde(default)]
    pub kernel: String,
    /// Model name of the first CPU.
    #[serde(default)]
    pub cpu_model: String,
    /// Vendor of an x86 CPU, such as `GenuineIntel`. Empty: unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cpu_vendor: String,
    /// Feature flags of the first CPU.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cpu_features: BTreeSet<String>,
    /// Online CPUs.
    pub cpus: u32,
    /// Total memory, MiB.
    pub mem_mib: u64,
    /// Cores, memory and huge pages of each NUMA node.
    #[serde(default, skip_serializing_if = "HostTopology::is_empty")]
    pub topology: HostTopology,
    /// Free space for volumes when last reported, MiB.
    pub disk_free_mib: u64,
    /// Address at which other hosts reach this one.
    #[serde(default)]
    pub address: String,
    /// Networks that the agent defines, and what is behind each.
    #[serde(default)]
    pub networks: BTreeMap<String, String>,
    /// Managed networks, as this host has them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub managed_networks: BTreeMap<Name, HostNetwork>,
    /// Its addresses besides `address`, which guests on overlays must not reach. Empty without managed networks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub other_addresses: BTreeSet<IpAddr>,
    /// Why the host cannot close to its guests all that `isolation.closed_ports` closes. Empty: it can, or there is nothing to close.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub closed_ports_problem: String,
    /// What it has for all managed networks together.
    #[serde(default, skip_serializing_if = "HostNetworking::is_empty")]
    pub networking: HostNetworking,
    /// SHA-256 of images that are complete on this host, at most 64.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub images: BTreeSet<String>,
    /// Hypervisor drivers that were found.
    pub drivers: Vec<DriverCapabilities>,
    /// Its PCI and USB devices, without bridges, hubs and parts of the chipset; at most 1,024.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<HostDevice>,
    /// Why no guest can have a PCI device of this host, with the remedy. Empty: they can.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub passthrough_problem: String,
    /// What keeps the agent from working, such as a full disk; empty if there is no problem.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trouble: String,
    /// The kinds of the problems in `trouble`. Empty below feature level 4.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub problems: BTreeSet<HostProblem>,
    /// Disks that were set aside because their VMs continued elsewhere without them, at most 64: their files in the
    /// agent's `set-aside` folder, and the size of each, MiB. A disk that is about to be set aside is listed under
    /// the name of its VM and its own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub set_aside: BTreeMap<String, u64>,
    /// Storage pools, as this host sees them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<Name, HostPool>,
    /// Path of the program that a maintenance runs there. Empty: its agent has none that is executable.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub maintenance_program: String,
    /// Whether it has libguestfs, which reads single files from backups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub libguestfs: bool,
    /// Volumes whose records in their pools name another project than the restored backup, by UID, with that project.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub transferred_volumes: BTreeMap<Uuid, Name>,
    /// Its distribution and version, such as `debian 13`. Empty: unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub distribution: String,
    /// UIDs of the VMs whose program has been replaced since their start, as by an update of QEMU; at most 1,024.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outdated_guests: BTreeSet<Uuid>,
    /// What it has read of other sites, for each storage pool that allows failovers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<Name, crate::site_record::SitesSeen>,
}

/// Most disks set aside that a host reports. If there are more, it reports the rest once some of these are removed.
pub const SET_ASIDE_TOLD_MAX: usize = 64;

/// Most outdated guests that a host reports: more than it usually has.
pub const OUTDATED_GUESTS_MAX: usize = 1_024;

/// Most images that a host reports, those used last. Without the others the scheduler only scores the host a little lower.
pub const IMAGES_TOLD_MAX: usize = 64;

impl HostCapabilities {
    /// The driver of that name, if the host has it.
    #[must_use]
    pub fn driver(&self, name: DriverName) -> Option<&DriverCapabilities> {
        self.drivers.iter().find(|driver| driver.name == name)
    }

    /// The memory that is not reserved as huge pages, MiB.
    #[must_use]
    pub fn ordinary_mib(&self) -> u64 {
        self.mem_mib.saturating_sub(self.topology.huge_mib())
    }

    /// The networks that NICs can use on this host. A managed network hides one of the same name that the agent defines.
    pub fn usable_networks(&self) -> impl Iterator<Item = &str> {
        let is_hidden = |name: &str| self.managed_networks.keys().any(|managed| managed.as_str() == name);
        let own = self.networks.keys().map(String::as_str).filter(move |name| !is_hidden(name));
        let managed = self.managed_networks.iter().filter(|(_, network)| network.problem.is_empty());
        own.chain(managed.map(|(name, _)| name.as_str()))
    }

    /// Free space of the host's own storage, to which migrations copy disks, and how much of it is left free if another host will do, MiB.
    /// None: unknown.
    #[must_use]
    pub fn disk_room_mib(&self) -> Option<(u64, u64)> {
        let own = self.pools.iter().find(|(name, seen)| is_local(name) && seen.total_mib > 0);
        // A host that has not reported the size of its storage counts as if that were as large as its free space.
        let coarse = (self.disk_free_mib, self.disk_free_mib);
        let (free_mib, total_mib) = own.map_or(coarse, |(_, seen)| (seen.free_mib, seen.total_mib));
        (total_mib > 0).then(|| (free_mib, free_mib.min(total_mib / 100 * FREE_MIN_PERCENT)))
    }

    /// The lowest feature level at which every controller and agent can read these capabilities.
    #[must_use]
    pub fn level(&self) -> Level {
        if !self.sites.is_empty() {
            return Level::SITES;
        }
        let has_gaps = self.drivers.iter().any(|driver| !driver.gaps.is_empty());
        let is_described = !self.distribution.is_empty() || !self.cpu_vendor.is_empty();
        if has_gaps || is_described || !self.outdated_guests.is_empty() {
            return Level::HOST_SOFTWARE;
        }
        if self.drivers.iter().any(|driver| !driver.unconfined.is_empty()) {
            return Level::CONFINEMENT;
        }
        if self.drivers.iter().any(|driver| !driver.cpu_features.is_empty()) {
            return Level::RECORDED_CPUS;
        }
        if !self.transferred_volumes.is_empty() {
            return Level::RECORDED_SETTINGS;
        }
        if self
            .drivers
            .iter()
            .any(|driver| !driver.fallbacks.is_empty() || !driver.cpu_tune_problem.is_empty())
        {
            return Level::FAST_PATH;
        }
        if self.drivers.iter().any(|driver| !driver.emulators.is_empty()) {
            return Level::ARCHITECTURES;
        }
        if !self.devices.is_empty() || !self.passthrough_problem.is_empty() {
            return Level::PASSTHROUGH;
        }
        if !self.topology.is_empty() {
            return Level::PINNING;
        }
        if self.libguestfs {
            return Level::BACKUP_FILES;
        }
        if !self.networking.is_empty() || self.managed_networks.values().any(|network| network.degraded) {
            return Level::MORE_NETWORKING;
        }
        if !self.closed_ports_problem.is_empty() {
            return Level::ISOLATION;
        }
        if !self.managed_networks.is_empty() || !self.other_addresses.is_empty() {
            return Level::NETWORKS;
        }
        if !self.maintenance_program.is_empty() {
            return Level::MAINTENANCE;
        }
        if self.machine_uuid.is_some() {
            return Level::HIGH_AVAILABILITY;
        }
        if self.pools.values().any(|pool| pool.damage_met.is_some()) {
            return Level::BACKUP_DAMAGE;
        }
        if !self.problems.is_empty() {
            return Level::PROBLEM_KINDS;
        }
        if !self.trouble.is_empty() {
            return Level::HOST_TROUBLE;
        }
        if !self.set_aside.is_empty() {
            return Level::HOST_LOSSES;
        }
        if !self.pools.is_empty() {
            return Level::POOLS;
        }
        self.level_without_pools()
    }

    /// The same for a host of the time before storage pools.
    fn level_without_pools(&self) -> Level {
        let newer = |driver: &DriverCapabilities| {
            !driver.away.is_empty() || driver.accels.iter().any(|probe| probe.accel == Accel::Hypervisor)
        };
        let more = !self.images.is_empty() || self.drivers.iter().any(newer);
        let more = if more { Level::MORE_OF_HOSTS } else { Level::OLDEST };
        self.drivers
            .iter()
            .flat_map(|driver| &driver.powers)
            .map(|power| power.level())
            .fold(more, Level::max)
    }

    /// The same, without what cannot be read at that level. There a driver that is away has no accelerator that works.
    #[must_use]
    pub fn at(mut self, level: Level) -> Self {
        self.machine_uuid = self.machine_uuid.filter(|_| level >= Level::HIGH_AVAILABILITY);
        self.sites.retain(|_, _| level >= Level::SITES);
        self.libguestfs &= level >= Level::BACKUP_FILES;
        self.transferred_volumes.retain(|_, _| level >= Level::RECORDED_SETTINGS);
        if level < Level::HOST_SOFTWARE {
            (self.cpu_vendor, self.distribution, self.outdated_guests) = Default::default();
            self.drivers.iter_mut().for_each(|driver| driver.gaps.clear());
        }
        if level < Level::CONFINEMENT {
            self.drivers.iter_mut().for_each(|driver| driver.unconfined.clear());
        }
        if level < Level::PASSTHROUGH {
            (self.devices, self.passthrough_problem) = Default::default();
        }
        self.topology.nodes.retain(|_| level >= Level::PINNING);
        if level < Level::MAINTENANCE {
            self.maintenance_program.clear();
        }
        if level < Level::ISOLATION {
            self.closed_ports_problem.clear();
        }
        if level < Level::MORE_NETWORKING {
            self.networking = HostNetworking::default();
            self.managed_networks.values_mut().for_each(|network| network.degraded = false);
        }
        if level < Level::NETWORKS {
            self.managed_networks.clear();
            self.other_addresses.clear();
        }
        if level < Level::PROBLEM_KINDS {
            self.drop_problem_kinds();
        }
        if level < Level::HOST_TROUBLE {
            self.trouble.clear();
        }
        if level < Level::HOST_LOSSES {
            self.set_aside.clear();
        }
        if level < Level::BACKUP_DAMAGE {
            self.pools.values_mut().for_each(|pool| pool.damage_met = None);
        }
        if level < Level::POOLS {
            self.pools.clear();
        }
        for driver in &mut self.drivers {
            driver.cpu_features.retain(|_| level >= Level::RECORDED_CPUS);
            driver.emulators.retain(|_| level >= Level::ARCHITECTURES);
            driver.fallbacks.retain(|_| level >= Level::FAST_PATH);
            driver.cpu_tune_problem.retain(|_| level >= Level::FAST_PATH);
            driver.powers.retain(|power| power.level() <= level);
        }
        if level >= Level::MORE_OF_HOSTS {
            return self;
        }
        self.images.clear();
        for driver in &mut self.drivers {
            driver.accels.retain(|probe| probe.accel != Accel::Hypervisor);
            let away = std::mem::take(&mut driver.away);
            for accel in driver.accels.iter_mut().filter(|_| !away.is_empty()) {
                (accel.usable, accel.evidence) = (false, away.clone());
            }
        }
        self
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde asks for a reference
pub(crate) const fn is_zero(value: &u64) -> bool {
    *value == 0
}

/// A hypervisor driver.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum DriverName {
    /// QEMU, with KVM or TCG.
    #[default]
    Qemu,
    /// The test driver, which simulates VMs.
    Test,
    /// Any hypervisor behind a libvirt daemon.
    Libvirt,
    /// Containers, with the tools of LXC.
    Lxc,
    /// User Mode Linux.
    Uml,
}

impl std::fmt::Display for DriverName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Qemu => "qemu",
            Self::Test => "test",
            Self::Libvirt => "libvirt",
            Self::Lxc => "lxc",
            Self::Uml => "uml",
        })
    }
}

/// The message for an operation that a driver does not support. It is the same wherever it is refused.
#[must_use]
pub fn unsupported(driver: DriverName, verb: &str) -> String {
    format!("{driver} {verb}: {NOT_SUPPORTED}")
}

/// The end of that message.
pub const NOT_SUPPORTED: &str = "not supported by this driver";

/// What one driver supports on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriverCapabilities {
    /// The driver.
    pub name: DriverName,
    /// Version of the hypervisor.
    pub version: String,
    /// Ways to run vCPUs, with the result of trying each.
    pub accels: Vec<AccelProbe>,
    /// Supported machine types, among those that Dunlin knows.
    pub machines: BTreeSet<String>,
    /// Supported CPU models.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cpu_models: BTreeSet<String>,
    /// Supported optional functions.
    pub powers: BTreeSet<DriverPower>,
    /// Why the driver cannot be reached now; empty if it can. The other fields are then from the last time it was
    /// reached.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub away: String,
    /// Why the guests of this driver are not fully confined on this host; empty if they are.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unconfined: String,
    /// CPU features that its guests can have and migrate with, by the hypervisor's names. Empty: unknown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cpu_features: BTreeSet<String>,
    /// Where its guests get something slower than usual on this host, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fallbacks: Vec<String>,
    /// Why CPU shares and limits have no effect on this host; empty if they have.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cpu_tune_problem: String,
    /// The other architectures that it runs. The fields above are about the host's own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emulators: Vec<Emulator>,
    /// Parts that its hypervisor or firmware lacks on this host, such as `copy-before-write` or `secure-boot-2023`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub gaps: BTreeSet<String>,
}

impl DriverCapabilities {
    /// Was a vCPU seen to run with this accelerator?
    #[must_use]
    pub fn can_run(&self, accel: Accel) -> bool {
        self.accels.iter().any(|probe| probe.accel == accel && probe.usable)
    }

    /// Is it known that the driver lacks this ability? Nothing is known of a driver that was never reached.
    #[must_use]
    pub fn lacks(&self, power: DriverPower) -> bool {
        let known = self.away.is_empty() || !self.powers.is_empty();
        known && !self.powers.contains(&power)
    }
}

/// A way to run vCPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Accel {
    /// KVM, the virtual machine monitor of the Linux kernel.
    Kvm,
    /// Emulation by QEMU.
    Tcg,
    /// No vCPU runs: the test driver.
    Simulated,
    /// The host's own kernel, in a container.
    Container,
    /// A user mode kernel, which runs as a program of its host.
    Uml,
    /// The hypervisor behind libvirt, such as Xen, VirtualBox or bhyve.
    Hypervisor,
}

impl Accel {
    /// Does its driver have no other accelerator, so that nobody has to choose it?
    #[must_use]
    pub const fn is_only_way(self) -> bool {
        matches!(self, Self::Simulated | Self::Container | Self::Uml | Self::Hypervisor)
    }
}

impl std::fmt::Display for Accel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Kvm => "kvm",
            Self::Tcg => "tcg",
            Self::Simulated => "simulated",
            Self::Container => "container",
            Self::Uml => "uml",
            Self::Hypervisor => "hypervisor",
        })
    }
}

/// Result of trying to run a vCPU in one way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccelProbe {
    /// The way that was tried.
    pub accel: Accel,
    /// Whether a vCPU ran.
    pub usable: bool,
    /// What was observed, in a sentence.
    pub evidence: String,
}

/// An optional function of a driver, beyond start and stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DriverPower {
    /// Pause and resume.
    Pause,
    /// Press the guest's power button.
    Shutdown,
    /// Reset a guest immediately.
    Reset,
    /// Save the memory of a guest to a file, and restore it.
    Save,
    /// Migrate a running guest to another host.
    Migrate,
    /// Migrate a running guest together with its local disks.
    MigrateStorage,
    /// A serial console.
    Console,
    /// A VNC display.
    Vnc,
    /// Add disks and NICs to a running guest, and remove them.
    HotPlug,
    /// Encrypt migrations.
    MigrateTls,
    /// Take snapshots of a guest, with or without its memory, and revert to them.
    Snapshot,
    /// Use the guest agent: read information, freeze file systems, run programs.
    GuestAgent,
    /// Take a screenshot of the display.
    Screenshot,
    /// Grow the disks of a running guest.
    GrowDisk,
    /// Change the media in the CD-ROM drives of a running guest.
    ChangeMedium,
    /// Limit the throughput of disks.
    LimitDisk,
    /// UEFI firmware with variables of its own.
    Uefi,
    /// A TPM.
    Tpm,
    /// Continue a guest at its destination before all of its memory has arrived.
    PostCopy,
    /// Disks on iSCSI.
    Iscsi,
    /// Disks in Ceph.
    Rbd,
    /// UEFI firmware for secure boot, with Microsoft's keys.
    SecureBoot,
    /// The devices of VMs from VMware: pvscsi, mptsas and vmxnet3. Some builds of QEMU leave them out.
    VmwareDevices,
}

impl DriverPower {
    /// The lowest feature level at which every controller and agent knows this ability.
    const fn level(self) -> Level {
        match self {
            Self::Pause
            | Self::Shutdown
            | Self::Reset
            | Self::Save
            | Self::Migrate
            | Self::MigrateStorage
            | Self::Console
            | Self::Vnc => Level::OLDEST,
            Self::HotPlug
            | Self::MigrateTls
            | Self::Snapshot
            | Self::GuestAgent
            | Self::Screenshot
            | Self::GrowDisk
            | Self::ChangeMedium
            | Self::LimitDisk
            | Self::Uefi
            | Self::Tpm
            | Self::PostCopy => Level::MORE_OF_HOSTS,
            Self::Iscsi | Self::Rbd => Level::NETWORK_DISKS,
            Self::SecureBoot | Self::VmwareDevices => Level::MORE_DEVICES,
        }
    }
}
