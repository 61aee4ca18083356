//! The placement policy: which filters are switched off, and how much each score counts.

mod weights;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::Invalid;
use dunlin_model::cluster::{ClusterSpec, PlacementPolicy};
use dunlin_model::headroom::Headroom;
use serde::{Deserialize, Serialize};

pub(crate) use self::weights::STANDING;
pub use self::weights::Weights;
use crate::reason::Reason;

/// Highest weight of a score.
pub const WEIGHT_MAX: u16 = 100;

/// Highest value of a score before it is multiplied by its weight.
pub const TERM_MAX: u64 = 1_000;

/// The scores. Each has a value from 0 to [`TERM_MAX`], and more is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Term {
    /// Free share of CPU and memory: prefers the emptiest host.
    Spread,
    /// Used share, in which the resource that is scarcest in the cluster counts most: prefers the fullest host.
    Pack,
    /// Prefers hosts that have VMs already, so that empty ones can be switched off.
    PowerSaving,
    /// Prefers hosts with a low measured CPU load.
    Load,
    /// Keeps free slots in the sizes of the VMs in use, above all of large and of common VMs.
    Slots,
    /// Used share, in which the resources that the largest VMs need most count most. Used together with `Slots`.
    Snug,
    /// Keeps the free capacity in the proportion that the cluster's VMs need.
    WholeShapes,
    /// Keeps NUMA nodes empty, across hosts; within a host the fullest suitable nodes are used anyway. With a weight, each NUMA placement
    /// has scores of its own, so the placement of an unusual VM takes some tens of microseconds.
    WholeNodes,
    /// The first of several VMs that have to share a host gets a host with room for the others, and other VMs leave half of it free for
    /// them. Counts only if there are such VMs.
    RoomToGrow,
    /// Prefers hosts that already have the images.
    Images,
    /// Preferences of the VM for host labels.
    Prefers,
    /// Preferences of the VM for or against the company of other VMs.
    Affinity,
    /// Prefers destinations in the same rack or zone as the source of a migration.
    NearSource,
}

/// How VMs are placed in a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Name of the policy.
    pub name: String,
    /// Filters that are switched off. Those that keep a VM from a host on which it cannot run are always evaluated.
    pub without: BTreeSet<Reason>,
    /// Weight of each score, 0 to [`WEIGHT_MAX`]. Others have the weight 0.
    pub weights: BTreeMap<Term, u16>,
    /// vCPUs that may be promised per CPU, percent.
    pub cpu_overcommit_percent: u32,
    /// Memory that may be promised, percent of the host's memory.
    pub mem_overcommit_percent: u32,
    /// Memory that is reserved on each host, MiB.
    pub host_reserve_mib: u64,
    /// Further memory that hosts need.
    #[serde(default, skip_serializing_if = "Headroom::is_default")]
    pub headroom: Headroom,
    /// CPU that is reserved on each host, thousandths of a CPU.
    pub host_reserve_cpu_milli: u64,
    /// Number of hosts that may fail at once. A VM is not started if the VMs of failed hosts would then have no room.
    pub failover_hosts: u32,
    /// Hosts are emptied to be switched off, so an uneven load is no reason to migrate.
    #[serde(skip)]
    pub empties_hosts: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self::spread()
    }
}

impl Policy {
    fn named(name: &str, weights: &[(Term, u16)]) -> Self {
        // Preferences of a VM count more than those of the cluster.
        let wishes = [
            (Term::Prefers, 100),
            (Term::Affinity, 100),
            (Term::RoomToGrow, 100),
            (Term::Images, 2),
            (Term::NearSource, 2),
        ];
        Self {
            name: name.to_owned(),
            without: BTreeSet::new(),
            weights: wishes.into_iter().chain(weights.iter().copied()).collect(),
            cpu_overcommit_percent: 100,
            mem_overcommit_percent: 100,
            host_reserve_mib: 0,
            headroom: Headroom::default(),
            host_reserve_cpu_milli: 0,
            failover_hosts: 0,
            empties_hosts: false,
        }
    }

    /// Prefers the emptiest host, by promised capacity and by measured load.
    #[must_use]
    pub fn spread() -> Self {
        Self::named("spread", &[(Term::Spread, 10), (Term::Load, 10)])
    }

    /// Uses as few hosts as possible.
    #[must_use]
    pub fn pack() -> Self {
        Self::named("pack", &[(Term::WholeShapes, 20), (Term::Pack, 2)])
    }

    /// Like `pack`, for clusters in which a few large VMs come between many small ones: it keeps slots for the large ones. A decision takes
    /// about twice as long, and if many VMs have rules, slightly fewer can be placed.
    #[must_use]
    pub fn pack_slots() -> Self {
        Self::named("pack-slots", &[(Term::Slots, 100), (Term::Snug, 1)])
    }

    /// Like `pack`, but empty hosts are used last.
    #[must_use]
    pub fn power_saving() -> Self {
        Self::named("power-saving", &[(Term::PowerSaving, 50), (Term::WholeShapes, 10), (Term::Pack, 10)])
    }

    /// The weight of a score.
    #[must_use]
    pub fn weight(&self, term: Term) -> u16 {
        self.weights.get(&term).copied().unwrap_or(0)
    }

    /// Refuses values outside their ranges.
    ///
    /// # Errors
    /// Names the field, and what is allowed.
    pub fn validate(&self) -> Result<(), Invalid> {
        let within = |field: &str, value: u64, least: u64, most: u64| {
            if (least..=most).contains(&value) {
                return Ok(());
            }
            Err(Invalid::new(field, format!("{value} is out of range"), format!("{least} to {most}")))
        };
        for (term, weight) in &self.weights {
            within(&format!("weights.{term:?}"), (*weight).into(), 0, WEIGHT_MAX.into())?;
        }
        within("cpu_overcommit_percent", self.cpu_overcommit_percent.into(), 100, 10_000)?;
        within("mem_overcommit_percent", self.mem_overcommit_percent.into(), 100, 1_000)?;
        within("host_reserve_mib", self.host_reserve_mib, 0, 1 << 20)?;
        within("host_reserve_cpu_milli", self.host_reserve_cpu_milli, 0, 1 << 20)?;
        within("failover_hosts", self.failover_hosts.into(), 0, 64)
    }
}

impl From<&ClusterSpec> for Policy {
    fn from(spec: &ClusterSpec) -> Self {
        let policy = match spec.placement {
            PlacementPolicy::Spread => Self::spread(),
            PlacementPolicy::Pack => Self::pack(),
            PlacementPolicy::PowerSaving => Self::power_saving(),
        };
        let mut weights = policy.weights.clone();
        weights.extend(
            spec.weights.iter().filter_map(|(name, weight)| {
                Some((named(name)?, u16::try_from(*weight).unwrap_or(WEIGHT_MAX)))
            }),
        );
        Self {
            weights,
            without: spec.without.iter().filter_map(|name| named(name)).collect(),
            cpu_overcommit_percent: spec.cpu_overcommit_percent,
            mem_overcommit_percent: spec.mem_overcommit_percent,
            host_reserve_mib: spec.host_reserve_mib,
            headroom: spec.headroom,
            failover_hosts: spec.spare_hosts,
            empties_hosts: spec.power_saving.idle_s.is_some() && spec.placement != PlacementPolicy::Spread,
            ..policy
        }
    }
}

/// A score or filter by its name in JSON. None for a name that only a newer release knows; the name was checked when it was stored.
fn named<T: serde::de::DeserializeOwned>(name: &str) -> Option<T> {
    T::deserialize(serde::de::value::StrDeserializer::<serde::de::value::Error>::new(name)).ok()
}

/// All scores, in the order of `dunlin cluster policy`.
pub const TERMS: &[Term] = &[
    Term::Spread,
    Term::Pack,
    Term::PowerSaving,
    Term::Load,
    Term::Slots,
    Term::Snug,
    Term::WholeShapes,
    Term::WholeNodes,
    Term::RoomToGrow,
    Term::Images,
    Term::Prefers,
    Term::Affinity,
    Term::NearSource,
];

impl Term {
    /// Name of the score in a policy.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Pack => "pack",
            Self::PowerSaving => "power-saving",
            Self::Load => "load",
            Self::Slots => "slots",
            Self::Snug => "snug",
            Self::WholeShapes => "whole-shapes",
            Self::WholeNodes => "whole-nodes",
            Self::RoomToGrow => "room-to-grow",
            Self::Images => "images",
            Self::Prefers => "prefers",
            Self::Affinity => "affinity",
            Self::NearSource => "near-source",
        }
    }
}
