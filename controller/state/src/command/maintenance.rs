//! [`MaintenanceStep`] and [`StandbyChange`]: how the leader takes hosts out of service and brings them back.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::{HostId, Name, TaskId, VmId};
use serde::{Deserialize, Serialize};

/// A step of a rolling maintenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MaintenanceStep {
    /// Drains these hosts. Refused unless the wave before has ended, and the task is to go on.
    BeginWave { wave: u32, hosts: Vec<WaveHost> },
    /// Has a drained host run its program, as this task. Refused if it is not empty, or if the maintenance is to stop.
    RunProgram { host: Name, task: TaskId },
    /// Takes a host out of the wave, with a failure unless that is empty. It is uncordoned, unless it has failed after its program began.
    Finish { host: Name, failure: String },
}

/// A host that enters a wave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaveHost {
    /// Its name.
    pub host: Name,
    /// The uid for the task that drains it.
    pub drain: TaskId,
    /// What works on it now.
    pub features: BTreeSet<String>,
    /// VMs that cannot leave it, with the uids for the tasks that shut them down.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shutdowns: BTreeMap<VmId, TaskId>,
}

/// A host is switched off or on to save power, by a new task with this uid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyChange {
    /// Refused unless the host is empty, and may be switched off.
    Enter { host: HostId, task: TaskId },
    /// Refused unless the host is in standby.
    Wake { host: HostId, task: TaskId, reason: String },
}
