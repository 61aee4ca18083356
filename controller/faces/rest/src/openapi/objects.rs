//! Schemas that every kind has and no Rust type describes: its lists, and its objects as clients write them.

use dunlin_model::{Kind, schema};
use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::shapes::reference;

/// Adds a schema to the document, and returns a reference to it.
fn define(generator: &mut SchemaGenerator, name: &str, schema: Value) -> Value {
    generator.definitions_mut().insert(name.to_owned(), schema);
    reference(name)
}

pub(super) fn list(kind: Kind, generator: &mut SchemaGenerator) -> Value {
    let count = json!({"type": "integer", "minimum": 0});
    let phases = json!({
        "type": "object",
        "description": "The number of objects in each phase that match all filters but `phase`.",
        "additionalProperties": count,
    });
    let schema = json!({
        "type": "object",
        "properties": {
            "kind": {"type": "string", "const": "List"},
            "revision": {"type": "integer", "description": "The revision at which the list was read. A watch can start from it."},
            "items": {"type": "array", "items": schema::within(generator, kind)},
            "next_page_token": {"type": "string", "description": "Present when there are more objects: send it as page_token to get them."},
            "total": {"type": "integer", "minimum": 0, "description": "With `totals`: the number of objects on all pages."},
            "phases": define(generator, "PhaseCounts", phases),
        },
        "required": ["kind", "revision", "items"],
    });
    define(generator, &format!("{kind}List"), schema)
}

/// A whole object in a request.
pub(super) fn request(kind: Kind, generator: &mut SchemaGenerator) -> Value {
    // This adds the schema of the spec to the document.
    schema::within(generator, kind);
    let spec = match kind {
        Kind::Migration => generator.subschema_for::<crate::objects::Wish>().into(),
        _ => reference(&format!("{kind}Spec")),
    };
    let schema = json!({
        "type": "object",
        "description": format!("A {kind} as the API returns it. Its status and counters are ignored."),
        "properties": {
            "kind": {"type": "string", "const": kind},
            "metadata": metadata(generator),
            "spec": spec,
            "status": {"description": "Ignored."},
        },
        "required": if kind == Kind::Migration { json!(["spec"]) } else { json!(["metadata", "spec"]) },
    });
    define(generator, &format!("{kind}Request"), schema)
}

/// Some fields of an object of any kind.
pub(super) fn part(name: &str, description: &str, generator: &mut SchemaGenerator) -> Value {
    let spec =
        define(generator, "SpecFields", json!({"type": "object", "description": "Fields of the spec."}));
    let properties = json!({"kind": generator.subschema_for::<Kind>(), "metadata": metadata(generator), "spec": spec, "status": {"description": "Ignored."}});
    define(generator, name, json!({"type": "object", "description": description, "properties": properties}))
}

fn metadata(generator: &mut SchemaGenerator) -> Value {
    let schema = json!({"type": "object", "properties": {
        "name": {"type": "string"},
        "uid": {"type": "string"},
        "labels": {"type": "object", "additionalProperties": {"type": ["string", "null"]}},
        "revision": {"type": "integer", "description": "The expected revision. Unlike with If-Match, any other is refused with 409."},
    }});
    define(generator, "RequestMetadata", schema)
}
