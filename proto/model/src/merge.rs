//! Merges documents into objects: JSON Merge Patch, and documents that contain only some fields, as `dunlin apply` takes them.
//!
//! A field is named by its JSON Pointer (RFC 6901). Objects are merged field by field. A list is one field, and so is each object in
//! [`WHOLE`], because a mix of two versions would make no sense there.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::Invalid;

/// Most fields of a document that is merged, where a list counts as one. A VM with every label and setting has some 500.
const FIELDS_MAX: usize = 1_024;
/// Longest path of such a field, bytes: the longest key of a label has 506.
const PATH_BYTES_MAX: usize = 768;
/// Deepest nesting of such fields. Objects have up to 6 levels.
const DEPTH_MAX: usize = 16;

/// Objects that are merged as one field: alternatives, and settings that exist or do not.
const WHOLE: &[&str] =
    &["/spec/boot", "/spec/vnc", "/spec/sim", "/spec/cloud_init", "/spec/guest_agent", "/spec/uefi"];

/// Pointers of fields.
pub type Fields = BTreeSet<String>;

/// Refuses a patch or document that no object could match, before it is merged: every field is then named by its whole path, so the work
/// grows with their number times the length of the paths. The status is not merged, and does not count.
pub fn refuse_excess(document: &Value, name: &str) -> Result<(), Invalid> {
    let merged = document.as_object().into_iter().flatten().filter(|(name, _)| *name != "status");
    let mut open: Vec<_> = merged.take(FIELDS_MAX + 1).map(|(name, value)| (name.len(), 1, value)).collect();
    let mut count = 0;
    while let Some((path_bytes, depth, value)) = open.pop() {
        count += 1;
        let problem = if count > FIELDS_MAX {
            "has too many fields"
        } else if path_bytes > PATH_BYTES_MAX {
            "has a field whose name is too long"
        } else if depth > DEPTH_MAX {
            "is nested too deeply"
        } else {
            let inner = value.as_object().into_iter().flatten().take(FIELDS_MAX);
            open.extend(inner.map(|(name, value)| (path_bytes + 1 + name.len(), depth + 1, value)));
            continue;
        };
        let allowed = format!(
            "{FIELDS_MAX} fields outside of lists, {DEPTH_MAX} levels deep, with paths of up to {PATH_BYTES_MAX} bytes"
        );
        return Err(Invalid::new(name, problem, allowed));
    }
    Ok(())
}

/// JSON Merge Patch (RFC 7396): a null removes a field, an object is merged field by field, anything else replaces the old value.
pub fn patch(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Value::Object(fields) = target else { return };
    for (name, change) in changes {
        if change.is_null() {
            fields.shift_remove(name);
        } else {
            self::patch(fields.entry(name.clone()).or_insert(Value::Null), change);
        }
    }
}

/// The patch that turns `old` into `new`. A null in `new` counts as a missing field, because a patch cannot set a null.
#[must_use]
pub fn difference(old: &Value, new: &Value) -> Value {
    let (Value::Object(before), Value::Object(after)) = (old, new) else { return new.clone() };
    let gone = before.keys().filter(|name| !after.contains_key(*name));
    let mut change: Map<_, _> = gone.map(|name| (name.clone(), Value::Null)).collect();
    for (name, value) in after {
        match before.get(name) {
            Some(was) if was == value => {}
            was => {
                change.insert(name.clone(), difference(was.unwrap_or(&Value::Null), value));
            }
        }
    }
    Value::Object(change)
}

/// All fields that a document contains.
#[must_use]
pub fn fields(document: &Value) -> Fields {
    let mut found = Fields::new();
    walk(document, &mut String::new(), &mut |pointer, _| {
        found.insert(pointer.to_owned());
    });
    found
}

/// The fields in which two objects differ.
#[must_use]
pub fn changed(old: &Value, new: &Value) -> Fields {
    let mut found = Fields::new();
    for (one, other) in [(old, new), (new, old)] {
        walk(one, &mut String::new(), &mut |pointer, value| {
            if other.pointer(pointer) != Some(value) {
                found.insert(pointer.to_owned());
            }
        });
    }
    found
}

/// Sets all fields of the document in the object, after removing those in `dropped`.
pub fn overlay(object: &mut Value, document: &Value, dropped: &Fields) {
    dropped.iter().for_each(|pointer| remove(object, pointer));
    walk(document, &mut String::new(), &mut |pointer, value| put(object, pointer, value.clone()));
}

/// A pointer in the form that people write: `spec.disks`, `metadata.labels[a.b]`.
#[must_use]
pub fn readable(pointer: &str) -> String {
    let mut text = String::new();
    for token in pointer.split('/').skip(1).map(unescape) {
        match (text.as_str(), token.contains('.')) {
            (_, true) => text = format!("{text}[{token}]"),
            ("", false) => text = token,
            (_, false) => text = format!("{text}.{token}"),
        }
    }
    text
}

fn walk(value: &Value, pointer: &mut String, visit: &mut impl FnMut(&str, &Value)) {
    match value {
        Value::Object(inner) if !WHOLE.contains(&pointer.as_str()) => {
            for (name, value) in inner {
                let length = pointer.len();
                pointer.push('/');
                pointer.push_str(&escape(name));
                walk(value, pointer, visit);
                pointer.truncate(length);
            }
        }
        value => visit(pointer, value),
    }
}

fn remove(object: &mut Value, pointer: &str) {
    if let Some((parent, name)) = pointer.rsplit_once('/')
        && let Some(Value::Object(fields)) = object.pointer_mut(parent)
    {
        fields.shift_remove(&unescape(name));
    }
}

fn put(object: &mut Value, pointer: &str, value: Value) {
    let mut at = object;
    for token in pointer.split('/').skip(1) {
        if !at.is_object() {
            *at = Value::Object(Map::new());
        }
        let Value::Object(fields) = at else { return };
        at = fields.entry(unescape(token)).or_insert(Value::Null);
    }
    *at = value;
}

fn escape(token: &str) -> String {
    token.replace('~', "~0").replace('/', "~1")
}

fn unescape(token: &str) -> String {
    token.replace("~1", "/").replace("~0", "~")
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// The examples of RFC 7396, appendix A.
    #[test]
    fn patches_as_the_rfc_says() {
        for (target, change, expect) in [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "b"}), json!({"b": "c"}), json!({"a": "b", "b": "c"})),
            (json!({"a": "b"}), json!({"a": null}), json!({})),
            (json!({"a": "b", "b": "c"}), json!({"a": null}), json!({"b": "c"})),
            (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
            (json!({"a": "c"}), json!({"a": ["b"]}), json!({"a": ["b"]})),
            (json!({"a": {"b": "c"}}), json!({"a": {"b": "d", "c": null}}), json!({"a": {"b": "d"}})),
            (json!({"a": [{"b": "c"}]}), json!({"a": [1]}), json!({"a": [1]})),
            (json!(["a", "b"]), json!(["c", "d"]), json!(["c", "d"])),
            (json!({"a": "b"}), json!(["c"]), json!(["c"])),
            (json!({"a": "foo"}), json!(null), json!(null)),
            (json!({"e": null}), json!({"a": 1}), json!({"e": null, "a": 1})),
            (json!([1, 2]), json!({"a": "b", "c": null}), json!({"a": "b"})),
            (json!({}), json!({"a": {"bb": {"ccc": null}}}), json!({"a": {"bb": {}}})),
        ] {
            let mut result = target.clone();
            patch(&mut result, &change);
            assert_eq!(result, expect, "{target} with {change}");
        }
    }

    /// A document changes exactly the fields that it contains, where lists and the objects in `WHOLE` are single fields.
    #[test]
    fn documents_touch_what_they_say() {
        let mut vm = json!({
            "metadata": {"labels": {"a.b/c": "1", "old": "x"}},
            "spec": {"cpus": 1, "boot": "disk", "disks": [1], "placement": {"host": "h1", "tolerates": {"gpu": "yes"}}},
        });
        let before = vm.clone();
        let document = json!({
            "metadata": {"labels": {"a.b/c": "2"}},
            "spec": {"boot": {"kernel": {"kernel": "k"}}, "disks": [2, 3], "guest_agent": {},
                "placement": {"host": "h2"}},
        });
        let said = [
            "/metadata/labels/a.b~1c",
            "/spec/boot",
            "/spec/disks",
            "/spec/guest_agent",
            "/spec/placement/host",
        ];
        assert_eq!(fields(&document), said.map(str::to_owned).into());
        overlay(&mut vm, &document, &["/metadata/labels/old".to_owned()].into());
        assert_eq!(vm["spec"]["placement"], json!({"host": "h2", "tolerates": {"gpu": "yes"}}));
        assert_eq!(vm["spec"]["boot"], document["spec"]["boot"]);
        assert_eq!(vm["spec"]["guest_agent"], json!({}), "it is there, and as it is by itself");
        assert_eq!(vm["metadata"]["labels"], json!({"a.b/c": "2"}));
        let mut touched = fields(&document);
        touched.insert("/metadata/labels/old".to_owned());
        assert_eq!(changed(&before, &vm), touched);
        assert_eq!(readable("/metadata/labels/a.b~1c"), "metadata.labels[a.b/c]");
    }

    /// Each limit is found, and neither lists nor the status count.
    #[test]
    fn excess_is_refused_before_merging() {
        let problem =
            |document: Value| refuse_excess(&document, "patch").err().map(|refusal| refusal.problem);
        let wide = |count: usize| (0..count).map(|name| (name.to_string(), json!(1))).collect::<Map<_, _>>();
        assert_eq!(problem(json!({"spec": wide(FIELDS_MAX - 1), "status": wide(5_000)})), None);
        assert_eq!(problem(json!({"spec": {"disks": [wide(5_000)]}})), None);
        assert_eq!(problem(json!({"spec": wide(FIELDS_MAX)})).unwrap(), "has too many fields");
        assert!(problem(json!({"spec": {"x".repeat(PATH_BYTES_MAX): 1}})).unwrap().contains("too long"));
        let deep = (0..=DEPTH_MAX).fold(json!(1), |inner, _| json!({"a": inner}));
        assert_eq!(problem(deep).unwrap(), "is nested too deeply");
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            (0..3u8).prop_map(Value::from)
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..3).prop_map(Value::from),
                btree_map("[ab~/.]{0,2}|spec|boot", inner, 0..4)
                    .prop_map(|fields| Value::Object(fields.into_iter().collect())),
            ]
        })
    }

    fn object() -> impl Strategy<Value = Value> {
        btree_map("[ab~/.]{0,2}|spec", value(), 0..4)
            .prop_map(|fields| Value::Object(fields.into_iter().collect()))
    }

    /// The value without fields that are null.
    fn said(value: Value) -> Value {
        let Value::Object(fields) = value else { return value };
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        Value::Object(fields.map(|(name, value)| (name, said(value))).collect())
    }

    proptest! {
        /// The difference between two objects, applied as a patch to the first, gives the second, and leaves other fields alone.
        #[test]
        fn a_difference_is_a_patch(old in object(), new in object()) {
            let (mut old, mut new) = (said(old), said(new));
            let change = difference(&old, &new);
            for object in [&mut old, &mut new] {
                object["unheard of"] = Value::from(1);
            }
            patch(&mut old, &change);
            prop_assert_eq!(old, new);
        }

        /// Overlaying a document twice gives the same as once. Afterwards its fields have their values, and no other field has changed.
        #[test]
        fn laying_over_twice_is_once(object in object(), document in object()) {
            let mut once = object.clone();
            overlay(&mut once, &document, &Fields::new());
            let mut twice = once.clone();
            overlay(&mut twice, &document, &Fields::new());
            prop_assert_eq!(&once, &twice);
            let said = fields(&document);
            for pointer in &said {
                prop_assert_eq!(once.pointer(pointer), document.pointer(pointer));
            }
            let mut patched = object.clone();
            patch(&mut patched, &document);
            let again = { let mut again = patched.clone(); patch(&mut again, &document); again };
            prop_assert_eq!(&patched, &again, "a merge patch is idempotent too");
            prop_assert!(changed(&once, &twice).is_empty());
            prop_assert_eq!(changed(&object, &object), Fields::new());
        }
    }
}
