//! Compares the form of a TOML file with the JSON Schema of its type, and finds everything that differs, not only the first.

use super::text;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// One place that differs.
pub(super) struct Found {
    /// Where in the text, in bytes.
    pub(super) offset: usize,
    /// The names and indices that lead there.
    pub(super) path: Vec<String>,
    /// What is wrong.
    pub(super) message: String,
}

/// The schema of a type, without references; it is made once. Draft 7 is what editors of TOML read.
pub(super) fn schema<T: JsonSchema>() -> Arc<Value> {
    static MADE: Mutex<BTreeMap<Cow<'static, str>, Arc<Value>>> = Mutex::new(BTreeMap::new());
    let mut made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
    let make = || {
        let settings = SchemaSettings::draft07().for_deserialize().with(|settings| settings.inline_subschemas = true);
        Arc::new(settings.into_generator().into_root_schema_for::<T>().to_value())
    };
    Arc::clone(made.entry(T::schema_id()).or_insert_with(make))
}

/// Everything in the file that does not have the schema's form.
pub(super) fn check(schema: &Value, root: &DeTable<'_>) -> Vec<Found> {
    let mut check = Check { found: Vec::new(), path: Vec::new() };
    check.table(schema, root, 0);
    check.found
}

struct Check {
    found: Vec<Found>,
    path: Vec<String>,
}

impl Check {
    fn add(&mut self, offset: usize, message: String) {
        self.found.push(Found { offset, path: self.path.clone(), message });
    }

    fn within(&mut self, name: &str, then: impl FnOnce(&mut Self)) {
        self.path.push(name.to_owned());
        then(self);
        self.path.pop();
    }

    fn value(&mut self, schema: &Value, value: &Spanned<DeValue<'_>>) {
        let (schema, offset) = (present(schema), value.span().start);
        let expected = type_of(schema);
        match (expected, value.get_ref()) {
            ("object", DeValue::Table(table)) => self.table(schema, table, offset),
            ("array", DeValue::Array(array)) => {
                for (index, element) in array.iter().enumerate() {
                    self.within(&index.to_string(), |check| check.value(&schema["items"], element));
                }
            }
            ("string", DeValue::String(text)) => self.text(schema, text, offset),
            ("integer", DeValue::Integer(integer)) => {
                let number = i64::from_str_radix(integer.as_str(), integer.radix()).ok();
                let (least, most) = (bound(schema, "minimum"), bound(schema, "maximum"));
                let fits = |number| least.is_none_or(|least| least <= number) && most.is_none_or(|most| number <= most);
                if !number.is_some_and(fits) {
                    let least = least.map_or(String::new(), |least| format!(" from {least}"));
                    let most = most.map_or(String::new(), |most| format!(" to {most}"));
                    self.add(offset, format!("expected a whole number{least}{most}"));
                }
            }
            ("boolean", DeValue::Boolean(_)) => {}
            (_, other) => {
                self.add(offset, format!("expected {}, found {}", called(expected), called(other.type_str())))
            }
        }
    }

    fn text(&mut self, schema: &Value, text: &str, offset: usize) {
        let choices = choices(schema);
        if !choices.is_empty() && !choices.contains(&text) {
            let nearest = nearest(text, &choices);
            self.add(offset, format!("unknown value{nearest}; expected one of {}", listed(&choices)));
        } else if let Some(expected) = schema["format"].as_str().and_then(|format| text::unlike(format, text)) {
            self.add(offset, format!("expected {expected}"));
        }
    }

    fn table(&mut self, schema: &Value, table: &DeTable<'_>, offset: usize) {
        let Some(schema) = self.variant(schema, table, offset) else { return };
        let none = Map::new();
        let known = schema["properties"].as_object().unwrap_or(&none);
        for (key, value) in table {
            let name = key.get_ref().as_ref();
            self.within(name, |check| match (known.get(name), &schema["additionalProperties"]) {
                (Some(schema), _) | (None, schema @ Value::Object(_)) => check.value(schema, value),
                _ => {
                    let names: Vec<&str> = known.keys().map(String::as_str).collect();
                    let nearest = nearest(name, &names);
                    check.add(key.span().start, format!("unknown field{nearest}"));
                }
            });
        }
        for name in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            if table.get(name).is_none() {
                self.within(name, |check| check.add(offset, "is missing".to_owned()));
            }
        }
    }

    /// Of a table that comes in several forms, the one that its tag names.
    fn variant<'s>(&mut self, schema: &'s Value, table: &DeTable<'_>, offset: usize) -> Option<&'s Value> {
        let Some(forms) = schema["oneOf"].as_array() else { return Some(schema) };
        let tag_of = |form: &'s Value| {
            let mut properties = form["properties"].as_object()?.iter();
            properties.find_map(|(name, schema)| Some((name.as_str(), schema["const"].as_str()?)))
        };
        let tag = forms.iter().find_map(tag_of).map(|(name, _)| name)?;
        let given = table.get(tag).and_then(|value| value.get_ref().as_str());
        let form = forms.iter().find(|form| tag_of(form).map(|(_, value)| value) == given);
        if form.is_none() || given.is_none() {
            let choices: Vec<&str> = forms.iter().filter_map(tag_of).map(|(_, value)| value).collect();
            self.within(tag, |check| check.add(offset, format!("expected one of {}", listed(&choices))));
            return None;
        }
        form
    }
}

/// TOML has no null, so what may be null is what else it may be.
fn present(schema: &Value) -> &Value {
    let others = schema["anyOf"].as_array();
    others.and_then(|others| others.iter().find(|other| other["type"] != "null")).unwrap_or(schema)
}

fn type_of(schema: &Value) -> &str {
    let named = match &schema["type"] {
        Value::Array(types) => types.iter().filter_map(Value::as_str).find(|name| *name != "null"),
        one => one.as_str(),
    };
    let tagged = || schema["oneOf"][0]["type"].as_str();
    named.or_else(tagged).unwrap_or("string")
}

fn choices(schema: &Value) -> Vec<&str> {
    let listed = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let forms = schema["oneOf"].as_array().into_iter().flatten();
    let described = forms.clone().filter_map(|form| form["const"].as_str());
    let grouped = forms.filter_map(|form| form["enum"].as_array()).flatten().filter_map(Value::as_str);
    listed.chain(described).chain(grouped).chain(schema["const"].as_str()).collect()
}

fn bound(schema: &Value, name: &str) -> Option<i64> {
    schema[name].as_i64()
}

fn nearest(name: &str, known: &[&str]) -> String {
    let scored = known.iter().map(|other| (strsim::jaro_winkler(name, other), other));
    let best = scored.max_by(|one, other| one.0.total_cmp(&other.0));
    best.filter(|(score, _)| *score > 0.7).map_or(String::new(), |(_, other)| format!(" (did you mean `{other}`?)"))
}

fn listed(choices: &[&str]) -> String {
    let quoted: Vec<String> = choices.iter().map(|choice| format!("`{choice}`")).collect();
    quoted.join(", ")
}

fn called(kind: &str) -> &str {
    match kind {
        "object" | "table" => "a table",
        "array" => "a list",
        "string" => "text in quotes",
        "integer" => "a whole number",
        "boolean" => "true or false",
        "float" => "a number with a point",
        other => other,
    }
}
