//! Derives blocks from the model's JSON Schemas.

use dunlin_model::Kind;
use serde_json::Value;

use super::{Block, Field, Place, Role, Type};
use crate::value::{entries, items, or};

/// The `spec` or `status` of a kind, without the hidden properties at any depth.
pub(crate) fn block(kind: Kind, part: &str, hidden: &[&str]) -> Block {
    let root = Root(dunlin_model::schema::of(kind), hidden);
    root.block(root.resolve(&root.0["properties"][part]).0)
}

/// One item of a list or map in the `spec` of a kind.
pub(crate) fn item(kind: Kind, key: &str) -> Block {
    let root = Root(dunlin_model::schema::of(kind), &[]);
    let collection = &root.resolve(&root.0["properties"]["spec"]).0["properties"][key];
    let entry = entries(&collection["patternProperties"]).map(|(_, entry)| entry).next();
    root.block(root.resolve(entry.unwrap_or(&collection["items"])).0)
}

/// The schema that references point into, and the names of the hidden properties.
#[derive(Clone, Copy)]
struct Root<'a>(&'static Value, &'a [&'a str]);

impl Root<'_> {
    /// Follows references and unwraps options. Also returns the name of the type.
    fn resolve(self, schema: &'static Value) -> (&'static Value, &'static str) {
        match (
            schema["$ref"].as_str().and_then(|path| path.strip_prefix("#/$defs/")),
            items(&schema["anyOf"]),
        ) {
            (Some(name), _) => (self.resolve(&self.0["$defs"][name]).0, name),
            (None, [some, none]) if none["type"] == "null" => self.resolve(some),
            _ => (schema, ""),
        }
    }

    fn block(self, schema: &'static Value) -> Block {
        let shown = entries(&schema["properties"]).filter(|(key, _)| !self.1.contains(&key.as_str()));
        Block(shown.flat_map(|(key, property)| self.fields(key, property)).collect())
    }

    /// Terraform has no unions, so each alternative becomes a field: `boot` and `boot_kernel`.
    fn fields(self, key: &str, property: &'static Value) -> Vec<Field> {
        let alternatives = items(&self.resolve(property).0["oneOf"]);
        let variant = |alternative: &'static Value| {
            let (variant, inner) = entries(&alternative["properties"]).next()?;
            let name =
                if key == "source" || key == variant { variant.clone() } else { format!("{key}_{variant}") };
            Some(field(
                &name,
                self.type_of(inner),
                Place::Variant(key.to_owned(), variant.clone()),
                alternative,
            ))
        };
        let mut fields: Vec<_> = alternatives.iter().filter_map(variant).collect();
        if fields.is_empty() {
            fields.push(field(key, self.type_of(property), Place::Key(key.to_owned()), property));
        } else if fields.len() < alternatives.len() && fields.iter().all(|field| field.name != key) {
            fields.push(field(key, Type::Text, Place::Keyword(key.to_owned()), property));
        }
        fields
    }

    fn type_of(self, schema: &'static Value) -> Type {
        let (schema, name) = self.resolve(schema);
        match or(&schema["type"][0], &schema["type"]).as_str() {
            Some("boolean") => Type::Bool,
            Some("integer" | "number") => Type::Number,
            Some("array") => match self.type_of(&schema["items"]) {
                Type::Block(block) => Type::Blocks(block),
                item if schema["uniqueItems"] == true => Type::Set(item.into()),
                item => Type::List(item.into()),
            },
            Some("object") => {
                let patterned = entries(&schema["patternProperties"]).map(|(_, entry)| entry);
                match patterned.chain([&schema["additionalProperties"]]).find(|entry| entry.is_object()) {
                    Some(entry) => Type::Map(self.type_of(entry).into()),
                    None => Type::Block(self.block(schema)),
                }
            }
            _ if name == "Secret" => Type::Secret,
            _ => Type::Text,
        }
    }
}

fn field(name: &str, of: Type, place: Place, schema: &Value) -> Field {
    let (name, default) = match of {
        Type::Blocks(_) => (name.strip_suffix('s').unwrap_or(name), Value::Null),
        Type::Block(_) => (name, Value::Null),
        Type::Bool if schema["type"] == "boolean" => (name, (schema["default"] == true).into()),
        _ => (name, schema["default"].clone()),
    };
    // Whatever else the model requires may come from a template.
    let role = if name == "name" { Role::Required } else { Role::Optional };
    Field { place, default, ..Field::new(name, of, role, schema["description"].as_str().unwrap_or_default()) }
}
