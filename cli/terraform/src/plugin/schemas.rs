//! The catalog in the form of the protocol.

use serde_json::{Value, json};

use super::wire::{self, nested_block::Nesting};
use crate::catalog::{self, Catalog};
use crate::schema::{Block, Field, Role, Type};

pub(super) fn all() -> wire::Schemas {
    let schema = |root: &Block| wire::Schema { block: Some(block(root, "")) };
    let each = |catalog: &Catalog| {
        catalog.iter().map(|(name, resource)| (name.clone(), schema(&resource.block))).collect()
    };
    wire::Schemas {
        provider: Some(schema(&catalog::settings())),
        resources: each(&catalog::RESOURCES),
        data_sources: each(&catalog::DATA_SOURCES),
        capabilities: Some(wire::schemas::Capabilities { plans_deletions: true, cacheable_schemas: true }),
    }
}

fn block(fields: &Block, description: &str) -> wire::Block {
    let (mut attributes, mut blocks) = (Vec::new(), Vec::new());
    for field in &fields.0 {
        let nested = |inner, nesting: Nesting| wire::NestedBlock {
            name: field.name.clone(),
            block: Some(block(inner, &field.description)),
            nesting: nesting.into(),
        };
        match (&field.of, field.role) {
            (Type::Block(inner), Role::Optional) => blocks.push(nested(inner, Nesting::Single)),
            (Type::Blocks(inner), Role::Optional) => blocks.push(nested(inner, Nesting::List)),
            _ => attributes.push(attribute(field)),
        }
    }
    wire::Block { attributes, blocks, description: description.to_owned() }
}

fn attribute(field: &Field) -> wire::Attribute {
    // A data source never has the secrets of a spec.
    let sensitive = field.of.is_secret() && (field.role != Role::Output || field.key().is_none());
    wire::Attribute {
        name: field.name.clone(),
        type_json: type_json(&field.of).to_string(),
        description: field.description.clone(),
        required: field.role == Role::Required,
        optional: matches!(field.role, Role::Optional | Role::Assigned),
        computed: match field.role {
            Role::Required => false,
            // Otherwise the plan for an imported object could not keep a default that its configuration leaves out.
            Role::Optional => field.key().is_some() && !sensitive,
            Role::Assigned | Role::Output => true,
        },
        sensitive,
    }
}

fn type_json(of: &Type) -> Value {
    let object = |block: &Block| {
        json!(["object", block.0.iter().map(|field| (&field.name, type_json(&field.of))).collect::<Value>()])
    };
    match of {
        Type::Bool => json!("bool"),
        Type::Number => json!("number"),
        Type::Text | Type::Secret => json!("string"),
        Type::List(item) => json!(["list", type_json(item)]),
        Type::Set(item) => json!(["set", type_json(item)]),
        Type::Map(item) => json!(["map", type_json(item)]),
        Type::Block(block) => object(block),
        Type::Blocks(block) => json!(["list", object(block)]),
    }
}
