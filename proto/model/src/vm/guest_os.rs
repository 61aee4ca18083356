//! The operating system of a guest, as far as the virtual hardware depends on it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Clock, VmSpec};

/// The family of a guest's operating system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GuestOs {
    /// Linux, BSD, or anything else.
    #[default]
    Other,
    /// Windows. Under KVM its vCPUs have the enlightenments of Hyper-V, and its display always has a tablet.
    Windows,
}

impl GuestOs {
    /// Is it the default?
    #[must_use]
    pub fn is_other(&self) -> bool {
        *self == Self::Other
    }
}

impl VmSpec {
    /// The same VM with what Windows expects: Hyper-V enlightenments, a clock in local time, and a generation id.
    #[must_use]
    pub fn for_windows(self) -> Self {
        Self { os: GuestOs::Windows, clock: Clock::Local, generation_id: true, ..self }
    }
}
