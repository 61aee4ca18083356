//! Converts the placement rules of the model: taints, rules between VMs, and preferred labels.

use std::collections::BTreeMap;

use dunlin_model::host::Host;
use dunlin_model::vm::{Placement, Scope, Wants};
use dunlin_model::{Labels, Name};

use super::host::{Fact, FactKind};
use super::vm::{Level, RuleEntry, Want};

fn text((key, value): (&String, &String)) -> String {
    format!("{key}={value}")
}

/// The labels of a host, in which `rack` and `zone` are always those of its spec.
pub(super) fn labels(host: &Host) -> Labels {
    let mut labels = host.metadata.labels.clone();
    let places = [("rack", &host.spec.rack), ("zone", &host.spec.zone)];
    for (key, place) in places {
        match place {
            Some(place) => labels.insert(key.to_owned(), place.to_string()),
            None => labels.remove(key),
        };
    }
    labels
}

/// All labels of a host as facts, because VMs can require any of them.
pub(super) fn called(host: &Host) -> impl Iterator<Item = Fact> {
    host.metadata.labels.iter().map(text).map(|label| Fact::new(FactKind::Label, label))
}

/// Taints of a host, or those that a VM tolerates, as texts.
pub(super) fn taints(taints: &BTreeMap<String, String>) -> Vec<String> {
    taints.iter().map(text).collect()
}

/// A label of a VM as rules match it: in all projects, or in this one. No label of the first form can imitate one of the second.
fn vm_label(label: (&String, &String), project: Option<&Name>) -> String {
    let text = text(label).replace(" in project ", " in project  ");
    match project {
        Some(project) => format!("{text} in project {project}"),
        None => text,
    }
}

/// The labels of a VM, in both forms.
pub(super) fn vm_labels(labels: &Labels, project: &Name) -> Vec<String> {
    labels.iter().flat_map(|label| [None, Some(project)].map(|project| vm_label(label, project))).collect()
}

/// The rules of a VM in this project about others.
pub(super) fn rules(placement: &Placement, project: &Name) -> Vec<RuleEntry> {
    let text = |label| vm_label(label, placement.project_only.then_some(project));
    let apart = |label| RuleEntry { label, level: Level::Host, want: Want::Apart, soft: None };
    let mut rules: Vec<RuleEntry> = placement.apart_from.iter().map(text).map(apart).collect();
    for rule in &placement.rules {
        let level = match rule.over {
            Scope::Host => Level::Host,
            Scope::Rack => Level::Rack,
            Scope::Zone => Level::Zone,
        };
        let want = match rule.wants {
            Wants::Together => Want::Together,
            Wants::Apart => Want::Apart,
        };
        let soft = rule.weight.map(|weight| u16::try_from(weight).unwrap_or(u16::MAX));
        rules.extend(rule.label().map(text).map(|label| RuleEntry { label, level, want, soft }));
    }
    rules
}

/// Preferred host labels with their weights.
pub(super) fn prefers(placement: &Placement) -> Vec<(String, u16)> {
    let weight = |weight: u32| u16::try_from(weight).unwrap_or(u16::MAX);
    placement.prefers.iter().map(|(label, count)| (label.clone(), weight(*count))).collect()
}
