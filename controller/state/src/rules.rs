//! Taints and rules that keep VMs away from hosts. They are checked when a placement is committed, so that two planners
//! with different snapshots cannot break one together.
//!
//! Covers taints and required `apart` rules, in both directions. `together` rules and preferences are left to the
//! scheduler: breaking them does no harm, and enforcing them here would forbid to move a group one by one.

use dunlin_model::host::{Host, same_place};
use dunlin_model::vm::{Rule, Scope, Vm};
use dunlin_model::{ErrorCode, HostId, Labels, Object, VmId};
use uuid::Uuid;

use crate::reserve::{migration_holds, vm_holds};
use crate::tracked::{TrackedSet, Undo};
use crate::{Rejected, State};

/// VMs by label: key, value, VM.
pub(crate) type ByLabel = TrackedSet<(String, String, VmId)>;

/// Indexes of VMs by the labels that they have, and by the labels that they must be apart from.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LabelIndex {
    carried: ByLabel,
    avoided: ByLabel,
}

impl LabelIndex {
    /// Both indexes, to undo the changes of a refused command.
    pub(crate) fn tracked(&mut self) -> [&mut dyn Undo; 2] {
        [&mut self.carried, &mut self.avoided]
    }

    /// Updates the indexes after a change of an object.
    pub(crate) fn follow(&mut self, old: Option<&Object>, new: Option<&Object>) {
        let labels = |object: Option<&Object>| match object {
            Some(Object::Vm(vm)) => carried(vm),
            _ => Vec::new(),
        };
        let avoided_labels = |object: Option<&Object>| match object {
            Some(Object::Vm(vm)) => avoided(vm),
            _ => Vec::new(),
        };
        exchange(&mut self.carried, labels(old), labels(new));
        exchange(&mut self.avoided, avoided_labels(old), avoided_labels(new));
    }
}

fn exchange(set: &mut ByLabel, old: Vec<(String, String, VmId)>, new: Vec<(String, String, VmId)>) {
    if old == new {
        return;
    }
    for entry in old {
        set.remove(&entry);
    }
    for entry in new {
        set.insert(entry);
    }
}

fn carried(vm: &Vm) -> Vec<(String, String, VmId)> {
    let each = |(key, value): (&String, &String)| (key.clone(), value.clone(), vm.metadata.uid);
    vm.metadata.labels.iter().map(each).collect()
}

/// The labels that a VM must be apart from.
fn avoided(vm: &Vm) -> Vec<(String, String, VmId)> {
    let placement = &vm.spec.placement;
    let rules = placement.rules.iter().filter(|rule| rule.keeps_apart());
    let first = rules.filter_map(|rule| rule.label());
    let each = |(key, value): (&String, &String)| (key.clone(), value.clone(), vm.metadata.uid);
    first.chain(&placement.apart_from).map(each).collect()
}

fn with_label<'a>(
    state: &'a State,
    set: &'a ByLabel,
    key: &str,
    value: &str,
) -> impl Iterator<Item = &'a Vm> {
    let at = |uid| (key.to_owned(), value.to_owned(), VmId(uid));
    set.range(at(Uuid::nil())..=at(Uuid::max())).filter_map(|(_, _, vm)| state.vm(*vm))
}

/// The hosts on which a VM has a reservation: its own, and the other one of its migration.
fn places<'a>(state: &'a State, vm: &Vm) -> impl Iterator<Item = &'a Host> + use<'a> {
    let second = state.migration_of(vm).and_then(migration_holds);
    [vm_holds(vm), second].into_iter().flatten().filter_map(|host| state.host(host))
}

/// Refuses a host for a VM if a taint, a rule of the VM, or a rule of a VM that is already there keeps it away.
pub(crate) fn check(state: &State, vm: &Vm, host: &Host) -> Result<(), Rejected> {
    let placement = &vm.spec.placement;
    let (name, there) = (&vm.metadata.name, &host.metadata.name);
    let refuse = |why: String| Err(Rejected::new(ErrorCode::WrongState, why));
    if let Some((key, value)) = placement.untolerated(&host.spec.taints) {
        return refuse(format!(
            "host {there} has the taint {key}={value}, which VM {name} does not tolerate"
        ));
    }
    for rule in placement.rules.iter().filter(|rule| rule.keeps_apart()) {
        if let Some(other) = candidates(state, rule, host).find(|other| clashes(state, vm, rule, other, host))
        {
            let other = called(other, vm);
            return refuse(format!(
                "VM {name} must be {rule}, but {other} is on host {there} or in its rack or zone"
            ));
        }
    }
    if let Some(other) = on_host(state, host.metadata.uid)
        .find(|other| can_match(vm, other) && any_of(&placement.apart_from, &other.metadata.labels))
    {
        let other = called(other, vm);
        return refuse(format!("VM {name} must be apart from {other}, which is on host {there}"));
    }
    check_others(state, vm, host)
}

/// Refuses a host if the rules of other VMs keep this one away.
fn check_others(state: &State, vm: &Vm, host: &Host) -> Result<(), Rejected> {
    let labels = &vm.metadata.labels;
    for (key, value) in labels {
        for other in with_label(state, &state.labels.avoided, key, value) {
            if !can_match(other, vm) {
                continue;
            }
            let theirs = &other.spec.placement;
            let mut rules = theirs.rules.iter().filter(|rule| rule.keeps_apart() && rule.is_about(labels));
            let rule =
                rules.find(|rule| places(state, other).any(|place| same_place(place, host, rule.over)));
            let plain = any_of(&theirs.apart_from, labels)
                && places(state, other).any(|place| same_place(place, host, Scope::Host));
            if rule.is_some() || plain {
                let (name, other, there) = (&vm.metadata.name, called(other, vm), &host.metadata.name);
                let message = format!("a rule of {other} keeps VM {name} away from host {there}");
                return Err(Rejected::new(ErrorCode::WrongState, message));
            }
        }
    }
    Ok(())
}

/// How a refusal for `vm` names another VM. Whoever reads it may have no rights in other projects.
fn called(other: &Vm, vm: &Vm) -> String {
    match other.spec.project == vm.spec.project {
        true => format!("VM {}", other.metadata.name),
        false => "a VM of another project".to_owned(),
    }
}

/// Can the rules of `vm` be about `other`?
fn can_match(vm: &Vm, other: &Vm) -> bool {
    other.metadata.uid != vm.metadata.uid
        && (!vm.spec.placement.project_only || other.spec.project == vm.spec.project)
}

fn any_of(wanted: &Labels, labels: &Labels) -> bool {
    wanted.iter().any(|(key, value)| labels.get(key) == Some(value))
}

fn on_host(state: &State, host: HostId) -> impl Iterator<Item = &Vm> {
    let arriving = state.host_migrations(host).filter(move |m| migration_holds(m) == Some(host));
    let arriving = arriving.filter_map(|m| state.vm(m.spec.vm));
    state.host_vms(host).filter(move |vm| vm_holds(vm) == Some(host)).chain(arriving)
}

/// VMs that a rule may be about: the smallest set that is cheap to find.
fn candidates<'a>(state: &'a State, rule: &'a Rule, host: &Host) -> Box<dyn Iterator<Item = &'a Vm> + 'a> {
    match (rule.over, rule.label()) {
        (Scope::Host, _) | (_, None) => Box::new(on_host(state, host.metadata.uid)),
        (_, Some((key, value))) => Box::new(with_label(state, &state.labels.carried, key, value)),
    }
}

fn clashes(state: &State, vm: &Vm, rule: &Rule, other: &Vm, host: &Host) -> bool {
    can_match(vm, other)
        && rule.is_about(&other.metadata.labels)
        && places(state, other).any(|place| same_place(place, host, rule.over))
}
