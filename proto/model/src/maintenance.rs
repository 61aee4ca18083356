//! Rolling maintenance: hosts are drained in waves, and each runs the program that its own configuration names.
//!
//! ```text
//! waiting -> Draining -> Program: it runs, and the host becomes healthy again -> done
//! ```

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::host::{Host, HostPhase};
use crate::invalid::in_range;
use crate::{Invalid, Name, Revision, TaskId, VmId};

/// Most hosts of one wave. The tasks of a wave must all be among the ended ones that the cluster keeps.
pub const WAVE_MAX: u32 = 100;
/// Allowed timeouts of a host, s.
pub const TIMEOUT_S: std::ops::RangeInclusive<u64> = 1..=86_400;
/// The timeout of a host if none is given, s: enough for large updates and a slow reboot.
pub const DEFAULT_TIMEOUT_S: u64 = 3_600;
/// Most hosts that a request may name.
const HOSTS_MAX: u64 = 10_000;

/// Which hosts to maintain, and how.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Maintenance {
    /// Names of hosts. Empty: all that the selector matches.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<Name>,
    /// Label selector; `rack` and `zone` count as labels. Empty: any host.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub selector: String,
    /// Most hosts of one wave, 1 to 100.
    #[serde(default = "default_width")]
    pub width: u32,
    /// How long a host may take from the start of its program until it is healthy, s.
    #[serde(default = "default_timeout_s")]
    pub timeout_s: u64,
    /// Also machines without which the controllers have no quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

const fn default_width() -> u32 {
    WAVE_MAX
}

const fn default_timeout_s() -> u64 {
    DEFAULT_TIMEOUT_S
}

impl Default for Maintenance {
    fn default() -> Self {
        Self {
            hosts: BTreeSet::new(),
            selector: String::new(),
            width: WAVE_MAX,
            timeout_s: DEFAULT_TIMEOUT_S,
            force: false,
        }
    }
}

impl Maintenance {
    /// Refuses values outside their ranges.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("hosts", self.hosts.len() as u64, 0..=HOSTS_MAX)?;
        in_range("width", self.width.into(), 1..=WAVE_MAX.into())?;
        in_range("timeout_s", self.timeout_s, TIMEOUT_S)
    }
}

/// Why a host cannot be maintained, whatever runs there, as the end of a sentence about it.
#[must_use]
pub fn objection(host: &Host) -> Option<String> {
    if host.status.phase != HostPhase::Up && host.status.standby.is_none() {
        return Some(format!("is {:?}", host.status.phase));
    }
    let lacks = host.status.capabilities.maintenance_program.is_empty();
    lacks.then(|| {
        "has no maintenance program: name an executable file with --maintenance-program of its agent"
            .to_owned()
    })
}

/// The waves in which hosts would be maintained if the cluster stayed as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenancePlan {
    /// Revision of the state that it was made for.
    pub revision: Revision,
    /// The first waves, in their order.
    pub waves: Vec<MaintenanceWave>,
    /// Number of hosts in later waves, which are not planned yet.
    pub later: u64,
    /// Why hosts cannot be maintained. They are in no wave.
    pub obstacles: Vec<String>,
    /// Risks that do not stop the maintenance.
    pub warnings: Vec<String>,
}

/// Hosts that are maintained at the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceWave {
    /// Their names.
    pub hosts: Vec<Name>,
    /// Number of VMs that leave them.
    pub vms: u64,
    /// Estimated time of those migrations, ms.
    pub drain_ms: u64,
}

/// Progress of a maintenance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceProgress {
    /// No further wave begins until the task is resumed.
    #[serde(default)]
    pub paused: bool,
    /// Current wave, from 1; 0 before the first.
    pub wave: u32,
    /// Hosts of later waves.
    #[serde(default)]
    pub waiting: BTreeSet<Name>,
    /// Hosts of the current wave that are not done.
    #[serde(default)]
    pub current: Vec<HostMaintenance>,
    /// Number of hosts that are done.
    pub done: u32,
    /// Hosts that were left cordoned, because their program failed or they did not become healthy.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failed: BTreeSet<Name>,
    /// The first failure. No program is started after it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
}

/// A host of the current wave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostMaintenance {
    /// Its name.
    pub host: Name,
    /// What is being done with it.
    pub stage: MaintenanceStage,
    /// The task that does that.
    pub task: TaskId,
    /// It was cordoned before, and stays so.
    pub was_cordoned: bool,
    /// What worked on it before, and has to work again: drivers, storage pools, networks, the lease daemon.
    pub features: BTreeSet<String>,
    /// VMs that cannot leave it. They are shut down, and started afterwards.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shut_down: BTreeSet<VmId>,
}

/// What is being done with a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum MaintenanceStage {
    /// Its VMs leave it.
    Draining,
    /// Its program runs, or has ended and the host is not healthy yet.
    Program,
}
