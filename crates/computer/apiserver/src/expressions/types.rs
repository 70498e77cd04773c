//! What the nodes of a schema are to an expression.
//!
//! Source: the type mapping of "Validation rules" in the Kubernetes documentation of
//! CustomResourceDefinitions.

use crate::registry::Kind;
use apimachinery::schema::{ListType, Schema};
use cel::{Fields, Merge, Type, request};
use std::sync::Arc;

/// An object of a schema. Its fields are looked up when an expression names them.
#[derive(Debug)]
struct Node {
    schema: Arc<Schema>,
    /// The path from the root, which tells types apart.
    name: String,
    /// Whether it is an object of its own, with metadata.
    resource: bool,
}

impl Fields for Node {
    fn name(&self) -> &str {
        &self.name
    }

    fn field(&self, name: &str) -> Option<Type> {
        let path = || format!("{}.{name}", self.name);
        if self.resource {
            match name {
                "apiVersion" | "kind" => return Some(Type::STRING.at_most(request::MAX_TEXT)),
                // Of custom kinds nothing else of it is known when their schemas are written.
                "metadata" if !self.knows_metadata() => return Some(Type::object(Arc::new(Metadata))),
                _ => {}
            }
        }
        self.schema.properties.get(name).map(|schema| type_at(schema, &path(), false))
    }
}

impl Node {
    fn knows_metadata(&self) -> bool {
        self.schema.properties.get("metadata").is_some_and(|metadata| metadata.properties.contains_key("labels"))
    }
}

/// What an expression may know of metadata.
#[derive(Debug)]
struct Metadata;

impl Fields for Metadata {
    fn name(&self) -> &str {
        "metadata"
    }

    fn field(&self, name: &str) -> Option<Type> {
        matches!(name, "name" | "generateName").then(|| Type::STRING.at_most(253))
    }
}

/// The type of the objects of a kind, with all their metadata.
pub(crate) fn type_of_kind(kind: &Kind) -> Type {
    type_of(kind.managed_schema())
}

/// The type of an object whose schema this is.
pub(super) fn type_of(schema: &Arc<Schema>) -> Type {
    type_at(schema, "object", true)
}

/// The type of a node at a path.
pub(super) fn type_at(schema: &Arc<Schema>, path: &str, root: bool) -> Type {
    let of = schema.constraints.as_deref();
    let text = |type_: Type| type_.at_most(of.and_then(|of| of.max_length).unwrap_or(request::MAX_TEXT));
    if schema.int_or_string {
        return Type::DYN;
    }
    match schema.type_.as_str() {
        "boolean" => Type::BOOL,
        "integer" => Type::INT,
        "number" => Type::DOUBLE,
        "string" => match schema.format.as_str() {
            "byte" => text(Type::BYTES),
            "date" | "date-time" | "datetime" => Type::TIMESTAMP,
            "duration" => Type::DURATION,
            // Such texts are short, whatever the schema says.
            "uuid" | "uuid3" | "uuid4" | "uuid5" => Type::STRING.at_most(36),
            _ if !schema.enum_.is_empty() => {
                let longest = schema.enum_.iter().filter_map(|value| value.as_str().map(str::len)).max();
                Type::STRING.at_most(longest.unwrap_or_default() as u64)
            }
            _ => text(Type::STRING),
        },
        "array" => {
            let Some(items) = &schema.items else { return Type::DYN };
            let merge = match schema.list_type {
                Some(ListType::Set) => Merge::Set,
                Some(ListType::Map) => Merge::Map(schema.list_map_keys.clone()),
                _ => Merge::Atomic,
            };
            let most = of.and_then(|of| of.max_items).unwrap_or_else(|| request::max_items(least_bytes(items)));
            Type::merged_list(type_at(items, &format!("{path}.@items"), false), merge).at_most(most)
        }
        "object" => match &schema.additional_properties {
            Some(values) if schema.properties.is_empty() => {
                let most =
                    of.and_then(|of| of.max_properties).unwrap_or_else(|| request::max_entries(least_bytes(values)));
                // A schema cannot limit the length of keys, so Kubernetes estimates them as empty. The runtime cost
                // budget still counts their real length.
                Type::map_of(Type::STRING.at_most(0), type_at(values, &format!("{path}.@values"), false)).at_most(most)
            }
            _ => {
                let resource = root || of.is_some_and(|of| of.embedded_resource);
                Type::object(Arc::new(Node { schema: Arc::clone(schema), name: path.to_owned(), resource }))
            }
        },
        _ => Type::DYN,
    }
}

/// The most values of a node that an object has room for, wherever they are.
pub(super) fn most_values(schema: &Schema) -> u64 {
    request::max_items(least_bytes(schema))
}

/// The fewest bytes that a value takes in JSON.
fn least_bytes(schema: &Schema) -> u64 {
    let of = schema.constraints.as_deref();
    match schema.type_.as_str() {
        "boolean" => 4,
        "string" => 2 + of.and_then(|of| of.min_length).unwrap_or_default(),
        "array" | "object" => {
            let required = schema.required.iter().filter_map(|name| {
                let field = schema.properties.get(name)?;
                Some(name.len() as u64 + 4 + least_bytes(field))
            });
            2 + required.sum::<u64>()
        }
        _ => 1,
    }
}
