//! Reads the schema of a CustomResourceDefinition: `JSONSchemaProps`, which is OpenAPI v3 with the
//! `x-kubernetes-*` extensions.

use super::constraints::Constraints;
use super::rules::Rule;
use super::{ListType, Pattern, Schema};
use crate::size::Size;
use serde_json::Value;
use std::sync::Arc;

/// The memory of a tree node in `Schema::properties`.
const PROPERTIES_NODE_BYTES: usize = 384;

impl Schema {
    /// Estimates the memory that [`Self::from_props`] would allocate.
    pub fn estimate_memory(props: &Value) -> usize {
        let (mut bytes, mut has_constraints) = (size_of::<Self>(), false);
        for (keyword, value) in props.as_object().into_iter().flatten() {
            let is_structural = matches!(
                keyword.as_str(),
                "additionalProperties"
                    | "default"
                    | "description"
                    | "format"
                    | "items"
                    | "properties"
                    | "required"
                    | "type"
            );
            has_constraints |= !is_structural;
            bytes += match (keyword.as_str(), value) {
                ("properties", Value::Object(properties)) => {
                    let property_bytes = |(name, props): (&String, &Value)| {
                        Size::of_field_name(name).decoded_bytes + Self::estimate_memory(props)
                    };
                    PROPERTIES_NODE_BYTES + properties.iter().map(property_bytes).sum::<usize>()
                }
                ("additionalProperties" | "items" | "not", _) => Self::estimate_memory(value),
                ("allOf" | "anyOf" | "oneOf", Value::Array(alternatives)) => {
                    alternatives.iter().map(Self::estimate_memory).sum()
                }
                ("x-kubernetes-validations", Value::Array(rules)) => {
                    rules.len() * size_of::<Rule>() + Size::of(value).encoded_bytes
                }
                _ => Size::of(value).decoded_bytes,
            };
        }
        bytes + if has_constraints { size_of::<Constraints>() } else { 0 }
    }

    /// Parses `JSONSchemaProps`, ignoring unknown or mistyped keywords. CRD validation checks the schema separately.
    pub fn from_props(props: &Value) -> Self {
        let string_field = |key: &str| props[key].as_str().unwrap_or_default().to_owned();
        let bool_field = |key: &str| props[key].as_bool().unwrap_or_default();
        let child_schema =
            |key: &str| props.get(key).filter(|value| value.is_object()).map(|p| Arc::new(Self::from_props(p)));
        let string_list = |key: &str| -> Vec<String> {
            props[key].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let properties = props["properties"].as_object().into_iter().flatten();
        let free_form_schema = || Arc::new(Self { preserve_unknown_fields: true, ..Self::default() });
        Self {
            description: string_field("description"),
            type_: string_field("type"),
            format: string_field("format"),
            properties: properties.map(|(name, props)| (name.clone(), Arc::new(Self::from_props(props)))).collect(),
            additional_properties: child_schema("additionalProperties")
                .or_else(|| (props["additionalProperties"] == true).then(free_form_schema)),
            items: child_schema("items"),
            required: string_list("required"),
            default: props.get("default").filter(|default| !default.is_null()).cloned(),
            enum_: props["enum"].as_array().cloned().unwrap_or_default(),
            nullable: bool_field("nullable"),
            int_or_string: bool_field("x-kubernetes-int-or-string"),
            preserve_unknown_fields: bool_field("x-kubernetes-preserve-unknown-fields"),
            list_type: match props["x-kubernetes-list-type"].as_str() {
                Some("map") => Some(ListType::Map),
                Some("set") => Some(ListType::Set),
                Some("atomic") => Some(ListType::Atomic),
                _ => None,
            },
            list_map_keys: string_list("x-kubernetes-list-map-keys"),
            map_atomic: props["x-kubernetes-map-type"] == "atomic",
            constraints: parse_constraints(props),
            ..Self::default()
        }
    }
}

/// Parses the validation keywords, or returns `None` if there are none.
fn parse_constraints(props: &Value) -> Option<Box<Constraints>> {
    let float_field = |key: &str| props[key].as_f64();
    let count_field = |key: &str| props[key].as_u64();
    let bool_field = |key: &str| props[key].as_bool().unwrap_or_default();
    let subschemas = |key: &str| props[key].as_array().into_iter().flatten().map(Schema::from_props).collect();
    let constraints = Constraints {
        title: props["title"].as_str().unwrap_or_default().to_owned(),
        minimum: float_field("minimum"),
        exclusive_minimum: bool_field("exclusiveMinimum"),
        maximum: float_field("maximum"),
        exclusive_maximum: bool_field("exclusiveMaximum"),
        multiple_of: float_field("multipleOf"),
        min_length: count_field("minLength"),
        max_length: count_field("maxLength"),
        pattern: props["pattern"].as_str().filter(|source| !source.is_empty()).map(Pattern::new),
        min_items: count_field("minItems"),
        max_items: count_field("maxItems"),
        unique_items: bool_field("uniqueItems"),
        min_properties: count_field("minProperties"),
        max_properties: count_field("maxProperties"),
        all_of: subschemas("allOf"),
        any_of: subschemas("anyOf"),
        one_of: subschemas("oneOf"),
        not: props.get("not").filter(|not| not.is_object()).map(Schema::from_props),
        embedded_resource: bool_field("x-kubernetes-embedded-resource"),
        rules: props["x-kubernetes-validations"].as_array().into_iter().flatten().map(Rule::from_value).collect(),
    };
    (constraints != Constraints::default()).then(|| Box::new(constraints))
}
