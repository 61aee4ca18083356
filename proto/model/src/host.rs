//! Hosts: the machines that run VMs.

mod reserved;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::bmc::{Bmc, BmcStatus};
use crate::capabilities::{Accel, DriverName, DriverPower, HostCapabilities, is_zero};
use crate::ha::condition::Condition;
use crate::ha::lease::HostLease;
use crate::invalid::in_range;
use crate::passthrough::DeviceSlot;
use crate::power_saving::Standby;
use crate::vm::{Arch, Scope};
use crate::{HostId, Invalid, Name, Resource, Shared, Timestamp, VmId, VolumeId};

/// Most taints of one host. Whoever needs more should use labels.
pub const TAINTS_MAX: usize = 16;
/// Longest key or value of a taint, bytes: the same as for labels.
const TAINT_MAX: usize = crate::meta::LABEL_MAX;

/// One host of the cluster.
pub type Host = Resource<HostId, HostSpec, HostStatus>;

/// Settings of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostSpec {
    /// New VMs are not placed on the host; those that are there stay.
    #[serde(default)]
    pub cordoned: bool,
    /// Rack of the host. Hosts in one rack may fail together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<Name>,
    /// Zone of the host. Hosts in one zone may fail together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Name>,
    /// Marks that keep new VMs away unless they tolerate every one of them; VMs that are there stay.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub taints: BTreeMap<String, String>,
    /// What the host has besides CPUs and memory, and how much of it, such as `device/gpu` or `licence/windows`. VMs
    /// request it in `placement.resources`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, u64>,
    /// The management controller through which the power of the host is switched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bmc: Option<Shared<Bmc>>,
}

impl HostSpec {
    /// Refuses too many or too long taints, invalid resources, and an invalid BMC.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.taints", self.taints.len() as u64, 0..=TAINTS_MAX as u64)?;
        for (key, value) in &self.taints {
            if key.is_empty() || key.len() > TAINT_MAX || value.len() > TAINT_MAX {
                let field = format!("spec.taints[{key:?}]");
                let problem = "the key is empty, or key or value too long";
                return Err(Invalid::new(field, problem, "keys of 1 to 253 bytes, values up to 253"));
            }
        }
        self.bmc.iter().try_for_each(|bmc| bmc.validate())?;
        crate::vm::placement::validate_resources("spec.resources", &self.resources)
    }
}

/// Are both hosts in the same place, that is, the same host, rack or zone?
#[must_use]
pub fn same_place(a: &Host, b: &Host, scope: Scope) -> bool {
    let same = a.metadata.uid == b.metadata.uid;
    match scope {
        Scope::Host => same,
        Scope::Rack => same || (a.spec.rack.is_some() && a.spec.rack == b.spec.rack),
        Scope::Zone => a.spec.zone == b.spec.zone,
    }
}

/// State of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostStatus {
    /// Whether the agent of the host has a session.
    pub phase: HostPhase,
    /// What the agent found on the host. Empty until its first session.
    pub capabilities: Shared<HostCapabilities>,
    /// What is allocated to VMs that are on this host or on their way to it.
    pub reserved: Reserved,
    /// Version of the agent.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent_version: String,
    /// Number of the agent's session. Each new session has a higher one, so that older reports can be ignored.
    pub session: u64,
    /// When the host entered this phase.
    pub since: Timestamp,
    /// Why the host is in this phase.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The agent has not reported since a backup was restored, so it is unknown what runs on the host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unheard: bool,
    /// Guests on the host that the cluster does not know since a backup was restored. They keep their volumes until they are adopted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strangers: Vec<Stranger>,
    /// The devices that classes offer on this host, and which VMs have them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceSlot>,
    /// The lease under which the host runs highly available VMs.
    #[serde(default, skip_serializing_if = "HostLease::is_unused")]
    pub lease: HostLease,
    /// The result of the last check of its BMC. None: it has none, or that was not checked yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bmc: Option<BmcStatus>,
    /// Set while the host is off to save power.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
    /// What holds for its lease and its power now. Determined when the host is read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A guest that was started after the backup from which the cluster was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stranger {
    /// UID of the guest.
    pub vm: VmId,
    /// Name of the guest.
    pub name: Name,
    /// UIDs of its volumes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<VolumeId>,
    /// The host has not told its configuration yet, so it may have any volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undescribed: bool,
    /// Its project, once the host has told its configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
    /// The addresses that it uses. No other VM gets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<GuestAddress>,
    /// What it needs and the cluster lacks, each with a remedy. It cannot be adopted until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
}

/// An address of a guest on a managed network, or its floating address there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestAddress {
    /// The network.
    pub network: Name,
    /// The address.
    pub ip: core::net::Ipv4Addr,
}

/// Phase of a host.
///
/// ```text
/// Joining -> Up <-> Down
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum HostPhase {
    /// The host has joined, but its agent has not had a session yet.
    #[default]
    Joining,
    /// The agent has a session with the leader.
    Up,
    /// The session of the agent has ended. VMs on the host may still be running.
    Down,
}

/// What several hosts offer together. It names none of them, so that members of any project may read it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostSummary {
    /// Their CPUs.
    pub cpus: u32,
    /// Their memory, MiB.
    pub mem_mib: u64,
    /// Memory that is allocated to no VM, MiB.
    pub free_mem_mib: u64,
    /// Their architecture; `x86_64` if they differ. None: there are no hosts.
    pub arch: Option<Arch>,
    /// The oldest release of QEMU among them.
    pub qemu_version: Option<[u64; 3]>,
    /// What QEMU has for each family of architectures.
    pub guests: BTreeMap<Arch, GuestSummary>,
}

/// What some hosts have for guests of one architecture.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestSummary {
    /// One of them can use KVM.
    pub has_kvm: bool,
    /// What QEMU can do on at least one of them.
    pub powers: BTreeSet<DriverPower>,
    /// The CPU models that it has on at least one of them.
    pub cpu_models: BTreeSet<String>,
}

impl HostSummary {
    /// Adds a host.
    pub fn add(&mut self, HostStatus { capabilities, reserved, .. }: &HostStatus) {
        self.cpus = self.cpus.saturating_add(capabilities.cpus);
        self.mem_mib = self.mem_mib.saturating_add(capabilities.mem_mib);
        self.free_mem_mib =
            self.free_mem_mib.saturating_add(capabilities.mem_mib.saturating_sub(reserved.mem_mib));
        let native = capabilities.native_arch();
        self.arch = Some(self.arch.map_or(native, |arch| arch.min(native)));
        let Some(qemu) = capabilities.driver(DriverName::Qemu) else { return };
        let mut numbers =
            qemu.version.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok());
        let version = [(); 3].map(|()| numbers.next().unwrap_or(0));
        self.qemu_version = Some(self.qemu_version.map_or(version, |oldest| oldest.min(version)));
        self.guests.entry(native).or_default().has_kvm |= qemu.can_run(Accel::Kvm);
        let emulated =
            qemu.usable_emulators().map(|emulator| (emulator.arch, &emulator.powers, &emulator.cpu_models));
        for (arch, powers, models) in emulated.chain([(native, &qemu.powers, &qemu.cpu_models)]) {
            let guests = self.guests.entry(arch).or_default();
            guests.powers.extend(powers);
            if !models.is_subset(&guests.cpu_models) {
                guests.cpu_models.extend(models.iter().cloned());
            }
        }
    }

    /// What they have for that architecture. None: it is not theirs, and none of them emulates it.
    #[must_use]
    pub fn guests_of(&self, arch: Arch) -> Option<GuestSummary> {
        self.guests
            .get(&arch.family())
            .cloned()
            .or_else(|| (arch.family() == self.arch.unwrap_or_default()).then(GuestSummary::default))
    }
}

/// Allocated capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reserved {
    /// vCPUs.
    pub cpus: u64,
    /// Memory, MiB.
    pub mem_mib: u64,
    /// Number of VMs.
    pub vms: u64,
    /// Those of the vCPUs that have a CPU to themselves.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub dedicated_cpus: u64,
    /// The part of the memory that is in huge pages, MiB.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub huge_mib: u64,
}

impl Reserved {
    /// Combines each amount with that of `other`.
    #[must_use]
    pub fn with(self, other: Self, op: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            cpus: op(self.cpus, other.cpus),
            mem_mib: op(self.mem_mib, other.mem_mib),
            vms: op(self.vms, other.vms),
            dedicated_cpus: op(self.dedicated_cpus, other.dedicated_cpus),
            huge_mib: op(self.huge_mib, other.huge_mib),
        }
    }

    /// What it takes of a host's vCPUs, in thousandths. A dedicated CPU counts for all the vCPUs that could have shared it.
    #[must_use]
    pub fn cpu_milli(self, overcommit_percent: u32) -> u64 {
        self.cpus * 1_000 + self.dedicated_cpus * u64::from(overcommit_percent.saturating_sub(100)) * 10
    }
}
