//! Data in a storage pool that no object of the cluster needs, as the pool's keeper reports it.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Most leftovers of a pool that are reported: they are part of a host's state. Others follow once these are gone.
pub const LEFTOVERS_MAX: usize = 100;

/// What the last search of a pool has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Leftovers {
    /// UIDs of the VMs and volumes that the data was made for: the first 100.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub owners: BTreeSet<Uuid>,
    /// Those of them whose data a guest has open.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub in_use: BTreeSet<Uuid>,
    /// The search has found more than these.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_more: bool,
}
