//! Placement settings of a VM: on which hosts it may run, and near or apart from which other VMs.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::invalid::in_range;
use crate::{Invalid, Labels, Name};

/// Most placement rules of one VM.
pub const RULES_MAX: usize = 16;
/// Allowed weights of a preference. The weights of all preferences are added up, so the range keeps one from outweighing all others.
pub const WEIGHT: std::ops::RangeInclusive<u64> = 1..=100;

/// Where the VM may run. Everything except preferences is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    /// Run only on this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    /// Run only on hosts with these labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_labels: BTreeMap<String, String>,
    /// Never run on the same host as another VM that has one of these labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub apart_from: BTreeMap<String, String>,
    /// Affinity and anti-affinity to other VMs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
    /// `rules` and `apart_from` match only VMs in the same project. With `isolation.placement_limits` it is set when a member changes them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub project_only: bool,
    /// Preferred host labels, as `key=value`, each with a weight of 1 to 100.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub prefers: BTreeMap<String, u32>,
    /// Taints of hosts that the VM tolerates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tolerates: BTreeMap<String, String>,
    /// Devices and licences that the VM needs from its host, and how many of each, such as `device/gpu` or
    /// `licence/windows`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resources: BTreeMap<String, u64>,
    /// The balancer never migrates the VM. A drain still does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_balancing: bool,
    /// If the VM cannot leave a host that is to be maintained, it is shut down, and started afterwards. Otherwise it blocks the maintenance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shut_down_for_maintenance: bool,
}

/// Most different resources of one host or VM.
pub const RESOURCES_MAX: usize = 16;
/// Allowed amounts of one resource.
pub const RESOURCE: std::ops::RangeInclusive<u64> = 1..=1_000_000;

/// Refuses resources of an unknown kind, without a name, or with an amount out of range.
///
/// # Errors
/// Names the invalid resource, with a path that begins with `field`.
pub fn validate_resources(field: &str, resources: &BTreeMap<String, u64>) -> Result<(), Invalid> {
    in_range(field, resources.len() as u64, 0..=RESOURCES_MAX as u64)?;
    for (name, count) in resources {
        let field = format!("{field}[{name}]");
        let known = ["device/", "licence/"].iter().find_map(|kind| name.strip_prefix(kind));
        if known.is_none_or(str::is_empty) || name.len() > crate::meta::LABEL_MAX {
            return Err(Invalid::new(
                field,
                "is not a resource",
                "device/NAME or licence/NAME, up to 253 bytes",
            ));
        }
        in_range(&field, *count, RESOURCE)?;
    }
    Ok(())
}

/// Affinity or anti-affinity to other VMs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Whether to be together with the other VMs or apart from them.
    pub wants: Wants,
    /// Label of the other VMs; exactly one.
    pub with: Labels,
    /// Where they are together or apart: on a host, in a rack or in a zone.
    #[serde(default)]
    pub over: Scope,
    /// 1 to 100: the rule is only a preference with this weight. None: it is required. A required Apart holds both
    /// ways, so new VMs with the label stay away too. A required Together holds when the VM starts; the first VM can
    /// start anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

/// Whether to be together with other VMs or apart from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Wants {
    /// On the same host, or in the same rack or zone.
    Together,
    /// On different hosts, or in different racks or zones.
    Apart,
}

/// What counts as one place. A host without a rack is a rack of its own; hosts without a zone are in one zone.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// One host.
    #[default]
    Host,
    /// All hosts with the same `spec.rack`.
    Rack,
    /// All hosts with the same `spec.zone`.
    Zone,
}

impl Scope {
    /// The scope as it is written in YAML.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Rack => "rack",
            Self::Zone => "zone",
        }
    }
}

impl Placement {
    /// Are there no placement settings?
    #[must_use]
    pub fn is_any(&self) -> bool {
        *self == Self::default()
    }

    /// Has it rules about other VMs?
    #[must_use]
    pub fn has_rules(&self) -> bool {
        !self.rules.is_empty() || !self.apart_from.is_empty()
    }

    /// Refuses invalid rules and preferences, and too many of them.
    pub fn validate(&self) -> Result<(), Invalid> {
        in_range("rules", self.rules.len() as u64, 0..=RULES_MAX as u64)?;
        for (index, rule) in self.rules.iter().enumerate() {
            rule.validate().map_err(|e| e.under(&format!("rules[{index}]")))?;
        }
        for (label, weight) in &self.prefers {
            let field = format!("prefers[{label}]");
            in_range(&field, u64::from(*weight), WEIGHT)?;
            if label.split_once('=').is_none_or(|(key, _)| key.is_empty()) {
                return Err(Invalid::new(field, "is not a label", "KEY=VALUE"));
            }
        }
        if self.tolerates.keys().any(String::is_empty) {
            return Err(Invalid::new("tolerates", "has an empty key", "keys of taints"));
        }
        validate_resources("resources", &self.resources)
    }

    /// Does the VM tolerate this taint of a host?
    #[must_use]
    pub fn tolerates(&self, key: &str, value: &str) -> bool {
        self.tolerates.get(key).is_some_and(|wanted| wanted == value)
    }

    /// The first taint of a host that the VM does not tolerate.
    #[must_use]
    pub fn untolerated<'a>(&self, taints: &'a BTreeMap<String, String>) -> Option<(&'a str, &'a str)> {
        let mut taints = taints.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        taints.find(|(key, value)| !self.tolerates(key, value))
    }
}

impl Rule {
    fn validate(&self) -> Result<(), Invalid> {
        if self.with.len() != 1 || self.with.keys().any(String::is_empty) {
            let problem = format!("has {} labels", self.with.len());
            return Err(Invalid::new("with", problem, "exactly one label; use one rule per label"));
        }
        if let Some(weight) = self.weight {
            in_range("weight", weight.into(), WEIGHT)?;
        }
        Ok(())
    }

    /// Does the rule apply to VMs with these labels?
    #[must_use]
    pub fn is_about(&self, labels: &Labels) -> bool {
        self.with.iter().all(|(key, value)| labels.get(key) == Some(value))
    }

    /// The label that the rule is about.
    #[must_use]
    pub fn label(&self) -> Option<(&String, &String)> {
        self.with.first_key_value()
    }

    /// Does the rule require the VMs to be apart? It must not be broken then.
    #[must_use]
    pub fn keeps_apart(&self) -> bool {
        self.wants == Wants::Apart && self.weight.is_none()
    }
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let wants = if self.wants == Wants::Apart { "apart from" } else { "together with" };
        let with: Vec<String> = self.with.iter().map(|(key, value)| format!("{key}={value}")).collect();
        write!(f, "{wants} {} over {}", with.join(","), self.over.as_str())
    }
}
