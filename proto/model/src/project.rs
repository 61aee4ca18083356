//! Projects: groups of VMs and volumes with common rights and a quota.

mod identity;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::identity::ProjectIdentity;
use crate::ha::{DEFAULT_PRIORITY, PRIORITY};
use crate::invalid::in_range;
use crate::meta::validate_labels;
use crate::{Invalid, Level, Name, ProjectId, Resource};

/// One project.
pub type Project = Resource<ProjectId, ProjectSpec, ProjectStatus>;

/// Name of the project of VMs for which no project was chosen.
pub const DEFAULT_PROJECT: &str = "default";

/// The same as a [`Name`].
#[must_use]
pub fn default_project() -> Name {
    DEFAULT_PROJECT.parse().expect("a word is a name")
}

/// Is this the project `default`?
#[must_use]
pub fn is_default(project: &Name) -> bool {
    project.as_str() == DEFAULT_PROJECT
}

/// Settings of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectSpec {
    /// Description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Limits for all its VMs together.
    #[serde(default)]
    pub quota: Quota,
    /// What its members may use of hosts. An update that replaces the whole spec and lacks this field keeps it.
    #[serde(default, skip_serializing_if = "HostGrants::is_default")]
    pub grants: HostGrants,
}

/// Limits for all VMs of a project together, running or not. Without a value there is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// Maximum number of VMs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vms: Option<u64>,
    /// Maximum number of vCPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpus: Option<u64>,
    /// Maximum memory, MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mem_mib: Option<u64>,
    /// Maximum size of the disks created for them and of the project's volumes, MiB. Volumes and empty disks count with
    /// their requested size, disks from images at least with the size of the disk in the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_mib: Option<u64>,
    /// The same for the disks and volumes in a storage pool, MiB, by the name of the pool.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools_mib: BTreeMap<Name, u64>,
    /// Maximum number of networks that belong to the project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<u64>,
    /// Maximum number of floating addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_addresses: Option<u64>,
}

/// State of a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectStatus {
    /// What its VMs use together. Not stored in the project, but computed when it is read.
    #[serde(default)]
    pub used: Used,
    /// The project of a lost cluster whose VMs or volumes were recovered into this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<ProjectIdentity>,
}

/// What the VMs of a project use together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Used {
    /// Number of VMs.
    pub vms: u64,
    /// Number of vCPUs.
    pub vcpus: u64,
    /// Memory, MiB.
    pub mem_mib: u64,
    /// Size of the disks created for them and of the project's volumes, MiB.
    pub storage_mib: u64,
    /// The part of that in each storage pool, MiB.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools_mib: BTreeMap<Name, u64>,
    /// Number of networks that belong to the project.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub networks: u64,
    /// Number of floating addresses.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub floating_addresses: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Used {
    /// The sum of both.
    #[must_use]
    pub fn plus(mut self, other: &Self) -> Self {
        self.vms += other.vms;
        self.networks += other.networks;
        self.floating_addresses += other.floating_addresses;
        self.vcpus += other.vcpus;
        self.mem_mib += other.mem_mib;
        self.storage_mib = self.storage_mib.saturating_add(other.storage_mib);
        for (pool, mib) in &other.pools_mib {
            let sum = self.pools_mib.entry(pool.clone()).or_default();
            *sum = sum.saturating_add(*mib);
        }
        self
    }

    /// The difference, at least 0. Pools of which nothing is left are removed.
    #[must_use]
    pub fn minus(mut self, other: &Self) -> Self {
        self.vms = self.vms.saturating_sub(other.vms);
        self.networks = self.networks.saturating_sub(other.networks);
        self.floating_addresses = self.floating_addresses.saturating_sub(other.floating_addresses);
        self.vcpus = self.vcpus.saturating_sub(other.vcpus);
        self.mem_mib = self.mem_mib.saturating_sub(other.mem_mib);
        self.storage_mib = self.storage_mib.saturating_sub(other.storage_mib);
        for (pool, mib) in &other.pools_mib {
            if let Some(left) = self.pools_mib.get_mut(pool) {
                *left = left.saturating_sub(*mib);
            }
        }
        self.pools_mib.retain(|_, left| *left > 0);
        self
    }
}

impl ProjectSpec {
    /// Refuses a description that is too long, and grants out of range.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("spec.grants.ha_priority_max", self.grants.ha_priority_limit().into(), PRIORITY)?;
        validate_labels(&self.grants.taints)
            .map_err(|e| Invalid { field: "spec.grants.taints".to_owned(), ..e })?;
        in_range("spec.description (bytes)", self.description.len() as u64, 0..=1_024)
    }

    /// The lowest feature level at which every controller and agent can read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        if self.quota.networks.or(self.quota.floating_addresses).is_some() {
            return Level::MORE_NETWORKING;
        }
        if !self.grants.is_default() {
            return Level::ISOLATION;
        }
        if self.quota.pools_mib.is_empty() { Level::OLDEST } else { Level::POOL_QUOTAS }
    }
}

/// What the members of a project may use of hosts, in a cluster that has `isolation.host_grants` or `placement_limits`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostGrants {
    /// Drivers that do not isolate a guest from its host.
    #[serde(default)]
    pub drivers: bool,
    /// Displays on an address of the host, or on a chosen port.
    #[serde(default)]
    pub displays: bool,
    /// Dedicated CPUs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dedicated_cpus: bool,
    /// Huge pages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub huge_pages: bool,
    /// The highest HA priority that members may choose. Without it, the default priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ha_priority_max: Option<u32>,
    /// Taints that members' VMs may tolerate.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub taints: BTreeMap<String, String>,
}

impl HostGrants {
    /// The highest HA priority that members may choose.
    #[must_use]
    pub fn ha_priority_limit(&self) -> u32 {
        self.ha_priority_max.unwrap_or(DEFAULT_PRIORITY)
    }

    /// Do they allow anything that `other` does not?
    #[must_use]
    pub fn exceed(&self, other: &Self) -> bool {
        self.drivers && !other.drivers
            || self.displays && !other.displays
            || self.dedicated_cpus && !other.dedicated_cpus
            || self.huge_pages && !other.huge_pages
            || self.ha_priority_limit() > other.ha_priority_limit()
            || self.taints.iter().any(|(key, value)| other.taints.get(key) != Some(value))
    }

    /// Is nothing granted? Then the field is left out of JSON, because older releases do not know it.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{Generation, Labels, Metadata, Object, Revision, Timestamp};

    /// Quotas for storage pools need their feature level, because controllers of an older release would ignore them.
    #[test]
    fn quotas_of_pools_need_their_level() {
        let check = |pools_mib: BTreeMap<Name, u64>, expected: Level| {
            let metadata = Metadata {
                name: "web".parse().unwrap(),
                uid: ProjectId(Uuid::nil()),
                labels: Labels::new(),
                generation: Generation(1),
                revision: Revision(1),
                created: Timestamp(0),
            };
            let quota = Quota { vms: Some(2), pools_mib, ..Quota::default() };
            let spec = ProjectSpec { quota, ..ProjectSpec::default() };
            let project = Project { metadata, spec, status: ProjectStatus::default() };
            assert_eq!(Object::from(project).level(), expected);
        };
        check(BTreeMap::new(), Level::OLDEST);
        check([("share".parse().unwrap(), 8)].into(), Level::POOL_QUOTAS);
    }
}
