//! The order in which VMs start when several wait for a host.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Invalid;
use crate::invalid::in_range;

/// Longest delay, seconds: a day. More is a mistake of units.
pub const DELAY_MAX_S: u32 = 86_400;

/// The place of a VM among those that start at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartOrder {
    /// Lower orders start first.
    pub order: u32,
    /// How long the next order waits after this VM runs, seconds, at most 86400.
    #[serde(default)]
    pub delay_s: u32,
}

impl StartOrder {
    pub(super) fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.start_order.delay_s", self.delay_s.into(), 0..=DELAY_MAX_S.into())
    }
}
