//! Resources that are a part of another object: a rule of a security group, the disk by which a VM has a volume, a schedule of a pool.
//!
//! The write that adds a rule or disk also labels its parent. So the parent's resource, in whatever state file, knows that it is no drift.
//! The label's value is the number of resources that have the part, since equal rules are one.

use dunlin_model::network::SecurityRule;
use dunlin_model::vm::Disk;
use dunlin_model::{Invalid, Kind, Labels, Object, document};
use dunlin_pki::Sha256;
use serde_json::{Value, json};

use crate::vm;

/// Hex digits in the id of a rule or label: collisions among the 64 labels of an object are out of the question.
const HASH_DIGITS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Rule,
    Attachment,
    Schedule,
}

impl Part {
    /// The kind of its parent, and the attribute that names that. A uid changes with a replacement, and means the same in every project.
    pub(crate) const fn parent(self) -> (Kind, &'static str) {
        match self {
            Self::Rule => (Kind::SecurityGroup, "security_group_uid"),
            Self::Attachment => (Kind::Vm, "vm_uid"),
            Self::Schedule => (Kind::Pool, "pool"),
        }
    }

    /// What tells a part from the others of its parent. A rule has no name, so its content does.
    pub(crate) fn id(self, name: &str, document: &Value) -> Result<String, Invalid> {
        Ok(if self == Self::Rule { rule_id(&document::read(document)?) } else { name.to_owned() })
    }
}

fn hash(text: &str) -> String {
    Sha256::hex(text.as_bytes())[..HASH_DIGITS].to_owned()
}

fn rule_id(rule: &SecurityRule) -> String {
    hash(&json!(rule).to_string())
}

fn label(id: &str) -> String {
    format!("dunlin.dev/part-{}", hash(id))
}

/// Is this part a resource of its own?
pub(crate) fn is_labelled(labels: &Labels, id: &str) -> bool {
    labels.contains_key(&label(id))
}

/// How many resources have this rule.
pub(crate) fn owners(parent: &Object, id: &str) -> usize {
    let count = parent.labels().get(&label(id)).filter(|_| find(parent, id).is_some());
    count.map_or(0, |count| count.parse().unwrap_or(1))
}

/// Sets that number. A rule without owners counts as the group's own.
pub(crate) fn with_owners(mut parent: Object, id: &str, count: usize) -> Object {
    if let Object::SecurityGroup(group) = &mut parent {
        group.metadata.labels.remove(&label(id));
        group.metadata.labels.extend((count > 0).then(|| (label(id), count.to_string())));
    }
    parent
}

/// A restore puts a copy in the place of a volume. Other disks are never attachments, even in a clone that has inherited the label.
fn is_attachment(disk: &Disk) -> bool {
    disk.volume().is_some() || disk.backup().is_some()
}

/// The document of a part.
pub(crate) fn find(parent: &Object, id: &str) -> Option<Value> {
    match parent {
        Object::SecurityGroup(group) => {
            group.spec.rules.iter().find(|rule| rule_id(rule) == id).map(|rule| json!(rule))
        }
        Object::Vm(vm) => vm::as_configured(&vm.spec)
            .disks
            .iter()
            .find(|disk| disk.name.as_str() == id)
            .map(|disk| json!(disk)),
        Object::Pool(pool) => json!(pool.spec.schedules).get(id).cloned(),
        _ => None,
    }
}

/// The parent with this part, or without it for `None`. A VM has the spec of its next start.
pub(crate) fn with(parent: &Object, id: &str, part: Option<&Value>) -> Result<Object, Invalid> {
    let mut changed = parent.clone();
    let labels = match &mut changed {
        Object::SecurityGroup(group) => {
            let place = group.spec.rules.iter().rposition(|rule| rule_id(rule) == id);
            put(&mut group.spec.rules, place, part.map(document::read).transpose()?);
            &mut group.metadata.labels
        }
        Object::Vm(vm) => {
            let place = vm::as_configured(&vm.spec)
                .disks
                .iter()
                .position(|disk| disk.name.as_str() == id && is_attachment(disk));
            vm.spec = vm.spec.at_next_start().into();
            put(&mut vm.spec.disks, place, part.map(document::read).transpose()?);
            &mut vm.metadata.labels
        }
        Object::Pool(pool) => {
            pool.spec.schedules.retain(|name, _| name.as_str() != id);
            if let Some(part) = part {
                pool.spec.schedules.insert(id.parse()?, document::read(part)?);
            }
            return Ok(changed);
        }
        _ => return Ok(changed),
    };
    labels.remove(&label(id));
    labels.extend(part.map(|_| (label(id), "1".to_owned())));
    Ok(changed)
}

fn put<T>(list: &mut Vec<T>, place: Option<usize>, item: Option<T>) {
    list.splice(place.map_or(list.len()..list.len(), |place| place..place + 1), item);
}

/// Splits the rules of a group into those of its own resource, and those that are resources themselves.
pub(crate) fn split_rules(rules: &[SecurityRule], labels: &Labels) -> (Vec<SecurityRule>, Vec<SecurityRule>) {
    // A label stands for one rule, so the group may have the same rule once more.
    let mut labels = labels.clone();
    rules.iter().cloned().partition(|rule| labels.remove(&label(&rule_id(rule))).is_none())
}

/// An object as its own resource sees it.
pub(crate) fn without_parts(object: &Object) -> Object {
    let mut own = object.clone();
    match &mut own {
        Object::SecurityGroup(group) => group.spec.rules = split_rules(&group.spec.rules, object.labels()).0,
        Object::Vm(vm) => {
            let is_own = |disk: &Disk| {
                !is_attachment(disk)
                    || [disk.name.as_str(), disk.stem()].iter().all(|id| !is_labelled(object.labels(), id))
            };
            vm.spec.disks.retain(is_own);
            vm.spec.next.iter_mut().for_each(|next| next.disks.retain(is_own));
        }
        _ => {}
    }
    own
}
