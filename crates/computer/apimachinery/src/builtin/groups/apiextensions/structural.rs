//! Checks that a CRD schema is structural: every node declares its type directly, so that pruning and defaulting are
//! well defined.
//!
//! The rules and messages follow the Kubernetes documentation on CustomResourceDefinitions.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{bool_field, is_empty, is_set, list_field, map_entries, str_field};
use crate::schema::{Pattern, Schema};
use serde_json::Value;
use std::collections::BTreeSet;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// Fields that OpenAPI has and structural schemas do not.
const UNSUPPORTED_KEYWORDS: [&str; 6] =
    ["$ref", "additionalItems", "definitions", "dependencies", "id", "patternProperties"];
/// Keywords forbidden inside `allOf`, `anyOf`, `oneOf` and `not`, with the state that the error message requires.
const FORBIDDEN_IN_COMBINATORS: [(&str, &str); 13] = [
    ("additionalProperties", "undefined"),
    ("default", "undefined"),
    ("description", "empty"),
    ("nullable", "false"),
    ("title", "empty"),
    ("type", "empty"),
    (EMBEDDED_RESOURCE, "false"),
    (INT_OR_STRING, "false"),
    ("x-kubernetes-list-map-keys", "empty"),
    ("x-kubernetes-list-type", "undefined"),
    ("x-kubernetes-map-type", "undefined"),
    (PRESERVE_UNKNOWN_FIELDS, "false"),
    ("x-kubernetes-validations", "empty"),
];
const EMBEDDED_RESOURCE: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";
/// Maximum schema nesting depth.
const MAX_DEPTH: usize = 64;

/// A node's position, which selects the error message for a missing type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Root,
    Field,
    Item,
}

/// Validates the schema of one CRD version.
pub(super) fn check(errors: &mut Errors, schema: &Value, path: &str) {
    SchemaChecker { errors, depth: 0 }.check_node(schema, path, Position::Root);
}

struct SchemaChecker<'a> {
    errors: &'a mut Errors,
    depth: usize,
}

impl SchemaChecker<'_> {
    fn check_node(&mut self, schema: &Value, path: &str, position: Position) {
        if self.depth >= MAX_DEPTH {
            return self.errors.forbidden(path, "nests too deeply");
        }
        self.depth += 1;
        self.check_type(schema, path, position);
        self.check_supported(schema, path, position);
        self.check_embedded(schema, path);
        self.check_lists(schema, path);
        self.check_metadata(schema, path, position);
        for (name, field) in map_entries(schema, "properties") {
            self.check_node(field, &format!("{path}.properties[{name}]"), Position::Field);
        }
        let additional = &schema["additionalProperties"];
        if additional.is_object() {
            self.check_node(additional, &format!("{path}.additionalProperties"), Position::Field);
        }
        if schema["items"].is_object() {
            self.check_node(&schema["items"], &format!("{path}.items"), Position::Item);
        }
        for key in ["allOf", "anyOf", "oneOf"] {
            for (index, subschema) in list_field(schema, key).iter().enumerate() {
                self.check_subschema(subschema, &format!("{path}.{key}[{index}]"), bool_field(schema, INT_OR_STRING));
            }
        }
        if schema["not"].is_object() {
            self.check_subschema(&schema["not"], &format!("{path}.not"), false);
        }
        self.check_default(schema, path);
        self.depth -= 1;
    }

    fn check_type(&mut self, schema: &Value, path: &str, position: Position) {
        let (type_, error_path) = (str_field(schema, "type"), format!("{path}.type"));
        match (type_, position) {
            // `check_embedded` reports a missing type on an embedded resource.
            ("", _)
                if [EMBEDDED_RESOURCE, INT_OR_STRING, PRESERVE_UNKNOWN_FIELDS]
                    .iter()
                    .any(|key| bool_field(schema, key)) => {}
            ("", Position::Root) => self.errors.required(&error_path, "must not be empty at the root"),
            ("", Position::Item) => self.errors.required(&error_path, "must not be empty for specified array items"),
            ("", Position::Field) => self.errors.required(&error_path, "must not be empty for specified object fields"),
            ("null", _) => {
                self.errors.forbidden(&error_path, "type cannot be set to null, use nullable as an alternative")
            }
            (type_, _) if !TYPES.contains(&type_) => self.errors.unsupported(&error_path, type_, &TYPES),
            (type_, Position::Root) if type_ != "object" => {
                self.errors.invalid(&error_path, type_, "must be object at the root");
            }
            ("array", _) if !matches!(schema["items"], Value::Object(_) | Value::Array(_)) => {
                self.errors.required(&format!("{path}.items"), "must be specified");
            }
            _ => {}
        }
    }

    fn check_supported(&mut self, schema: &Value, path: &str, position: Position) {
        for key in UNSUPPORTED_KEYWORDS.into_iter().filter(|key| !is_empty(schema, key)) {
            self.errors.forbidden(&format!("{path}.{key}"), format!("{key} is not supported"));
        }
        if bool_field(schema, "uniqueItems") {
            let message = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.errors.forbidden(&format!("{path}.uniqueItems"), message);
        }
        if position == Position::Root && bool_field(schema, "nullable") {
            self.errors.forbidden(&format!("{path}.nullable"), "nullable cannot be true at the root");
        }
        let (additional, error_path) = (&schema["additionalProperties"], format!("{path}.additionalProperties"));
        match additional {
            Value::Null => {}
            Value::Bool(_) | Value::Object(_) if position == Position::Root => {
                self.errors.forbidden(&error_path, "must not be used at the root");
            }
            Value::Bool(true) => {}
            Value::Bool(false) | Value::Object(_) if is_empty(schema, "properties") => {}
            Value::Bool(_) | Value::Object(_) => {
                self.errors.forbidden(&error_path, "additionalProperties and properties are mutual exclusive");
            }
            other => self.errors.invalid(&error_path, other.clone(), "boolean or JSON schema expected"),
        }
        if schema["items"].is_array() {
            let message = "items must be a schema object and not an array";
            self.errors.forbidden(&format!("{path}.items"), message);
        }
        if schema[PRESERVE_UNKNOWN_FIELDS] == false {
            self.errors.invalid(&format!("{path}.{PRESERVE_UNKNOWN_FIELDS}"), false, "must be true or undefined");
        }
        let pattern = str_field(schema, "pattern");
        if !Pattern::new(pattern).is_valid() {
            self.errors.invalid(&format!("{path}.pattern"), pattern, "must be a valid regular expression, but isn't");
        }
        for key in [PRESERVE_UNKNOWN_FIELDS, EMBEDDED_RESOURCE]
            .into_iter()
            .filter(|key| bool_field(schema, INT_OR_STRING) && bool_field(schema, key))
        {
            self.errors.invalid(&format!("{path}.{key}"), true, format!("must be false if {INT_OR_STRING} is true"));
        }
        match str_field(schema, "x-kubernetes-map-type") {
            "" => {}
            "atomic" | "granular" if str_field(schema, "type") == "object" => {}
            "atomic" | "granular" => {
                let message = "must be object if x-kubernetes-map-type is specified";
                self.errors.invalid(&format!("{path}.type"), str_field(schema, "type"), message);
            }
            other => {
                self.errors.unsupported(&format!("{path}.x-kubernetes-map-type"), other, &["atomic", "granular"]);
            }
        }
    }

    /// An embedded resource must be an object with properties or preserved unknown fields.
    fn check_embedded(&mut self, schema: &Value, path: &str) {
        if !bool_field(schema, EMBEDDED_RESOURCE) {
            return;
        }
        let (error_path, message) = (format!("{path}.type"), format!("must be object if {EMBEDDED_RESOURCE} is true"));
        match str_field(schema, "type") {
            "object" => {}
            "" => self.errors.required(&error_path, &message),
            other => self.errors.invalid(&error_path, other, message),
        }
        if is_set(schema, "additionalProperties") {
            let message = format!("must not be used if {EMBEDDED_RESOURCE} is set");
            self.errors.forbidden(&format!("{path}.additionalProperties"), message);
        }
        if !bool_field(schema, PRESERVE_UNKNOWN_FIELDS) && is_empty(schema, "properties") {
            let message = format!("must not be empty if {EMBEDDED_RESOURCE} is true without {PRESERVE_UNKNOWN_FIELDS}");
            self.errors.required(&format!("{path}.properties"), &message);
        }
    }

    fn check_lists(&mut self, schema: &Value, path: &str) {
        let list_type = str_field(schema, "x-kubernetes-list-type");
        let keys = list_field(schema, "x-kubernetes-list-map-keys");
        match list_type {
            "" | "atomic" | "set" if !keys.is_empty() => {
                let message = "must be map if x-kubernetes-list-map-keys is non-empty";
                self.errors.required(&format!("{path}.x-kubernetes-list-type"), message);
            }
            "" => return,
            "atomic" | "set" | "map" => {}
            other => {
                let error_path = format!("{path}.x-kubernetes-list-type");
                return self.errors.unsupported(&error_path, other, &["atomic", "set", "map"]);
            }
        }
        if !list_type.is_empty() && str_field(schema, "type") != "array" {
            let message = "must be array if x-kubernetes-list-type is specified";
            return self.errors.invalid(&format!("{path}.type"), str_field(schema, "type"), message);
        }
        let items = &schema["items"];
        // `check_type` already reports missing `items`.
        if !items.is_object() || !matches!(list_type, "set" | "map") {
            return;
        }
        if bool_field(items, "nullable") {
            let message = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
            self.errors.forbidden(&format!("{path}.items.nullable"), message);
        }
        if list_type == "map" { self.check_map_keys(items, keys, path) } else { self.check_set_items(items, path) }
    }

    /// Set items are compared by value, so they must be atomic.
    fn check_set_items(&mut self, items: &Value, path: &str) {
        let message = "must be atomic as item of a list with x-kubernetes-list-type=set";
        let item_list_type = str_field(items, "x-kubernetes-list-type");
        match str_field(items, "type") {
            "object" if str_field(items, "x-kubernetes-map-type") != "atomic" => {
                self.errors.invalid(&format!("{path}.items.x-kubernetes-map-type"), Value::Null, message);
            }
            "array" if !matches!(item_list_type, "" | "atomic") => {
                self.errors.invalid(&format!("{path}.items.x-kubernetes-list-type"), item_list_type, message);
            }
            _ => {}
        }
    }

    fn check_map_keys(&mut self, items: &Value, keys: &[Value], path: &str) {
        let error_path = format!("{path}.x-kubernetes-list-map-keys");
        if str_field(items, "type") != "object" {
            let message = "must be object if parent array's x-kubernetes-list-type is map";
            return self.errors.invalid(&format!("{path}.items.type"), str_field(items, "type"), message);
        }
        if keys.is_empty() {
            self.errors.required(&error_path, "must not be empty if x-kubernetes-list-type is map");
        }
        let names: BTreeSet<&str> = keys.iter().filter_map(Value::as_str).collect();
        if names.iter().any(|name| items["properties"].get(name).is_none()) {
            self.errors.invalid(&error_path, keys, "entries must all be names of item properties");
        }
        if names.len() < keys.len() {
            self.errors.invalid(&error_path, keys, "must not contain duplicate entries");
        }
        for (name, field) in names.into_iter().filter_map(|name| Some((name, items["properties"].get(name)?))) {
            let error_path = format!("{path}.items.properties[{name}]");
            if matches!(str_field(field, "type"), "array" | "object") {
                let message = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                self.errors.invalid(&format!("{error_path}.type"), str_field(field, "type"), message);
            }
            if bool_field(field, "nullable") {
                let message = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
                self.errors.forbidden(&format!("{error_path}.nullable"), message);
            }
            if !is_set(field, "default") && !list_field(items, "required").iter().any(|required| required == name) {
                let message = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required \
                           property";
                self.errors.required(&format!("{error_path}.default"), message);
            }
        }
    }

    /// Checks the types of the standard fields. Root metadata may restrict only `name` and `generateName`.
    fn check_metadata(&mut self, schema: &Value, path: &str, position: Position) {
        if position != Position::Root && !bool_field(schema, EMBEDDED_RESOURCE) {
            return;
        }
        for (name, expected) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
            let field = &schema["properties"][name];
            if field.is_object() && str_field(field, "type") != expected {
                let error_path = format!("{path}.properties[{name}].type");
                self.errors.invalid(&error_path, str_field(field, "type"), format!("must be {expected}"));
            }
        }
        let mut fields = map_entries(&schema["properties"]["metadata"], "properties");
        if position == Position::Root && fields.any(|(name, _)| !matches!(name.as_str(), "name" | "generateName")) {
            let message =
                "must not specify anything other than name and generateName, but metadata is implicitly specified";
            self.errors.forbidden(&format!("{path}.properties[metadata]"), message);
        }
    }

    /// Checks a subschema of `allOf`, `anyOf`, `oneOf` or `not`, which may only add value constraints.
    fn check_subschema(&mut self, schema: &Value, path: &str, int_or_string: bool) {
        if self.depth >= MAX_DEPTH {
            return self.errors.forbidden(path, "nests too deeply");
        }
        self.depth += 1;
        for (key, expected) in FORBIDDEN_IN_COMBINATORS {
            let is_specified = match expected {
                // Upstream accepts this, and it has no effect.
                _ if key == "additionalProperties" && schema[key] == false => false,
                "undefined" => is_set(schema, key),
                "false" => bool_field(schema, key),
                _ => !is_empty(schema, key),
            };
            let is_allowed_type =
                int_or_string && key == "type" && matches!(str_field(schema, "type"), "integer" | "string");
            if is_specified && !is_allowed_type {
                self.errors.forbidden(&format!("{path}.{key}"), format!("must be {expected} to be structural"));
            }
        }
        if is_set(&schema["properties"], "metadata") {
            let error_path = format!("{path}.properties[metadata]");
            self.errors.forbidden(&error_path, "must not be specified in a nested context");
        }
        for (name, field) in map_entries(schema, "properties") {
            self.check_subschema(field, &format!("{path}.properties[{name}]"), false);
        }
        if schema["items"].is_object() {
            self.check_subschema(&schema["items"], &format!("{path}.items"), false);
        }
        for key in ["allOf", "anyOf", "oneOf"] {
            for (index, subschema) in list_field(schema, key).iter().enumerate() {
                self.check_subschema(subschema, &format!("{path}.{key}[{index}]"), int_or_string);
            }
        }
        if schema["not"].is_object() {
            self.check_subschema(&schema["not"], &format!("{path}.not"), false);
        }
        self.depth -= 1;
    }

    /// A default must be valid against its own schema.
    fn check_default(&mut self, schema: &Value, path: &str) {
        let Some(default) = schema.get("default").filter(|default| !default.is_null()) else { return };
        let error_path = format!("{path}.default");
        let parsed = Schema::from_props(schema);
        for error in parsed.validate(default) {
            self.errors.invalid(&error_path, default.clone(), error.detail);
        }
        if !parsed.unknown_fields_of_part(default).is_empty() {
            self.errors.invalid(&error_path, default.clone(), "must not have unknown fields");
        }
    }
}
