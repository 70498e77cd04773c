//! What a schema can demand of a value besides its type: bounds, patterns, alternatives. Kubernetes' own
//! types have none of it; custom resources do.

use super::rules::Rule;
use super::validate::{MAX_ERRORS, invalid, join, required};
use super::{Schema, object_meta};
use crate::re2;
use crate::status::{FieldError, FieldErrorKind};
use crate::validation::{dns1035_label, path_segment, validate_object_meta};
use regex::Regex;
use serde_json::{Map, Value};
use std::collections::HashSet;
use std::sync::OnceLock;

/// Largest compiled pattern, bytes.
const MAX_PATTERN_BYTES: usize = 1 << 20;

/// Demands on a value, OpenAPI v3's by their own names.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Constraints {
    /// `title`.
    pub title: String,
    /// `minimum`.
    pub minimum: Option<f64>,
    /// `exclusiveMinimum`.
    pub exclusive_minimum: bool,
    /// `maximum`.
    pub maximum: Option<f64>,
    /// `exclusiveMaximum`.
    pub exclusive_maximum: bool,
    /// `multipleOf`.
    pub multiple_of: Option<f64>,
    /// `minLength`, characters.
    pub min_length: Option<u64>,
    /// `maxLength`, characters.
    pub max_length: Option<u64>,
    /// `pattern`.
    pub pattern: Option<Pattern>,
    /// `minItems`.
    pub min_items: Option<u64>,
    /// `maxItems`.
    pub max_items: Option<u64>,
    /// `uniqueItems`.
    pub unique_items: bool,
    /// `minProperties`.
    pub min_properties: Option<u64>,
    /// `maxProperties`.
    pub max_properties: Option<u64>,
    /// `allOf`.
    pub all_of: Vec<Schema>,
    /// `anyOf`.
    pub any_of: Vec<Schema>,
    /// `oneOf`.
    pub one_of: Vec<Schema>,
    /// `not`.
    pub not: Option<Schema>,
    /// `x-kubernetes-embedded-resource`: an object with `apiVersion`, `kind` and `metadata` of its own.
    pub embedded_resource: bool,
    /// `x-kubernetes-validations`.
    pub rules: Vec<Rule>,
}

/// A regular expression of RE2, compiled when it is first used.
#[derive(Clone, Debug)]
pub struct Pattern {
    source: String,
    compiled: OnceLock<Option<Regex>>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Pattern {
    /// The pattern of this source.
    #[must_use]
    pub fn new(source: &str) -> Self {
        Self { source: source.to_owned(), compiled: OnceLock::new() }
    }

    /// Its source.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// Whether it can be read.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.regex().is_some()
    }

    fn regex(&self) -> Option<&Regex> {
        let compile = || {
            let text = re2::translate(&self.source)?;
            regex::RegexBuilder::new(&text).size_limit(MAX_PATTERN_BYTES).build().ok()
        };
        self.compiled.get_or_init(compile).as_ref()
    }

    /// Whether it is found in `text`; what cannot be read is found nowhere.
    pub(super) fn is_match(&self, text: &str) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(text))
    }
}

impl Constraints {
    /// Adds every violation by a value of the right type.
    pub(super) fn check(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
        match value {
            Value::Number(_) => self.check_number(value, path, errors),
            Value::String(text) => self.check_text(value, text, path, errors),
            Value::Array(items) => self.check_items(value, items, path, errors),
            Value::Object(fields) => {
                let count = fields.len();
                if below(count, self.min_properties) {
                    let least = self.min_properties.unwrap_or_default();
                    errors.push(said(path, value, &format!("should have at least {least} properties")));
                }
                if above(count, self.max_properties) {
                    errors.push(too_many(path, count, self.max_properties.unwrap_or_default()));
                }
                if self.embedded_resource {
                    check_embedded(fields, path, errors);
                }
            }
            _ => {}
        }
        self.check_alternatives(value, path, errors);
    }

    fn check_number(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
        let Some(number) = value.as_f64() else { return };
        if let Some(least) = self.minimum
            && (number < least || self.exclusive_minimum && number <= least)
        {
            let relation = if self.exclusive_minimum { "greater than" } else { "greater than or equal to" };
            errors.push(said(path, value, &format!("should be {relation} {least}")));
        }
        if let Some(most) = self.maximum
            && (number > most || self.exclusive_maximum && number >= most)
        {
            let relation = if self.exclusive_maximum { "less than" } else { "less than or equal to" };
            errors.push(said(path, value, &format!("should be {relation} {most}")));
        }
        if let Some(factor) = self.multiple_of.filter(|factor| *factor > 0.0) {
            let times = number / factor;
            if (times - times.round()).abs() > 1e-9 * times.abs().max(1.0) {
                errors.push(said(path, value, &format!("should be a multiple of {factor}")));
            }
        }
    }

    fn check_text(&self, value: &Value, text: &str, path: &str, errors: &mut Vec<FieldError>) {
        let length = text.chars().count();
        if below(length, self.min_length) {
            let least = self.min_length.unwrap_or_default();
            errors.push(said(path, value, &format!("should be at least {least} chars long")));
        }
        if above(length, self.max_length) {
            let most = self.max_length.unwrap_or_default();
            errors.push(FieldError {
                kind: FieldErrorKind::TooLong,
                field: path.to_owned(),
                value: None,
                detail: format!("may not be more than {most} bytes"),
            });
        }
        if let Some(pattern) = self.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
            errors.push(said(path, value, &format!("should match '{}'", pattern.as_str())));
        }
    }

    fn check_items(&self, value: &Value, items: &[Value], path: &str, errors: &mut Vec<FieldError>) {
        if below(items.len(), self.min_items) {
            let least = self.min_items.unwrap_or_default();
            errors.push(said(path, value, &format!("should have at least {least} items")));
        }
        if above(items.len(), self.max_items) {
            errors.push(too_many(path, items.len(), self.max_items.unwrap_or_default()));
        }
        if self.unique_items {
            let mut seen = HashSet::new();
            if !items.iter().all(|item| seen.insert(item.to_string())) {
                errors.push(invalid(path, value, format!("{path} in body shouldn't contain duplicates")));
            }
        }
    }

    fn check_alternatives(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
        let fits = |schema: &Schema| {
            let mut found = Vec::new();
            schema.validate_node(value, None, &mut path.to_owned(), &mut found);
            found.is_empty()
        };
        let before = errors.len();
        for schema in &self.all_of {
            if errors.len() < MAX_ERRORS {
                schema.validate_node(value, None, &mut path.to_owned(), errors);
            }
        }
        let fits_all = errors.len() == before;
        // Upstream names no field here but in the words.
        let mut refuse = |why: String| errors.push(invalid("<nil>", &"".into(), format!("{path:?} {why}")));
        if !fits_all {
            refuse("must validate all the schemas (allOf)".into());
        }
        if !self.any_of.is_empty() && !self.any_of.iter().any(fits) {
            refuse("must validate at least one schema (anyOf)".into());
        }
        if !self.one_of.is_empty() {
            match self.one_of.iter().filter(|schema| fits(schema)).count() {
                1 => {}
                0 => refuse("must validate one and only one schema (oneOf). Found none valid".into()),
                many => {
                    refuse(format!("must validate one and only one schema (oneOf). Found {many} valid alternatives"));
                }
            }
        }
        if self.not.as_ref().is_some_and(fits) {
            refuse("must not validate the schema (not)".into());
        }
    }
}

/// An object within another has a kind, and metadata like every object.
fn check_embedded(fields: &Map<String, Value>, path: &str, errors: &mut Vec<FieldError>) {
    for name in ["apiVersion", "kind"] {
        let at = join(path, name);
        match fields.get(name) {
            None => errors.push(required(at)),
            Some(value) if !value.is_string() => errors.push(invalid(&at, value, "must be a string".into())),
            Some(value) if value == "" => errors.push(invalid(&at, value, "must not be empty".into())),
            Some(Value::String(text)) if name == "kind" => {
                let refuse = |why| format!("may have mixed case, but should otherwise match: {why}");
                let wrong = dns1035_label(&text.to_lowercase()).into_iter().map(refuse);
                errors.extend(wrong.map(|why| invalid(&at, &text.as_str().into(), why)));
            }
            Some(Value::String(text)) if text.matches('/').count() > 1 => {
                errors.push(invalid(&at, &text.as_str().into(), format!("unexpected GroupVersion string: {text}")));
            }
            Some(_) => {}
        }
    }
    let Some(metadata) = fields.get("metadata") else { return };
    if let Some(why) = object_meta().unmarshal_error(metadata, "") {
        return errors.push(invalid(&join(path, "metadata"), metadata, why));
    }
    let has = |name: &str| metadata[name].as_str().is_some_and(|text| !text.is_empty());
    let wrong = validate_object_meta(metadata, has("namespace"), path_segment);
    // What is no object yet needs no name.
    let wrong = wrong.into_iter().filter(|error| has("name") || error.field != "metadata.name");
    errors.extend(wrong.map(|error| FieldError { field: join(path, &error.field), ..error }));
}

fn below(count: usize, least: Option<u64>) -> bool {
    least.is_some_and(|least| (count as u64) < least)
}

fn above(count: usize, most: Option<u64>) -> bool {
    most.is_some_and(|most| (count as u64) > most)
}

fn said(path: &str, value: &Value, what: &str) -> FieldError {
    invalid(path, value, format!("{path} in body {what}"))
}

fn too_many(path: &str, count: usize, most: u64) -> FieldError {
    FieldError {
        kind: FieldErrorKind::TooMany,
        field: path.to_owned(),
        value: Some(count.into()),
        detail: format!("must have at most {most} items"),
    }
}
