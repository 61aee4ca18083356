//! Reads objects from YAML or JSON text.
//!
//! An error names the file and the path of the field within it. Which fields an object may have is decided by `dunlin_model::document`, and
//! which values are valid by the types of the model.

use dunlin_model::document::{self, Written};
use dunlin_model::vm::VmSpec;
use dunlin_model::{Invalid, Kind};
use serde::Deserialize;
use serde_json::Value;

use crate::text::{json_as_yaml, yaml, yaml_problem};

/// The object that `vm create -f` reads.
pub(crate) type Document = Written<VmSpec>;

/// Reads a VM. `origin` is the name of the text in an error.
pub(crate) fn parse(text: &[u8], origin: &str) -> Result<Document, Invalid> {
    let value = value(text, origin)?;
    let kind = value.get("kind");
    if let Some(kind) = kind.filter(|kind| kind.as_str() != Some("Vm")) {
        return Err(Invalid::new(
            format!("{origin}: kind"),
            format!("{kind} cannot be created by this command"),
            "Vm",
        ));
    }
    document::read(&value).map_err(|e| within(origin, e))
}

/// Adds the name of the text to the error.
pub(crate) fn within(origin: &str, refusal: Invalid) -> Invalid {
    let field =
        if refusal.field.is_empty() { origin.to_owned() } else { format!("{origin}: {}", refusal.field) };
    Invalid { field, ..refusal }
}

/// Refuses XML: a libvirt domain is read by another command, and the error of the YAML parser would not help.
fn refuse_xml(text: &str, origin: &str) -> Result<(), Invalid> {
    let is_name = |c: char| c.is_ascii_alphabetic() || matches!(c, '?' | '!');
    if text.trim_start().strip_prefix('<').is_some_and(|rest| rest.starts_with(is_name)) {
        let allowed = "an object in YAML or JSON; for a libvirt domain, use: dunlin vm create --xml FILE";
        return Err(Invalid::new(origin, "is XML", allowed));
    }
    Ok(())
}

/// Reads YAML, which includes JSON, into a JSON value first: read directly, an enum would have to be written as a YAML tag.
fn value(text: &[u8], origin: &str) -> Result<Value, Invalid> {
    let text = String::from_utf8_lossy(text);
    let text = &*json_as_yaml(&text);
    refuse_xml(text, origin)?;
    yaml::refuse_excess(text, origin)?;
    let wrong =
        |e: serde_norway::Error| Invalid::new(origin, yaml_problem(&e, text), "one object in YAML or JSON");
    let read: serde_norway::Value = serde_norway::from_str(text).map_err(wrong)?;
    let value =
        yaml::typed(&read, serde_norway::Deserializer::from_str(text), Some(Kind::Vm)).map_err(wrong)?;
    match &value {
        Value::Object(_) => Ok(value),
        Value::Null => Err(Invalid::new(origin, "is empty", "an object with a spec")),
        _ => Err(Invalid::new(origin, "is not an object", "an object with a spec")),
    }
}

/// Reads all documents of a text in order, without the empty ones. Each comes with its name for errors.
pub(crate) fn all(text: &[u8], origin: &str) -> Result<Vec<(String, Value)>, Invalid> {
    let text = String::from_utf8_lossy(text);
    let text = &*json_as_yaml(&text);
    refuse_xml(text, origin)?;
    yaml::refuse_excess(text, origin)?;
    let mut found = Vec::new();
    let documents = || serde_norway::Deserializer::from_str(text);
    for (number, (document, again)) in (1..).zip(documents().zip(documents())) {
        let place = format!("{origin}, document {number}");
        let wrong = |e: serde_norway::Error| {
            Invalid::new(place.clone(), yaml_problem(&e, text), "an object in YAML or JSON")
        };
        let read = serde_norway::Value::deserialize(document).map_err(wrong)?;
        if read.is_null() {
            continue;
        }
        let mut value = yaml::typed(&read, again, None).map_err(wrong)?;
        match value.get("kind").and_then(Value::as_str) {
            // As printed by `get` and every `list`.
            Some("List") => {
                let items = value
                    .get_mut("items")
                    .and_then(Value::as_array_mut)
                    .map(std::mem::take)
                    .unwrap_or_default();
                let named = (1..).zip(items).map(|(item, value)| (format!("{place}, item {item}"), value));
                found.extend(named);
            }
            _ => found.push((place, value)),
        }
    }
    if found.len() == 1 {
        origin.clone_into(&mut found[0].0);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn refused(text: &str) -> String {
        parse(text.as_bytes(), "web.yaml").unwrap_err().to_string()
    }

    /// A VM is read with or without the fields that the cluster adds, and keeps its uid.
    #[test]
    fn whole_objects_and_bare_specs() {
        let uid = "0b3f2ad6-0a51-4b0c-9f9a-3f0b6f2f7a01";
        let text = format!(
            "kind: Vm\nmetadata: {{name: web, uid: {uid}, revision: 9, generation: 1, created: now, labels: {{a: b}}}}\n\
             spec: {{mem_mib: 64, disks: [{{name: vda, source: {{empty_mib: 3}}}}]}}\nstatus: {{phase: Running}}\n"
        );
        let document = parse(text.as_bytes(), "web.yaml").unwrap();
        assert_eq!(document.metadata.name.unwrap().as_str(), "web");
        assert_eq!(document.metadata.uid.unwrap().to_string(), uid);
        assert_eq!((document.metadata.labels.len(), document.spec.disks.len()), (1, 1));
        assert_eq!(parse(b"{\"spec\": {\"mem_mib\": 64}}", "-").unwrap().spec.mem_mib, 64);
    }

    /// A name is always text, also if YAML would read it as something else.
    #[test]
    fn names_are_as_written() {
        for name in ["1234", "0123", "1.10", "1e3", "true", "on", "'7'", "\"7\""] {
            let text = format!("kind: Vm\nmetadata: {{name: {name}}}\nspec: {{mem_mib: 64}}\n");
            let written = name.trim_matches(['\'', '"']);
            assert_eq!(parse(text.as_bytes(), "-").unwrap().metadata.name.unwrap().as_str(), written);
            let list = format!(
                "kind: List\nitems: [{{kind: Vm}}, {{kind: Vm, metadata: {{name: {name}}}}}]\n---\n{text}"
            );
            let names: Vec<_> = all(list.as_bytes(), "-").unwrap();
            let names =
                names.iter().map(|(_, value)| value.pointer("/metadata/name").and_then(Value::as_str));
            assert_eq!(names.collect::<Vec<_>>(), [None, Some(written), Some(written)]);
        }
        assert!(refused("metadata: {name: [a]}\nspec: {mem_mib: 64}").contains("metadata.name: "));
        assert!(refused("spec:\n\tmem_mib: 64\n").contains("line 2 is indented with a tab"));
    }

    /// Where a kind has a text, a number or boolean is the text that was written. Where it has a whole number, a point does no harm.
    #[test]
    fn values_follow_the_schema() {
        let text = "kind: VM\nmetadata: {labels: {tier: 1, v: 1.10, id: 007, ha: True, 2.50: 0x1F, '<<': x}}\n\
                    spec: {project: 2024, cpus: 2.0, mem_mib: 1e3, tpm: true, disks: [{name: 1, source: {image: 9.0}}],\n  \
                    placement: {host_labels: {gen: 3}, prefers: {a=b: 5}}}\n";
        let usual = json!({
            "kind": "Vm",
            "metadata": {"labels": {"tier": "1", "v": "1.10", "id": "007", "ha": "True", "2.50": "0x1F", "<<": "x"}},
            "spec": {"project": "2024", "cpus": 2, "mem_mib": 1000, "tpm": true, "disks": [{"name": "1", "source": {"image": "9.0"}}],
                "placement": {"host_labels": {"gen": "3"}, "prefers": {"a=b": 5}}},
        });
        assert_eq!(all(text.as_bytes(), "-").unwrap()[0].1, usual);
        assert_eq!(parse(text.as_bytes(), "-").unwrap().spec.cpus, 2);
        assert!(
            refused("spec: {mem_mib: 64, cpus: 2.5}").contains("spec.cpus: floating point 2.5 does not fit")
        );
    }

    /// Fields of the object itself count before merged ones, and earlier merged ones before later ones.
    #[test]
    fn merge_keys_are_resolved() {
        let text = "kind: list\nbase: &base {kind: vm, spec: &small {cpus: 1, mem_mib: 64, project: 7}}\n\
                    large: &large {<<: *small, cpus: 8}\n\
                    items:\n- {<<: *base, metadata: {name: 1}}\n- {kind: Vm, spec: {mem_mib: 9, <<: [*large, *small]}}\n";
        let read: Vec<Value> =
            all(text.as_bytes(), "-").unwrap().into_iter().map(|(_, value)| value).collect();
        let first = json!({"kind": "Vm", "metadata": {"name": "1"}, "spec": {"cpus": 1, "mem_mib": 64, "project": "7"}});
        assert_eq!(read, [first, json!({"kind": "Vm", "spec": {"cpus": 8, "mem_mib": 9, "project": "7"}})]);
    }

    /// Every error names the path of the field and what is allowed. Nothing wrong is ignored.
    #[test]
    fn refusals_name_the_field() {
        let check =
            |text: &str, expect: &str| assert_eq!(refused(text), format!("web.yaml{expect}"), "{text}");
        check(
            "metadata: {lables: {a: b}}\nspec: {mem_mib: 64}",
            ": metadata.lables: there is no such field; allowed: name, uid, labels, generation, revision, created; \
             did you mean `labels`?",
        );
        check(
            "specs: {mem_mib: 64}",
            ": specs: there is no such field; allowed: kind, metadata, spec, status; did you mean `spec`?",
        );
        check(
            "spec: {mem_mib: 64, disks: [{name: vda, bsu: ide, source: {empty_mib: 1}}]}",
            ": spec.disks[0].bsu: there is no such field; allowed: name, bus, format, source, shared, read_only, size_mib, limits, \
             detect_format, pool, cache, auth, linked, sector_bytes, shareable, serial, boot_order; did you mean `bus`?",
        );
        check(
            "spec: {mem_mib: 64, nics: [{model: e100}]}",
            ": spec.nics[0].model: \"e100\" is not known; allowed: virtio, e1000, rtl8139, e1000e, vmxnet3; did you mean `e1000`?",
        );
        assert!(refused("spec: {mem_mib: 64, nics: [{network: default}]}").contains("{network: NAME}"));
        check("spec: {cpus: 1}", ": spec.mem_mib: is missing; allowed: a value");
        check("metadata: {name: a}", ": spec: is missing; allowed: a value");
        check(
            "spec: {mem_mib: lots}",
            ": spec.mem_mib: string \"lots\" does not fit; allowed: a whole number, 0 to 18446744073709551615",
        );
        check(
            "spec: {mem_mib: 64, cpus: -1}",
            ": spec.cpus: integer -1 does not fit; allowed: a whole number, 0 to 4294967295",
        );
        check(
            "metadata: {labels: {a: [1]}}\nspec: {mem_mib: 64}",
            ": metadata.labels.a: sequence does not fit; allowed: text",
        );
        check(
            "metadata: {name: \"-a\"}\nspec: {mem_mib: 64}",
            ": metadata.name: \"-a\" is not a name; allowed: 1 to 63 of A-Z a-z 0-9 . _ - beginning with a letter or digit",
        );
        check(
            "kind: Host\nspec: {mem_mib: 64}",
            ": kind: \"Host\" cannot be created by this command; allowed: Vm",
        );
        check("", ": is empty; allowed: an object with a spec");
        check("- 1", ": is not an object; allowed: an object with a spec");
        assert!(refused("<?xml version='1.0'?>\n<domain/>").contains("dunlin vm create --xml FILE"));
        assert!(refused("metadata: {uid: x}\nspec: {mem_mib: 64}").contains("metadata.uid: "));
        assert!(refused("spec: {mem_mib: 64, mem_mib: 128}").contains("duplicate entry"));
        assert!(refused("spec: {mem_mib: 64}\n---\nspec: {mem_mib: 64}").contains("more than one document"));
        assert!(refused("spec: {mem_mib: 64").contains("line 1"));
        assert!(
            refused("spec: {mem_mib: 64, disks: [{name: vda, source: {empty_mib: 1, path: /a}}]}")
                .contains("source")
        );
    }
}
