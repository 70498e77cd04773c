//! Value constraints such as bounds, patterns and `anyOf`. Only custom resource schemas use them.

use super::rules::Rule;
use super::validate::{invalid_error, join_path, required_error};
use super::work::{MAX_ERRORS, Validation};
use super::{Pattern, Schema, object_meta};
use crate::size::Size;
use crate::status::{FieldError, FieldErrorKind, abbreviate};
use crate::validation::{dns1035_label, path_segment, validate_object_meta};
use serde_json::{Map, Value};
use std::collections::HashSet;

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

impl Constraints {
    /// Validates a value that has already passed the type check.
    pub(super) fn check(&self, value: &Value, path: &mut String, validation: &mut Validation) {
        match value {
            Value::Number(_) => self.check_number(value, path, validation),
            Value::String(text) => self.check_string(value, text, path, validation),
            Value::Array(items) => self.check_items(value, items, path, validation),
            Value::Object(fields) => {
                let count = fields.len();
                if is_below_min(count, self.min_properties) {
                    let min = self.min_properties.unwrap_or_default();
                    validation.push(body_error(path, value, &format!("should have at least {min} properties")));
                }
                if is_above_max(count, self.max_properties) {
                    validation.push(too_many(path, count, self.max_properties.unwrap_or_default()));
                }
                if self.embedded_resource {
                    let mut errors = Vec::new();
                    // Longer paths are abbreviated anyway, and every error holds a copy.
                    check_embedded(fields, &abbreviate(path), &mut errors);
                    errors.into_iter().for_each(|error| validation.push(error));
                }
            }
            _ => {}
        }
        self.check_combinators(value, path, validation);
    }

    fn check_number(&self, value: &Value, path: &str, validation: &mut Validation) {
        let Some(number) = value.as_f64() else { return };
        if let Some(min) = self.minimum
            && (number < min || self.exclusive_minimum && number <= min)
        {
            let relation = if self.exclusive_minimum { "greater than" } else { "greater than or equal to" };
            validation.push(body_error(path, value, &format!("should be {relation} {min}")));
        }
        if let Some(max) = self.maximum
            && (number > max || self.exclusive_maximum && number >= max)
        {
            let relation = if self.exclusive_maximum { "less than" } else { "less than or equal to" };
            validation.push(body_error(path, value, &format!("should be {relation} {max}")));
        }
        if let Some(factor) = self.multiple_of.filter(|factor| *factor > 0.0) {
            let quotient = number / factor;
            if (quotient - quotient.round()).abs() > 1e-9 * quotient.abs().max(1.0) {
                validation.push(body_error(path, value, &format!("should be a multiple of {factor}")));
            }
        }
    }

    fn check_string(&self, value: &Value, text: &str, path: &str, validation: &mut Validation) {
        let length = text.chars().count();
        if is_below_min(length, self.min_length) {
            let min = self.min_length.unwrap_or_default();
            validation.push(body_error(path, value, &format!("should be at least {min} chars long")));
        }
        if is_above_max(length, self.max_length) {
            let max = self.max_length.unwrap_or_default();
            validation.push(FieldError {
                kind: FieldErrorKind::TooLong,
                field: path.to_owned(),
                value: None,
                detail: format!("may not be more than {max} bytes"),
            });
        }
        if let Some(pattern) = self.pattern.as_ref().filter(|pattern| !pattern.is_match_in(text, validation)) {
            validation.push(body_error(path, value, &format!("should match '{}'", pattern.as_str())));
        }
    }

    fn check_items(&self, value: &Value, items: &[Value], path: &str, validation: &mut Validation) {
        if is_below_min(items.len(), self.min_items) {
            let min = self.min_items.unwrap_or_default();
            validation.push(body_error(path, value, &format!("should have at least {min} items")));
        }
        if is_above_max(items.len(), self.max_items) {
            validation.push(too_many(path, items.len(), self.max_items.unwrap_or_default()));
        }
        if self.unique_items && validation.steps.spend(Size::of(value).weight()) {
            let mut seen = HashSet::new();
            if !items.iter().all(|item| seen.insert(item.to_string())) {
                validation.push(invalid_error(path, value, format!("{path} in body shouldn't contain duplicates")));
            }
        }
    }

    fn check_combinators(&self, value: &Value, path: &mut String, validation: &mut Validation) {
        let initial_error_count = validation.errors.len();
        for schema in &self.all_of {
            if validation.is_finished() {
                return;
            }
            schema.validate_node(value, None, path, validation);
        }
        let mut violations: Vec<String> = Vec::new();
        if validation.errors.len() > initial_error_count {
            violations.push("must validate all the schemas (allOf)".into());
        }
        let mut is_valid =
            |schema: &Schema| validation.passes(|validation| schema.validate_node(value, None, path, validation));
        if !self.any_of.is_empty() && !self.any_of.iter().any(&mut is_valid) {
            violations.push("must validate at least one schema (anyOf)".into());
        }
        if !self.one_of.is_empty() {
            match self.one_of.iter().filter(|schema| is_valid(schema)).count() {
                1 => {}
                0 => violations.push("must validate one and only one schema (oneOf). Found none valid".into()),
                valid_count => violations.push(format!(
                    "must validate one and only one schema (oneOf). Found {valid_count} valid alternatives"
                )),
            }
        }
        if self.not.as_ref().is_some_and(is_valid) {
            violations.push("must not validate the schema (not)".into());
        }
        for message in violations {
            // Upstream puts the path in the message and leaves the field unset.
            validation.push(invalid_error("<nil>", &"".into(), format!("{:?} {message}", abbreviate(path))));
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
    errors
        .extend(violations.take(MAX_ERRORS).map(|error| FieldError { field: join_path(path, &error.field), ..error }));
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
