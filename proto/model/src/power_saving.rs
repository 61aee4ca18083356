//! Power saving: hosts that are not needed are shut down through their BMCs, and switched on again before they are.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::{Invalid, Timestamp};

/// Allowed times that a host is empty before it is switched off, s.
pub const IDLE_S: std::ops::RangeInclusive<u64> = 1..=604_800;
/// How long a host may take from being switched on until its agent is connected, ms. Large servers test their memory for minutes.
const BOOT_MAX_MS: u64 = 900_000;

/// Settings of power saving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PowerSaving {
    /// A host with a BMC is switched off after it has been empty for so long, s. None: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_s: Option<u64>,
    /// Number of empty hosts that stay on, so that new VMs need not wait for a host to boot.
    #[serde(default = "default_ready_hosts")]
    pub ready_hosts: u32,
}

const fn default_ready_hosts() -> u32 {
    1
}

impl Default for PowerSaving {
    fn default() -> Self {
        Self { idle_s: None, ready_hosts: default_ready_hosts() }
    }
}

impl PowerSaving {
    /// Is it the default? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        self.idle_s.iter().try_for_each(|idle_s| in_range("spec.power_saving.idle_s", *idle_s, IDLE_S))?;
        in_range("spec.power_saving.ready_hosts", self.ready_hosts.into(), 0..=1_000)
    }
}

/// A host that was switched off to save power. It ends with the next session of its agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Standby {
    /// When its shutdown began.
    pub since: Timestamp,
    /// When it was last switched on. None: it is meant to be off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub woken: Option<Timestamp>,
}

impl Standby {
    /// Was the host switched on so long ago that it should be back?
    #[must_use]
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.woken.is_some_and(|woken| now.millis_since(woken) > BOOT_MAX_MS)
    }
}
