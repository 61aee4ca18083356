//! Recovery plans: which VMs of another cluster this one can take over from their backups, and the tasks that forecast, drill and do that.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::{Invalid, Name, RecoveryPlanId, Resource, Timestamp, bandwidth};

/// Most VMs of one task: its report is one write.
pub const PLAN_VMS_MAX: usize = 2_000;
/// The label of the VMs and networks of a drill. Its value is the UID of the task.
pub const DRILL_LABEL: &str = "drill";
/// The label of a backup for which a planned failover has shut the VM down.
pub const WAS_ON_LABEL: &str = "was-on";

/// Is a VM that is taken over from this backup to start?
#[must_use]
pub fn was_on(backup: &crate::backup::Backup) -> bool {
    !backup.status.was_off() || backup.metadata.labels.contains_key(WAS_ON_LABEL)
}
/// Longest tolerated loss, minutes: a year.
const RPO_MAX_MIN: u64 = 366 * 24 * 60;
/// Most entries of a map: as many as there are VLANs.
const MAPPED_MAX: u64 = 4_096;

/// One recovery plan.
pub type RecoveryPlan = Resource<RecoveryPlanId, RecoveryPlanSpec, RecoveryPlanStatus>;

/// Which VMs this cluster is the second site for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryPlanSpec {
    /// The followed pool with their backups.
    pub pool: Name,
    /// Label selector of the VMs. Empty: all that are backed up to the pool.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub vms: String,
    /// The tolerated loss of data (RPO), minutes. An older backup raises the event `RpoMissed`.
    pub rpo_min: u32,
    /// The network here for each one of the first site. Others keep their names, and overlays are created.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<Name, Name>,
    /// The storage pool here for each one of the first site; `local` is the hosts' own storage. Others keep their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<Name, Name>,
    /// Maximum speed at which each disk is filled after a failover, MiB/s; 0 for no limit.
    #[serde(default, skip_serializing_if = "bandwidth::is_unlimited")]
    pub bandwidth_mib_s: u64,
}

impl RecoveryPlanSpec {
    /// Refuses numbers that are out of range.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.rpo_min", self.rpo_min.into(), 1..=RPO_MAX_MIN)?;
        in_range("spec.networks (entries)", self.networks.len() as u64, 0..=MAPPED_MAX)?;
        in_range("spec.pools (entries)", self.pools.len() as u64, 0..=MAPPED_MAX)?;
        bandwidth::validate("spec.bandwidth_mib_s", self.bandwidth_mib_s)
    }
}

/// State of a recovery plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecoveryPlanStatus {
    /// The VMs that would lose more than is tolerated.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missed: BTreeSet<Name>,
    /// The last drill of each VM.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub drills: BTreeMap<Name, DrillResult>,
}

/// How a VM has done in a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrillResult {
    /// When the drill ended.
    pub at: Timestamp,
    /// Time until its guest agent responded or, without one, until it ran, s. None: it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_s: Option<u64>,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

/// A task of a recovery plan. At the first site it is a task of the pool, and is about the VMs that another site has taken over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SiteTask {
    /// What is done.
    pub action: SiteAction,
    /// Only these VMs, by their names at the first site. Empty: all.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub vms: BTreeSet<Name>,
    /// Use the last backup up to this time. None: the newest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
}

/// What a site does with the VMs of another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SiteAction {
    /// Says what a forced failover would do.
    #[default]
    Forecast,
    /// Starts isolated copies, and deletes them.
    Drill,
    /// Has the other site shut the VMs down and back them up, and then starts them here.
    Planned,
    /// Starts them here from the backups that there are.
    Forced,
}

impl SiteAction {
    /// Does it move VMs to this site?
    #[must_use]
    pub const fn takes_over(self) -> bool {
        matches!(self, Self::Planned | Self::Forced)
    }
}

/// The result of a [`SiteTask`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SiteReport {
    /// Each VM.
    pub vms: Vec<SiteVm>,
}

/// What would become of a VM, or has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteVm {
    /// Its name at the first site.
    pub name: Name,
    /// The backup that it starts from. None: there is none, or the VM belongs to this site already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Name>,
    /// The age of that backup, s. What the VM has written since is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_s: Option<u64>,
    /// Data that has to be copied before it can start, MiB. The rest is copied while it runs.
    #[serde(default)]
    pub copy_first_mib: u64,
    /// The host that it starts on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    /// Time until it was up, s. Not in a forecast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_s: Option<u64>,
    /// Why it does not start. Empty: it does.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// What differs here, and what else the admin should know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl SiteVm {
    /// A VM of which nothing is known yet.
    #[must_use]
    pub fn new(name: Name) -> Self {
        let (backup, loss_s, copy_first_mib, host, took_s, problem, notes) = Default::default();
        Self { name, backup, loss_s, copy_first_mib, host, took_s, problem, notes }
    }
}
