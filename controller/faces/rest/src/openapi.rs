//! The OpenAPI 3.1 document, made from the table of routes and the types that serde reads and writes.

mod objects;
mod shapes;

use std::sync::LazyLock;

use dunlin_front::browser::SESSION_COOKIE;
use dunlin_model::ErrorCode;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::blobs::BYTES;
use super::objects::{APPLY_PATCH, MERGE_PATCH};
use super::param::{At, Param};
use super::problem::Problem;
use super::route::{Answers, Route, Takes, routes};

/// The OpenAPI document.
pub(super) fn document() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(make);
    &DOCUMENT
}

fn make() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = shapes::SCHEMAS.into();
    let mut generator = settings.into_generator();
    let mut paths = probes();
    for route in routes() {
        let operation = operation(&route, &mut generator);
        let path = paths.entry(route.path.clone()).or_insert_with(|| json!({}));
        path[route.method.as_str().to_ascii_lowercase()] = operation;
    }
    let problem = generator.subschema_for::<Problem>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Dunlin fleet API",
            "version": "v1",
            "description": "Runs virtual machines and containers on a fleet of hosts. Every object has the form {kind, metadata, spec, status}.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "security": [{"token": []}, {"session": []}, {"certificate": []}],
        "paths": paths,
        "components": {
            "schemas": shapes::for_generators(generator.take_definitions(true)),
            "responses": {"Problem": {
                "description": format!("The request failed (RFC 9457). Codes: {}.", codes()),
                "content": {"application/problem+json": {"schema": problem}},
            }},
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": "An API token or a session token."},
                "session": {"type": "apiKey", "in": "cookie", "name": SESSION_COOKIE},
                "certificate": {"type": "mutualTLS", "description": "An admin certificate."},
            },
        },
    })
}

/// The paths for load balancers, which are not in the table of routes.
fn probes() -> Map<String, Value> {
    let probe = |id: &str, summary: &str| {
        let responses = json!({"200": {"description": "Yes."}, "503": problem(), "default": problem()});
        let operation = json!({"operationId": id, "tags": ["cluster"], "summary": summary, "security": [], "responses": responses});
        (format!("/{id}"), json!({"get": operation}))
    };
    Map::from_iter([
        probe("healthz", "Check whether this controller is running"),
        probe("readyz", "Check whether this controller can serve requests"),
    ])
}

fn problem() -> Value {
    json!({"$ref": "#/components/responses/Problem"})
}

fn codes() -> String {
    ErrorCode::ALL.iter().map(|code| format!("{code} {}", code.http())).collect::<Vec<_>>().join(", ")
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = in_path
        .map(|name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}))
        .collect();
    parameters.extend(route.params().map(parameter));
    let mut operation = json!({
        "operationId": route.id,
        "tags": [route.kind.map_or("cluster", |kind| kind.facts().path)],
        "summary": route.summary,
        "parameters": parameters,
        "responses": responses(route, generator),
    });
    if let Some(content) = takes(route, generator) {
        operation["requestBody"] = json!({"required": true, "content": content});
    }
    if dunlin_front::is_open(&route.path) {
        operation["security"] = json!([]);
    }
    operation
}

fn responses(route: &Route, generator: &mut SchemaGenerator) -> Map<String, Value> {
    let content = answers(route, generator);
    let response = |&(status, description): &(u16, &str)| {
        let mut response = json!({"description": description});
        if let Some(content) = content.clone().filter(|_| !matches!(status, 204 | 304)) {
            response["content"] = content;
        }
        (status.to_string(), response)
    };
    let successes = [(route.status, "Done.")];
    successes
        .iter()
        .chain(route.other_statuses)
        .map(response)
        .chain([("default".to_owned(), problem())])
        .collect()
}

fn parameter(param: &Param) -> Value {
    let at = match param.at {
        At::Query => "query",
        At::Header => "header",
    };
    json!({"name": param.name, "in": at, "description": param.about, "schema": {"type": param.is}})
}

fn binary(media_type: &str) -> Value {
    json!({media_type: {"schema": {"type": "string", "format": "binary"}}})
}

fn as_json(schema: impl Into<Value>) -> Value {
    json!({"application/json": {"schema": schema.into()}})
}

fn takes(route: &Route, generator: &mut SchemaGenerator) -> Option<Value> {
    Some(match route.takes {
        Takes::Nothing => return None,
        Takes::Json(make) => as_json(make(generator)),
        Takes::Object => as_json(objects::request(route.kind?, generator)),
        Takes::Part => json!({
            MERGE_PATCH: {"schema": objects::part("MergePatch", "The fields to change; null removes one.", generator)},
            APPLY_PATCH: {"schema": objects::part("AppliedDocument", "The fields that the field manager sets.", generator)},
        }),
        Takes::Bytes => binary(BYTES),
    })
}

fn answers(route: &Route, generator: &mut SchemaGenerator) -> Option<Value> {
    Some(match route.answers {
        Answers::Nothing => return None,
        Answers::Json(make) => as_json(make(generator)),
        Answers::Object(kind) => as_json(dunlin_model::schema::within(generator, kind)),
        Answers::List(kind) => as_json(objects::list(kind, generator)),
        Answers::Events => json!({"text/event-stream": {"schema": {"type": "string"}}}),
        Answers::Bytes => binary(BYTES),
        Answers::Picture => binary("image/png"),
        Answers::Xml => json!({"text/xml": {"schema": {"type": "string"}}}),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Where the repository has the document, for people who read it without a controller.
    const COMMITTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/openapi.json");

    /// The document in the repository is the one that is served. `DUNLIN_BLESS=1` writes it.
    #[test]
    fn the_committed_document_is_the_one_that_is_served() {
        let text = serde_json::to_string_pretty(document()).unwrap() + "\n";
        if std::env::var_os("DUNLIN_BLESS").is_some() {
            std::fs::write(COMMITTED, &text).unwrap();
        }
        let committed = std::fs::read_to_string(COMMITTED).unwrap_or_default();
        assert!(committed == text, "docs/openapi.json is out of date: run this test with DUNLIN_BLESS=1");
    }

    #[test]
    fn the_committed_document_of_the_portal_has_the_class_of_every_field() {
        let fields = document()["components"]["schemas"]["VmSpec"]["properties"].as_object().unwrap();
        let rows = fields.iter().map(|(name, field)| format!("  {name}: {},\n", field["x-dunlin-change"]));
        let text = format!(
            "// Generated from the table in proto/model/src/vm/fields.rs, together with docs/openapi.json.\n\n\
             import type {{ VmSpec }} from \"./types\";\n\n\
             /** When a change of each field takes effect. */\n\
             export const FIELD_CLASSES: Record<keyof VmSpec, \"policy\" | \"identity\" | \"live\" | \"hot_plug\" | \"next_start\"> = {{\n{}}};\n",
            rows.collect::<Vec<_>>().concat()
        );
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../web/src/api/fields.ts");
        if std::env::var_os("DUNLIN_BLESS").is_some() {
            std::fs::write(file, &text).unwrap();
        }
        let committed = std::fs::read_to_string(file).unwrap_or_default();
        assert!(committed == text, "web/src/api/fields.ts is out of date: run this test with DUNLIN_BLESS=1");
    }

    /// Every operation has a unique name, every type that is referred to is described, and every route is there.
    #[test]
    fn the_document_is_whole() {
        let document = document();
        let mut ids = BTreeSet::new();
        for route in routes() {
            let operation = &document["paths"][&route.path][route.method.as_str().to_ascii_lowercase()];
            assert_eq!(operation["operationId"], route.id.as_str());
            assert!(ids.insert(route.id.clone()), "{} twice", route.id);
        }
        let text = document.to_string();
        for found in text.split("\"$ref\":\"#").skip(1) {
            let pointer = found.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer} is not described");
        }
    }
}
