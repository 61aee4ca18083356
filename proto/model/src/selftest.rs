//! The self-test: a workflow that proves a cluster with small guests of its own.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Name;
use crate::capabilities::DriverName;
use crate::numbers::plural;

/// Most steps of one self-test. The task has them all, and is sent whole to whoever watches it.
pub const STEPS_MAX: usize = 4_096;

/// What to test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Selftest {
    /// Names of hosts. Empty: all that the selector matches.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<Name>,
    /// Label selector for hosts; `rack` and `zone` count as labels. Empty: any host.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub selector: String,
    /// Names of storage pools. Empty: all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub pools: BTreeSet<Name>,
    /// Names of networks. Empty: all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub networks: BTreeSet<Name>,
    /// A host without VMs that is cut off at the end, so that a highly available guest has to restart elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<Name>,
}

/// What a self-test has found so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SelftestReport {
    /// Number of all steps.
    pub planned: u32,
    /// The steps that have ended, in that order.
    #[serde(default)]
    pub steps: Vec<SelftestStep>,
}

/// One step, and how it has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SelftestStep {
    /// What was tried.
    pub check: SelftestCheck,
    /// On which host. None: the step is about all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    /// The driver of its guest, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver: Option<DriverName>,
    /// The storage pool, the network, or the destination of the migration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Name>,
    /// How it has ended.
    pub outcome: SelftestOutcome,
    /// How long it took, ms.
    pub took_ms: u64,
    /// What was observed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

/// What a step tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SelftestCheck {
    /// A guest starts, and responds on its console.
    Start,
    /// A guest starts with UEFI firmware.
    Uefi,
    /// A guest reads from its TPM.
    Tpm,
    /// A guest writes to a disk in the storage pool, and reads it back.
    Pool,
    /// A guest gets an address on the network, and reaches its gateway.
    Network,
    /// The hosts reach each other on the network.
    Links,
    /// A running guest is reverted to a snapshot.
    Snapshot,
    /// A running guest is backed up to the storage pool, and restored.
    Backup,
    /// A guest migrates live to the next host, with its disk.
    Migration,
    /// A highly available guest restarts after its host was cut off.
    Drill,
}

/// How a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SelftestOutcome {
    /// It works.
    Passed,
    /// It works, but not as it should in production.
    Warning,
    /// It was not tried.
    Skipped,
    /// It does not work.
    Failed,
}

impl SelftestCheck {
    /// Its name in tables and documents.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Uefi => "uefi",
            Self::Tpm => "tpm",
            Self::Pool => "pool",
            Self::Network => "network",
            Self::Links => "links",
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
            Self::Migration => "migration",
            Self::Drill => "drill",
        }
    }
}

impl SelftestOutcome {
    /// Its name in tables and documents.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Warning => "warning",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
        }
    }
}

impl SelftestReport {
    /// The number of steps that have ended so.
    #[must_use]
    pub fn count(&self, outcome: SelftestOutcome) -> usize {
        self.steps.iter().filter(|step| step.outcome == outcome).count()
    }

    /// Have all steps ended?
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.steps.len() >= self.planned as usize
    }

    /// Did something work, and nothing fail?
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.count(SelftestOutcome::Failed) == 0 && self.count(SelftestOutcome::Skipped) < self.steps.len()
    }

    /// The counts, as a phrase.
    #[must_use]
    pub fn summary(&self) -> String {
        use SelftestOutcome::{Failed, Passed, Skipped, Warning};
        let others = [(Warning, "with a warning"), (Skipped, "skipped"), (Failed, "failed")];
        let others = others.into_iter().filter(|(outcome, _)| self.count(*outcome) > 0);
        let counts: Vec<_> = [(Passed, "passed")]
            .into_iter()
            .chain(others)
            .map(|(outcome, what)| format!("{} {what}", self.count(outcome)))
            .collect();
        format!("{}: {}", plural(self.steps.len(), "step"), counts.join(", "))
    }
}
