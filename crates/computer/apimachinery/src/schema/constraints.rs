//! Value constraints such as bounds, patterns and `anyOf`. Only custom resource schemas use them.

use super::rules::Rule;
use super::validate::{MAX_ERRORS, invalid_error, join_path, required_error};
use super::{Schema, object_meta};
use crate::re2;
use crate::status::{FieldError, FieldErrorKind};
use crate::validation::{dns1035_label, path_segment, validate_object_meta};
use regex::Regex;
use serde_json::{Map, Value};
use std::collections::HashSet;
use std::sync::OnceLock;

/// Maximum size of a compiled pattern.
const MAX_PATTERN_BYTES: usize = 1 << 20;

/// The OpenAPI v3 validation keywords of a schema node.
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

/// An RE2 regular expression, compiled on first use.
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
    /// Creates a pattern without compiling it.
    #[must_use]
    pub fn new(source: &str) -> Self {
        Self { source: source.to_owned(), compiled: OnceLock::new() }
    }

    /// Returns the source text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// Whether the pattern compiles.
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

    /// Whether the pattern matches anywhere in `text`. An invalid pattern never matches.
    pub(super) fn is_match(&self, text: &str) -> bool {
        self.regex().is_some_and(|regex| regex.is_match(text))
    }
}

impl Constraints {
    /// Validates a value that has already passed the type check.
    pub(super) fn check(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
        match value {
            Value::Number(_) => self.check_number(value, path, errors),
            Value::String(text) => self.check_string(value, text, path, errors),
            Value::Array(items) => self.check_items(value, items, path, errors),
            Value::Object(fields) => {
                let count = fields.len();
                if is_below_min(count, self.min_properties) {
                    let min = self.min_properties.unwrap_or_default();
                    errors.push(body_error(path, value, &format!("should have at least {min} properties")));
                }
                if is_above_max(count, self.max_properties) {
                    errors.push(too_many(path, count, self.max_properties.unwrap_or_default()));
                }
                if self.embedded_resource {
                    check_embedded(fields, path, errors);
                }
            }
            _ => {}
        }
        self.check_combinators(value, path, errors);
    }

    fn check_number(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
        let Some(number) = value.as_f64() else { return };
        if let Some(min) = self.minimum
            && (number < min || self.exclusive_minimum && number <= min)
        {
            let relation = if self.exclusive_minimum { "greater than" } else { "greater than or equal to" };
            errors.push(body_error(path, value, &format!("should be {relation} {min}")));
        }
        if let Some(max) = self.maximum
            && (number > max || self.exclusive_maximum && number >= max)
        {
            let relation = if self.exclusive_maximum { "less than" } else { "less than or equal to" };
            errors.push(body_error(path, value, &format!("should be {relation} {max}")));
        }
        if let Some(factor) = self.multiple_of.filter(|factor| *factor > 0.0) {
            let quotient = number / factor;
            if (quotient - quotient.round()).abs() > 1e-9 * quotient.abs().max(1.0) {
                errors.push(body_error(path, value, &format!("should be a multiple of {factor}")));
            }
        }
    }

    fn check_string(&self, value: &Value, text: &str, path: &str, errors: &mut Vec<FieldError>) {
        let length = text.chars().count();
        if is_below_min(length, self.min_length) {
            let min = self.min_length.unwrap_or_default();
            errors.push(body_error(path, value, &format!("should be at least {min} chars long")));
        }
        if is_above_max(length, self.max_length) {
            let max = self.max_length.unwrap_or_default();
            errors.push(FieldError {
                kind: FieldErrorKind::TooLong,
                field: path.to_owned(),
                value: None,
                detail: format!("may not be more than {max} bytes"),
            });
        }
        if let Some(pattern) = self.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
            errors.push(body_error(path, value, &format!("should match '{}'", pattern.as_str())));
        }
    }

    fn check_items(&self, value: &Value, items: &[Value], path: &str, errors: &mut Vec<FieldError>) {
        if is_below_min(items.len(), self.min_items) {
            let min = self.min_items.unwrap_or_default();
            errors.push(body_error(path, value, &format!("should have at least {min} items")));
        }
        if is_above_max(items.len(), self.max_items) {
            errors.push(too_many(path, items.len(), self.max_items.unwrap_or_default()));
        }
        if self.unique_items {
            let mut seen = HashSet::new();
            if !items.iter().all(|item| seen.insert(item.to_string())) {
                errors.push(invalid_error(path, value, format!("{path} in body shouldn't contain duplicates")));
            }
        }
    }

    fn check_combinators(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) {
        let is_valid = |schema: &Schema| {
            let mut schema_errors = Vec::new();
            schema.validate_node(value, None, &mut path.to_owned(), &mut schema_errors);
            schema_errors.is_empty()
        };
        let initial_error_count = errors.len();
        for schema in &self.all_of {
            if errors.len() < MAX_ERRORS {
                schema.validate_node(value, None, &mut path.to_owned(), errors);
            }
        }
        let all_valid = errors.len() == initial_error_count;
        // Upstream puts the path in the message and leaves the field unset.
        let mut report =
            |message: String| errors.push(invalid_error("<nil>", &"".into(), format!("{path:?} {message}")));
        if !all_valid {
            report("must validate all the schemas (allOf)".into());
        }
        if !self.any_of.is_empty() && !self.any_of.iter().any(is_valid) {
            report("must validate at least one schema (anyOf)".into());
        }
        if !self.one_of.is_empty() {
            match self.one_of.iter().filter(|schema| is_valid(schema)).count() {
                1 => {}
                0 => report("must validate one and only one schema (oneOf). Found none valid".into()),
                valid_count => {
                    report(format!(
                        "must validate one and only one schema (oneOf). Found {valid_count} valid alternatives"
                    ));
                }
            }
        }
        if self.not.as_ref().is_some_and(is_valid) {
            report("must not validate the schema (not)".into());
        }
    }
}

/// Validates the `apiVersion`, `kind` and `metadata` of an embedded resource.
fn check_embedded(fields: &Map<String, Value>, path: &str, errors: &mut Vec<FieldError>) {
    for name in ["apiVersion", "kind"] {
        let field_path = join_path(path, name);
        match fields.get(name) {
            None => errors.push(required_error(field_path)),
            Some(value) if !value.is_string() => {
                errors.push(invalid_error(&field_path, value, "must be a string".into()))
            }
            Some(value) if value == "" => errors.push(invalid_error(&field_path, value, "must not be empty".into())),
            Some(Value::String(text)) if name == "kind" => {
                let report = |message| format!("may have mixed case, but should otherwise match: {message}");
                let violations = dns1035_label(&text.to_lowercase()).into_iter().map(report);
                errors.extend(violations.map(|message| invalid_error(&field_path, &text.as_str().into(), message)));
            }
            Some(Value::String(text)) if text.matches('/').count() > 1 => {
                errors.push(invalid_error(
                    &field_path,
                    &text.as_str().into(),
                    format!("unexpected GroupVersion string: {text}"),
                ));
            }
            Some(_) => {}
        }
    }
    let Some(metadata) = fields.get("metadata") else { return };
    if let Some(message) = object_meta().unmarshal_error(metadata, "") {
        return errors.push(invalid_error(&join_path(path, "metadata"), metadata, message));
    }
    let has_field = |name: &str| metadata[name].as_str().is_some_and(|text| !text.is_empty());
    let violations = validate_object_meta(metadata, has_field("namespace"), path_segment);
    // An embedded resource does not need a name.
    let violations = violations.into_iter().filter(|error| has_field("name") || error.field != "metadata.name");
    errors.extend(violations.map(|error| FieldError { field: join_path(path, &error.field), ..error }));
}

fn is_below_min(count: usize, min: Option<u64>) -> bool {
    min.is_some_and(|min| (count as u64) < min)
}

fn is_above_max(count: usize, max: Option<u64>) -> bool {
    max.is_some_and(|max| (count as u64) > max)
}

fn body_error(path: &str, value: &Value, detail: &str) -> FieldError {
    invalid_error(path, value, format!("{path} in body {detail}"))
}

fn too_many(path: &str, count: usize, max: u64) -> FieldError {
    FieldError {
        kind: FieldErrorKind::TooMany,
        field: path.to_owned(),
        value: Some(count.into()),
        detail: format!("must have at most {max} items"),
    }
}
