//! Reads the schema of a CustomResourceDefinition: `JSONSchemaProps`, which is OpenAPI v3 with the
//! `x-kubernetes-*` extensions.

use super::constraints::{Constraints, Pattern};
use super::rules::Rule;
use super::{ListType, Schema};
use serde_json::Value;
use std::sync::Arc;

impl Schema {
    /// Parses `JSONSchemaProps`, ignoring unknown or mistyped keywords. CRD validation checks the schema separately.
    #[must_use]
    pub fn from_props(props: &Value) -> Self {
        let text = |key: &str| props[key].as_str().unwrap_or_default().to_owned();
        let flag = |key: &str| props[key].as_bool().unwrap_or_default();
        let child = |key: &str| props.get(key).filter(|value| value.is_object()).map(|p| Arc::new(Self::from_props(p)));
        let texts = |key: &str| -> Vec<String> {
            props[key].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let properties = props["properties"].as_object().into_iter().flatten();
        let anything = || Arc::new(Self { preserve_unknown_fields: true, ..Self::default() });
        Self {
            description: text("description"),
            type_: text("type"),
            format: text("format"),
            properties: properties.map(|(name, props)| (name.clone(), Arc::new(Self::from_props(props)))).collect(),
            additional_properties: child("additionalProperties")
                .or_else(|| (props["additionalProperties"] == true).then(anything)),
            items: child("items"),
            required: texts("required"),
            default: props.get("default").filter(|default| !default.is_null()).cloned(),
            enum_: props["enum"].as_array().cloned().unwrap_or_default(),
            nullable: flag("nullable"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            preserve_unknown_fields: flag("x-kubernetes-preserve-unknown-fields"),
            list_type: match props["x-kubernetes-list-type"].as_str() {
                Some("map") => Some(ListType::Map),
                Some("set") => Some(ListType::Set),
                Some("atomic") => Some(ListType::Atomic),
                _ => None,
            },
            list_map_keys: texts("x-kubernetes-list-map-keys"),
            map_atomic: props["x-kubernetes-map-type"] == "atomic",
            constraints: constraints(props),
            ..Self::default()
        }
    }
}

/// Parses the validation keywords, or returns `None` if there are none.
fn constraints(props: &Value) -> Option<Box<Constraints>> {
    let number = |key: &str| props[key].as_f64();
    let count = |key: &str| props[key].as_u64();
    let flag = |key: &str| props[key].as_bool().unwrap_or_default();
    let all = |key: &str| props[key].as_array().into_iter().flatten().map(Schema::from_props).collect();
    let found = Constraints {
        title: props["title"].as_str().unwrap_or_default().to_owned(),
        minimum: number("minimum"),
        exclusive_minimum: flag("exclusiveMinimum"),
        maximum: number("maximum"),
        exclusive_maximum: flag("exclusiveMaximum"),
        multiple_of: number("multipleOf"),
        min_length: count("minLength"),
        max_length: count("maxLength"),
        pattern: props["pattern"].as_str().filter(|source| !source.is_empty()).map(Pattern::new),
        min_items: count("minItems"),
        max_items: count("maxItems"),
        unique_items: flag("uniqueItems"),
        min_properties: count("minProperties"),
        max_properties: count("maxProperties"),
        all_of: all("allOf"),
        any_of: all("anyOf"),
        one_of: all("oneOf"),
        not: props.get("not").filter(|not| not.is_object()).map(Schema::from_props),
        embedded_resource: flag("x-kubernetes-embedded-resource"),
        rules: props["x-kubernetes-validations"].as_array().into_iter().flatten().map(Rule::from_value).collect(),
    };
    (found != Constraints::default()).then(|| Box::new(found))
}
