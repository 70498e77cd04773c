//! Checks that a CRD schema is structural: every node declares its type directly, so that pruning and defaulting are
//! well defined.
//!
//! The rules and messages follow the Kubernetes documentation on CustomResourceDefinitions.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{bool_field, is_empty, is_set, list_field, map_entries, str_field};
use crate::schema::{MAX_CRD_PATTERN_BYTES, MAX_STEPS, PatternCompiler, Schema, Validation, quoted};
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
/// Maximum length of the path to a schema node. Each node below it would copy it.
const MAX_PATH_BYTES: usize = 8 << 10;
/// Maximum memory of the parsed schemas of one CRD.
const MAX_SCHEMA_BYTES: usize = 32 << 20;
/// Maximum size that nested defaults add to the defaults of one CRD.
const MAX_NESTED_DEFAULT_BYTES: usize = 3 << 20;

/// A node's position, which selects the error message for a missing type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Root,
    Field,
    Item,
}

/// The resources that the schemas of one CRD have used.
pub(super) struct Usage {
    schema_bytes: usize,
    patterns: PatternCompiler,
    /// The validation of the defaults.
    validation: Validation,
    /// `None` once the defaults have exceeded a limit.
    default_bytes_left: Option<usize>,
    /// The address of a pattern identifies it in `validation`, so the parsed schemas must live as long.
    schemas: Vec<Schema>,
}

impl Default for Usage {
    fn default() -> Self {
        Self {
            schema_bytes: 0,
            patterns: PatternCompiler::default(),
            validation: Validation::new(MAX_STEPS),
            default_bytes_left: Some(MAX_NESTED_DEFAULT_BYTES),
            schemas: Vec::new(),
        }
    }
}

/// Validates the schema of one CRD version.
pub(super) fn check(errors: &mut Errors, schema: &Value, path: &str, usage: &mut Usage) {
    usage.schema_bytes += Schema::estimate_memory(schema);
    if usage.schema_bytes > MAX_SCHEMA_BYTES {
        let message = format!(
            "the schemas of this CRD take {} bytes of memory, and the limit is {MAX_SCHEMA_BYTES}: remove fields or \
             versions",
            usage.schema_bytes
        );
        return errors.forbidden(path, message);
    }
    let parsed = Schema::from_props(schema);
    usage.patterns.compile(&parsed);
    if usage.patterns.is_over_limit() {
        let message = format!(
            "the compiled patterns of this CRD exceed {MAX_CRD_PATTERN_BYTES} bytes: use fewer different patterns, or \
             replace counted repetitions such as {{1,253}} with maxLength"
        );
        errors.forbidden(path, message);
    }
    SchemaChecker { errors, usage, depth: 0 }.check_node(schema, &parsed, path, Position::Root);
    usage.schemas.push(parsed);
}

struct SchemaChecker<'a> {
    errors: &'a mut Errors,
    usage: &'a mut Usage,
    depth: usize,
}

impl SchemaChecker<'_> {
    /// Checks the limits on the position of a node.
    fn check_nesting(&mut self, path: &str) -> bool {
        if self.depth >= MAX_DEPTH {
            self.errors.forbidden(path, "nests too deeply");
        } else if path.len() > MAX_PATH_BYTES {
            self.errors.forbidden(path, format!("the path to a field may not be more than {MAX_PATH_BYTES} bytes"));
        }
        self.depth < MAX_DEPTH && path.len() <= MAX_PATH_BYTES
    }

    fn check_node(&mut self, schema: &Value, parsed: &Schema, path: &str, position: Position) {
        if !self.check_nesting(path) {
            return;
        }
        self.depth += 1;
        self.check_type(schema, path, position);
        self.check_supported(schema, parsed, path, position);
        self.check_embedded(schema, path);
        self.check_lists(schema, path);
        self.check_metadata(schema, path, position);
        for (name, field) in &parsed.properties {
            self.check_node(&schema["properties"][name], field, &format!("{path}.properties[{name}]"), Position::Field);
        }
        let additional = &schema["additionalProperties"];
        if let Some(values) = parsed.additional_properties.as_ref().filter(|_| additional.is_object()) {
            self.check_node(additional, values, &format!("{path}.additionalProperties"), Position::Field);
        }
        if let Some(items) = &parsed.items {
            self.check_node(&schema["items"], items, &format!("{path}.items"), Position::Item);
        }
        for key in ["allOf", "anyOf", "oneOf"] {
            for (index, subschema) in list_field(schema, key).iter().enumerate() {
                self.check_subschema(subschema, &format!("{path}.{key}[{index}]"), bool_field(schema, INT_OR_STRING));
            }
        }
        if schema["not"].is_object() {
            self.check_subschema(&schema["not"], &format!("{path}.not"), false);
        }
        self.check_default(parsed, path);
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

    fn check_supported(&mut self, schema: &Value, parsed: &Schema, path: &str, position: Position) {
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
        let pattern = parsed.constraints.as_ref().and_then(|constraints| constraints.pattern.as_ref());
        if let Some(pattern) = pattern.filter(|pattern| pattern.is_known_invalid()).map(|pattern| pattern.as_str()) {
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
        let required: BTreeSet<&str> = list_field(items, "required").iter().filter_map(Value::as_str).collect();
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
            if !is_set(field, "default") && !required.contains(name) {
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
        if !self.check_nesting(path) {
            return;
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

    /// A default must be valid against its own schema, and stay small when its own fields and items are defaulted.
    fn check_default(&mut self, schema: &Schema, path: &str) {
        let (Some(default), Some(bytes_left)) = (&schema.default, self.usage.default_bytes_left) else { return };
        let error_path = format!("{path}.default");
        let added_bytes = schema.defaults_size(default, bytes_left);
        let (Some(added_bytes), Some(errors)) =
            (added_bytes, schema.validate_in(default, None, &mut self.usage.validation))
        else {
            self.usage.default_bytes_left = None;
            let message = format!(
                "the defaults of this CRD take too long to validate, or nested defaults add more than \
                 {MAX_NESTED_DEFAULT_BYTES} bytes to them: make them smaller"
            );
            return self.errors.forbidden(&error_path, message);
        };
        self.usage.default_bytes_left = Some(bytes_left - added_bytes);
        for error in errors {
            self.errors.invalid(&error_path, quoted(default), error.detail);
        }
        if !schema.unknown_fields_of_part(default).is_empty() {
            self.errors.invalid(&error_path, quoted(default), "must not have unknown fields");
        }
    }
}
