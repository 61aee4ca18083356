//! Conditions: what holds for a VM or a host at the moment. Several can hold at once.
//!
//! They are not stored, but derived from the facts in the status when the object is read. So their sentences can change in any release.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// Something that holds for an object now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Condition {
    /// One word for programs.
    pub kind: ConditionKind,
    /// Since when, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The same as a sentence, with the details.
    pub message: String,
}

/// The kind of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ConditionKind {
    /// The VM is restarted elsewhere if its host fails.
    Protected,
    /// The VM is to be highly available, but would not be restarted now.
    Unprotected,
    /// The host is silent, and the leader waits until its lease has run out.
    LeaseRevoked,
    /// The VM was taken from a failed host, and does not run again yet.
    Restarting,
    /// The lease of the host has run out, and its highly available VMs were taken from it.
    Fenced,
    /// The host is known to be off.
    PoweredOff,
    /// The BMC of the host could not fence it.
    BmcUnusable,
}
