//! What keeps guests and the members of projects away from what is not theirs.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Invalid;
use crate::invalid::in_range;
use crate::network::Subnet;

/// The uids with which confined QEMUs run. Each has the gid of the same number.
pub const GUEST_UIDS: RangeInclusive<u32> = 0x7000_0000..=0x7000_FFFF;

/// Most subnets that are open to guests. Each becomes part of the firewall of every host.
const OPEN_TO_GUESTS_MAX: u64 = 256;

/// Restrictions for guests, members and API tokens. New clusters have all of them, upgraded ones none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Isolation {
    /// Drivers that do not isolate, and displays on a host's address or a chosen port, need a grant of the project, or the
    /// verb `operate` on Host.
    #[serde(default)]
    pub host_grants: bool,
    /// An API token cannot create credentials that outlive it, and cannot set the password of its user.
    #[serde(default)]
    pub token_limits: bool,
    /// Guests cannot reach the storage ports of the servers of storage pools, nor BMCs.
    #[serde(default)]
    pub closed_ports: bool,
    /// Members' placement rules match only VMs in their own project, and a high HA priority or a toleration needs a grant.
    #[serde(default)]
    pub placement_limits: bool,
    /// Quotas also count backups, snapshots, saved memory and changes for the next start.
    #[serde(default)]
    pub full_quotas: bool,
    /// Addresses and subnets that `closed_ports` does not apply to.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub open_to_guests: BTreeSet<Subnet>,
}

impl Isolation {
    /// All restrictions, as a new cluster has them.
    #[must_use]
    pub const fn all() -> Self {
        Self {
            host_grants: true,
            token_limits: true,
            closed_ports: true,
            placement_limits: true,
            full_quotas: true,
            open_to_guests: BTreeSet::new(),
        }
    }

    /// Is nothing set? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.isolation.open_to_guests", self.open_to_guests.len() as u64, 0..=OPEN_TO_GUESTS_MAX)
    }
}
