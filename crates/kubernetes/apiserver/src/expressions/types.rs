//! Maps OpenAPI schemas to CEL types.
//!
//! The mapping follows "Validation rules" in the Kubernetes documentation of CustomResourceDefinitions.

use apimachinery::schema::{ListType, Schema};
use cel::{Fields, Merge, Type, request};
use std::sync::Arc;

/// The CEL type of an object schema. Field types are resolved lazily.
#[derive(Debug)]
struct ObjectType {
    schema: Arc<Schema>,
    /// The path from the root, which serves as the unique type name.
    name: String,
    /// Whether this is the root or an embedded resource, which has `apiVersion`, `kind` and `metadata`.
    is_resource: bool,
}

impl Fields for ObjectType {
    fn name(&self) -> &str {
        &self.name
    }

    fn field(&self, name: &str) -> Option<Type> {
        let path = || format!("{}.{name}", self.name);
        if self.is_resource {
            match name {
                "apiVersion" | "kind" => return Some(declared_string(&self.schema, name, request::MAX_TEXT)),
                // CRD schemas do not describe metadata, so only its name fields are available.
                "metadata" if !self.describes_metadata() => {
                    let schema = self.schema.properties.get(name).cloned().unwrap_or_default();
                    return Some(Type::object(Arc::new(Metadata(schema))));
                }
                _ => {}
            }
        }
        self.schema.properties.get(name).map(|schema| type_at(schema, &path(), false))
    }
}

impl ObjectType {
    fn describes_metadata(&self) -> bool {
        self.schema.properties.get("metadata").is_some_and(|metadata| metadata.properties.contains_key("labels"))
    }
}

/// The part of `metadata` that CRD rules can read.
#[derive(Debug)]
struct Metadata(Arc<Schema>);

impl Fields for Metadata {
    fn name(&self) -> &str {
        "metadata"
    }

    fn field(&self, name: &str) -> Option<Type> {
        matches!(name, "name" | "generateName").then(|| declared_string(&self.0, name, 253))
    }
}

/// The type of a string field that every resource has. The schema of its `parent` may lower its `max` length.
fn declared_string(parent: &Schema, name: &str, max: u64) -> Type {
    Type::STRING.at_most(parent.properties.get(name).map_or(max, |field| max_length(field).min(max)))
}

/// The maximum length of a string, from its `maxLength` or its enum values.
fn max_length(schema: &Schema) -> u64 {
    let declared = schema.constraints.as_deref().and_then(|constraints| constraints.max_length);
    let longest_value = schema.enum_.iter().filter_map(|value| Some(value.as_str()?.len() as u64)).max();
    declared.into_iter().chain(longest_value).min().unwrap_or(request::MAX_TEXT)
}

/// The CEL type of a root schema.
pub(crate) fn type_of(schema: &Arc<Schema>) -> Type {
    type_at(schema, "object", true)
}

/// The CEL type of the schema node at `path`.
pub(super) fn type_at(schema: &Arc<Schema>, path: &str, is_root: bool) -> Type {
    let constraints = schema.constraints.as_deref();
    if schema.int_or_string {
        return Type::DYN.at_most(max_length(schema));
    }
    match schema.type_.as_str() {
        // Kubernetes gives these the size 0, so comparing them for equality adds nothing to an estimate.
        "boolean" => Type::BOOL.at_most(0),
        "integer" => Type::INT.at_most(0),
        "number" => Type::DOUBLE.at_most(0),
        "string" => match schema.format.as_str() {
            "byte" => Type::BYTES.at_most(max_length(schema)),
            "date" | "date-time" | "datetime" => Type::TIMESTAMP,
            "duration" => Type::DURATION,
            "uuid" | "uuid3" | "uuid4" | "uuid5" => Type::STRING.at_most(max_length(schema).min(36)),
            _ => Type::STRING.at_most(max_length(schema)),
        },
        "array" => {
            let Some(items) = &schema.items else { return Type::DYN };
            let merge = match schema.list_type {
                Some(ListType::Set) => Merge::Set,
                Some(ListType::Map) => Merge::Map(schema.list_map_keys.clone()),
                _ => Merge::Atomic,
            };
            let max = constraints
                .and_then(|constraints| constraints.max_items)
                .unwrap_or_else(|| request::max_items(min_json_bytes(items)));
            Type::merged_list(type_at(items, &format!("{path}.@items"), false), merge).at_most(max)
        }
        "object" => match &schema.additional_properties {
            Some(values) if schema.properties.is_empty() => {
                let max = constraints
                    .and_then(|constraints| constraints.max_properties)
                    .unwrap_or_else(|| request::max_entries(min_json_bytes(values)));
                // A schema cannot limit the length of keys, so Kubernetes estimates them as empty. The runtime cost
                // budget still counts their real length.
                Type::map_of(Type::STRING.at_most(0), type_at(values, &format!("{path}.@values"), false)).at_most(max)
            }
            _ => {
                let is_resource = is_root || constraints.is_some_and(|constraints| constraints.embedded_resource);
                Type::object(Arc::new(ObjectType { schema: Arc::clone(schema), name: path.to_owned(), is_resource }))
            }
        },
        _ => Type::DYN,
    }
}

/// Maximum number of values with this schema that fit in a request.
pub(super) fn max_cardinality(schema: &Schema) -> u64 {
    request::max_items(min_json_bytes(schema))
}

/// The minimum JSON size of a value with this schema.
fn min_json_bytes(schema: &Schema) -> u64 {
    let constraints = schema.constraints.as_deref();
    match schema.type_.as_str() {
        // The constants count JSON syntax: `true`, a pair of quotes or brackets, and `"":,` for each field.
        "boolean" => 4,
        "string" => {
            let shortest_in_format = match schema.format.as_str() {
                "duration" => "0".len(),
                "date" => "2006-01-02".len(),
                "date-time" => "2006-01-02T15:04:05".len(),
                _ => 0,
            };
            let min_length = constraints.and_then(|constraints| constraints.min_length).unwrap_or_default();
            min_length.max(shortest_in_format as u64).saturating_add(2)
        }
        "array" | "object" => {
            let required = schema.required.iter().filter_map(|name| {
                let field = schema.properties.get(name)?;
                Some(name.len() as u64 + 4 + min_json_bytes(field))
            });
            2 + required.sum::<u64>()
        }
        _ => 1,
    }
}
