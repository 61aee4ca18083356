//! Timed actions: snapshots, starts and shutdowns of VMs on a timetable, and the expiry of one VM.
//!
//! ```text
//!  expiry:   Warn --- three days ---> Shutdown --- `delete_after_s`, if it stays off ---> Delete
//! ```
//! DECISION: an expiry is an object beside its VM, and not a setting of it. So no clone, template, revert or restore brings back a date
//! that has passed, and deletes a VM.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::snapshot::SNAPSHOTS_MAX;
use crate::timetable::Timetable;
use crate::workflow::Actor;
use crate::{ApiTokenId, Incarnation, Invalid, Name, Resource, TimedActionId, Timestamp, VmId};

/// How late a run of a timetable may begin, ms. After that a shutdown would surprise those who are at work again.
pub const LATE_MS_MAX: u64 = 600_000;
/// How long before its expiry the project of a VM is warned, ms: longer than a weekend.
const WARNING_MS: u64 = 3 * 86_400_000;
/// Longest time from the shutdown to the deletion, s: a year.
const DELETE_AFTER_S_MAX: u64 = 366 * 86_400;
/// The label of the snapshots that an action has taken, with its uid. It deletes no others.
pub const SNAPSHOT_LABEL: &str = "timed-action";

/// One timed action.
pub type TimedAction = Resource<TimedActionId, TimedActionSpec, TimedActionStatus>;

/// What is done to which VMs, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimedActionSpec {
    /// The project that owns the action, which then acts only on its VMs. None: all projects. It cannot change.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    pub project: Option<Name>,
    /// What it does. It cannot change.
    pub action: TimedVerb,
    /// Only VMs with these labels. Without it: all.
    #[serde(default, deserialize_with = "not_empty", skip_serializing_if = "String::is_empty")]
    pub selector: String,
    /// Only the VM that has this name in `project`. The action follows a rename of that VM, and is deleted with it. Needed for `expire`.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    pub vm: Option<Name>,
    /// When it runs. Needed for all but `expire`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timetable: Option<Timetable>,
    /// For `snapshot`: how many of its snapshots each VM keeps, 1 to 31.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    /// For `snapshot`: freeze the file systems of guests that have a guest agent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiesce: bool,
    /// For `expire`: when the VM is shut down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// For `expire`: the VM is deleted so long after that, if it has stayed off, s. None: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete_after_s: Option<u64>,
    /// It does not run. An expiry cannot be paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// A field that narrows an action is empty in a file if a variable was not set. That must not select every VM.
const EMPTY: &str = "is empty; leave it out to select all VMs";

fn not_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.filter(|text| !text.is_empty());
    text.ok_or_else(|| serde::de::Error::custom(EMPTY))
}

fn not_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Name>, D::Error> {
    Option::deserialize(deserializer)?.map(Some).ok_or_else(|| serde::de::Error::custom(EMPTY))
}

/// What a timed action does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TimedVerb {
    /// Takes a snapshot of the disks, and deletes its oldest ones.
    Snapshot,
    /// Starts the VMs that are off.
    Start,
    /// Asks the guests to shut down.
    Shutdown,
    /// Warns, shuts one VM down, and deletes it if that was asked for.
    Expire,
}

/// What one run does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TimedStep {
    /// Takes snapshots.
    Snapshot,
    /// Starts VMs.
    Start,
    /// Warns of an expiry.
    Warn,
    /// Shuts VMs down.
    Shutdown,
    /// Deletes an expired VM.
    Delete,
}

/// Who a timed action acts for, and what it has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimedActionStatus {
    /// Who has written it last. It acts with the rights that this user has at each run. None: an admin whose certificate was revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Actor>,
    /// The API token with which it was written, in a cluster that has `isolation.token_limits`. It acts only while that is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<ApiTokenId>,
    /// UID of the VM that `spec.vm` names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<VmId>,
    /// No run that was due until then is begun any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The incarnation with which an expired VM went off. With another one it has been started since. Cleared by a restore or revert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub off_as: Option<Incarnation>,
    /// Its last runs, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<TimedRun>,
    /// When the next run is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Timestamp>,
    /// Its name in its project, if another project had that first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name_in_project: Option<Name>,
}

/// One run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimedRun {
    /// What it does.
    pub step: TimedStep,
    /// When it was due.
    pub due: Timestamp,
    /// When it began, or was found to be missed.
    pub began: Timestamp,
    /// How far it is.
    pub phase: TimedPhase,
    /// What it has done.
    #[serde(default)]
    pub result: TimedResult,
}

/// How far a run is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TimedPhase {
    /// It is at work.
    Running,
    /// It has dealt with every VM.
    Done,
    /// It could not begin in time, nor could later ones that were due before it was found.
    Missed,
    /// The action was changed meanwhile, or the cluster was without a leader for long. Some VMs may have been left out.
    Interrupted,
}

/// What a run has done. VMs that were in the wanted state already are not counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimedResult {
    /// Number of VMs for which it has worked.
    pub done: u32,
    /// Number of VMs for which it has not.
    pub skipped: u32,
    /// Why not, for the first of them, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reasons: BTreeMap<String, String>,
}

impl TimedVerb {
    /// As in a spec.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Start => "start",
            Self::Shutdown => "shutdown",
            Self::Expire => "expire",
        }
    }
}

impl TimedActionSpec {
    /// An action without a time, for all VMs.
    #[must_use]
    pub const fn new(action: TimedVerb, project: Option<Name>) -> Self {
        Self {
            project,
            action,
            selector: String::new(),
            vm: None,
            timetable: None,
            keep: None,
            quiesce: false,
            expires: None,
            delete_after_s: None,
            paused: false,
        }
    }

    /// Refuses fields that the action lacks or has no use for, and values outside their ranges.
    pub fn validate(&self) -> Result<(), Invalid> {
        let (snaps, expires) = (self.action == TimedVerb::Snapshot, self.action == TimedVerb::Expire);
        // Whether a field is set, may be, and must be.
        for (field, is_set, may, must) in [
            ("timetable", self.timetable.is_some(), !expires, !expires),
            ("keep", self.keep.is_some(), snaps, snaps),
            ("quiesce", self.quiesce, snaps, false),
            ("vm", self.vm.is_some(), true, expires),
            ("expires", self.expires.is_some(), expires, expires),
            ("delete_after_s", self.delete_after_s.is_some(), expires, false),
            ("paused", self.paused, !expires, false),
        ] {
            let (problem, allowed) = match is_set {
                true if !may => ("does not apply to", "none"),
                false if must => ("is needed for", "a value"),
                _ => continue,
            };
            let problem = format!("{problem} the action {}", self.action.as_str());
            return Err(Invalid::new(format!("spec.{field}"), problem, allowed));
        }
        if self.vm.is_some() && !self.selector.is_empty() {
            return Err(Invalid::new("spec.selector", "cannot be combined with one VM", "either of them"));
        }
        self.timetable
            .iter()
            .try_for_each(|times| times.validate().map_err(|e| e.under("spec.timetable")))?;
        // The oldest is deleted only once the new one is there.
        self.keep
            .iter()
            .try_for_each(|keep| in_range("spec.keep", (*keep).into(), 1..=SNAPSHOTS_MAX as u64 - 1))?;
        self.delete_after_s
            .iter()
            .try_for_each(|after| in_range("spec.delete_after_s", *after, 1..=DELETE_AFTER_S_MAX))
    }
}

impl TimedRun {
    /// What went wrong, as the end of a sentence about the run. None: nothing.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        match (self.phase, self.result.reasons.first_key_value()) {
            (TimedPhase::Missed, _) => Some("was missed".to_owned()),
            (TimedPhase::Interrupted, _) => Some("was interrupted".to_owned()),
            (_, Some((vm, why))) if self.result.skipped > 1 => {
                Some(format!("skipped {} VMs, such as {vm}: {why}", self.result.skipped))
            }
            (_, first) => first.map(|(vm, why)| format!("skipped {vm}: {why}")),
        }
    }
}

impl TimedAction {
    /// The run that is at work.
    #[must_use]
    pub fn running(&self) -> Option<&TimedRun> {
        self.status.runs.last().filter(|run| run.phase == TimedPhase::Running)
    }

    /// Has its VM expired?
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.spec.action == TimedVerb::Expire
            && self.status.runs.iter().any(|run| run.step == TimedStep::Shutdown)
    }

    /// The action in a cluster that is restored from a backup. Its runs since then are not known, and its author may have moved or removed
    /// an expiry. So that warns again, and deletes nothing.
    #[must_use]
    pub fn restored(&self, now: Timestamp) -> Self {
        let mut action = self.clone();
        let Self { spec, status, .. } = &mut action;
        status
            .runs
            .iter_mut()
            .filter(|run| run.phase == TimedPhase::Running)
            .for_each(|run| run.phase = TimedPhase::Interrupted);
        (status.since, spec.delete_after_s) = (Some(now), None);
        if let Some(expires) = spec.expires.as_mut().filter(|_| !self.has_expired()) {
            *expires = Timestamp(expires.0.max(now.0 + WARNING_MS));
            status.runs.clear();
        }
        action
    }

    /// The first run that has not begun, and when it is due. That may have passed. It uses the rules of time zones, so `apply` must not.
    #[must_use]
    pub fn next_run(&self) -> Option<(TimedStep, Timestamp)> {
        let step = match self.spec.action {
            TimedVerb::Snapshot => TimedStep::Snapshot,
            TimedVerb::Start => TimedStep::Start,
            TimedVerb::Shutdown => TimedStep::Shutdown,
            TimedVerb::Expire => return self.next_of_expiry(),
        };
        let timetable = self.spec.timetable.as_ref().filter(|_| !self.spec.paused)?;
        Some((step, timetable.next_after(self.status.since?)?))
    }

    /// The next step of an expiry. The time until the deletion counts from the real shutdown, however late that was.
    #[must_use]
    pub fn next_of_expiry(&self) -> Option<(TimedStep, Timestamp)> {
        let expires = self.spec.expires?;
        match self.status.runs.last().map(|run| (run.step, run.began)) {
            None => Some((
                TimedStep::Warn,
                Timestamp(expires.0.saturating_sub(WARNING_MS)).max(self.status.since?),
            )),
            Some((TimedStep::Warn, _)) => Some((TimedStep::Shutdown, expires)),
            Some((TimedStep::Shutdown, began)) => {
                Some((TimedStep::Delete, Timestamp(began.0 + self.spec.delete_after_s? * 1_000)))
            }
            Some(_) => None,
        }
    }
}
