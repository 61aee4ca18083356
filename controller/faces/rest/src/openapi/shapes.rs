//! Rewrites the schemas that schemars derives into equivalent ones from which generators of clients make usable code.
//!
//! schemars describes an enum as `oneOf` its variants, none of which has a name. Generators then make a type for each word, and cannot
//! name the types of the other variants. So words become one `enum`, and every object gets a schema of its own.

use serde_json::{Map, Value, json};

/// Path of the types' schemas in the document.
pub(super) const SCHEMAS: &str = "/components/schemas";

type Schemas = Map<String, Value>;

pub(super) fn reference(name: &str) -> Value {
    json!({"$ref": format!("#{SCHEMAS}/{name}")})
}

/// The same schemas and those of their variants, sorted by name.
pub(super) fn for_generators(derived: Schemas) -> Schemas {
    let mut all = Schemas::new();
    for (name, mut schema) in derived {
        drop_composite_defaults(&mut schema);
        let schema = name_variants(&name, schema, &mut all);
        add(&mut all, name, schema);
    }
    all.sort_keys();
    all
}

fn add(all: &mut Schemas, name: String, schema: Value) -> Value {
    let added = reference(&name);
    assert!(!all.contains_key(&name), "two schemas are called {name}");
    all.insert(name, schema);
    added
}

/// Generators refuse a default that is an object, and make lists of defaults that all instances share.
fn drop_composite_defaults(schema: &mut Value) {
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for property in properties.into_iter().flat_map(Map::values_mut) {
        if let Some(fields) = property.as_object_mut() {
            fields.retain(|key, value| {
                key != "default" || !(value.is_object() || value.is_array() || value.is_null())
            });
        }
        drop_composite_defaults(property);
    }
    schema
        .get_mut("oneOf")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(drop_composite_defaults);
}

fn name_variants(name: &str, mut schema: Value, all: &mut Schemas) -> Value {
    let Some(Value::Array(variants)) = schema.get_mut("oneOf").map(Value::take) else { return schema };
    let (words, objects): (Vec<Value>, Vec<Value>) =
        variants.into_iter().partition(|variant| variant["type"] == "string");
    let description = schema["description"].as_str().unwrap_or_default();
    if objects.is_empty() {
        return one_enum(description, &words);
    }
    let words =
        (!words.is_empty()).then(|| add(all, format!("{name}Keyword"), one_enum(description, &words)));
    let objects = objects.into_iter().map(|variant| name_object(name, variant, all));
    schema["oneOf"] = words.into_iter().chain(objects).collect();
    schema
}

/// One schema for variants without data. Its description lists the meaning of each.
fn one_enum(description: &str, variants: &[Value]) -> Value {
    let (mut words, mut meanings) = (Vec::new(), String::new());
    for variant in variants {
        words
            .extend(variant.get("const").into_iter().chain(variant["enum"].as_array().into_iter().flatten()));
        if let (Some(word), Some(meaning)) = (variant["const"].as_str(), variant["description"].as_str()) {
            meanings += &format!("\n- `{word}`: {}", meaning.replace('\n', " "));
        }
    }
    json!({"description": format!("{description}\n{meanings}").trim(), "type": "string", "enum": words})
}

/// Names a variant after its tag: the value of a constant field, or else its only field.
fn name_object(of: &str, mut variant: Value, all: &mut Schemas) -> Value {
    let Some(fields) = variant.get_mut("properties").and_then(Value::as_object_mut) else { return variant };
    let tag = fields
        .values()
        .find_map(|field| field["const"].as_str())
        .or(fields.keys().next().map(String::as_str));
    let name = format!("{of}{}", camel_case(tag.unwrap_or_default()));
    for field in fields.values_mut().filter(|field| field.get("properties").is_some()) {
        *field = add(all, format!("{name}Fields"), field.take());
    }
    add(all, name, variant)
}

fn camel_case(text: &str) -> String {
    let capitalized = |word: &str| word.split_at_checked(1).map(|(first, rest)| first.to_uppercase() + rest);
    text.split(['_', '-']).filter_map(capitalized).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_become_an_enum_and_objects_get_names() {
        let word = |word: &str| json!({"type": "string", "const": word, "description": "Means so."});
        let fields = json!({"type": "object", "properties": {"pool": {"type": "string"}}});
        let object = json!({"type": "object", "properties": {"move_disk": fields}});
        let derived =
            json!({"Act": {"oneOf": [word("reset"), object]}, "Bus": {"oneOf": [word("ide"), word("sata")]}});
        let all = Value::from(for_generators(derived.as_object().unwrap().clone()));
        assert_eq!(all["Bus"]["enum"], json!(["ide", "sata"]));
        assert_eq!(all["Act"]["oneOf"], json!([reference("ActKeyword"), reference("ActMoveDisk")]));
        assert_eq!(all["ActKeyword"]["description"], "- `reset`: Means so.");
        assert_eq!(all["ActMoveDisk"]["properties"]["move_disk"], reference("ActMoveDiskFields"));
        assert_eq!(all["ActMoveDiskFields"], fields);
    }
}
