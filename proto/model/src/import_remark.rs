//! Differences between a VM and the file that it is imported from.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How serious a difference is for the guest, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportLoss {
    /// A disk is missing.
    Disk,
    /// A network card is missing, or its network.
    Nic,
    /// Something else is missing that the guest may depend on.
    Part,
    /// The guest has something similar instead.
    Change,
    /// Something is missing that few guests need.
    Detail,
}

/// A difference between a VM and its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImportRemark {
    /// How serious it is.
    pub loss: ImportLoss,
    /// The device or setting, as the file calls it.
    pub subject: String,
    /// What the VM has instead, or what the user can do.
    pub message: String,
}

impl fmt::Display for ImportRemark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = if self.loss == ImportLoss::Change { "changed" } else { "left out" };
        write!(f, "{how}: {}: {}", self.subject, self.message)
    }
}
