//! Live migrations: a running VM moves to another host, and at every instant exactly one of the two hosts may run it.
//!
//! ```text
//! Planned -> Reserved -> Prepared -> Copying -> Switching -> Done
//!    |          |            |          |           |
//!    +----------+------------+----------+           | hand-back: the destination has certainly not run the guest
//!               v                                   v
//!            Aborting -------------------------> Aborted
//! ```
//! The commit that begins Switching is the hand-over: it gives the VM to the destination, with a higher incarnation. Before it, any failure
//! leaves the guest running on the source. After it only the destination may run the guest, unless a second commit, the hand-back, returns
//! the VM to the source with a still higher incarnation.

mod settings;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::settings::MigrationSettings;
use crate::decision::{Decision, Effect, Grounds};
use crate::invalid::in_range;
use crate::{
    HostId, Incarnation, Invalid, Level, MigrationId, Name, Resource, Shared, Timestamp, VmId, bandwidth,
};

/// One live migration.
pub type Migration = Resource<MigrationId, Shared<MigrationSpec>, MigrationStatus>;

/// The reason that a migration after its hand-over, and its VM, show while they wait for a host that cannot be seen.
pub const UNSEEN: &str = "HostUnseen";

/// A requested migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationSpec {
    /// The VM to move.
    pub vm: VmId,
    /// Name of the VM.
    pub vm_name: Name,
    /// Destination host. Without one, the scheduler chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Name>,
    /// Why the VM migrates.
    pub cause: MigrationCause,
    /// Limits of the migration.
    #[serde(default)]
    pub limits: MigrationLimits,
    /// Reason and expected effect of a migration that the cluster itself decided on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grounds: Option<Grounds>,
}

/// Why a VM migrates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationCause {
    /// A user requested it.
    User,
    /// Its host is being drained.
    Drain,
    /// To balance the load.
    Balance,
}

/// The timeout of a migration that names none, below [`Level::LONG_MIGRATIONS`], s.
const OLDER_TIMEOUT_S: u64 = 600;
/// What stands for "no timeout" where a time is required, s: the largest disk takes 8 days at 1 Gbit/s.
const UNLIMITED_S: u64 = 90 * 86_400;
/// Most connections of one migration. Each of them is a thread on both hosts.
const STREAMS_MAX: u64 = 16;

/// Limits of a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationLimits {
    /// Maximum planned downtime, ms. QEMU's own default is 300.
    #[serde(default = "default_downtime_ms")]
    pub downtime_ms: u64,
    /// Maximum copy speed, MiB/s; 0 for no limit.
    #[serde(default)]
    pub bandwidth_mib_s: u64,
    /// The migration is given up if copying takes longer, s. None, which is 0 in JSON: only when what remains has stopped shrinking.
    #[serde(default, with = "zero_for_none")]
    #[schemars(with = "u64")]
    pub timeout_s: Option<u64>,
    /// What to do if the guest writes memory faster than it can be sent.
    #[serde(default, skip_serializing_if = "WhenStuck::is_default")]
    pub when_stuck: WhenStuck,
    /// Number of parallel connections for sending memory, 1 to 16. A single one does not fill a fast network.
    #[serde(default = "default_streams", skip_serializing_if = "is_default_streams")]
    pub streams: u32,
}

/// What to do if the guest writes memory faster than it can be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WhenStuck {
    /// Slow down its vCPUs, more and more, until the memory can be sent.
    #[default]
    Throttle,
    /// Give up the migration; the VM stays on its host.
    GiveUp,
    /// Continue the VM at the destination anyway, and fetch missing memory when it is used. If the network fails
    /// meanwhile, the VM is lost, because neither host has all of its memory.
    PostCopy,
}

impl WhenStuck {
    /// Is it the default? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

const fn default_downtime_ms() -> u64 {
    300
}

/// Programs for older releases expect a number.
mod zero_for_none {
    use serde::{Deserialize as _, Deserializer, Serializer};

    #[allow(clippy::ref_option)] // serde asks for a reference
    pub(super) fn serialize<S: Serializer>(value: &Option<u64>, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(value.unwrap_or(0))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
        Ok(Some(u64::deserialize(from)?).filter(|value| *value > 0))
    }
}

const fn default_streams() -> u32 {
    1
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde asks for a reference
const fn is_default_streams(streams: &u32) -> bool {
    *streams == default_streams()
}

impl Default for MigrationLimits {
    fn default() -> Self {
        Self {
            downtime_ms: default_downtime_ms(),
            bandwidth_mib_s: 0,
            timeout_s: None,
            when_stuck: WhenStuck::default(),
            streams: default_streams(),
        }
    }
}

impl MigrationLimits {
    /// The limits as they can be written to the log at that level.
    #[must_use]
    pub fn at(self, level: Level) -> Self {
        Self {
            timeout_s: self.timeout_s.or((level < Level::LONG_MIGRATIONS).then_some(OLDER_TIMEOUT_S)),
            ..self
        }
    }

    /// How long the copy may take at most, s.
    #[must_use]
    pub fn longest_s(&self) -> u64 {
        self.timeout_s.unwrap_or(UNLIMITED_S)
    }

    /// Refuses values out of range.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.limits.downtime_ms", self.downtime_ms, 1..=60_000)?;
        bandwidth::validate("spec.limits.bandwidth_mib_s", self.bandwidth_mib_s)?;
        in_range("spec.limits.timeout_s", self.timeout_s.unwrap_or(1), 1..=86_400)?;
        in_range("spec.limits.streams", self.streams.into(), 1..=STREAMS_MAX)?;
        if self.when_stuck == WhenStuck::PostCopy && self.streams > 1 {
            let problem = "post-copy uses a single connection";
            return Err(Invalid::new("spec.limits.streams", problem, "1 with post_copy"));
        }
        Ok(())
    }

    /// The lowest feature level at which every controller and agent can read these limits.
    #[must_use]
    pub fn level(&self) -> Level {
        let plain = self.when_stuck.is_default() && is_default_streams(&self.streams);
        if plain { Level::OLDEST } else { Level::WHEN_STUCK }
    }
}

/// State of a migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationStatus {
    /// Phase of the migration.
    pub phase: MigrationPhase,
    /// The host that the VM was on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<HostId>,
    /// Name of the host that the VM was on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_name: Option<Name>,
    /// The destination host, once it is chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<HostId>,
    /// Name of the destination host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_name: Option<Name>,
    /// The incarnation that runs at the destination.
    pub incarnation: Incarnation,
    /// Virtual size of each disk that is not shared, bytes, for which the destination makes room. Empty if the source
    /// did not know.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disk_bytes: BTreeMap<Name, u64>,
    /// The migration is encrypted. Decided when the destination is chosen, and the same for both hosts until the end.
    #[serde(default, skip_serializing_if = "is_false")]
    pub tls: bool,
    /// Where the destination listens, once it is prepared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Endpoint>,
    /// Where the VM is after the migration. None until it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<MigrationOutcome>,
    /// Cancellation was requested. It takes effect only before the hand-over.
    #[serde(default)]
    pub cancel: bool,
    /// One word for programs if the migration did not go as requested.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The same as a sentence, with the hypervisor's own message.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// What the hypervisor measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub figures: Option<MigrationFigures>,
    /// Why the destination was chosen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<Shared<Decision>>,
    /// Actual effect of a migration that the cluster itself decided on, measured some time after its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<Effect>,
    /// When each phase began, in order.
    pub history: Vec<(MigrationPhase, Timestamp)>,
    /// The VM is off: its files are copied as they are, and it cannot start meanwhile. There is no phase Switching, and no timeout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde asks for a reference
fn is_false(value: &bool) -> bool {
    !*value
}

/// What the hypervisor measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationFigures {
    /// How long the guest was stopped, ms: from the stop on the source to the first instruction at the destination.
    pub downtime_ms: u64,
    /// From the first byte to the end, ms, as counted by the source's hypervisor; at least the downtime.
    pub total_ms: u64,
    /// Memory sent, bytes.
    pub transferred_bytes: u64,
    /// Disks sent, bytes.
    pub disk_bytes: u64,
    /// When the vCPUs stopped on the source, ms since 1970 by the source's clock; 0 if unknown.
    #[serde(default)]
    pub stopped_at_ms: u64,
    /// Number of passes over the memory: the first sends all of it, the others what was written meanwhile; 0 if
    /// unknown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub passes: u64,
    /// Memory that the guest wrote at the end, MiB/s, as far as its hypervisor knows.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub dirty_mib_s: u64,
    /// Speed at which memory was sent, MiB/s.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sent_mib_s: u64,
    /// How much the vCPUs were slowed down, percent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub throttle_percent: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde asks for a reference
fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl MigrationFigures {
    /// The lowest feature level at which every controller and agent can read these figures.
    #[must_use]
    pub fn level(&self) -> Level {
        if *self == self.at(Level::OLDEST) { Level::OLDEST } else { Level::WHEN_STUCK }
    }

    /// The same, without what cannot be read at that level.
    #[must_use]
    pub fn at(mut self, level: Level) -> Self {
        if level < Level::WHEN_STUCK {
            (self.passes, self.dirty_mib_s, self.sent_mib_s, self.throttle_percent) = (0, 0, 0, 0);
        }
        self
    }
}

/// Where a destination listens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// For memory: `tcp:ADDRESS:PORT`.
    pub memory: String,
    /// For disks that are not shared: `ADDRESS:PORT` of the NBD server, or of the agent if the VM is off; empty when there are none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub disks: String,
    /// The disks that have only zeros there, so that the source need not send any.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blank_disks: BTreeSet<Name>,
}

/// Phase of a migration: Planned, Reserved, Prepared, Copying, Switching and Done, or Aborting and Aborted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum MigrationPhase {
    /// Requested. No destination is chosen yet, or the maximum number of migrations is running.
    #[default]
    Planned,
    /// The destination has reserved memory, and was told to prepare.
    Reserved,
    /// The destination listens.
    Prepared,
    /// Memory and disks are copied; the guest runs on the source.
    Copying,
    /// Handed over: only the destination may continue the guest.
    Switching,
    /// The guest runs at the destination, and the source has cleaned up.
    Done,
    /// The migration is being undone: both hosts clean up.
    Aborting,
    /// The guest is where it was before.
    Aborted,
}

impl MigrationPhase {
    /// Has the migration ended?
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Done | Self::Aborted)
    }

    /// Is the migration before its hand-over, so that only the source may run the guest?
    #[must_use]
    pub const fn is_before_hand_over(self) -> bool {
        matches!(self, Self::Planned | Self::Reserved | Self::Prepared | Self::Copying)
    }
}

impl std::fmt::Display for MigrationPhase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Planned => "Planned",
            Self::Reserved => "Reserved",
            Self::Prepared => "Prepared",
            Self::Copying => "Copying",
            Self::Switching => "Switching",
            Self::Done => "Done",
            Self::Aborting => "Aborting",
            Self::Aborted => "Aborted",
        })
    }
}

/// Where the VM is after the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationOutcome {
    /// At the destination; it was stopped only for the downtime.
    Moved,
    /// On the source, which never handed it over.
    StayedOnSource,
    /// On the source: it was handed back because the destination never ran it.
    HandedBack,
    /// Started again from its disks, because both sides failed around the hand-over.
    Restarted,
    /// Nowhere: the VM was stopped, deleted or died meanwhile.
    Gone,
}
