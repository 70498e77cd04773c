//! Validates TOML against a JSON Schema. Unlike serde, it reports all violations, not only the first.

use super::text;
use parking_lot::Mutex;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub(super) struct Violation {
    /// The byte offset in the source text.
    pub(super) offset: usize,
    /// The keys and indices of the field.
    pub(super) path: Vec<String>,
    pub(super) message: String,
}

/// Returns the cached schema of a type, with references inlined. Uses draft 7, which TOML editors support.
pub(super) fn schema<T: JsonSchema>() -> Arc<Value> {
    static CACHE: Mutex<BTreeMap<Cow<'static, str>, Arc<Value>>> = Mutex::new(BTreeMap::new());
    let mut cache = CACHE.lock();
    let generate = || {
        let settings = SchemaSettings::draft07().for_deserialize().with(|settings| settings.inline_subschemas = true);
        Arc::new(settings.into_generator().into_root_schema_for::<T>().to_value())
    };
    Arc::clone(cache.entry(T::schema_id()).or_insert_with(generate))
}

/// Returns all schema violations in a file.
pub(super) fn check(schema: &Value, root: &DeTable<'_>) -> Vec<Violation> {
    let mut validator = Validator { violations: Vec::new(), path: Vec::new() };
    validator.check_table(schema, root, 0);
    validator.violations
}

struct Validator {
    violations: Vec<Violation>,
    path: Vec<String>,
}

impl Validator {
    fn add(&mut self, offset: usize, message: String) {
        self.violations.push(Violation { offset, path: self.path.clone(), message });
    }

    fn in_field(&mut self, name: &str, visit: impl FnOnce(&mut Self)) {
        self.path.push(name.to_owned());
        visit(self);
        self.path.pop();
    }

    fn check_value(&mut self, schema: &Value, value: &Spanned<DeValue<'_>>) {
        let (schema, offset) = (non_null(schema), value.span().start);
        let expected = type_of(schema);
        match (expected, value.get_ref()) {
            ("object", DeValue::Table(table)) => self.check_table(schema, table, offset),
            ("array", DeValue::Array(array)) => {
                for (index, element) in array.iter().enumerate() {
                    self.in_field(&index.to_string(), |validator| validator.check_value(&schema["items"], element));
                }
            }
            ("string", DeValue::String(text)) => self.check_string(schema, text, offset),
            ("integer", DeValue::Integer(integer)) => {
                let number = i64::from_str_radix(integer.as_str(), integer.radix()).ok();
                let (min, max) = (bound(schema, "minimum"), bound(schema, "maximum"));
                let in_range = |number| min.is_none_or(|min| min <= number) && max.is_none_or(|max| number <= max);
                if !number.is_some_and(in_range) {
                    let min = min.map_or(String::new(), |min| format!(" from {min}"));
                    let max = max.map_or(String::new(), |max| format!(" to {max}"));
                    self.add(offset, format!("expected an integer{min}{max}"));
                }
            }
            ("boolean", DeValue::Boolean(_)) => {}
            (_, DeValue::Array(_)) if schema["format"] == "public-url" => {
                self.add(offset, "expected one URL: list further host names in `aliases` or `redirect_from`".to_owned())
            }
            (_, other) => {
                self.add(offset, format!("expected {}, found {}", type_name(expected), type_name(other.type_str())))
            }
        }
    }

    fn check_string(&mut self, schema: &Value, text: &str, offset: usize) {
        let choices = choices(schema);
        if !choices.is_empty() && !choices.contains(&text) {
            let suggestion = suggestion(text, &choices);
            self.add(offset, format!("unknown value{suggestion}; expected one of {}", quoted_list(&choices)));
        } else if let Some(expected) = schema["format"].as_str().and_then(|format| text::format_error(format, text)) {
            self.add(offset, format!("expected {expected}"));
        }
    }

    fn check_table(&mut self, schema: &Value, table: &DeTable<'_>, offset: usize) {
        let Some(schema) = self.select_variant(schema, table, offset) else { return };
        let empty = Map::new();
        let known_names = schema["properties"].as_object().unwrap_or(&empty);
        for (key, value) in table {
            let name = key.get_ref().as_ref();
            self.in_field(name, |validator| match (known_names.get(name), &schema["additionalProperties"]) {
                (Some(schema), _) | (None, schema @ Value::Object(_)) => validator.check_value(schema, value),
                _ => {
                    let names: Vec<&str> = known_names.keys().map(String::as_str).collect();
                    let suggestion = suggestion(name, &names);
                    validator.add(key.span().start, format!("unknown field{suggestion}"));
                }
            });
        }
        for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            if table.get(name).is_none() {
                self.in_field(name, |validator| validator.add(offset, "is missing".to_owned()));
            }
        }
    }

    /// For a tagged union, returns the schema of the variant that the table's tag selects.
    fn select_variant<'s>(&mut self, schema: &'s Value, table: &DeTable<'_>, offset: usize) -> Option<&'s Value> {
        let Some(variants) = schema["oneOf"].as_array() else { return Some(schema) };
        let tag_of = |variant: &'s Value| {
            let mut properties = variant["properties"].as_object()?.iter();
            properties.find_map(|(name, schema)| Some((name.as_str(), schema["const"].as_str()?)))
        };
        let tag = variants.iter().find_map(tag_of).map(|(name, _)| name)?;
        let actual_tag = table.get(tag).and_then(|value| value.get_ref().as_str());
        let variant = variants.iter().find(|variant| tag_of(variant).map(|(_, value)| value) == actual_tag);
        if variant.is_none() || actual_tag.is_none() {
            let choices: Vec<&str> = variants.iter().filter_map(tag_of).map(|(_, value)| value).collect();
            self.in_field(tag, |validator| validator.add(offset, format!("expected one of {}", quoted_list(&choices))));
            return None;
        }
        variant
    }
}

/// Returns the non-null alternative of a nullable schema, because TOML has no null.
fn non_null(schema: &Value) -> &Value {
    let alternatives = schema["anyOf"].as_array();
    alternatives.and_then(|alternatives| alternatives.iter().find(|other| other["type"] != "null")).unwrap_or(schema)
}

fn type_of(schema: &Value) -> &str {
    let named = match &schema["type"] {
        Value::Array(types) => types.iter().filter_map(Value::as_str).find(|name| *name != "null"),
        item => item.as_str(),
    };
    let tagged = || schema["oneOf"][0]["type"].as_str();
    named.or_else(tagged).unwrap_or("string")
}

fn choices(schema: &Value) -> Vec<&str> {
    let listed = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let variants = schema["oneOf"].as_array().into_iter().flatten();
    let described = variants.clone().filter_map(|variant| variant["const"].as_str());
    let grouped = variants.filter_map(|variant| variant["enum"].as_array()).flatten().filter_map(Value::as_str);
    listed.chain(described).chain(grouped).chain(schema["const"].as_str()).collect()
}

fn bound(schema: &Value, name: &str) -> Option<i64> {
    schema[name].as_i64()
}

/// The Jaro-Winkler similarity above which a known name is suggested for a misspelt one.
const MIN_SUGGESTION_SIMILARITY: f64 = 0.7;

fn suggestion(name: &str, known_names: &[&str]) -> String {
    let scored = known_names.iter().map(|other| (strsim::jaro_winkler(name, other), other));
    let best = scored.max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(score, _)| *score > MIN_SUGGESTION_SIMILARITY)
        .map_or(String::new(), |(_, other)| format!(" (did you mean `{other}`?)"))
}

fn quoted_list(choices: &[&str]) -> String {
    let quoted: Vec<String> = choices.iter().map(|choice| format!("`{choice}`")).collect();
    quoted.join(", ")
}

fn type_name(kind: &str) -> &str {
    match kind {
        "object" | "table" => "a table",
        "array" => "a list",
        "string" => "a string",
        "integer" => "an integer",
        "boolean" => "true or false",
        "float" => "a float",
        other => other,
    }
}
