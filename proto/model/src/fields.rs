//! Paths of fields in objects, such as `status.phase` or `spec.disks.name`: checks them, reads the values, and reduces objects to chosen
//! fields.
//!
//! A path ignores lists: `spec.disks.name` stands for the names of all disks. Valid paths come from the JSON Schema of the kind, so a
//! misspelt path is refused instead of finding nothing.

use serde_json::{Map, Value};

use crate::{Invalid, Kind, schema};

/// Most paths in one projection. An object has fewer fields that are worth choosing.
pub const PATHS_MAX: usize = 64;
/// Longest path, bytes: far longer than any that exists.
const PATH_BYTES_MAX: usize = 512;

/// A path that objects of some kind can have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldPath(Vec<String>);

impl FieldPath {
    /// Parses a path, and refuses one that objects of this kind do not have, with the names that exist there. `field` is what a refusal
    /// calls the input.
    pub fn parse(kind: Kind, text: &str, field: &str) -> Result<Self, Invalid> {
        if text.is_empty() || text.len() > PATH_BYTES_MAX {
            return Err(Invalid::new(field, format!("{text:?} is not a path"), "a path as in status.phase"));
        }
        let root = schema::of(kind);
        let mut at = vec![root];
        for (index, name) in text.split('.').enumerate() {
            let next: Vec<&Value> = at.iter().flat_map(|node| step(root, node, name)).collect();
            if next.is_empty() {
                let begun = text.split('.').take(index).collect::<Vec<_>>().join(".");
                let place = if begun.is_empty() { format!("a {kind}") } else { begun };
                let mut known: Vec<&str> = at.iter().flat_map(|node| names(root, node)).collect();
                known.sort_unstable();
                known.dedup();
                let known = if known.is_empty() { "nothing below it".to_owned() } else { known.join(", ") };
                return Err(Invalid::new(field, format!("{place} has no field {name:?}"), known));
            }
            at = next;
        }
        Ok(Self(text.split('.').map(str::to_owned).collect()))
    }

    /// The values at the path: none, one, or one for each item of the lists on the way. Nulls are left out.
    #[must_use]
    pub fn values<'v>(&self, object: &'v Value) -> Vec<&'v Value> {
        let mut found = Vec::new();
        collect(object, &self.0, &mut found);
        found
    }

    /// Is this the path with that text?
    pub(crate) fn is(&self, text: &str) -> bool {
        self.0.iter().eq(text.split('.'))
    }
}

fn collect<'v>(value: &'v Value, path: &[String], found: &mut Vec<&'v Value>) {
    match (value, path) {
        (Value::Array(items), _) => items.iter().for_each(|item| collect(item, path, found)),
        (Value::Null, _) => {}
        (_, []) => found.push(value),
        (Value::Object(fields), [first, rest @ ..]) => {
            if let Some(inner) = fields.get(first) {
                collect(inner, rest, found);
            }
        }
        _ => {}
    }
}

/// A choice of fields of an object. Its kind is always included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Projection(Vec<FieldPath>);

impl Projection {
    /// Parses a list such as `metadata.name,status.phase`. An empty one stands for all fields.
    pub fn parse(kind: Kind, text: &str) -> Result<Self, Invalid> {
        let paths = text.split(',').map(str::trim).filter(|path| !path.is_empty());
        crate::invalid::in_range("fields", paths.clone().count() as u64, 0..=PATHS_MAX as u64)?;
        paths.map(|path| FieldPath::parse(kind, path, "fields")).collect::<Result<_, _>>().map(Self)
    }

    /// Are all fields chosen?
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    /// The object reduced to these fields.
    #[must_use]
    pub fn of(&self, object: Value) -> Value {
        if self.is_all() {
            return object;
        }
        let kind = [vec!["kind".to_owned()]];
        let wanted: Vec<&[String]> =
            kind.iter().map(Vec::as_slice).chain(self.0.iter().map(|path| path.0.as_slice())).collect();
        keep(object, &wanted)
    }
}

fn keep(value: Value, wanted: &[&[String]]) -> Value {
    if wanted.iter().any(|path| path.is_empty()) {
        return value;
    }
    match value {
        Value::Array(items) => items.into_iter().map(|item| keep(item, wanted)).collect(),
        Value::Object(fields) => {
            let mut kept = Map::new();
            for (name, inner) in fields {
                let below: Vec<&[String]> =
                    wanted.iter().filter(|path| path[0] == name).map(|path| &path[1..]).collect();
                if !below.is_empty() {
                    kept.insert(name, keep(inner, &below));
                }
            }
            Value::Object(kept)
        }
        other => other,
    }
}

/// What the schema of a kind says about one place in its objects. The items of a list have the shape of the list.
#[derive(Clone, Debug, Default)]
pub struct Shape {
    /// None: nothing is known about this place.
    kind: Option<Kind>,
    nodes: Vec<&'static Value>,
}

impl Shape {
    /// The shape of a whole object.
    #[must_use]
    pub fn of(kind: Kind) -> Self {
        Self { kind: Some(kind), nodes: vec![schema::of(kind)] }
    }

    /// The shape of a field at this place.
    #[must_use]
    pub fn field(&self, name: &str) -> Self {
        let Some(root) = self.kind.map(schema::of) else { return Self::default() };
        Self { kind: self.kind, nodes: self.nodes.iter().flat_map(|node| step(root, node, name)).collect() }
    }

    /// Can there be a text here, and neither a number nor a boolean?
    #[must_use]
    pub fn is_text(&self) -> bool {
        let Some(root) = self.kind.map(schema::of) else { return false };
        let forms = self.nodes.iter().flat_map(|node| forms(root, node));
        let types = forms.filter_map(|form| form.get("type"));
        let types = types.flat_map(|one| one.as_array().map_or(std::slice::from_ref(one), Vec::as_slice));
        let types: Vec<&str> = types.filter_map(Value::as_str).collect();
        types.contains(&"string") && !types.iter().any(|one| matches!(*one, "integer" | "number" | "boolean"))
    }
}

/// The schema and all schemas that it leads to: references, alternatives, and the items of lists.
fn forms<'s>(root: &'s Value, node: &'s Value) -> Vec<&'s Value> {
    let mut all = vec![node];
    let mut next = 0;
    while let Some(node) = all.get(next).copied() {
        next += 1;
        if let Some(to) = node.get("$ref").and_then(Value::as_str) {
            all.extend(root.pointer(to.trim_start_matches('#')));
        }
        for key in ["anyOf", "oneOf", "allOf"] {
            all.extend(node.get(key).and_then(Value::as_array).into_iter().flatten());
        }
        all.extend(node.get("items"));
    }
    all
}

fn step<'s>(root: &'s Value, node: &'s Value, name: &str) -> Vec<&'s Value> {
    let below = |form: &'s Value| {
        let named = form.get("properties").and_then(|fields| fields.get(name));
        named.or_else(|| form.get("additionalProperties").filter(|any| any.is_object()))
    };
    forms(root, node).into_iter().filter_map(below).collect()
}

fn names<'s>(root: &'s Value, node: &'s Value) -> Vec<&'s str> {
    let fields = |form: &'s Value| form.get("properties").and_then(Value::as_object);
    forms(root, node).into_iter().filter_map(fields).flat_map(Map::keys).map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Paths lead through structures, options, maps and lists. A wrong one is refused with the names that exist.
    #[test]
    fn paths_are_those_of_the_schema() {
        for path in [
            "kind",
            "metadata.labels.app",
            "spec.boot.kernel.cmdline",
            "spec.disks.source.image",
            "spec.vnc.port",
        ] {
            FieldPath::parse(Kind::Vm, path, "fields").unwrap();
        }
        let refused = FieldPath::parse(Kind::Vm, "status.fase", "fields").unwrap_err().to_string();
        assert!(refused.starts_with("fields: status has no field \"fase\"; allowed: "), "{refused}");
        assert!(refused.contains(", phase,"), "{refused}");
        let refused = FieldPath::parse(Kind::Host, "status.phase.x", "fields").unwrap_err().to_string();
        assert!(refused.ends_with("allowed: nothing below it"), "{refused}");
        assert!(FieldPath::parse(Kind::Vm, "", "fields").is_err());
    }

    /// A projection keeps the chosen fields, in each item of a list, and the kind.
    #[test]
    fn projections_keep_what_they_name() {
        let vm = json!({
            "kind": "Vm",
            "metadata": {"name": "a", "uid": "u"},
            "spec": {"cpus": 2, "disks": [{"name": "vda", "bus": "virtio"}, {"name": "vdb"}]},
            "status": {"phase": "Running"},
        });
        let check = |fields: &str, expect: Value| {
            assert_eq!(Projection::parse(Kind::Vm, fields).unwrap().of(vm.clone()), expect, "{fields}");
        };
        check("", vm.clone());
        check(
            "metadata.name, status.phase",
            json!({"kind": "Vm", "metadata": {"name": "a"}, "status": {"phase": "Running"}}),
        );
        check(
            "spec.disks.name",
            json!({"kind": "Vm", "spec": {"disks": [{"name": "vda"}, {"name": "vdb"}]}}),
        );
        check("spec.cpus,spec", json!({"kind": "Vm", "spec": vm["spec"]}));
        check("spec.vnc.port", json!({"kind": "Vm", "spec": {}}));
    }
}
