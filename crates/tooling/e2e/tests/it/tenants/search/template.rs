//! Builds a valid object in which one list or map can have any number of elements.
//!
//! A template starts as its kind's example with the fields that the schema requires. Each refusal of the server names a
//! field, which then gets its next candidate value. In the element that is repeated, placeholders make the copies differ.

use super::fields::{Field, Kind, element, element_step};
use serde_json::{Map, Value, json};
use std::collections::HashMap;

const ELEMENTS: &str = "{elements}";
/// The candidates for a string. `{i}` is the element's index, and `{ip}` the last three bytes of an address.
const STRINGS: &[&str] = &[
    "n{i}",
    "n{i}.example.com",
    "example.com/n{i}",
    "/n{i}",
    "10.{ip}",
    "10.{ip}/32",
    "1",
    "true",
    "v1",
    "*",
    "1h",
    "https://n{i}.invalid",
    "did:web:n{i}.invalid",
    "In",
    "Exists",
    "get",
    "root",
];

#[derive(Clone)]
pub(super) struct Template {
    object: Value,
    /// The number of candidates that each pointer has had.
    attempts: HashMap<String, usize>,
}

impl Template {
    pub(super) fn new(field: &Field, examples: &Value) -> Self {
        let kind = &field.kind;
        let mut object = json!({"apiVersion": kind.api_version, "kind": kind.name, "metadata": {"name": "{name}"}});
        merge(&mut object, &minimal(kind, kind.resolve(&kind.schema)));
        // The examples are sorted, so the one for a longer path comes later.
        for (prefix, example) in examples.as_object().into_iter().flatten() {
            if field.name.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '['])) {
                merge(&mut object, example);
            }
        }
        let mut template = Self { object, attempts: HashMap::new() };
        let (value, schema) = template.reach(kind, &field.path);
        if value.as_object().is_none_or(Map::is_empty) {
            template.reach(kind, &[field.path.as_slice(), &[element_step(schema).to_owned()]].concat());
        }
        template
    }

    /// Returns a template whose element has its optional booleans set to false, if it has any.
    pub(super) fn with_false_booleans(&self, field: &Field) -> Option<Self> {
        let mut template = self.clone();
        let (list, schema) = template.reach(&field.kind, &field.path);
        let booleans = false_booleans(&field.kind, field.kind.resolve(element(schema)?), 1)?;
        merge(list.get_mut(0)?, &booleans);
        Some(template)
    }

    /// Returns the value at `path` and its schema. Creates the value and its parents if they are missing.
    fn reach<'a, 'k>(&'a mut self, kind: &'k Kind, path: &[String]) -> (&'a mut Value, &'k Value) {
        let mut value = &mut self.object;
        let mut schema = kind.resolve(&kind.schema);
        for step in path {
            let is_list = schema["type"] == "array";
            schema = kind.child(schema, step);
            if is_list && value.get(0).is_none() {
                *value = json!([null]);
            } else if !is_list && !value.is_object() {
                *value = json!({});
            }
            value = if is_list { &mut value[0] } else { &mut value[step] };
            if value.is_null() {
                *value = minimal(kind, schema);
            }
        }
        (value, schema)
    }

    /// The JSON of an object with `count` elements, whose indexes start at `first`.
    pub(super) fn expand(&self, field: &Field, name: &str, first: usize, count: usize) -> String {
        let mut template = self.clone();
        let (value, _) = template.reach(&field.kind, &field.path);
        let text = std::mem::replace(value, json!(ELEMENTS)).to_string();
        let (opening, rest) = text.split_at(1);
        let (element, closing) = rest.split_at(rest.len() - 1);
        let elements: Vec<String> = (first..first + count).map(|index| substitute(element, index)).collect();
        let object = substitute(&template.object.to_string(), 0).replace("{name}", name);
        object.replace(&format!("\"{ELEMENTS}\""), &format!("{opening}{}{closing}", elements.join(",")))
    }

    /// Changes the field that a cause of a refusal names. Returns false if that field has no further candidate.
    pub(super) fn repair(&mut self, field: &Field, cause: &Value) -> bool {
        let kind = &field.kind;
        let message = cause["message"].as_str().unwrap_or_default();
        let path = path_of(kind, cause["field"].as_str().unwrap_or_default());
        if path.is_empty() {
            return false;
        }
        let pointer = format!("/{}", path.join("/"));
        let was_missing = self.object.pointer(&pointer).is_none();
        let attempt = self.attempts.get(&pointer).copied().unwrap_or_default();
        let (value, schema) = self.reach(kind, &path);
        let supported = supported_values(message);
        let is_empty_list = value.as_array().is_some_and(Vec::is_empty);
        if is_empty_list {
            *value = json!([minimal(kind, kind.child(schema, "0"))]);
        }
        if (was_missing && supported.is_empty()) || is_empty_list {
            return true;
        }
        let is_changed = next_candidate(kind, value, schema, &supported, attempt);
        self.attempts.insert(pointer, attempt + 1);
        is_changed
    }
}

/// Converts the path in a cause, such as `spec.volumes[1].name`, to the steps in the template.
fn path_of(kind: &Kind, cause: &str) -> Vec<String> {
    let mut path = Vec::new();
    let mut schema = kind.resolve(&kind.schema);
    for step in cause.split(['.', '[', ']']).filter(|step| !step.is_empty()) {
        // Some causes leave out the index of a list.
        if schema["type"] == "array" {
            path.push("0".to_owned());
            schema = kind.child(schema, "0");
        }
        if schema["properties"].get(step).is_some() {
            path.push(step.to_owned());
            schema = kind.child(schema, step);
        } else if step.parse::<usize>().is_err() {
            break;
        }
    }
    path
}

/// Replaces `value` with its candidate number `attempt`. Returns false if there is none.
fn next_candidate(kind: &Kind, value: &mut Value, schema: &Value, supported: &[&str], attempt: usize) -> bool {
    if let Some(item) = value.get_mut(0) {
        return next_candidate(kind, item, kind.child(schema, "0"), supported, attempt);
    }
    let candidate = if let Some(properties) = schema["properties"].as_object() {
        // The object probably needs exactly one of its optional fields.
        properties.iter().nth(attempt).map(|(name, property)| {
            let mut object = minimal(kind, schema);
            object[name] = with_element(kind, kind.resolve(property));
            object
        })
    } else if let Some(values) = element(schema) {
        let entry = minimal(kind, kind.resolve(values));
        let keys = supported.iter().chain(&["example.com/n{i}", "hugepages-{int}Mi", "n{i}.example.com", "n{i}"]);
        let mut maps = keys.flat_map(|key| [json!({*key: entry}), json!({*key: "1"})]);
        maps.nth(attempt)
    } else if !supported.is_empty() {
        supported.iter().cycle().take(STRINGS.len()).nth(attempt).map(|text| json!(text))
    } else if schema["type"] == "string" {
        STRINGS.get(attempt + 1).map(|text| json!(text))
    } else {
        [json!(1), json!(0), json!(3600), json!(true), json!("1")].into_iter().nth(attempt)
    };
    let Some(candidate) = candidate else { return false };
    *value = candidate;
    true
}

/// The values that a message such as `Unsupported value: "a": supported values: "B", "C"` lists.
fn supported_values(message: &str) -> Vec<&str> {
    let list = message.split_once("supported values:").map_or("", |(_, list)| list);
    list.split('"').skip(1).step_by(2).collect()
}

/// A value with only the fields that the schema requires.
fn minimal(kind: &Kind, schema: &Value) -> Value {
    if let Some(first) = schema["enum"].get(0) {
        return first.clone();
    }
    match (schema["type"].as_str(), schema["format"].as_str()) {
        (Some("array"), _) => json!([]),
        (Some("boolean"), _) => json!(false),
        (Some("integer" | "number"), _) | (_, Some("int-or-string")) => json!("{number}"),
        (_, Some("date-time")) => json!("2026-01-01T00:00:00.000000Z"),
        (_, Some("byte")) => json!("YQ=="),
        (Some("string"), _) => json!(STRINGS[0]),
        (None, _) if schema["oneOf"].is_array() || schema["anyOf"].is_array() => json!("1"),
        _ => {
            let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            required.map(|name| (name, with_element(kind, kind.child(schema, name)))).collect()
        }
    }
}

/// Like [`minimal`], but a list has one item.
fn with_element(kind: &Kind, schema: &Value) -> Value {
    if schema["type"] == "array" { json!([minimal(kind, kind.child(schema, "0"))]) } else { minimal(kind, schema) }
}

/// An object with all booleans of `schema` set to false, also those in objects down to `depth`.
fn false_booleans(kind: &Kind, schema: &Value, depth: usize) -> Option<Value> {
    let mut object = Map::new();
    for (name, property) in schema["properties"].as_object()? {
        let property = kind.resolve(property);
        if property["type"] == "boolean" {
            object.insert(name.clone(), json!(false));
        } else if depth > 0
            && property["required"].is_null()
            && let Some(nested) = false_booleans(kind, property, depth - 1)
        {
            object.insert(name.clone(), nested);
        }
    }
    if object.is_empty() { None } else { Some(Value::Object(object)) }
}

fn merge(target: &mut Value, patch: &Value) {
    match (target.as_object_mut(), patch.as_object()) {
        (Some(target), Some(patch)) => {
            for (name, value) in patch {
                merge(target.entry(name).or_insert(Value::Null), value);
            }
        }
        _ => *target = patch.clone(),
    }
}

fn substitute(text: &str, index: usize) -> String {
    let number = (index % 65_535 + 1).to_string();
    let address = format!("{}.{}.{}", (index >> 14) + 1, (index >> 7) & 127, (index & 127) + 1);
    text.replace("{i}", &format!("{index:x}"))
        .replace("{ip}", &address)
        .replace("{int}", &number)
        .replace("\"{number}\"", &number)
}
